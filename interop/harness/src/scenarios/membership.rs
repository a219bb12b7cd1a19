//! Adds, removes and replaces members with etcdctl under load.

use std::path::Path;

use anyhow::{Context as _, ensure};
use quorate_interop::{Cluster, WAIT_MAX, wait_until};

use crate::tools::{Tools, WriteWorkload};

const PUTS_PER_PHASE: usize = 200;
const CLUSTER_SIZE_MAX: usize = 5;

/// Grows a cluster from one member to five, removes the leader, checks that a wiped member is rejected,
/// replaces that member, and shrinks the cluster to one member.
pub fn members_changed_under_load(tools: &Tools, scratch: &Path) -> anyhow::Result<()> {
    let mut cluster = Cluster::configure(&tools.binary, scratch, CLUSTER_SIZE_MAX, &[])?;
    let initial_member = format!("{}=http://{}", cluster.members[0].name, cluster.members[0].peer);
    cluster.members[0].start_with(&["--initial-cluster", &initial_member])?;
    cluster.members[0].wait_ready()?;
    let acknowledged = scratch.join("acknowledged");
    let load = tools.start_load(&cluster.endpoints(), &acknowledged)?;
    for new_member in 1..CLUSTER_SIZE_MAX {
        load.wait_for(PUTS_PER_PHASE)?;
        let learner = new_member % 2 == 0;
        add(tools, &mut cluster, new_member, learner)
            .with_context(|| format!("adding m{}", new_member + 1))?;
    }
    load.wait_for(PUTS_PER_PHASE)?;

    let leader = cluster.leader()?;
    remove(tools, &mut cluster, leader, (leader + 1) % CLUSTER_SIZE_MAX).context("removing the leader")?;
    load.wait_for(PUTS_PER_PHASE).context("after the leader was removed")?;

    let wiped = (leader + 2) % CLUSTER_SIZE_MAX;
    let other = (leader + 1) % CLUSTER_SIZE_MAX;
    replace_wiped(tools, &mut cluster, wiped, other, &load).context("replacing a wiped member")?;

    for index in (0..CLUSTER_SIZE_MAX).filter(|&index| index != leader && index != other) {
        remove(tools, &mut cluster, index, other).with_context(|| format!("removing m{}", index + 1))?;
        load.wait_for(PUTS_PER_PHASE)?;
    }
    println!("         {}", load.finish()?);
    let path = acknowledged.display().to_string();
    let last_endpoint = &cluster.members[other].client;
    println!("         {}", tools.go(&["verify", "-endpoints", last_endpoint, "-in", &path])?.trim());
    cluster.terminate()
}

/// Adds a member through the first member, and starts it with the configuration that etcdctl prints.
fn add(tools: &Tools, cluster: &mut Cluster, new_member: usize, learner: bool) -> anyhow::Result<()> {
    add_via(tools, cluster, new_member, 0, learner, &|_| ())
}

