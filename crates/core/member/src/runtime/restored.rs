//! Writes restored data, and decides what a member's first start does with it. See `opening/restored.rs`.
//!
//! Before its first start, a member asks its configured peers which cluster they belong to. That catches the
//! mistakes that would otherwise leave two clusters running, or an empty one next to the restored data. Only
//! running peers respond, so of two conflicting members, the one that starts later refuses to start.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use quorate_disk::RealDisk;
use quorate_ids::{ClusterId, Incarnation};
use quorate_replica::joining::{MemberListReport, MembershipOffer};
use quorate_replica::membership::{Member, MemberList, cluster_id, cluster_id_with_data};
use quorate_replica::opening::{
    OpenError, RESTORED_FILE, RestoredData, bootstrap_restored, pending_cluster_switch,
    record_cluster_switch, remove_unused_wal,
};

use super::joiner;
use super::seeding::InitialMembers;
use super::start::{Disks, StartError, configured_members, holds_data, open_config, random_u64};
use crate::config::{CLUSTER_TOKEN_DEFAULT, Config, InitialState, JoinConfig};

/// The file that marks a data directory while a restore is writing to it.
pub const RESTORING_FILE: &str = "restore-in-progress";
/// The number of directory entries that are searched for misplaced restored data.
const ENTRIES_SEARCHED_MAX: usize = 1000;
const PROBE_RETRY_DELAY: Duration = Duration::from_millis(500);

/// The reason why a member does not start on restored data, or next to it. The data is left unchanged.
#[derive(Debug, thiserror::Error)]
pub enum RestoredDataError {
    #[error(
        "a restore into {} is still running or was interrupted; wait for it, or run 'quorate restore' again",
        .dir.display()
    )]
    Incomplete { dir: PathBuf },
    #[error("cannot read {}: {source}; restore the backup again into an empty directory", .path.display())]
    Unreadable { path: PathBuf, source: io::Error },
    #[error(
        "the data directory {} is empty, but {} contains restored data; start the member with that \
         directory, or move its contents into the data directory",
        .dir.display(), .found.display()
    )]
    Misplaced { dir: PathBuf, found: PathBuf },
    #[error("discard-data would delete the data that was just restored; start the member without that flag")]
    Discard,
    #[error(
        "the data was restored for the members {restored}, but this member is configured with {url}; correct \
         its settings, or restore the backup again without --initial-cluster"
    )]
    OtherMembers { restored: String, url: String },
    #[error(
        "this member has restored data, but the configured peer {peer} belongs to the cluster {cluster}, which \
         was not restored from the same backup with the same options. To restore the cluster, stop all \
         members, and restore the backup for each of them. To join that cluster instead, start this member \
         with an empty data directory"
    )]
    OtherCluster { peer: String, cluster: ClusterId },
    #[error(
        "{peer} already runs the cluster {cluster}, which was restored from the same backup with other \
         members; starting this member would create a second cluster. Make it join that cluster, or restore \
         all members again and start them with the same member list. For an independent copy, restore with \
         a different --initial-cluster-token"
    )]
    SecondCluster { peer: String, cluster: ClusterId },
    #[error(
        "this member has restored data and is configured to join {peers}, but none of them responds; start \
         the first member of a restored cluster without peers to join, and then the others"
    )]
    NobodyToJoin { peers: String },
    #[error(
        "the data was restored from a cluster of several members, and each member that starts like this one \
         would lead a cluster of its own; {advice}"
    )]
    FirstMemberNotChosen { advice: &'static str },
}

/// Returns the description of the restored data in `dir`, if no member has started on it yet.
///
/// # Errors
/// - [`RestoredDataError::Incomplete`]: wait for the restore, or run it again.
/// - [`RestoredDataError::Unreadable`]: check the permissions, or restore again.
pub fn read_restored_data(dir: &Path) -> Result<Option<RestoredData>, RestoredDataError> {
    if dir.join(RESTORING_FILE).exists() {
        return Err(RestoredDataError::Incomplete { dir: dir.to_owned() });
    }
    let path = dir.join(RESTORED_FILE);
    if !path.exists() {
        return Ok(None);
    }
    let malformed = || io::Error::new(io::ErrorKind::InvalidData, "the file is malformed");
    let parsed =
        std::fs::read_to_string(&path).and_then(|text| RestoredData::parse(&text).ok_or_else(malformed));
    parsed.map(Some).map_err(|source| RestoredDataError::Unreadable { path, source })
}

