//! Tests of etcd v3 users, roles and passwords, as seen by clients.

use quorate_etcd3_wire::authpb::Permission;
use quorate_etcd3_wire::authpb::permission::Type;
use quorate_etcd3_wire::etcdserverpb as pb;
use quorate_etcd3_wire::etcdserverpb::auth_client::AuthClient;
use quorate_etcd3_wire::etcdserverpb::kv_client::KvClient;
use quorate_etcd3_wire::etcdserverpb::lease_client::LeaseClient;
use quorate_etcd3_wire::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_etcd3_wire::etcdserverpb::watch_client::WatchClient;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Code, Request};

use crate::Cluster;

fn with_token<T>(token: &str, message: T) -> Request<T> {
    let mut request = Request::new(message);
    if !token.is_empty() {
        request.metadata_mut().insert("token", token.parse().expect("a token is ASCII"));
    }
    request
}

fn put(key: &'static str) -> pb::PutRequest {
    pb::PutRequest { key: key.into(), value: "v".into(), ..Default::default() }
}

fn get(key: &'static str, range_end: &'static str) -> pb::RangeRequest {
    pb::RangeRequest { key: key.into(), range_end: range_end.into(), ..Default::default() }
}

struct AuthFixture {
    cluster: Cluster,
    channel: Channel,
    root_token: String,
    user_token: String,
}

async fn token(channel: &Channel, name: &str, password: &str) -> Result<String, tonic::Status> {
    let request = pb::AuthenticateRequest { name: name.to_owned(), password: password.to_owned() };
    Ok(AuthClient::new(channel.clone()).authenticate(request).await?.into_inner().token)
}

async fn grant(channel: &Channel, token: &str, perm_type: Type, key: &'static str, end: &'static str) {
    let perm = Permission { perm_type: perm_type.into(), key: key.into(), range_end: end.into() };
    let request = pb::AuthRoleGrantPermissionRequest { name: "r".to_owned(), perm: Some(perm) };
    AuthClient::new(channel.clone())
        .role_grant_permission(with_token(token, request))
        .await
        .expect("the permission is granted");
}

/// Starts a cluster with authentication enabled. User `u` may read and write under `own/`, and may read the
/// key `read`.
async fn fixture() -> AuthFixture {
    let cluster = Cluster::start_with(|config, _| config.access.bcrypt_cost = 4).await;
    let channel = cluster.channel().await;
    let mut auth = AuthClient::new(channel.clone());
    let rejection = auth.auth_enable(pb::AuthEnableRequest {}).await.expect_err("there is no root user");
    assert_eq!(rejection.message(), "etcdserver: root user does not exist");
    for name in ["root", "u"] {
        let (name, password) = (name.to_owned(), format!("{name}'s"));
        let request = pb::AuthUserAddRequest { name, password, ..Default::default() };
        auth.user_add(request).await.expect("the user is added");
    }
    let rejection =
        auth.auth_enable(pb::AuthEnableRequest {}).await.expect_err("the root user lacks the root role");
    assert_eq!(rejection.message(), "etcdserver: root user does not have root role");
    auth.role_add(pb::AuthRoleAddRequest { name: "r".to_owned() }).await.expect("the role is added");
    for (user, role) in [("root", "root"), ("u", "r")] {
        let request = pb::AuthUserGrantRoleRequest { user: user.to_owned(), role: role.to_owned() };
        auth.user_grant_role(request).await.expect("the role is granted");
    }
    grant(&channel, "", Type::Readwrite, "own/", "own0").await;
    grant(&channel, "", Type::Read, "read", "").await;
    auth.auth_enable(pb::AuthEnableRequest {}).await.expect("authentication is enabled");
    let root = token(&channel, "root", "root's").await.expect("the password is correct");
    let user = token(&channel, "u", "u's").await.expect("the password is correct");
    AuthFixture { cluster, channel, root_token: root, user_token: user }
}

