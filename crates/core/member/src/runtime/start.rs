//! Starts a member: binds its peer listeners, opens or bootstraps its data, and spawns its threads.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex, RwLock};
use std::time::Duration;

use quorate_disk::{Disk, RealDisk};
use quorate_ids::{ClusterId, Incarnation, LogIndex, MemberId, UnsupportedFormat};
use quorate_models::ChangeFeeds;
use quorate_models::staged::COMMAND_BYTES_MAX;
use quorate_replica::envelope;
use quorate_replica::event::{MemberEvent, PeerInfo};
use quorate_replica::joining::{ClusterOfCopies, JoinRejection, running_majority_lists_member};
use quorate_replica::membership::limits::check_attributes;
use quorate_replica::membership::{Member, MemberList, cluster_id, member_id};
use quorate_replica::opening::{
    BootstrapSpec, OpenConfig, OpenError, ReplicaStages, complete_cluster_switch, open,
    pending_cluster_switch, record_cluster_switch,
};
use quorate_replica::peering::{PeerRegistry, lost_log};
use quorate_replica::pipeline::containment::ContainmentConfig;
use quorate_replica::pipeline::{CheckpointThresholds, INBOX_MAX, LogInput, LogLoopConfig};
use quorate_replica::{MemberIdentity, MembershipRejection, ReplicaStatus};
use quorate_wal::Wal;
use tokio::sync::watch;

use super::data_format::check_data_format;
use super::dir_lock::lock_dir;
use super::inbox::Inbox;
use super::inline::{LogQueue, StageSlot};
use super::ownership::{COPIED_FILE, adopt_stored_peer_urls, awaits_copies, check_owner, has_marker};
use super::pool::BlockingPool;
use super::pressure::MemtablePressure;
use super::restored::{FirstStart, RestoredDataError};
use super::running::RunningMember;
use super::seeding::InitialMembers;
use super::threads::{self, Clock, ThreadContext};
use super::timed_disk::TimedDisk;
use super::transport::{self, Transport};
use super::{apply_loop, background, copies, joiner, nanos, stalls};
use crate::config::{Config, InitialState, JoinConfig};
use crate::handle::{MemberHandle, SharedMemberState};
use crate::large_commands::LargeCommandLimits;
use crate::metrics::Metrics;
use crate::watchdog::Activities;

/// The number of threads that read uncached values from disk.
const READ_THREADS: usize = 2;
/// See [`LogLoopConfig::linger_nanos`].
const LINGER: Duration = Duration::from_millis(2);

/// The reason why a member failed to start. No part of the member is left running.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("{context}: {source}")]
    Io { context: String, source: std::io::Error },
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error(transparent)]
    UnsupportedFormat(#[from] UnsupportedFormat),
    #[error(transparent)]
    Restored(#[from] RestoredDataError),
    #[error("the initial cluster does not include this member; add the entry {name}={urls} to it")]
    NotInCluster { name: String, urls: String },
    #[error(
        "the data directory belongs to member {found_member} ({found_name}) of cluster {found_cluster} \
         with the peer URL {found_urls}, not to {name} with {urls}; give each member its own data \
         directory. If this node is that member, create the file 'moved' in the directory; if all nodes \
         start from a copy of it, create the file 'copied'"
    )]
    OtherMember {
        found_name: String,
        found_urls: Box<str>,
        urls: Box<str>,
        found_member: MemberId,
        found_cluster: ClusterId,
        name: String,
    },
    #[error("cannot get the member list from any peer in the initial cluster: {last_error}")]
    NoPeers { last_error: String },
    #[error("the cluster has no member with the peer URLs {urls}; add it first (member add), then start it")]
    NotAdded { urls: String },
    #[error(
        "member {member} was previously started with a different data directory, which is missing; \
         remove it from the cluster and add it again, then start it with this empty directory"
    )]
    Wiped { member: MemberId },
    /// The cluster at `url` rejected this member's join request.
    #[error("the cluster at {url} does not admit this member: {rejection}")]
    JoinRejected { url: String, rejection: JoinRejection },
    #[error("the configured members exceed a limit: {0}")]
    MemberLimit(MembershipRejection),
    #[error("this data directory is in use by another process")]
    InUse,
    #[error("force-new-cluster requires existing member data, but this data directory has none")]
    NothingToForce,
    #[error(
        "force-new-cluster would remove a majority that is still running, and lose any data that only \
         those members have; start this member without the flag. To replace their data with this \
         member's, stop them first"
    )]
    MajorityRunning,
    #[error(
        "force-new-cluster would create a second cluster: member {reporter} is running and has removed this \
         member, for example by forcing a new cluster itself. Use the flag on one member only, and add the \
         others to it with 'quorate member add'. To keep this member's data instead, stop that cluster first"
    )]
    ForcedAfterRemoval { reporter: MemberId },
    #[error(
        "the configured peer {peer} already runs the cluster {cluster}, which does not include this member; \
         bootstrapping would create a second, empty cluster. Add this member with 'quorate member add', and \
         start it with the printed command. To bootstrap a new cluster, stop that peer first"
    )]
    PeerInOtherCluster { peer: String, cluster: ClusterId },
    #[error(
        "the data directory {} has no data, but {} contains a member's data; start the member with that \
         directory, or move that data away to start without it",
        .dir.display(), .found.display()
    )]
    DataNearby { dir: std::path::PathBuf, found: std::path::PathBuf },
    #[error(
        "this node is configured to run alone, but its data directory may be the only one of a member whose \
         peers are running; configure the cluster's size and nodes. To turn this directory into a new cluster, \
         which cannot be undone, create the file 'copied' in it"
    )]
    StandaloneInRunningCluster,
    #[error("cannot bootstrap a new cluster from this copy of a data directory, which is unchanged: {0}")]
    Copy(Box<dyn std::error::Error + Send + Sync>),
}