/// Durably marks the store in `dir` as restored data.
///
/// # Errors
/// Returns the I/O error. It is safe to retry.
pub fn write_restored_data(dir: &Path, restored: &RestoredData) -> io::Result<()> {
    restored.write(&RealDisk::new(dir)?)
}

/// What the peers of a member reported before its first start.
#[derive(Default)]
pub(super) struct FirstStart {
    restored: Option<RestoredData>,
    /// The reports of the peers in the member's settings.
    peers: Vec<MemberListReport>,
    /// The reports from the addresses of the cluster that was backed up.
    former_peers: Vec<MemberListReport>,
}

impl FirstStart {
    /// Inspects the data directory and asks the peers, if this is the member's first start. It writes nothing.
    ///
    /// Call it before the peer port is bound. Members that start together would otherwise wait for each other.
    pub fn probe(config: &Config) -> Result<Self, StartError> {
        let restored = config.data_dir.as_deref().map(read_restored_data).transpose()?.flatten();
        let Some(restored) = restored else {
            if has_wal(config) {
                return Ok(Self::default());
            }
            config.data_dir.as_deref().map_or(Ok(()), check_not_misplaced)?;
            config.data_dir.as_deref().map_or(Ok(()), check_no_data_nearby)?;
            let bootstraps = config.initial_state == InitialState::New && config.join.is_none();
            let peers = if bootstraps { ask(config, configured_urls(config))? } else { Vec::new() };
            return Ok(Self { peers, ..Self::default() });
        };
        if config.discard_data {
            return Err(RestoredDataError::Discard.into());
        }
        if config.force_new_cluster {
            return Ok(Self { restored: Some(restored), ..Self::default() });
        }
        let fixed_urls = restored.members.iter().map(|(_, url)| url);
        let urls: BTreeSet<&String> = configured_urls(config).chain(fixed_urls).collect();
        let peers = match &config.join {
            Some(join) => wait_for_peers(config, join)?,
            None => ask(config, urls.iter().copied())?,
        };
        let former_peers = match config.join {
            Some(_) => Vec::new(),
            None => ask(config, restored.former_peers.iter().filter(|url| !urls.contains(url)))?,
        };
        Ok(Self { restored: Some(restored), peers, former_peers })
    }

    /// Makes the member an initial member of a restored cluster, if it is to be one. Otherwise it starts as
    /// usual, and a member that joins a cluster replaces its restored data with that cluster's.
    pub fn prepare(self, config: &Config, disks: &Disks) -> Result<(), StartError> {
        // Read the file again, now that the directory is locked.
        let restored = config.data_dir.as_deref().map(read_restored_data).transpose()?.flatten();
        let Some(restored) = restored else {
            return if self.restored.is_some() { Ok(()) } else { self.follow_restored_peer(config, disks) };
        };
        if pending_cluster_switch(disks.data.as_ref()).map_err(OpenError::ClusterSwitchRecord)?.is_some() {
            return Ok(());
        }
        if let Some(other) = self.peers.iter().find(|report| !restored.is_origin_of(report.cluster)) {
            let (peer, cluster) = (describe_reporter(other), other.cluster);
            return Err(RestoredDataError::OtherCluster { peer, cluster }.into());
        }
        let wal_config = open_config(config).wal;
        remove_unused_wal(&disks.wal, disks.data.as_ref(), &wal_config)?;
        let Some(initial_members) = self.choose_members(config, &restored)? else {
            tracing::info!("joining the cluster that was restored from the same backup, and using its data");
            return Ok(());
        };
        let names: Vec<&String> =
            initial_members.members.iter().flat_map(|member| &member.peer_urls).collect();
        tracing::info!(cluster = %initial_members.cluster, members = ?names, "bootstrapping a new cluster with the restored data");
        let bootstrap = initial_members.bootstrap_spec()?;
        Ok(bootstrap_restored(&disks.wal, disks.data.as_ref(), &wal_config, &bootstrap)?)
    }

