//! Users, roles and passwords of etcd v3, from outside.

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

fn with<T>(token: &str, message: T) -> Request<T> {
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

struct Rig {
    cluster: Cluster,
    channel: Channel,
    root: String,
    user: String,
}

async fn token(channel: &Channel, name: &str, password: &str) -> Result<String, tonic::Status> {
    let request = pb::AuthenticateRequest { name: name.to_owned(), password: password.to_owned() };
    Ok(AuthClient::new(channel.clone()).authenticate(request).await?.into_inner().token)
}

async fn grant(channel: &Channel, token: &str, perm_type: Type, key: &'static str, end: &'static str) {
    let perm = Permission { perm_type: perm_type.into(), key: key.into(), range_end: end.into() };
    let request = pb::AuthRoleGrantPermissionRequest { name: "r".to_owned(), perm: Some(perm) };
    AuthClient::new(channel.clone()).role_grant_permission(with(token, request)).await.expect("granted");
}

/// Clients are asked who they are; `u` may do everything below `own/` and read `read`.
async fn rig() -> Rig {
    let cluster = Cluster::with(|face, _| face.access.bcrypt_cost = 4).await;
    let channel = cluster.channel().await;
    let mut auth = AuthClient::new(channel.clone());
    let refused = auth.auth_enable(pb::AuthEnableRequest {}).await.expect_err("there is no root");
    assert_eq!(refused.message(), "etcdserver: root user does not exist");
    for name in ["root", "u"] {
        let (name, password) = (name.to_owned(), format!("{name}'s"));
        let request = pb::AuthUserAddRequest { name, password, ..Default::default() };
        auth.user_add(request).await.expect("added");
    }
    let refused = auth.auth_enable(pb::AuthEnableRequest {}).await.expect_err("root has no role");
    assert_eq!(refused.message(), "etcdserver: root user does not have root role");
    auth.role_add(pb::AuthRoleAddRequest { name: "r".to_owned() }).await.expect("added");
    for (user, role) in [("root", "root"), ("u", "r")] {
        let request = pb::AuthUserGrantRoleRequest { user: user.to_owned(), role: role.to_owned() };
        auth.user_grant_role(request).await.expect("granted");
    }
    grant(&channel, "", Type::Readwrite, "own/", "own0").await;
    grant(&channel, "", Type::Read, "read", "").await;
    auth.auth_enable(pb::AuthEnableRequest {}).await.expect("enabled");
    let root = token(&channel, "root", "root's").await.expect("the right password");
    let user = token(&channel, "u", "u's").await.expect("the right password");
    Rig { cluster, channel, root, user }
}

#[tokio::test]
async fn who_does_not_say_who_it_is_gets_nowhere() {
    let rig = rig().await;
    let mut kv = KvClient::new(rig.channel.clone());
    let nobody = kv.put(put("own/a")).await.expect_err("nobody");
    assert_eq!((nobody.code(), nobody.message()), (Code::InvalidArgument, "etcdserver: user name is empty"));
    let forged = kv.put(with("abc.1", put("own/a"))).await.expect_err("no token of ours");
    assert_eq!((forged.code(), forged.message()), (Code::Unauthenticated, "etcdserver: invalid auth token"));
    let wrong = token(&rig.channel, "u", "root's").await.expect_err("another's password");
    assert_eq!(wrong.message(), "etcdserver: authentication failed, invalid user ID or password");
    // A password takes long: it is looked at once it is clear that root sets it.
    let long =
        pb::AuthUserAddRequest { name: "x".to_owned(), password: "p".repeat(73), ..Default::default() };
    let nobody = AuthClient::new(rig.channel.clone()).user_add(long).await.expect_err("nobody");
    assert_eq!(nobody.message(), "etcdserver: user name is empty");
    let mut maintenance = MaintenanceClient::new(rig.channel.clone());
    assert!(maintenance.status(pb::StatusRequest {}).await.is_err());
    assert!(maintenance.status(with(&rig.user, pb::StatusRequest {})).await.is_ok());
    let hash = maintenance.hash(with(&rig.user, pb::HashRequest {})).await.expect_err("root alone may");
    assert_eq!(hash.code(), Code::PermissionDenied);
    assert!(maintenance.hash(with(&rig.root, pb::HashRequest {})).await.is_ok());
    drop(rig.cluster);
}

#[tokio::test]
async fn a_user_does_what_its_roles_allow_and_no_more() {
    let rig = rig().await;
    let user = rig.user.as_str();
    let mut kv = KvClient::new(rig.channel.clone());
    kv.put(with(user, put("own/a"))).await.expect("its own");
    kv.range(with(user, get("own/", "own0"))).await.expect("its own");
    kv.range(with(user, get("read", ""))).await.expect("it may read this");
    let denied = |outcome: Option<tonic::Status>, what: &str| {
        let status = outcome.unwrap_or_else(|| panic!("{what} was allowed"));
        assert_eq!(
            (status.code(), status.message()),
            (Code::PermissionDenied, "etcdserver: permission denied")
        );
    };
    denied(kv.put(with(user, put("read"))).await.err(), "a write of what it may read");
    denied(kv.range(with(user, get("own/", "own1"))).await.err(), "a range beyond its own");
    denied(kv.range(with(user, get("\0", "\0"))).await.err(), "everything");
    let txn = |ops: Vec<pb::request_op::Request>| pb::TxnRequest {
        failure: ops.into_iter().map(|request| pb::RequestOp { request: Some(request) }).collect(),
        ..Default::default()
    };
    let nested = txn(vec![pb::request_op::Request::RequestPut(put("other"))]);
    let outer = txn(vec![pb::request_op::Request::RequestTxn(nested)]);
    denied(kv.txn(with(user, outer)).await.err(), "a write in a nested branch that is not taken");
    let compact = pb::CompactionRequest { revision: 2, physical: false };
    denied(kv.compact(with(user, compact)).await.err(), "a compaction");

    // A lease with another's key can't be ended by who may not write that.
    let mut leases = LeaseClient::new(rig.channel.clone());
    let grant = pb::LeaseGrantRequest { ttl: 60, id: 7 };
    leases.lease_grant(with(user, grant)).await.expect("any user may");
    kv.put(with(&rig.root, pb::PutRequest { lease: 7, ..put("other") })).await.expect("root may");
    let revoke = pb::LeaseRevokeRequest { id: 7 };
    denied(leases.lease_revoke(with(user, revoke)).await.err(), "the end of another's key");
    denied(kv.put(with(user, pb::PutRequest { lease: 7, ..put("own/b") })).await.err(), "joining that lease");
    let keys = pb::LeaseTimeToLiveRequest { id: 7, keys: true };
    denied(leases.lease_time_to_live(with(user, keys)).await.err(), "the names of another's keys");
    leases.lease_revoke(with(&rig.root, revoke)).await.expect("root may");
}

#[tokio::test]
async fn a_watch_ends_when_its_right_does_and_shows_nothing_of_later() {
    let rig = rig().await;
    let mut watch = WatchClient::new(rig.channel.clone());
    let (sender, receiver) = tokio::sync::mpsc::channel(4);
    let create = |key: &'static str| pb::WatchRequest {
        request_union: Some(pb::watch_request::RequestUnion::CreateRequest(pb::WatchCreateRequest {
            key: key.into(),
            ..Default::default()
        })),
    };
    sender.send(create("own/a")).await.expect("a place");
    sender.send(create("other")).await.expect("a place");
    let mut events =
        watch.watch(with(&rig.user, ReceiverStream::new(receiver))).await.expect("a stream").into_inner();
    let created = events.message().await.expect("a message").expect("more");
    assert!(created.created && !created.canceled, "{created:?}");
    let refused = events.message().await.expect("a message").expect("more");
    assert!(refused.created && refused.canceled, "{refused:?}");
    let reason = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";
    assert_eq!(refused.cancel_reason, reason);
    let mut kv = KvClient::new(rig.channel.clone());
    kv.put(with(&rig.root, put("own/a"))).await.expect("put");
    let seen = events.message().await.expect("a message").expect("more");
    assert_eq!(seen.events.len(), 1);
    let (role, key, range_end) = ("r".to_owned(), "own/".into(), "own0".into());
    let revoke = pb::AuthRoleRevokePermissionRequest { role, key, range_end };
    AuthClient::new(rig.channel.clone())
        .role_revoke_permission(with(&rig.root, revoke))
        .await
        .expect("revoked");
    kv.put(with(&rig.root, put("own/a"))).await.expect("put");
    let ended = events.message().await.expect("a message").expect("more");
    assert!(ended.canceled && ended.events.is_empty(), "{ended:?}");
    assert_eq!(ended.cancel_reason, reason);
}