impl StartError {
    pub(super) fn io(context: &str) -> impl FnOnce(std::io::Error) -> Self {
        move |source| Self::Io { context: context.to_owned(), source }
    }
}

/// The resources that a member needs to start. They are kept so that it can restart on the same ports.
pub struct StartResources {
    config: Config,
    listeners: Vec<transport::PeerListener>,
    disks: Disks,
}

impl StartResources {
    /// Replaces the stopped member's data with that of an initial member of `new`.
    pub(super) fn bootstrap_from_copy(&self, new: ClusterOfCopies) -> Result<(), StartError> {
        copies::bootstrap_from_copy(&self.config, &self.disks, new)
    }
}

/// Starts a member: binds its peer listeners, opens its data and spawns its threads. Returns before a leader
/// is known. It may block on the disk and, if the member has to join a cluster, on its peers.
pub fn start(mut config: Config) -> Result<RunningMember, StartError> {
    let first_start = FirstStart::probe(&config)?;
    let listeners = transport::bind(&config.listen_peer, &config.peer_tls)
        .map_err(StartError::io("cannot bind the peer port"))?;
    if config.advertise_peer_urls.is_empty() {
        config.advertise_peer_urls = listeners.iter().map(transport::PeerListener::url).collect();
    }
    if config.initial_cluster.is_empty() {
        let own_entries = config.advertise_peer_urls.iter().map(|url| (config.name.clone(), url.clone()));
        config.initial_cluster = own_entries.collect();
    }
    check_attributes(&config.name, &config.advertise_peer_urls, &config.advertise_client_urls)
        .map_err(StartError::MemberLimit)?;
    let disks = disks(&config)?;
    first_start.prepare(&config, &disks)?;
    if config.force_new_cluster {
        if config.keeps_stored_peer_urls && holds_data(&config, &disks)? {
            let (identity, members) = read_identity_and_members(&config, &disks)?;
            adopt_stored_peer_urls(&mut config, identity, &members);
        }
        check_majority_is_lost(&config, &disks)?;
    }
    if config.discard_data {
        tracing::warn!(
            "discarding this member's log and store as requested; it will start as a new incarnation"
        );
        discard_data(&config, &disks)?;
    }
    if config.standalone && !config.force_new_cluster {
        detach_if_copied(&config, &disks)?;
    }
    if let Some(join) = &config.join {
        join_by_request(&config, join, &disks)?;
    }
    start_with(StartResources { config, listeners, disks })
}

