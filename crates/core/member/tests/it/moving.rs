//! Tests of members that change their address, and of copies of data directories.

use std::io::{Read, Write};
use std::net::TcpListener;
use std::path::Path;

use quorate_interop::free_port;
use quorate_member::{COPIED_FILE, Config, MOVED_FILE, RunningMember, StartError, StopReason, start};
use quorate_replica::frame::Frame;
use quorate_replica::joining::{JoinRequest, JoinResponse, MoveRequest};
use quorate_replica::peering::{DirectoryKey, PeerToken};

use crate::joining::{resume_after_merge, url, wait_for_members};
use crate::membership::wait_for_incarnations;
use crate::{TIMEOUT, config, read, run, start_three, write_with_retry};

type Ports = Vec<(&'static str, u16)>;

/// Starts three members that have met each other and hold the key `k`.
async fn cluster_with_data(dir: &Path) -> (Ports, Vec<RunningMember>) {
    let (ports, members) = start_three(Some(dir));
    write_with_retry(&members[0].handle(), "k", "v").await;
    wait_for_incarnations(&members.iter().collect::<Vec<_>>()).await;
    for member in &members {
        let handle = member.handle();
        wait_for_members(&handle, "all peers are connected", |all| {
            all.iter().all(|peer| handle.is_connected(peer.id))
        })
        .await;
        assert_eq!(read(&handle, "k").await.as_deref(), Some("v"));
    }
    (ports, members)
}

fn copy_dir(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).expect("the directory can be created");
    for entry in std::fs::read_dir(from).expect("the directory can be listed").flatten() {
        let target = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy_dir(&entry.path(), &target);
        } else if entry.file_name() != "reserve" {
            std::fs::copy(entry.path(), target).expect("the file can be copied");
        }
    }
}

async fn wait_until_voters_are_at(member: &RunningMember, ports: &Ports) {
    let is_voter_at = |all: &[quorate_replica::Member], port: u16| {
        all.iter().any(|member| !member.is_learner && member.peer_urls == [url(port)])
    };
    wait_for_members(&member.handle(), "all members vote at their new addresses", |all| {
        all.len() == ports.len() && ports.iter().all(|(_, port)| is_voter_at(all, *port))
    })
    .await;
}

#[test]
fn members_move_in_turn_and_a_copy_of_a_running_member_stops() {
    let dir = tempfile::tempdir().expect("a temporary directory can be created");
    let (dir, copies) = (dir.path(), dir.path().join("copies"));
    run(async {
        let (mut ports, mut members) = cluster_with_data(dir).await;
        for index in 0..3 {
            let (old, name) = (members.remove(0), ports[index].0);
            let identity = old.handle().identity();
            old.stop();
            copy_dir(&dir.join(name), &copies.join(name));
            ports[index].1 = free_port();
            let moved = start(config(name, &ports, Some(dir))).expect("the member starts at a new address");
            assert_eq!(read(&moved.handle(), "k").await.as_deref(), Some("v"));
            assert!(!moved.handle().is_moving(), "a member serves reads only once it votes again");
            assert_eq!(moved.handle().identity(), identity);
            wait_until_voters_are_at(&moved, &ports).await;
            members.push(moved);
        }
        let mut elsewhere = ports.clone();
        elsewhere[0].1 = free_port();
        let copy = start(config("a", &elsewhere, Some(&copies))).expect("the copy starts");
        let mut stopped = copy.stopped();
        let reason = tokio::time::timeout(TIMEOUT, stopped.wait_for(Option::is_some)).await;
        let reason = reason.expect("the copy stops").expect("it reports why").clone();
        assert!(
            matches!(&reason, Some(StopReason::Failed { reason }) if reason.contains("is a copy")),
            "{reason:?}"
        );
        wait_until_voters_are_at(&members[0], &ports).await;
    });
}