fn create(key: &'static str, range_end: &'static str) -> pb::WatchRequest {
    let create =
        pb::WatchCreateRequest { key: key.into(), range_end: range_end.into(), ..Default::default() };
    pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) }
}

#[tokio::test]
async fn a_watch_that_is_refused_hears_why_on_its_stream_and_may_ask_again() {
    let rig = rig().await;
    let mut watch = WatchClient::new(rig.channel.clone());
    let unauthenticated = "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token";
    let nobody = "rpc error: code = InvalidArgument desc = etcdserver: user name is empty";
    for (token, reason) in [("long.gone", unauthenticated), ("", nobody)] {
        let (sender, receiver) = tokio::sync::mpsc::channel(4);
        let answers = watch.watch(with(token, ReceiverStream::new(receiver))).await;
        let mut answers = answers.expect("the stream itself is open to anybody").into_inner();
        for _ in 0..2 {
            sender.send(create("own/a", "")).await.expect("a place");
            let refused = answers.message().await.expect("the stream goes on").expect("more");
            assert!(refused.created && refused.canceled && refused.watch_id == -1, "{refused:?}");
            assert_eq!(refused.cancel_reason, reason);
        }
    }
    // Rights are looked at before the range is: what is wrong with the request is for those who may make it.
    let (sender, receiver) = tokio::sync::mpsc::channel(4);
    let mut answers =
        watch.watch(with(&rig.user, ReceiverStream::new(receiver))).await.expect("a stream").into_inner();
    for (key, end, reason) in [
        ("own/b", "own/a", "mvcc: watcher range is empty"),
        ("b", "a", "rpc error: code = PermissionDenied desc = etcdserver: permission denied"),
    ] {
        sender.send(create(key, end)).await.expect("a place");
        let refused = answers.message().await.expect("the stream goes on").expect("more");
        assert_eq!(refused.cancel_reason, reason);
    }
}