#[tokio::test]
async fn unauthenticated_requests_are_rejected() {
    let fixture = fixture().await;
    let mut kv = KvClient::new(fixture.channel.clone());
    let anonymous_error = kv.put(put("own/a")).await.expect_err("the request has no token");
    assert_eq!(
        (anonymous_error.code(), anonymous_error.message()),
        (Code::InvalidArgument, "etcdserver: user name is empty")
    );
    let forged = kv.put(with_token("abc.1", put("own/a"))).await.expect_err("the token is forged");
    assert_eq!((forged.code(), forged.message()), (Code::Unauthenticated, "etcdserver: invalid auth token"));
    let wrong =
        token(&fixture.channel, "u", "root's").await.expect_err("the password belongs to another user");
    assert_eq!(wrong.message(), "etcdserver: authentication failed, invalid user ID or password");
    // Hashing is slow, so the password is processed only after the caller is known to be root.
    let long =
        pb::AuthUserAddRequest { name: "x".to_owned(), password: "p".repeat(73), ..Default::default() };
    let anonymous_error =
        AuthClient::new(fixture.channel.clone()).user_add(long).await.expect_err("the request has no token");
    assert_eq!(anonymous_error.message(), "etcdserver: user name is empty");
    let mut maintenance = MaintenanceClient::new(fixture.channel.clone());
    assert!(maintenance.status(pb::StatusRequest {}).await.is_err());
    assert!(maintenance.status(with_token(&fixture.user_token, pb::StatusRequest {})).await.is_ok());
    let hash = maintenance
        .hash(with_token(&fixture.user_token, pb::HashRequest {}))
        .await
        .expect_err("only root may request a hash");
    assert_eq!(hash.code(), Code::PermissionDenied);
    assert!(maintenance.hash(with_token(&fixture.root_token, pb::HashRequest {})).await.is_ok());
    drop(fixture.cluster);
}

#[tokio::test]
async fn user_is_limited_to_its_role_permissions() {
    let fixture = fixture().await;
    let user = fixture.user_token.as_str();
    let mut kv = KvClient::new(fixture.channel.clone());
    kv.put(with_token(user, put("own/a"))).await.expect("the user may write its own keys");
    kv.range(with_token(user, get("own/", "own0"))).await.expect("the user may read its own keys");
    kv.range(with_token(user, get("read", ""))).await.expect("the user may read this key");
    let denied = |outcome: Option<tonic::Status>, operation: &str| {
        let status = outcome.unwrap_or_else(|| panic!("{operation} was allowed"));
        assert_eq!(
            (status.code(), status.message()),
            (Code::PermissionDenied, "etcdserver: permission denied")
        );
    };
    denied(kv.put(with_token(user, put("read"))).await.err(), "a write to a read-only key");
    denied(kv.range(with_token(user, get("own/", "own1"))).await.err(), "a range beyond the permitted one");
    denied(kv.range(with_token(user, get("\0", "\0"))).await.err(), "everything");
    let txn = |ops: Vec<pb::request_op::Request>| pb::TxnRequest {
        failure: ops.into_iter().map(|request| pb::RequestOp { request: Some(request) }).collect(),
        ..Default::default()
    };
    let nested = txn(vec![pb::request_op::Request::RequestPut(put("other"))]);
    let outer = txn(vec![pb::request_op::Request::RequestTxn(nested)]);
    denied(kv.txn(with_token(user, outer)).await.err(), "a write in a nested branch that is not taken");
    let compact = pb::CompactionRequest { revision: 2, physical: false };
    denied(kv.compact(with_token(user, compact)).await.err(), "a compaction");

    // A user cannot revoke a lease that is attached to a key that the user may not write.
    let mut leases = LeaseClient::new(fixture.channel.clone());
    let grant = pb::LeaseGrantRequest { ttl: 60, id: 7 };
    leases.lease_grant(with_token(user, grant)).await.expect("any user may grant a lease");
    kv.put(with_token(&fixture.root_token, pb::PutRequest { lease: 7, ..put("other") }))
        .await
        .expect("root may write any key");
    let revoke = pb::LeaseRevokeRequest { id: 7 };
    denied(
        leases.lease_revoke(with_token(user, revoke)).await.err(),
        "revoking a lease on another user's key",
    );
    denied(
        kv.put(with_token(user, pb::PutRequest { lease: 7, ..put("own/b") })).await.err(),
        "attaching a key to that lease",
    );
    let keys = pb::LeaseTimeToLiveRequest { id: 7, keys: true };
    denied(leases.lease_time_to_live(with_token(user, keys)).await.err(), "listing another user's keys");
    leases.lease_revoke(with_token(&fixture.root_token, revoke)).await.expect("root may revoke any lease");
}