#[test]
fn members_that_exchange_their_addresses_continue_once_that_is_confirmed() {
    let dir = tempfile::tempdir().expect("a temporary directory can be created");
    let dir = dir.path();
    run(async {
        let (before, members) = cluster_with_data(dir).await;
        let cluster = members[0].handle().identity().cluster;
        drop(members);
        let ports: Ports = (0..3).map(|index| (before[index].0, before[(index + 1) % 3].1)).collect();
        let start_member =
            |(name, _): &(&str, u16)| start(config(name, &ports, Some(dir))).expect("it starts");
        let members: Vec<_> = ports.iter().map(start_member).collect();
        let confirmations = ["a", "b", "c"].map(|name| dir.join(name).join(MOVED_FILE));
        confirmations.iter().for_each(|file| std::fs::write(file, "").expect("the file can be created"));
        for (member, (_, port)) in members.iter().zip(&ports) {
            let handle = member.handle();
            assert_eq!(read(&handle, "k").await.as_deref(), Some("v"));
            assert_eq!(handle.identity().cluster, cluster);
            wait_for_members(&handle, "the move is recorded and its confirmation is deleted", |all| {
                all.iter().any(|own| own.id == handle.identity().member && own.peer_urls == [url(*port)])
                    && confirmations.iter().all(|file| !file.exists())
            })
            .await;
        }
    });
}

#[test]
fn copies_of_one_directory_bootstrap_a_new_cluster_together_or_alone() {
    let dir = tempfile::tempdir().expect("a temporary directory can be created");
    let (dir, copies) = (dir.path(), dir.path().join("copies"));
    run(async {
        let (ports, members) = cluster_with_data(dir).await;
        let old = members[0].handle().identity();
        drop(members);
        ["a", "b", "c", "alone"].iter().for_each(|name| copy_dir(&dir.join("a"), &copies.join(name)));
        let start_copy = |name: &str| start(config(name, &ports, Some(&copies)));
        assert!(matches!(start_copy("b"), Err(StartError::OtherMember { .. })));
        let started = ["a", "b", "c"].map(|name| {
            std::fs::write(copies.join(name).join(COPIED_FILE), "").expect("the file can be created");
            start_copy(name).expect("the copy starts")
        });
        let mut members = Vec::new();
        for member in started {
            members.push(resume_after_merge(member).await);
        }
        write_with_retry(&members[2].handle(), "after", "v").await;
        for member in &members {
            assert_eq!(read(&member.handle(), "k").await.as_deref(), Some("v"));
            assert_ne!(member.handle().identity().cluster, old.cluster);
        }
        wait_until_voters_are_at(&members[0], &ports).await;

        let alone = Config { standalone: true, ..config("alone", &[("alone", free_port())], Some(&copies)) };
        let alone = start(alone).expect("the copy starts alone");
        assert_eq!(read(&alone.handle(), "k").await.as_deref(), Some("v"));
        assert_ne!(alone.handle().identity().cluster, old.cluster);
        assert_eq!(alone.handle().members().len(), 1);
    });
}

#[test]
fn sole_member_takes_a_new_name_and_address_at_once() {
    let dir = tempfile::tempdir().expect("a temporary directory can be created");
    let at =
        |ports: &Ports| Config { data_dir: Some(dir.path().to_owned()), ..config(ports[0].0, ports, None) };
    run(async {
        let first = start(at(&vec![("old", free_port())])).expect("the member starts");
        write_with_retry(&first.handle(), "k", "v").await;
        first.stop();
        let one_of_two = at(&vec![("new", free_port()), ("other", free_port())]);
        assert!(matches!(start(one_of_two), Err(StartError::OtherMember { .. })));
        let ports = vec![("new", free_port())];
        let moved = start(at(&ports)).expect("the member starts at a new address");
        assert_eq!(read(&moved.handle(), "k").await.as_deref(), Some("v"));
        wait_until_voters_are_at(&moved, &ports).await;
    });
}

#[test]
fn member_with_a_running_peer_becomes_a_new_cluster_only_if_it_is_a_copy() {
    let dir = tempfile::tempdir().expect("a temporary directory can be created");
    let (dir, copies) = (dir.path(), dir.path().join("copies"));
    run(async {
        let (ports, mut members) = cluster_with_data(dir).await;
        let old = members[0].handle().identity().cluster;
        members.drain(..2).for_each(RunningMember::stop);
        let start_alone = |name: &str, port: u16, dir: &Path| {
            start(Config { standalone: true, ..config(name, &[(name, port)], Some(dir)) })
        };
        for port in [ports[0].1, free_port()] {
            assert!(matches!(start_alone("a", port, dir), Err(StartError::StandaloneInRunningCluster)));
        }
        std::fs::write(dir.join("a").join(COPIED_FILE), "").expect("the file can be created");
        let declared = start_alone("a", free_port(), dir).expect("a declared copy starts");
        copy_dir(&dir.join("b"), &copies.join("b"));
        let original = start(config("b", &ports, Some(dir))).expect("the original starts");
        assert_eq!(read(&original.handle(), "k").await.as_deref(), Some("v"));
        let evident = start_alone("b", free_port(), &copies).expect("a copy of a running member starts");
        for copy in [declared, evident] {
            assert_ne!(copy.handle().identity().cluster, old);
        }
    });
}