#[tokio::test]
async fn whether_users_are_on_is_told_to_anybody_but_with_a_bad_token() {
    let rig = rig().await;
    let mut auth = AuthClient::new(rig.channel.clone());
    for token in ["", rig.user.as_str(), rig.root.as_str()] {
        let status = auth.auth_status(with(token, pb::AuthStatusRequest {})).await.expect("told to anybody");
        assert!(status.into_inner().enabled);
    }
    let forged =
        auth.auth_status(with("long.gone", pb::AuthStatusRequest {})).await.expect_err("a bad token");
    assert_eq!(forged.code(), Code::Unauthenticated);
}

#[tokio::test]
async fn ranges_without_a_key_are_no_permissions() {
    let rig = rig().await;
    let mut auth = AuthClient::new(rig.channel.clone());
    for (key, end) in [("*", "*"), ("b", "a"), ("", ""), ("", "a")] {
        let perm = Permission { perm_type: Type::Readwrite.into(), key: key.into(), range_end: end.into() };
        // The range is looked at before the role.
        for name in ["r", "none"] {
            let request =
                pb::AuthRoleGrantPermissionRequest { name: name.to_owned(), perm: Some(perm.clone()) };
            let refused = auth.role_grant_permission(with(&rig.root, request)).await.expect_err("no range");
            assert_eq!(refused.message(), "etcdserver: invalid auth management", "[{key}, {end})");
        }
    }
    for (key, end) in [("a", ""), ("b", "\0"), ("\0", "\0")] {
        grant(&rig.channel, &rig.root, Type::Read, key, end).await;
    }
}

#[tokio::test]
async fn leases_of_others_keys_are_not_shown_and_not_kept_alive() {
    let rig = rig().await;
    let mut kv = KvClient::new(rig.channel.clone());
    let mut leases = LeaseClient::new(rig.channel.clone());
    for (id, token, key) in [(7, &rig.root, "other"), (8, &rig.user, "own/a")] {
        leases.lease_grant(with(token, pb::LeaseGrantRequest { ttl: 60, id })).await.expect("any user may");
        kv.put(with(token, pb::PutRequest { lease: id, ..put(key) })).await.expect("put");
    }
    let keep_alive = async |token: &str, id: i64| {
        let mut leases = LeaseClient::new(rig.channel.clone());
        let ask = tokio_stream::iter([pb::LeaseKeepAliveRequest { id }]);
        leases.lease_keep_alive(with(token, ask)).await?.into_inner().message().await
    };
    let kept = keep_alive(&rig.user, 8).await.expect("its own").expect("an answer");
    assert_eq!((kept.id, kept.ttl), (8, 60));
    let denied = keep_alive(&rig.user, 7).await.expect_err("another's key");
    assert_eq!(denied.code(), Code::PermissionDenied);
    assert_eq!(keep_alive("long.gone", 8).await.expect_err("a bad token").code(), Code::Unauthenticated);
    let list = pb::LeaseLeasesRequest {};
    let denied = leases.lease_leases(with(&rig.user, list)).await.expect_err("one has another's key");
    assert_eq!(denied.code(), Code::PermissionDenied);
    let all = leases.lease_leases(with(&rig.root, list)).await.expect("root may").into_inner().leases;
    assert_eq!(all.len(), 2);
    leases.lease_revoke(with(&rig.root, pb::LeaseRevokeRequest { id: 7 })).await.expect("root may");
    let own = leases.lease_leases(with(&rig.user, list)).await.expect("its own alone").into_inner().leases;
    assert_eq!(own.iter().map(|lease| lease.id).collect::<Vec<_>>(), [8]);
}

