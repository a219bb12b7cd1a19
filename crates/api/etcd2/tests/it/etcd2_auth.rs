//! Tests of users, roles and permissions, as seen by etcd 2.x clients.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use quorate_api_etcd2::{Config, Dialect};
use quorate_raw_http::{HttpResponse, poll_until, send};

use super::etcd2::{TestMember, find_leader_and_follower, start_three_with};

/// `Authorization` header values of the test users. Each user's password is the same as the user's name.
const ROOT: &str = "Basic cm9vdDpyb290";
const ALICE: &str = "Basic YWxpY2U6YWxpY2U=";
const ROOT_WRONG_PASSWORD: &str = "Basic cm9vdDp3cm9uZw==";

async fn send_as(addr: SocketAddr, credentials: &str, method: &str, path: &str, body: &str) -> HttpResponse {
    let content_type =
        if body.starts_with('{') { "application/json" } else { "application/x-www-form-urlencoded" };
    let authorization =
        if credentials.is_empty() { String::new() } else { format!("Authorization: {credentials}\r\n") };
    let request = format!(
        "{method} {path} HTTP/1.1\r\nHost: test\r\nConnection: close\r\n{authorization}Content-Type: {content_type}\r\n\
         Content-Length: {}\r\n\r\n{body}",
        body.len()
    );
    send(addr, &request).await
}

async fn expect(
    addr: SocketAddr,
    credentials: &str,
    method: &str,
    path: &str,
    body: &str,
    status: u16,
    expected_body: &str,
) {
    let response = send_as(addr, credentials, method, path, body).await;
    let actual = (response.status, response.body.trim_end());
    assert_eq!(actual, (status, expected_body), "{credentials} {method} {path} {body}");
}

const INSUFFICIENT: &str = r#"{"message":"Insufficient credentials"}"#;
const KEY_INSUFFICIENT: &str = r#"{"errorCode":110,"message":"The request requires user authentication","cause":"Insufficient credentials","index":0}"#;