/// Opens the data and starts the threads.
pub fn start_with(mut resources: StartResources) -> Result<RunningMember, StartError> {
    let StartResources { config, disks, .. } = &resources;
    let clock = Clock::start();
    let feeds = ChangeFeeds::new(config.feed_bytes_max);
    let mut open_config = open_config(config);
    // A sole voter would otherwise elect itself while it is opened.
    open_config.log_loop.early_first_election &= !has_marker(config, COPIED_FILE);
    let existed = holds_data(config, disks)?;
    let bootstrap = bootstrap_config(config, disks)?;
    let metrics = Arc::new(Metrics::new());
    let activities = Arc::new(Activities::default());
    let timed = |disk: &Arc<dyn Disk>| -> Arc<dyn Disk> {
        Arc::new(TimedDisk::new(
            disk.clone(),
            open_config.wal.dir.clone(),
            metrics.clone(),
            activities.clone(),
        ))
    };
    let disk = timed(&disks.data);
    // If the log and the store share a disk, pass the same object for both. Two objects would keep two
    // reserves in the same file.
    let wal_disk = if Arc::ptr_eq(&disks.wal, &disks.data) { disk.clone() } else { timed(&disks.wal) };
    let mut stages = open(&wal_disk, &disk, open_config, bootstrap.as_ref(), feeds.clone(), clock.now())?;
    adopt_stored_peer_urls(&mut resources.config, stages.identity, &stages.committed_members);
    let config = &resources.config;
    check_owner(config, stages.identity, &stages.committed_members)?;
    copies::record_standalone(config);
    stages.log_loop.set_advertised_urls(config.advertise_peer_urls.clone());
    if awaits_copies(config, stages.identity, &stages.committed_members) {
        stages.log_loop.disable_campaigns();
    }
    report_initial_configuration(config, existed, &stages);
    log_tail_recovery(&stages);
    let registry =
        PeerRegistry::open(disk.clone()).map_err(StartError::io("cannot open the peer registry"))?;
    spawn_threads(resources, stages, registry, feeds, clock, metrics, activities)
}

/// Returns whether a member with this configuration has existing data or a pending join. If not, its next
/// start is its first.
pub fn has_data(config: &Config) -> Result<bool, StartError> {
    holds_data(config, &disks(config)?)
}

/// Returns whether the data directory contains a log or a pending join.
pub(super) fn holds_data(config: &Config, disks: &Disks) -> Result<bool, StartError> {
    let log = Wal::exists(disks.wal.as_ref(), &open_config(config).wal)
        .map_err(StartError::io("cannot read the log directory"))?;
    Ok(log || pending_cluster_switch(disks.data.as_ref()).map_err(OpenError::ClusterSwitchRecord)?.is_some())
}

/// Requests admission for a member without data, and persists the offer before doing anything else. If
/// `rejoin_if_removed` is set, a member that was removed while it was down discards its data and joins as a
/// new member.
fn join_by_request(config: &Config, join: &JoinConfig, disks: &Disks) -> Result<(), StartError> {
    if holds_data(config, disks)? {
        if !join.rejoin_if_removed || !was_removed(config, join, disks)? {
            return Ok(());
        }
        tracing::warn!("this member was removed from its cluster; rejoining as a new member");
        discard_data(config, disks)?;
    }
    let offer = joiner::request_join(config, join, Incarnation(random_u64()))?;
    record_cluster_switch(disks.data.as_ref(), &offer)
        .map_err(StartError::io("cannot record the cluster to join"))
}

/// Returns the identity stored in the data directory and its committed member list.
fn read_identity_and_members(
    config: &Config,
    disks: &Disks,
) -> Result<(MemberIdentity, MemberList), StartError> {
    let (feeds, now) = (ChangeFeeds::new(config.feed_bytes_max), Clock::start().now());
    let without_force = OpenConfig { force_new_cluster: false, ..open_config(config) };
    let stages = open(&disks.wal, &disks.data, without_force, None, feeds, now)?;
    log_tail_recovery(&stages);
    Ok((stages.identity, stages.committed_members))
}

fn was_removed(config: &Config, join: &JoinConfig, disks: &Disks) -> Result<bool, StartError> {
    let (identity, members) = read_identity_and_members(config, disks)?;
    Ok(members.was_removed(identity.member) || joiner::peers_report_removal(config, join, identity)?)
}