#[tokio::test]
async fn watch_is_canceled_when_its_permission_is_revoked() {
    let fixture = fixture().await;
    let mut watch = WatchClient::new(fixture.channel.clone());
    let (sender, receiver) = tokio::sync::mpsc::channel(4);
    let create = |key: &'static str| pb::WatchRequest {
        request_union: Some(pb::watch_request::RequestUnion::CreateRequest(pb::WatchCreateRequest {
            key: key.into(),
            ..Default::default()
        })),
    };
    sender.send(create("own/a")).await.expect("the channel is open");
    sender.send(create("other")).await.expect("the channel is open");
    let mut events = watch
        .watch(with_token(&fixture.user_token, ReceiverStream::new(receiver)))
        .await
        .expect("the stream opens")
        .into_inner();
    let created = events.message().await.expect("the stream does not fail").expect("the stream does not end");
    assert!(created.created && !created.canceled, "{created:?}");
    let rejection =
        events.message().await.expect("the stream does not fail").expect("the stream does not end");
    assert!(rejection.created && rejection.canceled, "{rejection:?}");
    let reason = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";
    assert_eq!(rejection.cancel_reason, reason);
    let mut kv = KvClient::new(fixture.channel.clone());
    kv.put(with_token(&fixture.root_token, put("own/a"))).await.expect("the put succeeds");
    let event_response =
        events.message().await.expect("the stream does not fail").expect("the stream does not end");
    assert_eq!(event_response.events.len(), 1);
    let (role, key, range_end) = ("r".to_owned(), "own/".into(), "own0".into());
    let revoke = pb::AuthRoleRevokePermissionRequest { role, key, range_end };
    AuthClient::new(fixture.channel.clone())
        .role_revoke_permission(with_token(&fixture.root_token, revoke))
        .await
        .expect("the permission is revoked");
    kv.put(with_token(&fixture.root_token, put("own/a"))).await.expect("the put succeeds");
    let ended = events.message().await.expect("the stream does not fail").expect("the stream does not end");
    assert!(ended.canceled && ended.events.is_empty(), "{ended:?}");
    assert_eq!(ended.cancel_reason, reason);
}

fn create(key: &'static str, range_end: &'static str) -> pb::WatchRequest {
    let create =
        pb::WatchCreateRequest { key: key.into(), range_end: range_end.into(), ..Default::default() };
    pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) }
}

#[tokio::test]
async fn rejected_watch_reports_reason_and_stream_stays_open() {
    let fixture = fixture().await;
    let mut watch = WatchClient::new(fixture.channel.clone());
    let unauthenticated = "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token";
    let anonymous_error = "rpc error: code = InvalidArgument desc = etcdserver: user name is empty";
    for (token, reason) in [("long.gone", unauthenticated), ("", anonymous_error)] {
        let (sender, receiver) = tokio::sync::mpsc::channel(4);
        let responses = watch.watch(with_token(token, ReceiverStream::new(receiver))).await;
        let mut responses = responses.expect("opening the stream needs no authentication").into_inner();
        for _ in 0..2 {
            sender.send(create("own/a", "")).await.expect("the channel is open");
            let rejection =
                responses.message().await.expect("the stream stays open").expect("the stream does not end");
            assert!(rejection.created && rejection.canceled && rejection.watch_id == -1, "{rejection:?}");
            assert_eq!(rejection.cancel_reason, reason);
        }
    }
    // Permissions are checked before the range, so only authorized users see validation errors.
    let (sender, receiver) = tokio::sync::mpsc::channel(4);
    let mut responses = watch
        .watch(with_token(&fixture.user_token, ReceiverStream::new(receiver)))
        .await
        .expect("the stream opens")
        .into_inner();
    for (key, end, reason) in [
        ("own/b", "own/a", "mvcc: watcher range is empty"),
        ("b", "a", "rpc error: code = PermissionDenied desc = etcdserver: permission denied"),
    ] {
        sender.send(create(key, end)).await.expect("the channel is open");
        let rejection =
            responses.message().await.expect("the stream stays open").expect("the stream does not end");
        assert_eq!(rejection.cancel_reason, reason);
    }
}

#[tokio::test]
async fn auth_status_is_public_but_rejects_invalid_tokens() {
    let fixture = fixture().await;
    let mut auth = AuthClient::new(fixture.channel.clone());
    for token in ["", fixture.user_token.as_str(), fixture.root_token.as_str()] {
        let status = auth
            .auth_status(with_token(token, pb::AuthStatusRequest {}))
            .await
            .expect("any client may read the auth status");
        assert!(status.into_inner().enabled);
    }
    let forged = auth
        .auth_status(with_token("long.gone", pb::AuthStatusRequest {}))
        .await
        .expect_err("the token is invalid");
    assert_eq!(forged.code(), Code::Unauthenticated);
}

