//! Tests of members that join by request, of single-member clusters that merge into another, and of the
//! rejection of both.

use std::path::Path;
use std::time::{Duration, Instant};

use quorate_interop::free_port;
use quorate_member::{
    Config, JoinConfig, ListenAddress, MemberHandle, RunningMember, StartError, StopReason, start,
};
use quorate_replica::joining::{JoinError, JoinPolicy, JoinRejection, JoiningMember, MergeRejection};
use quorate_replica::{Member, MembershipRejection, MembershipRequest, RequestError};

use crate::membership::change_with_retry;
use crate::{TIMEOUT, read, run, write_with_retry};

pub fn url(port: u16) -> String {
    format!("http://127.0.0.1:{port}")
}

/// Returns the configuration of a member that bootstraps a single-member cluster.
pub fn bootstrap_config(name: &str, port: u16, dir: Option<&Path>) -> Config {
    let mut config = Config::new(name);
    config.listen_peer = vec![ListenAddress::Tcp(([127, 0, 0, 1], port).into())];
    config.advertise_peer_urls = vec![url(port)];
    config.heartbeat_interval = Duration::from_millis(50);
    config.election_timeout = Duration::from_millis(500);
    config.data_dir = dir.map(|dir| dir.join(name));
    config.wal_segment_bytes = 8 * 1024 * 1024;
    config.join_policy = JoinPolicy::Anyone;
    config
}

/// Returns the configuration of a member that requests admission from the member at port `peer`.
pub fn join_config(name: &str, port: u16, peer: u16, dir: Option<&Path>) -> Config {
    let mut config = bootstrap_config(name, port, dir);
    config.join = Some(JoinConfig::new([url(peer)]));
    config
}