/// Adds a member through the member `via`. `on_started` is called once the new member's process is running,
/// before it is ready.
fn add_via(
    tools: &Tools,
    cluster: &mut Cluster,
    new_member: usize,
    via: usize,
    learner: bool,
    on_started: &dyn Fn(&Cluster),
) -> anyhow::Result<()> {
    let endpoint = cluster.members[via].client.clone();
    let member = &mut cluster.members[new_member];
    let (name, peer) = (member.name.clone(), member.peer_url());
    let url = format!("--peer-urls={peer}");
    let mut arguments = vec!["member", "add", &name, &url];
    if learner {
        arguments.push("--learner");
    }
    // A membership change is rejected while the previous one is in progress, or until a quorum has been
    // connected for some time.
    let (mut cluster_spec, mut last_output) = (None, String::new());
    wait_until("the member addition is accepted", || {
        let response = match tools.etcdctl(&endpoint, &arguments) {
            Ok(response) => response,
            Err(error) => {
                last_output = error.to_string();
                // The previous attempt may have succeeded even though its response was lost.
                if last_output.contains("Peer URLs already exists") {
                    cluster_spec = initial_cluster(tools, &endpoint, (&name, &peer)).ok();
                }
                return cluster_spec.is_some();
            }
        };
        let line = response.lines().find_map(|line| line.strip_prefix("ETCD_INITIAL_CLUSTER="));
        cluster_spec = line.map(|line| line.trim_matches('"').to_owned());
        last_output = response;
        true
    })
    .with_context(|| last_output.clone())?;
    let cluster_spec =
        cluster_spec.with_context(|| format!("etcdctl did not print an initial cluster: {last_output}"))?;
    member.start_with(&["--initial-cluster", &cluster_spec, "--initial-cluster-state", "existing"])?;
    on_started(cluster);
    let member = &mut cluster.members[new_member];
    member.wait_ready()?;
    if learner {
        let id = id_of(tools, &endpoint, &member.name)?;
        let mut last_output = String::new();
        wait_until("the learner is promoted", || {
            match tools.etcdctl(&endpoint, &["member", "promote", &id]) {
                Ok(_) => true,
                Err(error) => {
                    last_output = error.to_string();
                    // The previous attempt may have succeeded even though its response was lost.
                    last_output.contains("can only promote a learner member")
                        && !last_output.contains("in sync")
                }
            }
        })
        .context(last_output)?;
    }
    Ok(())
}

fn remove(tools: &Tools, cluster: &mut Cluster, index: usize, via: usize) -> anyhow::Result<()> {
    let endpoint = cluster.members[via].client.clone();
    let id = id_of(tools, &endpoint, &cluster.members[index].name)?;
    let mut last_error = String::new();
    wait_until("the member removal is accepted", || {
        match tools.etcdctl(&endpoint, &["member", "remove", &id]) {
            Ok(_) => true,
            Err(error) => {
                last_error = error.to_string();
                // The previous attempt may have succeeded even though its response was lost.
                last_error.contains("not found")
            }
        }
    })
    .context(last_error)?;
    // A removed member shuts itself down.
    let status = cluster.members[index].process().wait(WAIT_MAX)?;
    ensure!(status.success(), "the removed member exited with {status}");
    cluster.members[index].kill();
    Ok(())
}

fn replace_wiped(
    tools: &Tools,
    cluster: &mut Cluster,
    wiped: usize,
    via: usize,
    load: &WriteWorkload,
) -> anyhow::Result<()> {
    let member = &mut cluster.members[wiped];
    member.kill();
    std::fs::remove_dir_all(&member.data_dir)?;
    // Restart the member with its original join flags and no data. The other members must not accept it under
    // its old identity.
    let endpoint = cluster.members[via].client.clone();
    let member = &mut cluster.members[wiped];
    let cluster_spec = initial_cluster(tools, &endpoint, (&member.name, &member.peer_url()))?;
    member.start_with(&["--initial-cluster", &cluster_spec, "--initial-cluster-state", "existing"])?;
    member
        .process()
        .wait_for_output("remove it from the cluster and add it again")
        .context("a wiped member must log that it has to be removed and added again")?;
    load.wait_for(PUTS_PER_PHASE).context("while the wiped member was being rejected")?;
    member.kill();
    let id = id_of(tools, &endpoint, &cluster.members[wiped].name)?;
    tools.etcdctl(&endpoint, &["member", "remove", &id])?;
    let member = &cluster.members[wiped];
    if member.data_dir.exists() {
        std::fs::remove_dir_all(&member.data_dir)?;
    }
    add_via(tools, cluster, wiped, via, false, &|_| ())?;
    load.wait_for(PUTS_PER_PHASE).context("after the wiped member was replaced")
}

/// Removes a member, deletes its data and adds it again. `on_started` is called once its new process is
/// running.
pub fn replace(
    tools: &Tools,
    cluster: &mut Cluster,
    index: usize,
    via: usize,
    on_started: &dyn Fn(&Cluster),
) -> anyhow::Result<()> {
    remove(tools, cluster, index, via).context("cannot remove the member")?;
    std::fs::remove_dir_all(&cluster.members[index].data_dir)
        .context("cannot delete the member's data directory")?;
    let learner = index.is_multiple_of(2);
    add_via(tools, cluster, index, via, learner, on_started).context("cannot add the member again")
}