#[tokio::test]
async fn permissions_with_empty_ranges_are_rejected() {
    let fixture = fixture().await;
    let mut auth = AuthClient::new(fixture.channel.clone());
    for (key, end) in [("*", "*"), ("b", "a"), ("", ""), ("", "a")] {
        let perm = Permission { perm_type: Type::Readwrite.into(), key: key.into(), range_end: end.into() };
        // The range is validated before the role is looked up.
        for name in ["r", "none"] {
            let request =
                pb::AuthRoleGrantPermissionRequest { name: name.to_owned(), perm: Some(perm.clone()) };
            let rejection = auth
                .role_grant_permission(with_token(&fixture.root_token, request))
                .await
                .expect_err("the range is empty");
            assert_eq!(rejection.message(), "etcdserver: invalid auth management", "[{key}, {end})");
        }
    }
    for (key, end) in [("a", ""), ("b", "\0"), ("\0", "\0")] {
        grant(&fixture.channel, &fixture.root_token, Type::Read, key, end).await;
    }
}

#[tokio::test]
async fn leases_on_other_users_keys_cannot_be_listed_or_renewed() {
    let fixture = fixture().await;
    let mut kv = KvClient::new(fixture.channel.clone());
    let mut leases = LeaseClient::new(fixture.channel.clone());
    for (id, token, key) in [(7, &fixture.root_token, "other"), (8, &fixture.user_token, "own/a")] {
        leases
            .lease_grant(with_token(token, pb::LeaseGrantRequest { ttl: 60, id }))
            .await
            .expect("any user may grant a lease");
        kv.put(with_token(token, pb::PutRequest { lease: id, ..put(key) })).await.expect("the put succeeds");
    }
    let keep_alive = async |token: &str, id: i64| {
        let mut leases = LeaseClient::new(fixture.channel.clone());
        let requests = tokio_stream::iter([pb::LeaseKeepAliveRequest { id }]);
        leases.lease_keep_alive(with_token(token, requests)).await?.into_inner().message().await
    };
    let renewed = keep_alive(&fixture.user_token, 8)
        .await
        .expect("the user may renew its own lease")
        .expect("a response arrives");
    assert_eq!((renewed.id, renewed.ttl), (8, 60));
    let denied =
        keep_alive(&fixture.user_token, 7).await.expect_err("the lease is attached to another user's key");
    assert_eq!(denied.code(), Code::PermissionDenied);
    assert_eq!(
        keep_alive("long.gone", 8).await.expect_err("the token is invalid").code(),
        Code::Unauthenticated
    );
    let list = pb::LeaseLeasesRequest {};
    let denied = leases
        .lease_leases(with_token(&fixture.user_token, list))
        .await
        .expect_err("one lease is attached to another user's key");
    assert_eq!(denied.code(), Code::PermissionDenied);
    let all = leases
        .lease_leases(with_token(&fixture.root_token, list))
        .await
        .expect("root may list all leases")
        .into_inner()
        .leases;
    assert_eq!(all.len(), 2);
    leases
        .lease_revoke(with_token(&fixture.root_token, pb::LeaseRevokeRequest { id: 7 }))
        .await
        .expect("root may revoke any lease");
    let own = leases
        .lease_leases(with_token(&fixture.user_token, list))
        .await
        .expect("only the user's own lease remains")
        .into_inner()
        .leases;
    assert_eq!(own.iter().map(|lease| lease.id).collect::<Vec<_>>(), [8]);
}

#[tokio::test]
async fn password_change_invalidates_old_tokens() {
    let fixture = fixture().await;
    let mut auth = AuthClient::new(fixture.channel.clone());
    let (name, password) = ("u".to_owned(), "new".to_owned());
    let change = pb::AuthUserChangePasswordRequest { name, password, ..Default::default() };
    auth.user_change_password(with_token(&fixture.root_token, change))
        .await
        .expect("the password is changed");
    let mut kv = KvClient::new(fixture.channel.clone());
    let old = kv
        .put(with_token(&fixture.user_token, put("own/a")))
        .await
        .expect_err("the token predates the password change");
    assert_eq!(old.message(), "etcdserver: invalid auth token");
    let user = token(&fixture.channel, "u", "new").await.expect("the new password is accepted");
    kv.put(with_token(&user, put("own/a"))).await.expect("the user may write its own keys");
    let own = auth.user_get(with_token(&user, pb::AuthUserGetRequest { name: "u".to_owned() })).await;
    assert_eq!(own.expect("the user may read its own record").into_inner().roles, ["r"]);
    let others = auth.user_get(with_token(&user, pb::AuthUserGetRequest { name: "root".to_owned() })).await;
    assert_eq!(others.expect_err("the record belongs to another user").code(), Code::PermissionDenied);
    let root = auth
        .user_delete(with_token(&fixture.root_token, pb::AuthUserDeleteRequest { name: "root".to_owned() }))
        .await;
    assert_eq!(
        root.expect_err("the root user cannot be deleted").message(),
        "etcdserver: invalid auth management"
    );
    auth.auth_disable(with_token(&fixture.root_token, pb::AuthDisableRequest {}))
        .await
        .expect("authentication is disabled");
    kv.put(put("other")).await.expect("authentication is disabled");
}