    /// Returns the cluster that the member bootstraps with its restored data, or `None` if it joins one.
    fn choose_members(
        &self,
        config: &Config,
        restored: &RestoredData,
    ) -> Result<Option<InitialMembers>, StartError> {
        if config.join.is_some() && !config.force_new_cluster {
            return Ok(None);
        }
        let initial_members = restored_members(config, restored)?;
        let reports = self.peers.iter().chain(&self.former_peers);
        for report in reports.filter(|report| restored.is_origin_of(report.cluster)) {
            let is_same_cluster = report.cluster == initial_members.cluster;
            let listed = report.members.get(initial_members.me);
            if is_same_cluster && listed.is_some_and(|member| member.incarnation == Incarnation::ZERO) {
                continue;
            }
            return match config.initial_state {
                InitialState::Existing => Ok(None),
                InitialState::New if is_same_cluster => Err(StartError::Wiped { member: initial_members.me }),
                InitialState::New => {
                    let (peer, cluster) = (describe_reporter(report), report.cluster);
                    Err(RestoredDataError::SecondCluster { peer, cluster }.into())
                }
            };
        }
        Ok(Some(initial_members))
    }

    /// Makes a member without data join its peers if they were bootstrapped with data. Its own bootstrap would
    /// create a second, empty cluster with the same members. If their cluster has no place for it, for example
    /// after force-new-cluster, it refuses to start.
    fn follow_restored_peer(&self, config: &Config, disks: &Disks) -> Result<(), StartError> {
        if self.peers.is_empty() || holds_data(config, disks)? {
            return Ok(());
        }
        let configured = configured_members(&config.initial_cluster, &config.initial_cluster_token);
        let ordinary_id =
            |members: &mut dyn Iterator<Item = &Member>| cluster_id(members.map(|member| member.id));
        let urls: BTreeSet<&String> = configured_urls(config).collect();
        let has_other_data = |report: &&MemberListReport| {
            report.cluster != ordinary_id(&mut configured.iter())
                && report.cluster != ordinary_id(&mut report.members.iter())
        };
        let has_same_urls = |report: &&MemberListReport| {
            report.members.iter().flat_map(|member| &member.peer_urls).collect::<BTreeSet<_>>() == urls
        };
        let omits_me =
            |report: &&MemberListReport| !report.members.iter().any(|member| has_own_url(config, member));
        let with_data = || self.peers.iter().filter(has_other_data);
        let Some(report) = with_data().find(has_same_urls) else {
            return with_data().find(omits_me).map_or(Ok(()), |report| {
                Err(StartError::PeerInOtherCluster {
                    peer: describe_reporter(report),
                    cluster: report.cluster,
                })
            });
        };
        let Some(me) = report.members.iter().find(|member| has_own_url(config, member)) else {
            return Ok(());
        };
        if me.incarnation != Incarnation::ZERO {
            return Err(StartError::Wiped { member: me.id });
        }
        tracing::info!(
            cluster = %report.cluster,
            "{} already has data; joining its cluster instead of bootstrapping an empty one",
            describe_reporter(report)
        );
        let (cluster, members) = (report.cluster, report.members.clone());
        let offer =
            MembershipOffer { cluster, member: me.id, incarnation: Incarnation(random_u64()), members };
        record_cluster_switch(disks.data.as_ref(), &offer)
            .map_err(StartError::io("cannot record the cluster to join"))
    }
}

/// Returns the initial members of the cluster that this member would bootstrap with `restored`.
fn restored_members(config: &Config, restored: &RestoredData) -> Result<InitialMembers, StartError> {
    let own_urls = &config.advertise_peer_urls;
    let members = if config.force_new_cluster {
        let alone: Vec<_> = own_urls.iter().map(|url| (config.name.clone(), url.clone())).collect();
        configured_members(&alone, &config.initial_cluster_token)
    } else if restored.members.is_empty() {
        configured_members(&config.initial_cluster, &config.initial_cluster_token)
    } else {
        let is_restored = |url: &String| restored.members.iter().any(|(_, listed)| listed == url);
        if let Some(url) = configured_urls(config).find(|url| !is_restored(url) && !own_urls.contains(url)) {
            let pairs: Vec<_> = restored.members.iter().map(|(name, url)| format!("{name}={url}")).collect();
            return Err(
                RestoredDataError::OtherMembers { restored: pairs.join(","), url: url.clone() }.into()
            );
        }
        // The restore's token is part of the digest. The servers need not be started with it.
        configured_members(&restored.members, CLUSTER_TOKEN_DEFAULT)
    };
    let by_url = members.iter().find(|member| has_own_url(config, member));
    let Some(me) = by_url.or_else(|| members.iter().find(|member| member.name == config.name)) else {
        return Err(StartError::NotInCluster { name: config.name.clone(), urls: own_urls.join(",") });
    };
    let cluster = cluster_id_with_data(members.iter().map(|member| member.id), &restored.digest);
    Ok(InitialMembers { cluster, me: me.id, members })
}