/// A peer URL on which nothing listens.
const UNSTARTED_PEER_URL: &str = "http://127.0.0.1:1";

/// Adds a learner that is never started.
pub fn add_unstarted(tools: &Tools, cluster: &Cluster, via: usize) -> anyhow::Result<()> {
    let url = format!("--peer-urls={UNSTARTED_PEER_URL}");
    let mut last_error = String::new();
    let accepted = wait_until("the member addition is accepted", || {
        let response =
            tools.etcdctl(&cluster.members[via].client, &["member", "add", "never", &url, "--learner"]);
        // The previous attempt may have succeeded even though its response was lost.
        last_error = response.err().map_or_else(String::new, |error| error.to_string());
        last_error.is_empty() || last_error.contains("Peer URLs already exists")
    });
    accepted.context(last_error)
}

/// Removes the learner that `add_unstarted` added.
pub fn remove_unstarted(tools: &Tools, cluster: &Cluster, via: usize) -> anyhow::Result<()> {
    let endpoint = &cluster.members[via].client;
    wait_until("the unstarted learner is removed", || {
        let Ok(list) = list_members(tools, endpoint) else { return false };
        let Some(new_member) = find_unstarted(&list) else { return true };
        let _ = tools.etcdctl(endpoint, &["member", "remove", &new_member.id]);
        false
    })
}

fn find_unstarted(list: &[ListedMember]) -> Option<&ListedMember> {
    list.iter().find(|member| member.peer_url == UNSTARTED_PEER_URL)
}

/// Returns the members in the format of `--initial-cluster`. A member that has not started has no name yet,
/// so `new_member` supplies its name and peer URL.
fn initial_cluster(tools: &Tools, endpoint: &str, new_member: (&str, &str)) -> anyhow::Result<String> {
    let pairs = list_members(tools, endpoint)?.into_iter().map(|ListedMember { name, peer_url, .. }| {
        format!("{}={peer_url}", if peer_url == new_member.1 { new_member.0 } else { &name })
    });
    Ok(pairs.collect::<Vec<_>>().join(","))
}

/// Returns the ID of a started member, as etcdctl lists it.
fn id_of(tools: &Tools, endpoint: &str, name: &str) -> anyhow::Result<String> {
    let list = list_members(tools, endpoint)?;
    let member = list.iter().find(|member| member.name == name);
    Ok(member.with_context(|| format!("{name} is not in the member list: {list:?}"))?.id.clone())
}

/// A line of `etcdctl member list`.
#[derive(Debug)]
struct ListedMember {
    id: String,
    name: String,
    peer_url: String,
}

impl ListedMember {
    fn parse_all(text: &str) -> Vec<Self> {
        let member = |line: &str| match line.split(", ").collect::<Vec<_>>()[..] {
            [id, _status, name, peer_url, ..] => {
                Some(Self { id: id.to_owned(), name: name.to_owned(), peer_url: peer_url.to_owned() })
            }
            _ => None,
        };
        text.lines().filter_map(member).collect()
    }
}

/// Returns the member list, retrying because the request can fail or be slow during a leader change.
fn list_members(tools: &Tools, endpoint: &str) -> anyhow::Result<Vec<ListedMember>> {
    let mut response = Err(anyhow::anyhow!("the member list was never requested"));
    let waited = wait_until("the member list is available", || {
        response = tools.etcdctl(endpoint, &["member", "list"]);
        response.is_ok()
    });
    waited.and(response).map(|text| ListedMember::parse_all(&text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unstarted_learner_is_matched_by_full_peer_url_not_by_prefix() {
        let started_line = "1a, started, m1, http://127.0.0.1:15698, http://127.0.0.1:15704, false\n";
        assert!(find_unstarted(&ListedMember::parse_all(started_line)).is_none());
        let both = ListedMember::parse_all(&format!(
            "{started_line}2b, unstarted, , {UNSTARTED_PEER_URL}, , true\n"
        ));
        assert_eq!(find_unstarted(&both).map(|member| member.id.as_str()), Some("2b"));
    }
}