/// Guards against a force-new-cluster flag that was given to the wrong member or left in place. It cannot
/// distinguish an unreachable majority from a lost one.
fn check_majority_is_lost(config: &Config, disks: &Disks) -> Result<(), StartError> {
    if !holds_data(config, disks)? {
        return Err(StartError::NothingToForce);
    }
    let (identity, members) = read_identity_and_members(config, disks)?;
    let responses = joiner::fetch_member_lists(config, &members)?;
    let is_majority_running =
        running_majority_lists_member(&responses, identity, &config.advertise_peer_urls);
    if is_majority_running {
        return Err(StartError::MajorityRunning);
    }
    // A copy of the directory may be opened at another address, where the cluster's clients do not find it.
    let is_at_own_address = members
        .get(identity.member)
        .is_some_and(|me| me.peer_urls.iter().any(|url| config.advertise_peer_urls.contains(url)));
    let removal = responses
        .iter()
        .find(|report| report.cluster == identity.cluster && report.members.was_removed(identity.member));
    match removal {
        Some(report) if is_at_own_address => {
            Err(StartError::ForcedAfterRemoval { reporter: report.reporter })
        }
        _ => Ok(()),
    }
}

/// Makes a new single-member cluster of a directory that comes from a larger one.
fn detach_if_copied(config: &Config, disks: &Disks) -> Result<(), StartError> {
    if copies::has_run_alone(config) || !holds_data(config, disks)? {
        return Ok(());
    }
    let (identity, members) = read_identity_and_members(config, disks)?;
    if members.is_sole_voter(identity.member) {
        return Ok(());
    }
    if !has_marker(config, COPIED_FILE) && copies::is_missed_by_peers(config, identity, &members)? {
        return Err(StartError::StandaloneInRunningCluster);
    }
    copies::bootstrap_from_copy(config, disks, copies::cluster_of_one(config))
}

/// The disks for the log and for all other data, which may be the same, and the lock on the data directory.
pub(super) struct Disks {
    pub wal: Arc<dyn Disk>,
    pub data: Arc<dyn Disk>,
    _lock: Option<std::fs::File>,
}

pub(super) fn disks(config: &Config) -> Result<Disks, StartError> {
    let Some(data_dir) = &config.data_dir else {
        let disk: Arc<dyn Disk> = Arc::new(config.memory_disk.clone().unwrap_or_default());
        return Ok(Disks { wal: disk.clone(), data: disk, _lock: None });
    };
    check_data_format(data_dir, config.wal_dir.as_deref())?;
    let open_disk = |path: &PathBuf| -> Result<Arc<dyn Disk>, StartError> {
        let disk = RealDisk::new(path)
            .map(|disk| if config.unsafe_no_sync { disk.without_sync() } else { disk })
            .map_err(|source| StartError::Io {
                context: format!("cannot open the directory {}", path.display()),
                source,
            })?;
        Ok(Arc::new(disk))
    };
    if config.unsafe_no_sync {
        tracing::warn!("fsync is disabled; a host crash will lose acknowledged writes and may lose all data");
    }
    let disk = open_disk(data_dir)?;
    let lock = lock_dir(data_dir)?;
    copies::finish_replacement(data_dir, config.wal_dir.as_deref())?;
    let wal_disk = config.wal_dir.as_ref().map_or_else(|| Ok(disk.clone()), open_disk)?;
    Ok(Disks { wal: wal_disk, data: disk, _lock: Some(lock) })
}

