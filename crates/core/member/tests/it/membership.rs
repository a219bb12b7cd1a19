//! Tests of clusters that grow, shrink and lose members, and of rejected membership changes.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_interop::free_port;
use quorate_member::{Config, InitialState, MemberHandle, RunningMember, StartError, StopReason, start};
use quorate_replica::frame::{Frame, Hello, PROTOCOL_VERSION, Priority};
use quorate_replica::{Member, MemberIdentity, MembershipRejection, MembershipRequest, RequestError};

use crate::joining::{bootstrap_config, url};
use crate::{TIMEOUT, put, read, run, write, write_with_retry};

/// Applies a membership change, retrying on errors that may be transient.
pub(crate) async fn change_with_retry(handle: &MemberHandle, request: MembershipRequest) -> Vec<Member> {
    let deadline = Instant::now() + TIMEOUT;
    // An attempt with an unknown outcome may have succeeded.
    let (mut is_unknown, is_removal) = (false, matches!(request, MembershipRequest::Remove { .. }));
    loop {
        match handle.change_membership(request.clone()).await {
            Ok(members) => return members,
            Err(RequestError::Rejected { reason: MembershipRejection::NotFound })
                if is_unknown && is_removal =>
            {
                return handle.members().to_vec();
            }
            Err(RequestError::TimedOut | RequestError::LeaderChanged) if Instant::now() < deadline => {
                is_unknown = true;
            }
            Err(error) => assert!(Instant::now() < deadline, "{request:?} did not succeed: {error}"),
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

fn add(id: u64, port: u16, is_learner: bool) -> MembershipRequest {
    MembershipRequest::Add {
        id: quorate_ids::MemberId(id),
        name: String::new(),
        peer_urls: vec![url(port)],
        is_learner,
    }
}

/// Returns the configuration of a member that is added to the cluster before it starts.
fn added_member_config(name: &str, port: u16, others: &[(&str, u16)]) -> Config {
    let mut config = bootstrap_config(name, port, None);
    config.initial_state = InitialState::Existing;
    config.initial_cluster =
        others.iter().chain([&(name, port)]).map(|(name, port)| ((*name).to_owned(), url(*port))).collect();
    config
}

/// Writes continuously until `stop` is set, and counts the acknowledged writes in `acknowledged`.
async fn write_continuously(handles: Vec<MemberHandle>, stop: Arc<AtomicBool>, acknowledged: Arc<AtomicU64>) {
    while !stop.load(Ordering::Acquire) {
        let next = acknowledged.load(Ordering::Acquire);
        for handle in &handles {
            if write(handle, &format!("load{next}"), "v").await.is_ok() {
                acknowledged.fetch_add(1, Ordering::AcqRel);
                break;
            }
        }
    }
}

#[test]
fn one_member_becomes_five_and_one_again_under_load() {
    let first_port = free_port();
    let first = start(bootstrap_config("m0", first_port, None)).expect("the member starts");
    let mut members: Vec<(u64, RunningMember)> = Vec::new();
    let (stop, acknowledged) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
    run(async {
        let handle = first.handle();
        write_with_retry(&handle, "first", "v").await;
        let loading = tokio::spawn(write_continuously(
            vec![handle.clone()],
            Arc::clone(&stop),
            Arc::clone(&acknowledged),
        ));
        let mut ports = vec![("m0", first_port)];
        for (id, name) in [(1, "m1"), (2, "m2"), (3, "m3"), (4, "m4")] {
            let port = free_port();
            change_with_retry(&handle, add(id, port, true)).await;
            let config = added_member_config(name, port, &ports);
            let member =
                tokio::task::spawn_blocking(|| start(config)).await.expect("the task does not panic");
            members.push((id, member.expect("the member starts")));
            ports.push((name, port));
            change_with_retry(&handle, MembershipRequest::Promote { id: quorate_ids::MemberId(id) }).await;
        }
        for (_, member) in &members {
            assert_eq!(read(&member.handle(), "first").await.as_deref(), Some("v"));
        }
        for (id, member) in members.drain(..) {
            change_with_retry(&handle, MembershipRequest::Remove { id: quorate_ids::MemberId(id) }).await;
            let mut stopped = member.stopped();
            let reason = tokio::time::timeout(TIMEOUT, stopped.wait_for(Option::is_some)).await;
            assert_eq!(
                *reason
                    .expect("the member learns of its removal in time")
                    .expect("the member reports why it stopped"),
                Some(StopReason::Removed)
            );
            tokio::task::spawn_blocking(|| member.stop()).await.expect("the member stops without a panic");
        }
        assert_eq!(handle.members().len(), 1);
        stop.store(true, Ordering::Release);
        loading.await.expect("the load task does not panic");
        let last = acknowledged.load(Ordering::Acquire);
        assert!(last > 0, "no write was acknowledged during the changes");
        for written in 0..last {
            assert_eq!(read(&handle, &format!("load{written}")).await.as_deref(), Some("v"));
        }
    });
    first.stop();
}

#[test]
fn leader_is_removed_and_replaced() {
    let (ports, mut members) = crate::start_three(None);
    run(async {
        write_with_retry(&members[0].handle(), "k", "v").await;
        let leader_index = members
            .iter()
            .position(|member| member.handle().status().is_leader)
            .expect("a leader was elected");
        let leader = members.remove(leader_index);
        let rest: Vec<(&str, u16)> =
            ports.iter().enumerate().filter(|(i, _)| *i != leader_index).map(|(_, port)| *port).collect();
        let id = leader.handle().identity().member;
        change_with_retry(&members[0].handle(), MembershipRequest::Remove { id }).await;
        let mut stopped = leader.stopped();
        let reason = tokio::time::timeout(TIMEOUT, stopped.wait_for(Option::is_some)).await;
        assert_eq!(
            *reason
                .expect("the member learns of its removal in time")
                .expect("the member reports why it stopped"),
            Some(StopReason::Removed)
        );
        let error =
            write(&leader.handle(), "k", "late").await.expect_err("a removed member does not serve requests");
        assert!(matches!(error, RequestError::Stopped { .. }), "{error}");
        leader.stop();
        write_with_retry(&members[1].handle(), "after", "v").await;
        let port = free_port();
        change_with_retry(&members[0].handle(), add(77, port, false)).await;
        let new = start(added_member_config("d", port, &rest)).expect("the member starts");
        write_with_retry(&new.handle(), "of the new one", "v").await;
        assert_eq!(read(&new.handle(), "k").await.as_deref(), Some("v"));
        new.stop();
    });
    members.into_iter().for_each(RunningMember::stop);
}

/// Waits until a member reports that it was removed.
async fn wait_until_removed(member: &RunningMember) {
    let mut stopped = member.stopped();
    let reason = tokio::time::timeout(TIMEOUT, stopped.wait_for(Option::is_some)).await;
    assert_eq!(
        *reason
            .expect("the member learns of its removal in time")
            .expect("the member reports why it stopped"),
        Some(StopReason::Removed)
    );
}

#[test]
fn member_removed_while_offline_stops_after_restart() {
    let dir = tempfile::tempdir().expect("a temporary directory can be created");
    let (ports, mut members) = crate::start_three(Some(dir.path()));
    run(async { write_with_retry(&members[0].handle(), "k", "v").await });
    let offline = members.pop().expect("the cluster has three members");
    let id = offline.handle().identity().member;
    offline.stop();
    run(async { change_with_retry(&members[0].handle(), MembershipRequest::Remove { id }).await });
    let restarted = start(crate::config("c", &ports, Some(dir.path()))).expect("the member starts");
    run(wait_until_removed(&restarted));
    restarted.stop();
    // Remove one of the two remaining members too. Only the leader can notify it.
    let leader_index = members.iter().position(|member| member.handle().status().is_leader);
    let other = members.remove(1 - leader_index.unwrap_or(0));
    let id = other.handle().identity().member;
    run(async {
        change_with_retry(&members[0].handle(), MembershipRequest::Remove { id }).await;
        wait_until_removed(&other).await;
        other.stop();
        write_with_retry(&members[0].handle(), "alone", "v").await;
    });
    members.into_iter().for_each(RunningMember::stop);
}

/// Sends a hello frame with the identity `identity` and returns the member's response.
fn hello(port: u16, version: u16, identity: MemberIdentity, to: MemberIdentity) -> Frame {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).expect("the peer port accepts connections");
    let hello = Frame::Hello(Hello {
        version,
        cluster: identity.cluster,
        member: identity.member,
        incarnation: identity.incarnation,
        priority: Priority::Control,
        to: to.member,
    });
    let pass = Frame::Token(quorate_replica::peering::PeerToken(1));
    stream.write_all(&[hello.encode(), pass.encode()].concat()).expect("the frames can be sent");
    let mut response = Vec::new();
    let mut byte = [0];
    while Frame::len_of(&response).expect("the frame header is valid") != Some(response.len()) {
        stream.read_exact(&mut byte).expect("the response can be read");
        response.extend(byte);
    }
    Frame::decode(Bytes::from(response)).expect("the frame can be decoded")
}

#[test]
fn impostors_and_wiped_members_are_rejected_with_a_reason() {
    let (ports, members) = crate::start_three(None);
    run(async {
        for member in &members {
            write_with_retry(&member.handle(), "k", "v").await;
        }
        // A follower recognizes another follower's new incarnation only once the log has the first one.
        wait_for_incarnations(&members.iter().collect::<Vec<_>>()).await;
    });
    let (me, peer) = (members[0].handle().identity(), members[1].handle().identity());
    let rejection_reason = |identity: MemberIdentity| match hello(ports[0].1, PROTOCOL_VERSION, identity, me)
    {
        Frame::Rejected { reason } => reason,
        other => panic!("the hello of {identity:?} got the response {other:?}"),
    };
    // Anyone who can list the members knows every field of a hello. The receiver therefore calls the claimed
    // member back to verify the connection.
    let reason = rejection_reason(peer);
    assert!(reason.contains("denies that this connection is its own"), "{reason}");
    let wiped = MemberIdentity { incarnation: quorate_ids::Incarnation(peer.incarnation.0 ^ 1), ..peer };
    let reason = rejection_reason(wiped);
    assert!(reason.contains("remove it from the cluster and add it again"), "{reason}");
    let other_cluster = MemberIdentity { cluster: quorate_ids::ClusterId(peer.cluster.0 ^ 1), ..peer };
    let reason = rejection_reason(other_cluster);
    assert!(reason.contains("cluster ID mismatch"), "{reason}");
    let unknown = MemberIdentity { member: quorate_ids::MemberId(1), ..peer };
    assert!(rejection_reason(unknown).contains("is not in this member's list"));
    // A joining member, which has no cluster ID yet, is checked too.
    let joining = MemberIdentity { cluster: quorate_ids::ClusterId(0), ..peer };
    for (version, identity) in
        [(PROTOCOL_VERSION - 1, peer), (PROTOCOL_VERSION + 1, peer), (PROTOCOL_VERSION - 1, joining)]
    {
        let Frame::Rejected { reason } = hello(ports[0].1, version, identity, me) else {
            panic!("protocol version {version} was accepted")
        };
        assert!(reason.contains(&format!("protocol version {version}")), "{reason}");
    }
    members.into_iter().for_each(RunningMember::stop);
}

#[test]
fn a_wiped_member_serves_again_once_it_was_removed_and_added() {
    let (ports, mut members) = crate::start_three(None);
    run(async {
        write_with_retry(&members[0].handle(), "k", "v").await;
        for member in &members {
            assert_eq!(read(&member.handle(), "k").await.as_deref(), Some("v"));
        }
        let stopped_member = members.pop().expect("the cluster has three members");
        let id = stopped_member.handle().identity().member;
        stopped_member.stop();
        // The member was in memory, so it restarts empty under its old ID.
        let wiped = start(crate::config("c", &ports, None)).expect("the member starts");
        assert_eq!(wiped.handle().identity().member, id);
        let error = write(&wiped.handle(), "k", "forgotten")
            .await
            .expect_err("the other members know its previous incarnation");
        assert!(error.to_string().contains("this member lost its data directory"), "{error}");
        drop(wiped);
        change_with_retry(&members[0].handle(), MembershipRequest::Remove { id }).await;
        change_with_retry(&members[0].handle(), add(77, ports[2].1, false)).await;
        let restarted = start(added_member_config("c", ports[2].1, &ports[..2])).expect("the member starts");
        write_with_retry(&restarted.handle(), "after", "v").await;
        assert_eq!(read(&restarted.handle(), "k").await.as_deref(), Some("v"));
        restarted.stop();
    });
    members.into_iter().for_each(RunningMember::stop);
}

#[test]
fn data_directory_is_exclusive_and_discarded_only_on_request() {
    let dir = tempfile::tempdir().expect("a temporary directory can be created");
    let port = free_port();
    let member = start(bootstrap_config("a", port, Some(dir.path()))).expect("the member starts");
    let mut second = bootstrap_config("a", 0, Some(dir.path()));
    second.advertise_peer_urls.clear();
    assert!(matches!(start(second).err(), Some(StartError::InUse)));
    run(async { write_with_retry(&member.handle(), "k", "v").await });
    let before = member.handle().identity();
    member.stop();
    let mut again = bootstrap_config("a", port, Some(dir.path()));
    again.discard_data = true;
    let member = start(again).expect("the member starts");
    assert_ne!(member.handle().identity().incarnation, before.incarnation);
    run(async {
        write_with_retry(&member.handle(), "new", "v").await;
        assert_eq!(read(&member.handle(), "k").await, None);
    });
    member.stop();
    // Discarding the data of a directory that does not exist is not an error.
    let mut fresh = bootstrap_config("b", free_port(), Some(dir.path()));
    fresh.discard_data = true;
    start(fresh).expect("the member starts").stop();
}

#[test]
fn member_without_quorum_can_be_stopped() {
    let (_, mut members) = crate::start_three(None);
    run(async {
        write_with_retry(&members[0].handle(), "k", "v").await;
    });
    let last = members.pop().expect("the cluster has three members");
    drop(members);
    run(async {
        // A request that cannot complete does not delay the shutdown.
        let handle = last.handle();
        let request =
            tokio::spawn(async move { handle.propose::<quorate_models::keys::Keys>(put("k", "lost")).await });
        let stopping = tokio::task::spawn_blocking(|| last.stop());
        tokio::time::timeout(TIMEOUT, stopping)
            .await
            .expect("the member stops in time")
            .expect("the member stops without a panic");
        assert!(request.await.expect("the request task does not panic").is_err());
    });
}

#[test]
fn invalid_membership_changes_are_rejected_with_a_reason() {
    let port = free_port();
    let member = start(bootstrap_config("a", port, None)).expect("the member starts");
    run(async {
        let handle = member.handle();
        write_with_retry(&handle, "k", "v").await;
        let me = handle.identity().member;
        let unknown = quorate_ids::MemberId(99);
        change_with_retry(&handle, add(5, 1, true)).await;
        for (request, expected) in [
            (MembershipRequest::Promote { id: me }, MembershipRejection::NotLearner),
            (
                MembershipRequest::Promote { id: quorate_ids::MemberId(5) },
                MembershipRejection::LearnerNotReady,
            ),
            (MembershipRequest::Promote { id: unknown }, MembershipRejection::NotFound),
            (add(6, 2, true), MembershipRejection::TooManyLearners),
            (add(5, 2, false), MembershipRejection::IdExists),
            (add(6, port, false), MembershipRejection::PeerUrlExists),
            (
                MembershipRequest::Update {
                    id: quorate_ids::MemberId(6),
                    peer_urls: vec!["x".repeat(1_450_000)],
                },
                MembershipRejection::UrlsTooLong,
            ),
            (MembershipRequest::Remove { id: unknown }, MembershipRejection::NotFound),
            (MembershipRequest::Remove { id: me }, MembershipRejection::LastVoter),
            (MembershipRequest::Demote { id: me, unresponsive_for_nanos: 0 }, MembershipRejection::IsLeader),
            (
                MembershipRequest::Demote { id: quorate_ids::MemberId(5), unresponsive_for_nanos: 0 },
                MembershipRejection::NotVoter,
            ),
        ] {
            let result = handle.change_membership(request.clone()).await;
            assert_eq!(result, Err(RequestError::Rejected { reason: expected }), "{request:?}");
        }
    });
    member.stop();
}

#[test]
fn learner_is_promoted_automatically_if_configured() {
    let (a, b) = (free_port(), free_port());
    let mut config = bootstrap_config("a", a, None);
    config.promote_learners = true;
    let first = start(config).expect("the member starts");
    run(async {
        write_with_retry(&first.handle(), "k", "v").await;
        change_with_retry(&first.handle(), add(5, b, true)).await;
        let learner = start(added_member_config("b", b, &[("a", a)])).expect("the member starts");
        crate::joining::wait_for_members(&first.handle(), "the learner is promoted", |members| {
            members.iter().any(|member| member.id.0 == 5 && !member.is_learner)
        })
        .await;
        write_with_retry(&learner.handle(), "after", "v").await;
        learner.stop();
    });
    first.stop();
}

/// Waits until every member knows the incarnation of every member.
pub async fn wait_for_incarnations(members: &[&RunningMember]) {
    let deadline = Instant::now() + TIMEOUT;
    let knows_all = |member: &&RunningMember| {
        let list = member.handle().members();
        list.iter().all(|member| member.incarnation != quorate_ids::Incarnation::ZERO)
    };
    while !members.iter().all(knows_all) {
        assert!(Instant::now() < deadline, "some members' incarnations are not in the log");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[test]
fn log_records_the_incarnation_of_every_contacted_member() {
    let (ports, members) = crate::start_three(None);
    run(async {
        write_with_retry(&members[0].handle(), "k", "v").await;
        wait_for_incarnations(&members.iter().collect::<Vec<_>>()).await;
        let port = free_port();
        change_with_retry(&members[0].handle(), add(77, port, true)).await;
        let new = start(added_member_config("d", port, &ports)).expect("the member starts");
        wait_for_incarnations(&members.iter().chain([&new]).collect::<Vec<_>>()).await;
        let known = members[0].handle().members();
        let listed = known.iter().find(|member| member.id == new.handle().identity().member);
        assert_eq!(listed.map(|member| member.incarnation), Some(new.handle().identity().incarnation));
        new.stop();
        // The member was in memory, so it would restart with a different incarnation.
        let again = start(added_member_config("d", port, &ports)).err();
        assert!(matches!(again, Some(StartError::Wiped { .. })), "{again:?}");
    });
    members.into_iter().for_each(RunningMember::stop);
}

#[test]
fn restarted_member_accepts_a_leader_that_joined_while_it_was_down() {
    let dir = tempfile::tempdir().expect("a temporary directory can be created");
    let ports = vec![("a", free_port()), ("b", free_port()), ("c", free_port())];
    let config = |name| {
        // With strict checks, no member can be added while one of three is down.
        let strict_membership = false;
        quorate_member::Config { strict_membership, ..crate::config(name, &ports, Some(dir.path())) }
    };
    let mut members: Vec<RunningMember> =
        ["a", "b", "c"].map(|name| start(config(name)).expect("the member starts")).into();
    run(async {
        write_with_retry(&members[0].handle(), "k", "v").await;
        wait_for_incarnations(&members.iter().collect::<Vec<_>>()).await;
        for member in &members {
            assert_eq!(read(&member.handle(), "k").await.as_deref(), Some("v"));
        }
        members.pop().expect("the cluster has three members").stop();
        let port = free_port();
        change_with_retry(&members[0].handle(), add(77, port, true)).await;
        let new = start(added_member_config("d", port, &ports[..2])).expect("the member starts");
        change_with_retry(&members[0].handle(), MembershipRequest::Promote { id: quorate_ids::MemberId(77) })
            .await;
        write_with_retry(&new.handle(), "meanwhile", "v").await;
        let deadline = Instant::now() + TIMEOUT;
        while !new.handle().status().is_leader {
            assert!(Instant::now() < deadline, "the new member did not become the leader");
            for member in &members {
                let _ = member.handle().transfer_leadership(quorate_ids::MemberId(77)).await;
            }
        }
        let restarted = start(config("c")).expect("the member starts");
        assert_eq!(read(&restarted.handle(), "meanwhile").await.as_deref(), Some("v"));
        assert!(restarted.handle().members().iter().any(|member| member.id == quorate_ids::MemberId(77)));
        restarted.stop();
        new.stop();
    });
    members.into_iter().for_each(RunningMember::stop);
}

#[test]
fn added_member_recovers_from_an_interrupted_first_start() {
    let dir = tempfile::tempdir().expect("a temporary directory can be created");
    let (ports, members) = crate::start_three(None);
    run(async {
        write_with_retry(&members[0].handle(), "k", "v").await;
        let port = free_port();
        change_with_retry(&members[0].handle(), add(77, port, true)).await;
        let mut config = added_member_config("d", port, &ports);
        config.data_dir = Some(dir.path().to_owned());
        // A file blocks the creation of the store directory, so the start fails after the log has been
        // created.
        std::fs::write(dir.path().join("store-0000000000000001"), b"in the way")
            .expect("the file can be written");
        assert!(start(config.clone()).is_err());
        std::fs::remove_file(dir.path().join("store-0000000000000001")).expect("the file can be removed");
        let new = start(config).expect("the second start succeeds");
        assert_eq!(read(&new.handle(), "k").await.as_deref(), Some("v"));
        new.stop();
    });
    members.into_iter().for_each(RunningMember::stop);
}