#[test]
fn copies_of_a_sole_voters_directory_bootstrap_a_new_cluster() {
    let dir = tempfile::tempdir().expect("a temporary directory can be created");
    let (dir, copies) = (dir.path(), dir.path().join("copies"));
    run(async {
        let ports: Ports = ["a", "b", "c"].map(|name| (name, free_port())).into();
        let sole = start(config("a", &ports[..1], Some(dir))).expect("the member starts");
        write_with_retry(&sole.handle(), "k", "v").await;
        let old = sole.handle().identity().cluster;
        sole.stop();
        let started = ["a", "b", "c"].map(|name| {
            copy_dir(&dir.join("a"), &copies.join(name));
            std::fs::write(copies.join(name).join(COPIED_FILE), "").expect("the file can be created");
            start(config(name, &ports, Some(&copies))).expect("the copy starts")
        });
        let mut members = Vec::new();
        for member in started {
            members.push(resume_after_merge(member).await);
        }
        for member in &members {
            assert_eq!(read(&member.handle(), "k").await.as_deref(), Some("v"));
            assert_ne!(member.handle().identity().cluster, old);
        }
        wait_until_voters_are_at(&members[0], &ports).await;
    });
}

#[test]
fn confirmation_is_deleted_whenever_the_member_has_a_leader() {
    let dir = tempfile::tempdir().expect("a temporary directory can be created");
    let member = start(config("a", &[("a", free_port())], Some(dir.path()))).expect("the member starts");
    let file = dir.path().join("a").join(MOVED_FILE);
    run(async {
        // The first file may be deleted as a part of the start.
        for _ in 0..2 {
            std::fs::write(&file, "").expect("the file can be created");
            wait_for_members(&member.handle(), "the confirmation is deleted", |_| !file.exists()).await;
        }
    });
}

fn read_frame(stream: &mut impl Read) -> Frame {
    let (mut bytes, mut byte) = (Vec::new(), [0]);
    while Frame::len_of(&bytes).expect("the frame header is valid") != Some(bytes.len()) {
        stream.read_exact(&mut byte).expect("the frame can be read");
        bytes.extend(byte);
    }
    Frame::decode(bytes.into()).expect("the frame can be decoded")
}

/// IDs and incarnations are public. Only the directory key keeps an outsider from claiming a stopped member.
#[test]
fn process_without_the_data_directory_cannot_take_a_stopped_members_place() {
    let dir = tempfile::tempdir().expect("a temporary directory can be created");
    let (ports, mut members) = run(cluster_with_data(dir.path()));
    let identity = members.pop().expect("there are three members").handle().identity();
    let outsider = TcpListener::bind("127.0.0.1:0").expect("a free port is available");
    let peer_urls = vec![url(outsider.local_addr().expect("the port is bound").port())];
    let request =
        JoinRequest::Move(MoveRequest { identity, peer_urls, token: PeerToken(1), is_confirmed: true });
    let mut stream = std::net::TcpStream::connect(("127.0.0.1", ports[0].1)).expect("the peer port is open");
    stream.write_all(&Frame::JoinRequest(request.encode()).encode()).expect("the request can be sent");
    let (mut callback, _) = outsider.accept().expect("the member calls back");
    read_frame(&mut callback);
    let guess = JoinResponse::TokenVerified(Some(DirectoryKey(7)));
    callback.write_all(&Frame::JoinResponse(guess.encode()).encode()).expect("the response can be sent");
    let Frame::JoinResponse(response) = read_frame(&mut stream) else {
        panic!("the response has another kind")
    };
    let response = JoinResponse::decode(&response).expect("the response is valid");
    assert!(
        matches!(&response, JoinResponse::RetryLater { reason } if reason.contains("cannot prove")),
        "{response:?}"
    );
}
