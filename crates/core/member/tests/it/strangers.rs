//! Who reaches the peer port and is no member: what he gets, and what he costs.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use bytes::Bytes;
use quorate_interop::free_port;
use quorate_member::{Config, Handle, StartError, start};
use quorate_models::accounts::{UsersChange, users_state};
use quorate_models::keys;
use quorate_models::tree::{self, AuthChange, auth_state};
use quorate_replica::MembershipRefusal;
use quorate_replica::frame::{FRAME_BYTES_MAX, Frame};
use quorate_replica::joining::{AbsorbRefusal, Admits, JoinRefusal, Question, Reply};

use crate::joining::{founder, newcomer, url};
use crate::{PATIENCE, run, write_soon};

/// Whether the cluster at `peer` shuts a newcomer out.
fn is_shut_out(name: &str, peer: u16) -> bool {
    match start(newcomer(name, free_port(), peer, None)) {
        Err(StartError::JoinRefused { refusal, .. }) => {
            assert_eq!(refusal, JoinRefusal::Cluster(MembershipRefusal::Closed));
            true
        }
        Err(other) => panic!("{other}"),
        Ok(_) => false,
    }
}

#[test]
fn nobody_joins_a_cluster_by_request_that_takes_in_who_was_added() {
    let (a, b) = (free_port(), free_port());
    let closed = |name, port| Config { admits: Admits::Added, ..founder(name, port, None) };
    let host = start(closed("a", a)).expect("started");
    let other = start(founder("c", free_port(), None)).expect("started");
    let fresh = start(closed("b", b)).expect("started");
    run(async {
        write_soon(&host.handle(), "k", "v").await;
        write_soon(&other.handle(), "k", "v").await;
        fresh.handle().read_index().await.expect("it leads its own");
        assert!(is_shut_out("n", a));
        // Nor is such a member drawn into another one's cluster, though it holds nothing.
        let drawn = other.handle().absorb("b", &url(b), true).await;
        assert_eq!(drawn, Err(JoinRefusal::Newcomer(AbsorbRefusal::Closed).into()));
        for cluster in [&host, &other, &fresh] {
            assert_eq!(cluster.handle().members().len(), 1);
        }
    });
    drop((host, other, fresh));
}

async fn ask_users_of_keys(handle: &Handle, on: bool) {
    let at = users_state(&handle.store().read()).revision;
    let secret = Bytes::from_static(b"secret");
    let change = if on { UsersChange::Enable { secret } } else { UsersChange::Disable };
    let command = keys::encode(&keys::Command::ChangeUsers { at, change });
    let reply = handle.propose::<quorate_models::keys::Keys>(command).await.expect("done").reply;
    assert!(matches!(reply, keys::Reply::UsersChanged { .. }), "{reply:?}");
}

async fn ask_users_of_tree(handle: &Handle, on: bool) {
    let at = auth_state(&handle.store().read()).revision;
    let change = if on { AuthChange::Enable { role: None } } else { AuthChange::Disable };
    let command = tree::encode(&tree::Command::ChangeAuth { at, change });
    let reply = handle.propose::<quorate_models::tree::Tree>(command).await.expect("done").reply;
    assert!(matches!(reply, tree::Reply::AuthChanged { .. }), "{reply:?}");
}

#[test]
fn nobody_joins_an_open_cluster_while_clients_of_any_api_are_asked_who_they_are() {
    let a = free_port();
    let host = start(founder("a", a, None)).expect("started");
    run(async {
        write_soon(&host.handle(), "k", "v").await;
        ask_users_of_keys(&host.handle(), true).await;
        assert!(is_shut_out("b", a));
        ask_users_of_keys(&host.handle(), false).await;
        ask_users_of_tree(&host.handle(), true).await;
        assert!(is_shut_out("b", a));
        ask_users_of_tree(&host.handle(), false).await;
        assert!(!is_shut_out("b", a));
    });
    host.stop();
}

fn connect(port: u16) -> TcpStream {
    let stream = TcpStream::connect(("127.0.0.1", port)).expect("connected");
    stream.set_read_timeout(Some(PATIENCE)).expect("a time");
    stream
}

/// Whether the other side ended the connection.
fn has_ended(stream: &mut TcpStream) -> bool {
    match stream.read(&mut [0; 64]) {
        Ok(read) => read == 0,
        Err(error) => error.kind() == ErrorKind::ConnectionReset,
    }
}

#[test]
fn strangers_hold_little_and_keep_nobody_out() {
    let port = free_port();
    let member = start(founder("a", port, None)).expect("started");
    run(async { write_soon(&member.handle(), "k", "v").await });
    // A first frame that says that it is long is not waited for.
    let long = u32::try_from(FRAME_BYTES_MAX - 4).expect("it fits").to_le_bytes();
    let mut stream = connect(port);
    stream.write_all(&[&long[..], &[0; 60]].concat()).expect("sent");
    assert!(has_ended(&mut stream), "a long frame of a stranger is read on");
    // More connections than there are places, all of them silent.
    let mut silent: Vec<TcpStream> = (0..300).map(|_| connect(port)).collect();
    let mut asks = connect(port);
    asks.write_all(&Frame::JoinQuestion(Question::Who.encode()).encode()).expect("sent");
    let mut answer = Vec::new();
    asks.read_to_end(&mut answer).expect("an answer");
    let Ok(Frame::JoinAnswer(reply)) = Frame::decode(answer.into()) else { panic!("no answer") };
    assert!(matches!(Reply::decode(&reply), Ok(Reply::Me(_))));
    assert!(has_ended(&mut silent[0]), "the oldest one gave its place to a newer one");
    silent[299].set_read_timeout(Some(Duration::from_millis(1))).expect("a time");
    assert!(!has_ended(&mut silent[299]), "the newest ones have theirs");
    member.stop();
}