#[tokio::test]
async fn users_and_roles_can_be_created_updated_listed_and_deleted() {
    let machine = TestMember::with_dialect(Dialect::V2).await;
    for (method, path, body, status, expected_body) in [
        ("GET", "enable", "", 200, r#"{"enabled":false}"#),
        ("GET", "users", "", 200, r#"{"users":null}"#),
        (
            "GET",
            "roles",
            "",
            200,
            r#"{"roles":[{"role":"root","permissions":{"kv":{"read":["/*"],"write":["/*"]}}}]}"#,
        ),
        ("PUT", "enable", "", 409, r#"{"message":"auth: No root user available, please create one"}"#),
        ("DELETE", "enable", "", 409, r#"{"message":"auth: already disabled"}"#),
        ("PUT", "users/alice", "{", 400, r#"{"message":"Invalid JSON in request body."}"#),
        (
            "PUT",
            "users/alice",
            r#"{"user":"bob"}"#,
            400,
            r#"{"message":"User JSON name does not match the name in the URL"}"#,
        ),
        (
            "PUT",
            "users/alice",
            r#"{"user":"alice"}"#,
            400,
            r#"{"message":"auth: Cannot create user alice with an empty password"}"#,
        ),
        (
            "PUT",
            "users/alice",
            r#"{"user":"alice","password":"alice"}"#,
            201,
            r#"{"user":"alice","roles":null}"#,
        ),
        ("PUT", "users/alice", r#"{"user":"alice","grant":["r"]}"#, 200, r#"{"user":"alice","roles":["r"]}"#),
        ("GET", "users/alice", "", 404, r#"{"message":"auth: Role r does not exist."}"#),
        ("GET", "users", "", 200, r#"{"users":[{"user":"alice"}]}"#),
        (
            "PUT",
            "roles/r",
            r#"{"role":"r","permissions":{"kv":{"read":["/a/*"]}}}"#,
            201,
            r#"{"role":"r","permissions":{"kv":{"read":["/a/*"],"write":null}}}"#,
        ),
        (
            "PUT",
            "roles/r",
            r#"{"role":"r","grant":{"kv":{"write":["/a/w"]}}}"#,
            200,
            r#"{"role":"r","permissions":{"kv":{"read":["/a/*"],"write":["/a/w"]}}}"#,
        ),
        (
            "GET",
            "users/alice",
            "",
            200,
            r#"{"user":"alice","roles":[{"role":"r","permissions":{"kv":{"read":["/a/*"],"write":["/a/w"]}}}]}"#,
        ),
        (
            "PUT",
            "roles/root",
            r#"{"role":"root"}"#,
            403,
            r#"{"message":"auth: Cannot modify role root: is root role."}"#,
        ),
        ("DELETE", "roles/r", "", 200, ""),
        ("DELETE", "roles/r", "", 404, r#"{"message":"auth: Role r doesn't exist."}"#),
        ("DELETE", "users/alice", "", 200, ""),
        ("DELETE", "users/alice", "", 404, r#"{"message":"auth: User alice does not exist"}"#),
        ("GET", "users/a/b", "", 400, r#"{"message":"Invalid path"}"#),
        ("POST", "users/a", "", 405, "Method Not Allowed"),
        ("PUT", "users", "", 405, "Method Not Allowed"),
        ("GET", "none", "", 404, "404 page not found"),
    ] {
        expect(machine.addr, "", method, &format!("/v2/auth/{path}"), body, status, expected_body).await;
    }
    let long = format!(r#"{{"user":"u","password":"{}"}}"#, "p".repeat(73));
    let rejected = send_as(machine.addr, "", "PUT", "/v2/auth/users/u", &long).await;
    assert_eq!(
        (rejected.status, rejected.body.contains("the limit is 72")),
        (400, true),
        "{}",
        rejected.body
    );
    let huge = format!(r#"{{"user":"u","password":"{}"}}"#, "p".repeat(2 << 20));
    assert_eq!(send_as(machine.addr, "", "PUT", "/v2/auth/users/u", &huge).await.status, 413);
    let keys = send_as(machine.addr, "", "GET", "/v2/keys/", "").await;
    assert_eq!(
        keys.header("X-Etcd-Index"),
        Some("0"),
        "auth changes do not consume an index or create a key"
    );
    assert!(!keys.body.contains("nodes"), "{}", keys.body);
}

async fn enable_auth(addr: SocketAddr) {
    for (path, body) in [
        ("users/root", r#"{"user":"root","password":"root"}"#),
        ("users/alice", r#"{"user":"alice","password":"alice"}"#),
        ("users/alice", r#"{"user":"alice","grant":["r"]}"#),
        ("roles/r", r#"{"role":"r","permissions":{"kv":{"read":["/a*"],"write":["/a/w"]}}}"#),
        ("roles/guest", r#"{"role":"guest","permissions":{"kv":{"read":["/open"]}}}"#),
    ] {
        let response = send_as(addr, "", "PUT", &format!("/v2/auth/{path}"), body).await;
        assert!(response.status < 300, "{path}: {}", response.body);
    }
    expect(addr, "", "PUT", "/v2/auth/enable", "", 200, "").await;
}

#[tokio::test]
async fn roles_determine_client_permissions() {
    let machine = TestMember::with_dialect(Dialect::V2).await;
    enable_auth(machine.addr).await;
    let statuses = [
        // The root user may do everything.
        (ROOT, "PUT", "/v2/keys/a/w", "value=1", 201),
        (ROOT, "PUT", "/v2/keys/open", "value=1", 201),
        (ROOT_WRONG_PASSWORD, "GET", "/v2/keys/open", "", 401),
        ("Basic !", "GET", "/v2/keys/open", "", 401),
        ("Bearer x", "GET", "/v2/keys/open", "", 401),
        // Alice has her own role.
        (ALICE, "GET", "/v2/keys/a/w", "", 200),
        (ALICE, "GET", "/v2/keys/a?recursive=true", "", 200),
        (ALICE, "GET", "/v2/keys/a/w?quorum=true", "", 200),
        (ALICE, "GET", "/v2/keys/open", "", 401),
        (ALICE, "GET", "/v2/keys/a/../open", "", 401),
        (ALICE, "GET", "/v2/keys/%61/w", "", 200),
        (ALICE, "PUT", "/v2/keys/a/w", "value=2", 200),
        (ALICE, "PUT", "/v2/keys/a/x", "value=2", 401),
        (ALICE, "POST", "/v2/keys/a", "value=2", 401),
        (ALICE, "DELETE", "/v2/keys/a?recursive=true", "", 401),
        (ALICE, "DELETE", "/v2/keys/a/w?recursive=true", "", 401),
        (ALICE, "DELETE", "/v2/keys/a/w", "", 200),
        // Requests without credentials use the guest role.
        ("", "GET", "/v2/keys/open", "", 200),
        ("", "HEAD", "/v2/keys/open", "", 200),
        ("", "GET", "/v2/keys/", "", 401),
        ("", "GET", "/v2/keys/a?wait=true", "", 401),
        ("", "PUT", "/v2/keys/open", "value=1", 401),
        // Endpoints other than keys.
        (ALICE, "GET", "/v2/auth/users", "", 401),
        (ALICE, "PUT", "/v2/auth/users/alice", r#"{"user":"alice","grant":["root"]}"#, 401),
        ("", "DELETE", "/v2/auth/enable", "", 401),
        ("", "GET", "/v2/auth/enable", "", 200),
        (ALICE, "POST", "/v2/members", r#"{"peerURLs":["http://127.0.0.1:1"]}"#, 401),
        ("", "DELETE", "/v2/members/12", "", 401),
        (ROOT, "DELETE", "/v2/members/12", "", 404),
        ("", "GET", "/v2/members", "", 200),
        ("", "GET", "/v2/stats/self", "", 200),
        ("", "GET", "/v2/machines", "", 200),
        (ROOT, "DELETE", "/v2/auth/users/root", "", 403),
    ];
    for (credentials, method, path, body, status) in statuses {
        let response = send_as(machine.addr, credentials, method, path, body).await;
        assert_eq!(response.status, status, "{credentials} {method} {path} {body}: {}", response.body);
    }
    expect(machine.addr, "", "PUT", "/v2/keys/open", "value=1", 401, KEY_INSUFFICIENT).await;
    expect(machine.addr, "", "GET", "/v2/auth/roles", "", 401, INSUFFICIENT).await;
    expect(machine.addr, ROOT, "DELETE", "/v2/auth/enable", "", 200, "").await;
    assert_eq!(
        send_as(machine.addr, ROOT_WRONG_PASSWORD, "PUT", "/v2/keys/open", "value=1").await.status,
        200,
        "credentials are ignored while authentication is disabled"
    );
}

#[tokio::test]
async fn large_form_is_authorized_before_it_is_parsed() {
    let machine = TestMember::with_dialect(Dialect::V2).await;
    enable_auth(machine.addr).await;
    let malformed = format!("value={}%", "v".repeat(100_000));
    expect(machine.addr, "", "PUT", "/v2/keys/a/w", &malformed, 401, KEY_INSUFFICIENT).await;
    assert_eq!(send_as(machine.addr, ALICE, "PUT", "/v2/keys/a/w", &malformed).await.status, 400);
}

#[tokio::test]
async fn password_change_and_role_revocation_take_effect_immediately() {
    let machine = TestMember::with_dialect(Dialect::V2).await;
    let addr = machine.addr;
    enable_auth(addr).await;
    let read_status =
        async |credentials| send_as(addr, credentials, "GET", "/v2/keys/a?recursive=true", "").await.status;
    assert_eq!(read_status(ALICE).await, 404, "access is allowed, but the key does not exist");
    assert_eq!(read_status(ALICE).await, 404, "the second request has the same result");
    let password = r#"{"user":"alice","password":"other"}"#;
    assert_eq!(send_as(addr, ROOT, "PUT", "/v2/auth/users/alice", password).await.status, 200);
    assert_eq!(read_status(ALICE).await, 401);
    // alice:other
    let new_credentials = "Basic YWxpY2U6b3RoZXI=";
    assert_eq!(read_status(new_credentials).await, 404);
    let revoke = r#"{"user":"alice","revoke":["r"]}"#;
    assert_eq!(send_as(addr, ROOT, "PUT", "/v2/auth/users/alice", revoke).await.status, 200);
    assert_eq!(read_status(new_credentials).await, 401);
}

#[tokio::test]
async fn etcd_0_4_listener_does_not_bypass_authentication() {
    let machine = TestMember::with_dialect(Dialect::V2).await;
    enable_auth(machine.addr).await;
    let v04_listener = machine.add_listener(Config::new(Dialect::V04, "machine1"));
    let addr = v04_listener.addrs()[0];
    for (credentials, method, path, body, status) in [
        ("", "PUT", "/v2/keys/a/w", "value=1", 401),
        ("", "POST", "/v1/keys/a/w", "value=1", 401),
        ("", "POST", "/mod/v2/lock/x", "ttl=5", 401),
        ("", "GET", "/v2/speedTest", "", 401),
        (ALICE, "PUT", "/v2/keys/a/w", "value=1", 201),
        (ALICE, "POST", "/v1/keys/a/w", "value=1", 401),
        (ROOT, "POST", "/v1/keys/a/w", "value=1", 200),
        ("", "GET", "/v2/machines", "", 200),
    ] {
        let response = send_as(addr, credentials, method, path, body).await;
        assert_eq!(response.status, status, "{credentials} {method} {path} {body}: {}", response.body);
    }
    v04_listener.stop();
}

#[tokio::test]
async fn no_guest_write_is_applied_after_authentication_is_enabled() {
    let machines = start_three_with(|name| Config::new(Dialect::V2, name)).await;
    let (leader, follower) = find_leader_and_follower(&machines).await;
    let (stop, acknowledged) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
    let mut writers = tokio::task::JoinSet::new();
    for (number, machine) in machines.iter().enumerate() {
        let (addr, stop, acknowledged) = (machine.addr, Arc::clone(&stop), Arc::clone(&acknowledged));
        writers.spawn(async move {
            let mut rejected = 0;
            while !stop.load(Ordering::Relaxed) {
                match send_as(addr, "", "PUT", &format!("/v2/keys/open/{number}"), "value=1").await.status {
                    200 | 201 => drop(acknowledged.fetch_add(1, Ordering::Relaxed)),
                    401 => rejected += 1,
                    other => panic!("a write returned status {other}"),
                }
            }
            rejected
        });
    }
    poll_until("some writes are acknowledged", async || acknowledged.load(Ordering::Relaxed) > 30).await;
    enable_auth(machines[follower].addr).await;
    // A user created through one member is known to every member that is queried afterwards.
    let index = async |machine: &TestMember| {
        let read = send_as(machine.addr, ROOT, "GET", "/v2/keys/open?quorum=true", "").await;
        assert_eq!(read.status, 200, "{}", read.body);
        read.header("X-Etcd-Index").expect("the response has an index").to_owned()
    };
    let before = index(&machines[leader]).await;
    let acknowledged_before = acknowledged.load(Ordering::Relaxed);
    stop.store(true, Ordering::Relaxed);
    while let Some(rejected) = writers.join_next().await {
        rejected.expect("the writer saw only expected statuses");
    }
    for machine in &machines {
        assert_eq!(index(machine).await, before, "nothing was written after authentication was enabled");
    }
    let after = acknowledged.load(Ordering::Relaxed);
    assert!(
        after - acknowledged_before <= 3,
        "at most one acknowledgement per writer was in flight: {acknowledged_before} {after}"
    );
    let guest = send_as(machines[leader].addr, "", "PUT", "/v2/keys/open/x", "value=1").await;
    assert_eq!(guest.status, 401, "{}", guest.body);
}

#[tokio::test]
async fn membership_changes_require_root_of_the_authenticated_api() {
    use quorate_models::accounts::{UsersChange, users_state};
    use quorate_models::keys;
    let machine = TestMember::with_dialect(Dialect::V2).await;
    let add = r#"{"peerURLs":["http://127.0.0.1:1"]}"#;
    enable_auth(machine.addr).await;
    assert_eq!(send_as(machine.addr, "", "POST", "/v2/members", add).await.status, 401);
    // With only v3 authentication enabled, the v2 API has no way to authenticate a user.
    expect(machine.addr, ROOT, "DELETE", "/v2/auth/enable", "", 200, "").await;
    let handle = machine.running().handle();
    let at = users_state(&handle.store().read()).revision;
    let change = UsersChange::Enable { secret: "secret".into() };
    let command = keys::encode(&keys::Command::ChangeUsers { auth_revision: at, change });
    handle.propose::<quorate_models::keys::Keys>(command).await.expect("v3 authentication can be enabled");
    for (credentials, method, path, body) in [
        ("", "POST", "/v2/members", add),
        (ROOT, "DELETE", "/v2/members/12", ""),
        ("", "PUT", "/v2/members/12", add),
    ] {
        let response = send_as(machine.addr, credentials, method, path, body).await;
        assert_eq!(response.status, 403, "{method} {path}: {}", response.body);
    }
    assert_eq!(handle.members().len(), 1);
    assert_eq!(send_as(machine.addr, "", "GET", "/v2/members", "").await.status, 200);
}