/// Waits until the member list satisfies `condition`.
pub async fn wait_for_members(
    handle: &MemberHandle,
    description: &str,
    condition: impl Fn(&[Member]) -> bool,
) {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let members = handle.members();
        if condition(&members) {
            return;
        }
        assert!(Instant::now() < deadline, "timed out waiting for: {description}; members: {members:?}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Waits until exactly these members are in the cluster and all of them are voters.
async fn wait_for_voters(handle: &MemberHandle, names: &[&str]) {
    let votes = |member: &Member| !member.is_learner && !member.auto_promote && !member.is_joining;
    wait_for_members(handle, &format!("{names:?} are voters"), |members| {
        let voting = |name: &&str| members.iter().any(|member| member.name == *name && votes(member));
        members.len() == names.len() && names.iter().all(voting)
    })
    .await;
}

async fn write_first_key(handle: &MemberHandle) {
    write_with_retry(handle, "first", "v").await;
}

/// Waits until a member has abandoned its cluster, and resumes it in the cluster that it merged into.
pub async fn resume_after_merge(member: RunningMember) -> RunningMember {
    let mut stopped = member.stopped();
    let reason = tokio::time::timeout(TIMEOUT, stopped.wait_for(Option::is_some))
        .await
        .expect("the member stops in time");
    assert_eq!(*reason.expect("the member reports why it stopped"), Some(StopReason::Merged));
    member.resume().expect("the member resumes")
}

#[test]
fn joining_members_become_voters_and_receive_all_data() {
    let dir = tempfile::tempdir().expect("a temporary directory can be created");
    let (a, b, c) = (free_port(), free_port(), free_port());
    let first = start(bootstrap_config("a", a, Some(dir.path()))).expect("the member starts");
    run(async {
        write_first_key(&first.handle()).await;
        let second = start(join_config("b", b, a, Some(dir.path()))).expect("the member is admitted");
        wait_for_voters(&first.handle(), &["a", "b"]).await;
        // A follower forwards the join request to its leader.
        let third = start(join_config("c", c, b, Some(dir.path()))).expect("the member is admitted");
        wait_for_voters(&first.handle(), &["a", "b", "c"]).await;
        write_with_retry(&third.handle(), "k", "v").await;
        assert_eq!(read(&second.handle(), "first").await.as_deref(), Some("v"));
        let (first_identity, third_identity) = (first.handle().identity(), third.handle().identity());
        assert_eq!(first_identity.cluster, third_identity.cluster);
        // A member with data does not ask to join again. It keeps its identity, even if the first member is
        // down.
        third.stop();
        first.stop();
        let third = start(join_config("c", c, a, Some(dir.path()))).expect("the member restarts");
        assert_eq!(third.handle().identity(), third_identity);
        write_with_retry(&third.handle(), "after", "v").await;
        assert_eq!(read(&second.handle(), "k").await.as_deref(), Some("v"));
    });
}

#[test]
fn empty_single_member_cluster_is_merged_and_keeps_its_ports() {
    let dir = tempfile::tempdir().expect("a temporary directory can be created");
    let (a, b) = (free_port(), free_port());
    let host = start(bootstrap_config("n1", a, Some(dir.path()))).expect("the member starts");
    let node = start(bootstrap_config("n2", b, Some(dir.path()))).expect("the member starts");
    run(async {
        write_first_key(&host.handle()).await;
        node.handle().read_index().await.expect("the node leads its own cluster");
        node.handle()
            .publish("n2", &["http://127.0.0.1:1".to_owned()])
            .await
            .expect("the node can publish its URLs");
        let incarnation = node.handle().identity().incarnation;
        let admitted = host.handle().merge("n2", &url(b), true).await.expect("the merge succeeds");
        assert_eq!(admitted.members.len(), 2);
        let node = resume_after_merge(node).await;
        let new_identity = node.handle().identity();
        assert_eq!((new_identity.cluster, new_identity.member), (admitted.cluster, admitted.member));
        assert_eq!(new_identity.incarnation, incarnation);
        wait_for_voters(&host.handle(), &["n1", "n2"]).await;
        write_with_retry(&node.handle(), "k", "v").await;
        assert_eq!(read(&node.handle(), "first").await.as_deref(), Some("v"));
        // Repeating the request changes nothing.
        let again = host.handle().merge("n2", &url(b), true).await.expect("the merge is idempotent");
        assert_eq!(again.member, admitted.member);
        // The member keeps its new identity across a restart with its original bootstrap configuration.
        node.stop();
        let node = start(bootstrap_config("n2", b, Some(dir.path()))).expect("the member restarts");
        assert_eq!(node.handle().identity(), new_identity);
        write_with_retry(&node.handle(), "after", "v").await;
        assert_eq!(read(&host.handle(), "after").await.as_deref(), Some("v"));
    });
}

#[test]
fn member_with_data_or_past_peers_is_not_merged() {
    let (a, b, c) = (free_port(), free_port(), free_port());
    let host = start(bootstrap_config("n1", a, None)).expect("the member starts");
    let with_members = start(bootstrap_config("n2", b, None)).expect("the member starts");
    let third = start(join_config("n3", c, b, None)).expect("the member is admitted");
    run(async {
        write_first_key(&host.handle()).await;
        wait_for_voters(&with_members.handle(), &["n2", "n3"]).await;
        let result = host.handle().merge("n2", &url(b), true).await;
        assert_eq!(result, Err(JoinRejection::Merge(MergeRejection::HadOtherMembers).into()));
        let alone = start(bootstrap_config("n4", free_port(), None)).expect("the member starts");
        let peer_url = url(alone.peer_addrs()[0].port());
        write_first_key(&alone.handle()).await;
        let error = host.handle().merge("n4", &peer_url, true).await.expect_err("the node has a key");
        assert_eq!(error, JoinRejection::Merge(MergeRejection::HasUserData).into());
        assert!(error.to_string().contains("remove its data directory"), "{error}");
        assert_eq!(read(&alone.handle(), "first").await.as_deref(), Some("v"));
        assert_eq!(host.handle().members().len(), 1, "no member was admitted");
    });
    drop((third, with_members, host));
}

#[test]
fn invalid_merges_are_rejected_with_a_reason() {
    let (a, b) = (free_port(), free_port());
    let host = start(bootstrap_config("n1", a, None)).expect("the member starts");
    let node = start(bootstrap_config("n2", b, None)).expect("the member starts");
    run(async {
        write_first_key(&host.handle()).await;
        let handle = host.handle();
        assert_eq!(handle.merge("n1", &url(a), true).await, Err(JoinRejection::SelfJoin.into()));
        let wrong = JoinRejection::WrongName { expected: "n9".to_owned(), found: "n2".to_owned() };
        assert_eq!(handle.merge("n9", &url(b), true).await, Err(wrong.into()));
        let unreachable =
            handle.merge("n2", &url(free_port()), true).await.expect_err("nothing listens on that port");
        assert!(matches!(unreachable, JoinError::Unreachable { .. }), "{unreachable}");
        let nameless = JoiningMember {
            name: String::new(),
            incarnation: quorate_ids::Incarnation(1),
            peer_urls: vec![url(b)],
            client_urls: Vec::new(),
            auto_promote: true,
        };
        assert_eq!(handle.join(&nameless).await, Err(JoinRejection::MissingNameOrUrl.into()));
        assert_eq!(handle.members().len(), 1);
        let unknown = handle.remove_named("n2").await;
        assert_eq!(unknown, Err(RequestError::Rejected { reason: MembershipRejection::NotFound }));
    });
    drop((host, node));
}

#[test]
fn wiped_node_replaces_the_inactive_member_with_its_name() {
    let dir = tempfile::tempdir().expect("a temporary directory can be created");
    let (a, b) = (free_port(), free_port());
    let others = [start(bootstrap_config("n1", a, None)), start(join_config("n3", free_port(), a, None))];
    let [first, third] = others.map(|member| member.expect("the member starts"));
    run(async {
        let handle = first.handle();
        wait_for_voters(&handle, &["n1", "n3"]).await;
        let second = start(join_config("n2", b, a, Some(dir.path()))).expect("the member is admitted");
        wait_for_voters(&handle, &["n1", "n2", "n3"]).await;
        let old = second.handle().identity();
        // A second node with the same name is rejected, whether or not the existing member is running.
        let assert_duplicate_is_rejected = || {
            let duplicate = start(join_config("n2", free_port(), a, None)).err();
            let exists = JoinRejection::Cluster(MembershipRejection::NameExists);
            assert!(
                matches!(&duplicate, Some(StartError::JoinRejected { rejection, .. }) if *rejection == exists),
                "{duplicate:?}"
            );
        };
        assert_duplicate_is_rejected();
        second.stop();
        assert_duplicate_is_rejected();
        std::fs::remove_dir_all(dir.path().join("n2")).expect("the data directory can be deleted");
        let second = start(join_config("n2", b, a, Some(dir.path()))).expect("the member is admitted again");
        let new = second.handle().identity();
        assert!(new.member != old.member && new.incarnation != old.incarnation);
        wait_for_voters(&handle, &["n1", "n2", "n3"]).await;
        assert!(handle.members().iter().all(|member| member.id != old.member));
        write_with_retry(&second.handle(), "k", "v").await;
        // A node that bootstrapped its own cluster in an empty directory can also replace the member.
        second.stop();
        let bootstrapped = start(bootstrap_config("n2", b, None)).expect("the member starts");
        let admitted = handle.merge("n2", &url(b), true).await.expect("the merge succeeds");
        assert_ne!(admitted.member, new.member);
        let bootstrapped = resume_after_merge(bootstrapped).await;
        wait_for_voters(&handle, &["n1", "n2", "n3"]).await;
        assert_eq!(read(&bootstrapped.handle(), "k").await.as_deref(), Some("v"));
        drop(bootstrapped);
    });
    drop((first, third));
}

#[test]
fn removed_member_rejoins_with_a_new_id_if_configured() {
    let dir = tempfile::tempdir().expect("a temporary directory can be created");
    let (a, b) = (free_port(), free_port());
    let first = start(bootstrap_config("n1", a, None)).expect("the member starts");
    run(async {
        write_first_key(&first.handle()).await;
        let second = start(join_config("n2", b, a, Some(dir.path()))).expect("the member is admitted");
        wait_for_voters(&first.handle(), &["n1", "n2"]).await;
        let before = second.handle().identity();
        first.handle().remove_named("n2").await.expect("the member can be removed");
        let mut stopped = second.stopped();
        let reason = tokio::time::timeout(TIMEOUT, stopped.wait_for(Option::is_some)).await;
        assert_eq!(
            *reason
                .expect("the member learns of its removal in time")
                .expect("the member reports why it stopped"),
            Some(StopReason::Removed)
        );
        second.stop();
        let mut again = join_config("n2", b, a, Some(dir.path()));
        again.join = Some(JoinConfig { rejoin_if_removed: true, ..JoinConfig::new([url(a)]) });
        let second = start(again).expect("the member is admitted again");
        assert_ne!(second.handle().identity().member, before.member);
        wait_for_voters(&first.handle(), &["n1", "n2"]).await;
        assert_eq!(read(&second.handle(), "first").await.as_deref(), Some("v"));
        second.stop();
    });
    first.stop();
}

/// Returns the membership change that the admitting member commits before it notifies the joining member.
fn admission(id: u64, joiner: &RunningMember, name: &str) -> MembershipRequest {
    MembershipRequest::Join {
        id: quorate_ids::MemberId(id),
        name: name.to_owned(),
        incarnation: joiner.handle().identity().incarnation,
        peer_urls: vec![url(joiner.peer_addrs()[0].port())],
        client_urls: Vec::new(),
        auto_promote: true,
    }
}

#[test]
fn leader_completes_or_rolls_back_an_interrupted_admission() {
    let host = start(bootstrap_config("n1", free_port(), None)).expect("the member starts");
    let willing = start(bootstrap_config("n2", free_port(), None)).expect("the member starts");
    let unwilling = start(bootstrap_config("n3", free_port(), None)).expect("the member starts");
    run(async {
        let handle = host.handle();
        write_first_key(&handle).await;
        write_first_key(&unwilling.handle()).await;
        change_with_retry(&handle, admission(70, &unwilling, "n3")).await;
        wait_for_members(&handle, "n3 declines and is removed", |members| members.len() == 1).await;
        assert_eq!(read(&unwilling.handle(), "first").await.as_deref(), Some("v"));
        change_with_retry(&handle, admission(71, &willing, "n2")).await;
        let willing = resume_after_merge(willing).await;
        wait_for_voters(&handle, &["n1", "n2"]).await;
        assert_eq!(willing.handle().identity().member.0, 71);
        drop(willing);
    });
    drop((host, unwilling));
}

#[test]
fn join_without_reachable_peers_does_not_bootstrap() {
    let dir = tempfile::tempdir().expect("a temporary directory can be created");
    let mut config = join_config("n2", free_port(), free_port(), Some(dir.path()));
    config.join.as_mut().expect("the configuration has join settings").timeout = Duration::ZERO;
    assert!(matches!(start(config).err(), Some(StartError::NoPeers { .. })));
    // The failed join leaves no state behind, so the member can bootstrap its own cluster.
    let member = start(bootstrap_config("n2", free_port(), Some(dir.path()))).expect("the member starts");
    run(async { write_first_key(&member.handle()).await });
    member.stop();
}
