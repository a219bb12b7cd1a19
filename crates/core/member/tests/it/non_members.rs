//! Tests of non-members that connect to the peer port: what they can do, and which resources they can
//! consume.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use bytes::Bytes;
use quorate_interop::free_port;
use quorate_member::{Config, MemberHandle, StartError, start};
use quorate_models::accounts::{UsersChange, users_state};
use quorate_models::keys;
use quorate_models::tree::{self, AuthChange, auth_state};
use quorate_replica::MembershipRejection;
use quorate_replica::frame::{FRAME_BYTES_MAX, Frame};
use quorate_replica::joining::{JoinPolicy, JoinRejection, JoinRequest, JoinResponse, MergeRejection};

use crate::joining::{bootstrap_config, join_config, url};
use crate::{TIMEOUT, run, write_with_retry};

/// Returns whether the cluster at port `peer` rejects a join request because it is closed.
fn is_join_rejected(name: &str, peer: u16) -> bool {
    match start(join_config(name, free_port(), peer, None)) {
        Err(StartError::JoinRejected { rejection, .. }) => {
            assert_eq!(rejection, JoinRejection::Cluster(MembershipRejection::JoinNotAllowed));
            true
        }
        Err(other) => panic!("{other}"),
        Ok(_) => false,
    }
}

#[test]
fn closed_cluster_rejects_join_requests_and_merges() {
    let (a, b) = (free_port(), free_port());
    let closed =
        |name, port| Config { join_policy: JoinPolicy::AddedOnly, ..bootstrap_config(name, port, None) };
    let host = start(closed("a", a)).expect("the member starts");
    let other = start(bootstrap_config("c", free_port(), None)).expect("the member starts");
    let fresh = start(closed("b", b)).expect("the member starts");
    run(async {
        write_with_retry(&host.handle(), "k", "v").await;
        write_with_retry(&other.handle(), "k", "v").await;
        fresh.handle().read_index().await.expect("the member leads its own cluster");
        assert!(is_join_rejected("n", a));
        // A member of a closed cluster cannot be merged into another cluster either, even if it has no data.
        let result = other.handle().merge("b", &url(b), true).await;
        assert_eq!(result, Err(JoinRejection::Merge(MergeRejection::JoinNotAllowed).into()));
        for cluster in [&host, &other, &fresh] {
            assert_eq!(cluster.handle().members().len(), 1);
        }
    });
    drop((host, other, fresh));
}

async fn set_keys_auth(handle: &MemberHandle, enabled: bool) {
    let auth_revision = users_state(&handle.store().read()).revision;
    let secret = Bytes::from_static(b"secret");
    let change = if enabled { UsersChange::Enable { secret } } else { UsersChange::Disable };
    let command = keys::encode(&keys::Command::ChangeUsers { auth_revision, change });
    let reply =
        handle.propose::<quorate_models::keys::Keys>(command).await.expect("the command is applied").reply;
    assert!(matches!(reply, keys::KeysResult::UsersChanged { .. }), "{reply:?}");
}

async fn set_tree_auth(handle: &MemberHandle, enabled: bool) {
    let auth_revision = auth_state(&handle.store().read()).revision;
    let change = if enabled { AuthChange::Enable { role: None } } else { AuthChange::Disable };
    let command = tree::encode(&tree::Command::ChangeAuth { auth_revision, change });
    let reply =
        handle.propose::<quorate_models::tree::Tree>(command).await.expect("the command is applied").reply;
    assert!(matches!(reply, tree::TreeResult::AuthChanged { .. }), "{reply:?}");
}

#[test]
fn open_cluster_rejects_joins_while_any_api_requires_authentication() {
    let a = free_port();
    let host = start(bootstrap_config("a", a, None)).expect("the member starts");
    run(async {
        write_with_retry(&host.handle(), "k", "v").await;
        set_keys_auth(&host.handle(), true).await;
        assert!(is_join_rejected("b", a));
        set_keys_auth(&host.handle(), false).await;
        set_tree_auth(&host.handle(), true).await;
        assert!(is_join_rejected("b", a));
        set_tree_auth(&host.handle(), false).await;
        assert!(!is_join_rejected("b", a));
    });
    host.stop();
}

fn connect(port: u16) -> TcpStream {
    let stream = TcpStream::connect(("127.0.0.1", port)).expect("the peer port accepts connections");
    stream.set_read_timeout(Some(TIMEOUT)).expect("the timeout can be set");
    stream
}

/// Returns whether the other side has closed the connection.
fn is_closed(stream: &mut TcpStream) -> bool {
    match stream.read(&mut [0; 64]) {
        Ok(read) => read == 0,
        Err(error) => error.kind() == ErrorKind::ConnectionReset,
    }
}

#[test]
fn unauthenticated_connections_are_limited_and_do_not_block_others() {
    let port = free_port();
    let member = start(bootstrap_config("a", port, None)).expect("the member starts");
    run(async { write_with_retry(&member.handle(), "k", "v").await });
    // The member does not wait for a first frame whose header declares a large size.
    let long = u32::try_from(FRAME_BYTES_MAX - 4).expect("the length fits in a u32").to_le_bytes();
    let mut stream = connect(port);
    stream.write_all(&[&long[..], &[0; 60]].concat()).expect("the frame can be sent");
    assert!(is_closed(&mut stream), "the member keeps reading an oversized unauthenticated frame");
    // Open more idle connections than there are slots for unauthenticated ones.
    let mut silent: Vec<TcpStream> = (0..300).map(|_| connect(port)).collect();
    let mut requester = connect(port);
    requester
        .write_all(&Frame::JoinRequest(JoinRequest::Identify.encode()).encode())
        .expect("the frame can be sent");
    let mut response = Vec::new();
    requester.read_to_end(&mut response).expect("the response can be read");
    let Ok(Frame::JoinResponse(reply)) = Frame::decode(response.into()) else {
        panic!("the response is not a join response")
    };
    assert!(matches!(JoinResponse::decode(&reply), Ok(JoinResponse::Identity(_))));
    assert!(is_closed(&mut silent[0]), "the oldest connection was evicted");
    silent[299].set_read_timeout(Some(Duration::from_millis(1))).expect("the timeout can be set");
    assert!(!is_closed(&mut silent[299]), "the newest connections stay open");
    member.stop();
}