pub(super) fn open_config(config: &Config) -> OpenConfig {
    let tick = config.heartbeat_interval;
    let election_ticks = (config.election_timeout.as_nanos() / tick.as_nanos().max(1)).max(2);
    // `open` fills in the member ID.
    let mut consensus = quorate_consensus::Config::new(MemberId::ZERO, random_u64());
    consensus.election_timeout_ticks = usize::try_from(election_ticks).unwrap_or(usize::MAX);
    consensus.heartbeat_ticks = 1;
    consensus.pre_vote = config.pre_vote;
    consensus.observe = config.observer.is_some();
    OpenConfig {
        wal: quorate_wal::Config {
            segment_size_bytes: config.wal_segment_bytes,
            ..quorate_wal::Config::default()
        },
        store: config.store.clone(),
        consensus,
        log_loop: LogLoopConfig {
            identity: MemberIdentity::default(),
            run_id: random_u64(),
            tick_nanos: nanos(tick),
            election_timeout_nanos: nanos(config.election_timeout),
            linger_nanos: nanos(LINGER.min(tick / 10)),
            linger_after_batches: 16,
            idle_after_ticks: 20,
            proposals_max: 16 * 1024,
            proposal_bytes_max: 64 * 1024 * 1024,
            reads_max: 64 * 1024,
            request_timeout_nanos: nanos(config.request_timeout()),
            apply_lag_entries_max: 5000,
            apply_lag_bytes_max: 64 * 1024 * 1024,
            log_retained_bytes: config.log_retained_bytes,
            join_policy: config.join_policy,
            learners_max: config.learners_max,
            promote_learners: config.promote_learners,
            early_first_election: config.pre_vote && config.early_first_election,
            strict_membership: config.strict_membership,
            verify_bootstrap: true,
            kinds: quorate_replica::command_kinds::CommandKinds::default(),
        },
        checkpoint: CheckpointThresholds {
            memtable_bytes: config.store.memtable_bytes_max / 2,
            entries: config.checkpoint_entries,
            log_bytes: 2 * config.store.memtable_bytes_max,
            memtable_free_bytes_min: memtable_free_bytes_min(config),
        },
        reserve_bytes: reserve_bytes(config),
        force_new_cluster: config.force_new_cluster,
        containment: Some(ContainmentConfig { fault_hook: config.fault_hook.clone() }),
    }
}

pub(super) fn random_u64() -> u64 {
    use std::hash::{BuildHasher, Hasher};
    // The standard library seeds its hasher keys from the operating system's random number generator.
    let first = std::collections::hash_map::RandomState::new().build_hasher().finish();
    let second = std::collections::hash_map::RandomState::new().build_hasher().finish();
    (first ^ second.rotate_left(32)).max(1)
}

/// Returns the size of the disk reserve. Unlimited in-memory storage never fills up and needs none. If large
/// commands are allowed, the reserve must also be able to hold one value that is flushed from a memtable and
/// one that is moved between segments while the disk is full.
fn reserve_bytes(config: &Config) -> u64 {
    let can_fill_up = config.data_dir.is_some() || config.memory_disk.is_some();
    let is_large = config.request_bytes_max > envelope::COMMAND_BYTES_MAX;
    match config.reserve_bytes {
        bytes if !can_fill_up || bytes == 0 => 0,
        bytes if is_large => bytes + 2 * config.request_bytes_max.min(COMMAND_BYTES_MAX) as u64,
        bytes => bytes,
    }
}

/// Returns the free memtable capacity below which writes are rejected.
fn memtable_free_bytes_min(config: &Config) -> u64 {
    config.store.memtable_bytes_max / 2
}

/// Returns the free memtable capacity that chunks of large commands must leave. Small commands can then still
/// be written, but the memtables are full enough for the checkpoint writer to speed up.
fn memtable_free_bytes_for_chunks(config: &Config) -> u64 {
    memtable_free_bytes_min(config) + config.store.memtable_bytes_max / 8
}

/// Removes the log and every generation of the store. The peer registry is kept.
fn discard_data(config: &Config, disks: &Disks) -> Result<(), StartError> {
    Wal::remove(disks.wal.clone(), open_config(config).wal).map_err(OpenError::from)?;
    complete_cluster_switch(disks.data.as_ref()).map_err(OpenError::ClusterSwitchRecord)?;
    lost_log::clear(disks.data.as_ref()).map_err(OpenError::LostLogFile)?;
    let Some(data_dir) = &config.data_dir else { return Ok(()) };
    let failed = |source| StartError::Io {
        context: format!("cannot discard the data in {}", data_dir.display()),
        source,
    };
    for entry in std::fs::read_dir(data_dir).map_err(failed)? {
        let entry = entry.map_err(failed)?;
        let is_store = entry.file_name().to_str().is_some_and(|name| name.starts_with("store-"));
        if is_store {
            std::fs::remove_dir_all(entry.path()).map_err(failed)?;
        }
    }
    Ok(())
}

/// Logs a warning if recovery found an incomplete or corrupt log tail.
fn log_tail_recovery(stages: &ReplicaStages) {
    if let Some(at) = &stages.repaired_tail {
        tracing::warn!(
            %at,
            "the last log records were corrupt or partially written and have been repaired from their \
             tail copy"
        );
    }
    if let Some(at) = &stages.truncated_tail {
        tracing::warn!(
            %at,
            "the last log write was incomplete and has been truncated. If the member was killed or lost \
             power during that write, no client received a response for it. If the disk corrupted it \
             later, writes acknowledged just before the member stopped may be lost; compare with the \
             clients' records and check the disk"
        );
    }
}