#[tokio::test]
async fn a_changed_password_ends_what_was_given_for_the_old_one() {
    let rig = rig().await;
    let mut auth = AuthClient::new(rig.channel.clone());
    let (name, password) = ("u".to_owned(), "new".to_owned());
    let change = pb::AuthUserChangePasswordRequest { name, password, ..Default::default() };
    auth.user_change_password(with(&rig.root, change)).await.expect("changed");
    let mut kv = KvClient::new(rig.channel.clone());
    let old = kv.put(with(&rig.user, put("own/a"))).await.expect_err("an old token");
    assert_eq!(old.message(), "etcdserver: invalid auth token");
    let user = token(&rig.channel, "u", "new").await.expect("the new password");
    kv.put(with(&user, put("own/a"))).await.expect("its own");
    let own = auth.user_get(with(&user, pb::AuthUserGetRequest { name: "u".to_owned() })).await;
    assert_eq!(own.expect("its own record").into_inner().roles, ["r"]);
    let others = auth.user_get(with(&user, pb::AuthUserGetRequest { name: "root".to_owned() })).await;
    assert_eq!(others.expect_err("another's").code(), Code::PermissionDenied);
    let root = auth.user_delete(with(&rig.root, pb::AuthUserDeleteRequest { name: "root".to_owned() })).await;
    assert_eq!(root.expect_err("who may do everything").message(), "etcdserver: invalid auth management");
    auth.auth_disable(with(&rig.root, pb::AuthDisableRequest {})).await.expect("disabled");
    kv.put(put("other")).await.expect("nobody is asked");
}

#[tokio::test]
async fn the_json_gateway_takes_the_token_from_its_header() {
    let rig = rig().await;
    let post = async |token: &str| {
        let (key, value) = ("b3duL2E=", "dg==");
        let body = format!("{{\"key\":\"{key}\",\"value\":\"{value}\"}}");
        let request = format!(
            "POST /v3/kv/put HTTP/1.1\r\nHost: test\r\nConnection: close\r\nAuthorization: {token}\r\n\
             Content-Length: {}\r\n\r\n{body}",
            body.len()
        );
        quorate_raw_http::send(rig.cluster.addr, &request).await
    };
    assert_eq!(post(&rig.user).await.status, 200);
    assert_eq!(post(&format!("Bearer {}", rig.user)).await.status, 200);
    assert_eq!(post("").await.status, 401);
}

#[tokio::test]
async fn where_only_the_v2_api_has_users_its_root_changes_the_members() {
    use quorate_etcd3_wire::etcdserverpb::cluster_client::ClusterClient;
    use quorate_models::tree::{self, AuthChange, auth_state};
    let cluster = Cluster::start().await;
    let mut members = ClusterClient::new(cluster.channel().await);
    let handle = cluster.running.as_ref().expect("it runs").handle();
    let at = auth_state(&handle.store().read()).revision;
    let change = tree::Command::ChangeAuth { auth_revision: at, change: AuthChange::Enable { role: None } };
    handle.propose::<quorate_models::tree::Tree>(tree::encode(&change)).await.expect("done");
    let add = pb::MemberAddRequest { peer_ur_ls: vec!["http://127.0.0.1:1".to_owned()], is_learner: true };
    let refused = members.member_add(add).await.expect_err("nobody knows who asks");
    assert_eq!(refused.code(), Code::PermissionDenied, "{refused}");
    assert!(refused.message().contains("/v2/members"), "{refused}");
    members.member_list(pb::MemberListRequest::default()).await.expect("whoever asks");
    assert_eq!(handle.members().len(), 1);
}