#[tokio::test]
async fn the_json_gateway_takes_the_token_from_its_header() {
    let fixture = fixture().await;
    let post = async |token: &str| {
        let (key, value) = ("b3duL2E=", "dg==");
        let body = format!("{{\"key\":\"{key}\",\"value\":\"{value}\"}}");
        let request = format!(
            "POST /v3/kv/put HTTP/1.1\r\nHost: test\r\nConnection: close\r\nAuthorization: {token}\r\n\
             Content-Length: {}\r\n\r\n{body}",
            body.len()
        );
        quorate_raw_http::send(fixture.cluster.addr, &request).await
    };
    assert_eq!(post(&fixture.user_token).await.status, 200);
    assert_eq!(post(&format!("Bearer {}", fixture.user_token)).await.status, 200);
    assert_eq!(post("").await.status, 401);
}

#[tokio::test]
async fn v3_membership_change_is_denied_when_only_v2_auth_is_enabled() {
    use quorate_etcd3_wire::etcdserverpb::cluster_client::ClusterClient;
    use quorate_models::tree::{self, AuthChange, auth_state};
    let cluster = Cluster::start().await;
    let mut members = ClusterClient::new(cluster.channel().await);
    let handle = cluster.running.as_ref().expect("the member is running").handle();
    let at = auth_state(&handle.store().read()).revision;
    let change = tree::Command::ChangeAuth { auth_revision: at, change: AuthChange::Enable { role: None } };
    handle
        .propose::<quorate_models::tree::Tree>(tree::encode(&change))
        .await
        .expect("v2 authentication is enabled");
    let add = pb::MemberAddRequest { peer_ur_ls: vec!["http://127.0.0.1:1".to_owned()], is_learner: true };
    let rejection = members.member_add(add).await.expect_err("the v3 API cannot authenticate v2 users");
    assert_eq!(rejection.code(), Code::PermissionDenied, "{rejection}");
    assert!(rejection.message().contains("/v2/members"), "{rejection}");
    members.member_list(pb::MemberListRequest::default()).await.expect("any client may list the members");
    assert_eq!(handle.members().len(), 1);
}

/// Each transaction reads far more than the share of the work budget that a user's first commands get.
#[tokio::test]
async fn burst_of_commands_that_outgrow_their_share_takes_effect_exactly_once() {
    const BURST: i64 = 40;
    let fixture = fixture().await;
    let mut kv = KvClient::new(fixture.channel.clone());
    let large = pb::PutRequest { value: vec![7; 1 << 20].into(), ..put("own/large") };
    kv.put(with_token(&fixture.root_token, large)).await.expect("the put succeeds");
    let compare = pb::Compare {
        result: pb::compare::CompareResult::NotEqual.into(),
        target: pb::compare::CompareTarget::Value.into(),
        key: "own/large".into(),
        target_union: Some(pb::compare::TargetUnion::Value("other".into())),
        ..Default::default()
    };
    let count = pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put("own/count"))) };
    let txn = pb::TxnRequest { compare: vec![compare], success: vec![count], failure: Vec::new() };
    let burst = (0..BURST).map(|_| {
        let (mut kv, request) = (kv.clone(), with_token(&fixture.user_token, txn.clone()));
        async move { kv.txn(request).await.expect("a retry with a larger share succeeds").into_inner() }
    });
    assert!(futures_util::future::join_all(burst).await.iter().all(|response| response.succeeded));
    let count =
        kv.range(with_token(&fixture.user_token, get("own/count", ""))).await.expect("the read succeeds");
    assert_eq!(count.into_inner().kvs[0].version, BURST);
}