/// Reports the initial configuration to the observer. The member list is empty if the data directory is new.
fn report_initial_configuration(config: &Config, existed: bool, stages: &ReplicaStages) {
    let Some(observer) = &config.observer else { return };
    let (index, servers) = match existed {
        true => (stages.store.durable_index(), stages.members.iter().map(PeerInfo::from_member).collect()),
        false => (LogIndex::ZERO, Vec::new()),
    };
    observer.notify(MemberEvent::InitialConfiguration { index, servers });
}

/// Returns how an empty data directory is bootstrapped. Returns `None` if the member joins an existing
/// cluster, or if it has data and is not in the configured initial cluster.
fn bootstrap_config(config: &Config, disks: &Disks) -> Result<Option<BootstrapSpec>, StartError> {
    let exists = holds_data(config, disks)?;
    if config.initial_state == InitialState::Existing {
        if !exists {
            // Persist the offer before creating anything, so that the join resumes after a crash.
            let offer = joiner::discover_identity(config, Incarnation(random_u64()))?;
            record_cluster_switch(disks.data.as_ref(), &offer)
                .map_err(StartError::io("cannot record the cluster to join"))?;
        }
        return Ok(None);
    }
    let members = configured_members(&config.initial_cluster, &config.initial_cluster_token);
    let is_me = |member: &&Member| match member.name.is_empty() {
        true => member.peer_urls == config.advertise_peer_urls,
        false => member.name == config.name,
    };
    let Some(me) = members.iter().find(is_me).map(|member| member.id) else {
        let (name, urls) = (config.name.clone(), config.advertise_peer_urls.join(","));
        return if exists { Ok(None) } else { Err(StartError::NotInCluster { name, urls }) };
    };
    let cluster = cluster_id(members.iter().map(|member| member.id));
    Ok(Some(InitialMembers { cluster, me, members }.bootstrap_spec()?))
}

/// Returns the initial members that `entries` lists as pairs of name and peer URL.
pub(super) fn configured_members(entries: &[(String, String)], token: &str) -> Vec<Member> {
    let mut members: Vec<Member> = Vec::new();
    for (name, url) in entries {
        match members.iter_mut().find(|member| !name.is_empty() && member.name == *name) {
            Some(member) => member.peer_urls.push(url.clone()),
            None => {
                members.push(Member { name: name.clone(), peer_urls: vec![url.clone()], ..Member::default() })
            }
        }
    }
    for member in &mut members {
        member.id = member_id(&member.peer_urls, token, None);
    }
    members
}