fn has_own_url(config: &Config, member: &Member) -> bool {
    member.peer_urls.iter().any(|url| config.advertise_peer_urls.contains(url))
}

fn configured_urls(config: &Config) -> impl Iterator<Item = &String> {
    config.initial_cluster.iter().map(|(_, url)| url)
}

fn describe_reporter(report: &MemberListReport) -> String {
    let url = report.members.get(report.reporter).and_then(|member| member.peer_urls.first());
    url.cloned().unwrap_or_else(|| format!("member {}", report.reporter))
}

/// Returns whether the member may have run before. It needs no lock, and creates nothing.
fn has_wal(config: &Config) -> bool {
    let Some(data_dir) = &config.data_dir else { return config.memory_disk.is_some() };
    config.wal_dir.as_ref().unwrap_or(data_dir).join(quorate_wal::Config::default().dir).exists()
}

/// Asks each of `urls` once for its member list, except for this member's own.
fn ask<'a>(
    config: &Config,
    urls: impl Iterator<Item = &'a String>,
) -> Result<Vec<MemberListReport>, StartError> {
    let others = urls.filter(|url| !config.advertise_peer_urls.contains(url));
    let initial_cluster: Vec<_> = others.map(|url| (String::new(), url.clone())).collect();
    if initial_cluster.is_empty() {
        return Ok(Vec::new());
    }
    joiner::fetch_member_lists(&Config { initial_cluster, ..config.clone() }, &MemberList::default())
}

fn wait_for_peers(config: &Config, join: &JoinConfig) -> Result<Vec<MemberListReport>, StartError> {
    let deadline = Instant::now() + join.timeout;
    loop {
        let reports = ask(config, join.peers.iter())?;
        if !reports.is_empty() {
            return Ok(reports);
        }
        if Instant::now() >= deadline {
            return Err(RestoredDataError::NobodyToJoin { peers: join.peers.join(", ") }.into());
        }
        std::thread::sleep(PROBE_RETRY_DELAY);
    }
}

/// Refuses an empty data directory if restored data is directly above or below it. Restored data beside it
/// may be meant for another member, and causes only a warning.
fn check_not_misplaced(dir: &Path) -> Result<(), RestoredDataError> {
    let is_restored = |dir: &PathBuf| dir.join(RESTORED_FILE).is_file() || dir.join(RESTORING_FILE).is_file();
    let children = |dir: &Path| {
        let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
        entries.take(ENTRIES_SEARCHED_MAX).map(|entry| entry.path())
    };
    let dir = std::path::absolute(dir).unwrap_or_else(|_| dir.to_owned());
    let above = dir.ancestors().skip(1).take(2).map(Path::to_owned);
    if let Some(found) = above.chain(children(&dir)).find(is_restored) {
        return Err(RestoredDataError::Misplaced { dir, found });
    }
    if let Some(found) = dir.parent().and_then(|parent| children(parent).find(is_restored)) {
        tracing::warn!(
            "starting with the empty data directory {}, although {} contains restored data that is not in use",
            dir.display(),
            found.display()
        );
    }
    Ok(())
}

/// Refuses a new data directory that confuses `X` with `X/data`, which is the layout of `quorate init` and the
/// packages. If all members made that mistake, they would bootstrap an empty cluster. Other names are not
/// checked, because operators move old data into subdirectories on purpose.
fn check_no_data_nearby(dir: &Path) -> Result<(), StartError> {
    let has_store = |dir: &PathBuf| {
        let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
        let is_store = |name: &str| {
            name.strip_prefix("store-")
                .is_some_and(|id| id.len() == 16 && u64::from_str_radix(id, 16).is_ok())
        };
        entries.take(ENTRIES_SEARCHED_MAX).any(|entry| entry.file_name().to_str().is_some_and(is_store))
    };
    let dir = std::path::absolute(dir).unwrap_or_else(|_| dir.to_owned());
    let above = dir.parent().filter(|_| dir.ends_with("data")).map(Path::to_owned);
    match above.into_iter().chain([dir.join("data")]).find(has_store) {
        Some(found) if !has_store(&dir) => Err(StartError::DataNearby { dir, found }),
        _ => Ok(()),
    }
}