fn spawn_threads(
    mut resources: StartResources,
    stages: ReplicaStages,
    registry: PeerRegistry,
    feeds: ChangeFeeds,
    clock: Clock,
    metrics: Arc<Metrics>,
    activities: Arc<Activities>,
) -> Result<RunningMember, StartError> {
    let config = &resources.config;
    let listeners: std::io::Result<Vec<_>> =
        resources.listeners.iter().map(transport::PeerListener::try_clone).collect();
    let listeners = listeners.map_err(StartError::io("cannot duplicate the peer listener"))?;
    let peer_addresses = listeners.iter().map(|listener| listener.address.clone()).collect();
    let log = Arc::new(LogQueue::new().map_err(StartError::io("cannot create the log loop's timer"))?);
    let known_peers = registry.all();
    let transport = Transport::start(
        config,
        &stages,
        registry,
        resources.disks.data.clone(),
        listeners,
        log.clone(),
        metrics.clone(),
    )
    .map_err(StartError::io("cannot start the peer thread"))?;
    for (member, incarnation) in known_peers {
        log.inbox.force_push(LogInput::PeerSeen { member, incarnation });
    }
    transport.set_members(&stages.members);
    let shared = Arc::new(SharedMemberState {
        identity: stages.identity,
        store: stages.store.clone(),
        feeds,
        metrics,
        log,
        pool: BlockingPool::start("quorate-read", READ_THREADS)
            .map_err(StartError::io("cannot start the read threads"))?,
        transfer: Arc::new(Inbox::new(INBOX_MAX)),
        sequence: AtomicU64::new(1),
        pending: Mutex::default(),
        status: RwLock::new(ReplicaStatus::default()),
        stall: Mutex::new(None),
        members: RwLock::new(Arc::new(stages.members.to_vec())),
        member_list: RwLock::new(Arc::new(stages.members.clone())),
        visible: watch::Sender::new(stages.apply.visible()),
        is_leader: watch::Sender::new(false),
        replayed: watch::Sender::new(false),
        repair_outcomes: tokio::sync::broadcast::Sender::new(crate::handle::REPAIR_OUTCOMES_BUFFERED),
        request_timeout: config.request_timeout(),
        request_bytes_max: config.request_bytes_max.min(COMMAND_BYTES_MAX),
        large_command_limits: LargeCommandLimits::default(),
        chunk_memtable_free_bytes_min: memtable_free_bytes_for_chunks(config),
        election_timeout: config.election_timeout,
        join_policy: config.join_policy,
        connector: config.peer_tls.connector.clone(),
        active_admissions: AtomicUsize::new(0),
        peer_tokens: transport.peer_tokens(),
        peer_hints: Mutex::default(),
        advertised_peer_urls: config.advertise_peer_urls.clone(),
        cluster_of_copies: Mutex::default(),
        is_moving: AtomicBool::new(false),
        data_disk: config.data_dir.is_some().then(|| resources.disks.data.clone()),
    });
    let (stopped_sender, stopped) = watch::channel(None);
    transport.attach(MemberHandle { shared: shared.clone() }, stopped_sender.clone());
    let context = Arc::new(ThreadContext {
        shared: shared.clone(),
        clock,
        writer: Inbox::new(usize::MAX),
        apply: Inbox::new(usize::MAX),
        checkpoint: Inbox::new(usize::MAX),
        log_runner: StageSlot::default(),
        apply_runner: StageSlot::default(),
        activities,
        transport,
        stopping: AtomicBool::new(false),
        may_stop: AtomicBool::new(false),
        stopped: stopped_sender,
        background_bytes_per_second: config.background_bytes_per_second,
        slow_apply_threshold: config.slow_apply_threshold,
        pressure: MemtablePressure::new(config.store.memtable_bytes_max, memtable_free_bytes_min(config)),
        disk: resources.disks.data.clone(),
        observer: config.observer.clone(),
    });
    let ReplicaStages { log_loop, log_writer, apply, checkpoint, transfer, .. } = stages;
    let mut running = RunningMember {
        handle: MemberHandle { shared },
        context: Some(context.clone()),
        threads: Vec::new(),
        peer_listen_addresses: peer_addresses,
        stopped,
        stop_timeout: 2 * config.election_timeout + Duration::from_millis(500),
        restart: None,
    };
    let failed = || StartError::io("cannot start a member thread");
    let (stall_timeout, event_loops) = (config.stall_timeout(), config.event_loops.clone());
    running.threads.extend([
        threads::spawn("quorate-stalls", &context, move |thread_context| {
            stalls::run_watchdog(thread_context, stall_timeout, &event_loops)
        })
        .map_err(failed())?,
        threads::spawn("quorate-wal", &context, move |thread_context| {
            threads::run_writer(thread_context, log_writer)
        })
        .map_err(failed())?,
        threads::spawn("quorate-store", &context, move |thread_context| {
            background::run_checkpoints(thread_context, checkpoint)
        })
        .map_err(failed())?,
        threads::spawn("quorate-xfer", &context, move |thread_context| {
            threads::run_transfers(thread_context, transfer)
        })
        .map_err(failed())?,
        threads::spawn("quorate-apply", &context, move |thread_context| {
            apply_loop::run_apply(thread_context, apply)
        })
        .map_err(failed())?,
        threads::spawn("quorate-log", &context, move |thread_context| {
            threads::run_log(thread_context, log_loop)
        })
        .map_err(failed())?,
    ]);
    context.shared.log.set_context(Some(context.clone()));
    // Apply force-new-cluster only once. If this member later restarts in another cluster, it must not remove
    // that cluster's members.
    resources.config.force_new_cluster = false;
    running.restart = Some(resources);
    Ok(running)
}

#[cfg(test)]
#[path = "start_tests.rs"]
mod tests;
