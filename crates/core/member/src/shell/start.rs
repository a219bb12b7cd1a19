//! Starting and stopping a member.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex, RwLock};
use std::time::Duration;

use quorate_disk::{Disk, RealDisk};
use quorate_ids::{ClusterId, Incarnation, LogIndex, MemberId, UnsupportedFormat};
use quorate_models::Feeds;
use quorate_models::staged::COMMAND_BYTES_MAX;
use quorate_replica::envelope;
use quorate_replica::event::{Event, Peer};
use quorate_replica::joining::{JoinRefusal, is_expected_by_a_majority};
use quorate_replica::membership::{Member, MemberList, cluster_id, member_id};
use quorate_replica::opening::{
    Founding, OpenConfig, OpenError, Stages, complete_move, move_to, open, pending_move,
};
use quorate_replica::pipeline::{CheckpointRule, INBOX_MAX, LogInput, LogLoopConfig};
use quorate_replica::roster::{PeerBook, amnesia};
use quorate_replica::{MemberIdentity, Status};
use quorate_wal::Wal;
use tokio::sync::watch;

use super::data_format::check_data_format;
use super::folder_lock::lock_folder;
use super::in_place::{LogQueue, Seat};
use super::inbox::Inbox;
use super::pool::Pool;
use super::pressure::Pressure;
use super::running::Running;
use super::seeding::Founders;
use super::threads::{self, Clock, Links};
use super::timed_disk::TimedDisk;
use super::transport::{self, Transport};
use super::{applying, background, joiner, nanos};
use crate::config::{Config, InitialState, JoinConfig};
use crate::handle::{Handle, Shared};
use crate::large::Turns;
use crate::metrics::Metrics;

/// Threads that read cold bodies.
const READ_THREADS: usize = 2;
/// See [`LogLoopConfig::linger_nanos`].
const LINGER: Duration = Duration::from_millis(2);

/// Why a member did not start. Nothing of it is left running.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("{what}: {source}")]
    Io { what: String, source: std::io::Error },
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error(transparent)]
    UnsupportedFormat(#[from] UnsupportedFormat),
    #[error("the initial cluster does not name this member: no entry {name}={urls}")]
    NotInCluster { name: String, urls: String },
    #[error(
        "the data folder belongs to member {found_member} ({found_name}) of cluster {found_cluster} with the peer URL {found_urls}, \
         not to {name} with {urls}: point each member at its own folder. If it was restored for this member, restore it again with \
         --initial-advertise-peer-urls {urls}"
    )]
    OtherMember {
        found_name: String,
        found_urls: Box<str>,
        urls: Box<str>,
        found_member: MemberId,
        found_cluster: ClusterId,
        name: String,
    },
    #[error("no peer of the initial cluster told who the members are: {last}")]
    NoPeers { last: String },
    #[error("the cluster has no member with the peer URLs {urls}: add it first (member add), then start it")]
    NotAdded { urls: String },
    #[error(
        "member {member} was started with another data folder before, which is gone: remove it from the cluster and add it \
         again, then start it with this empty folder"
    )]
    Wiped { member: MemberId },
    /// The cluster at `url` does not admit this member.
    #[error("the cluster at {url} does not admit this member: {refusal}")]
    JoinRefused { url: String, refusal: JoinRefusal },
    #[error("this data folder is in use by another process")]
    InUse,
    #[error("force-new-cluster makes a cluster of a member's data, and this data folder has none")]
    NothingToForce,
    #[error(
        "force-new-cluster would remove a majority that runs, with all that only it has: start this member without the flag. If \
         this member's data is to replace theirs, stop them first"
    )]
    MajorityRuns,
}

impl StartError {
    pub(super) fn io(what: &str) -> impl FnOnce(std::io::Error) -> Self {
        move |source| Self::Io { what: what.to_owned(), source }
    }
}

/// What a member needs for a start, and again for each that follows behind the same ports.
pub struct Base {
    config: Config,
    listeners: Vec<transport::Bound>,
    disks: Disks,
}

/// Starts a member: binds its peer listeners, opens its data, starts its threads. Returns before a leader is known.
/// It may block for the disk, and for peers where it has to join a cluster.
pub fn start(mut config: Config) -> Result<Running, StartError> {
    let listeners = transport::bind(&config.listen_peer, &config.peer_tls)
        .map_err(StartError::io("the peer port is not available"))?;
    if config.advertise_peer_urls.is_empty() {
        config.advertise_peer_urls = listeners.iter().map(transport::Bound::url).collect();
    }
    if config.initial_cluster.is_empty() {
        let own = config.advertise_peer_urls.iter().map(|url| (config.name.clone(), url.clone()));
        config.initial_cluster = own.collect();
    }
    let disks = disks(&config)?;
    if config.force_new_cluster {
        check_majority_is_lost(&config, &disks)?;
    }
    if config.give_up_data {
        tracing::warn!("giving up this member's log and store, as asked: it returns as a new incarnation");
        give_up_data(&config, &disks)?;
    }
    if let Some(join) = &config.join {
        join_by_request(&config, join, &disks)?;
    }
    start_on(Base { config, listeners, disks })
}

/// Opens the data and starts the threads.
pub fn start_on(base: Base) -> Result<Running, StartError> {
    let Base { config, disks, .. } = &base;
    let clock = Clock::start();
    let feeds = Feeds::new(config.feed_bytes_max);
    let open_config = open_config(config);
    let existed = holds_data(config, disks)?;
    let founding = founding(config, disks)?;
    let metrics = Arc::new(Metrics::new());
    let is_one_disk = Arc::ptr_eq(&disks.wal, &disks.data);
    let disk: Arc<dyn Disk> =
        Arc::new(TimedDisk::new(disks.data.clone(), open_config.wal.folder.clone(), metrics.clone()));
    // One disk has to stay one: as two it would have two reserves in one file.
    let wal_disk = if is_one_disk { &disk } else { &disks.wal };
    let stages = open(wal_disk, &disk, open_config, founding.as_ref(), feeds.clone(), clock.now())?;
    check_owner(config, &stages)?;
    tell_initial(config, existed, &stages);
    tell_tail(&stages);
    let book = PeerBook::open(disk.clone()).map_err(StartError::io("the peer book"))?;
    run(base, stages, book, feeds, clock, metrics)
}

/// Whether a member started with these settings finds data of its own, or of the cluster that it is about to join. Else
/// its start will be its first.
pub fn has_data(config: &Config) -> Result<bool, StartError> {
    holds_data(config, &disks(config)?)
}

/// Whether the folder has a member's data, or is about to begin some.
pub(super) fn holds_data(config: &Config, disks: &Disks) -> Result<bool, StartError> {
    let log = Wal::exists(disks.wal.as_ref(), &open_config(config).wal)
        .map_err(StartError::io("the log's folder"))?;
    Ok(log || pending_move(disks.data.as_ref()).map_err(OpenError::Joining)?.is_some())
}

/// A member without data asks to be admitted, and notes what it was told before anything else. One that was removed
/// while it was away comes back as a newcomer, where that is wished for.
fn join_by_request(config: &Config, join: &JoinConfig, disks: &Disks) -> Result<(), StartError> {
    if holds_data(config, disks)? {
        if !join.rejoin_if_removed || !was_removed(config, join, disks)? {
            return Ok(());
        }
        tracing::warn!("this member was removed from its cluster; it joins again as a newcomer");
        give_up_data(config, disks)?;
    }
    let offer = joiner::ask_to_join(config, join, Incarnation(random_u64()))?;
    move_to(disks.data.as_ref(), &offer).map_err(StartError::io("noting the cluster to join"))
}

/// Whose the data is, and the members of its last checkpoint.
fn look_into(config: &Config, disks: &Disks) -> Result<(MemberIdentity, MemberList), StartError> {
    let (feeds, now) = (Feeds::new(config.feed_bytes_max), Clock::start().now());
    let as_it_is = OpenConfig { force_new_cluster: false, ..open_config(config) };
    let stages = open(&disks.wal, &disks.data, as_it_is, None, feeds, now)?;
    tell_tail(&stages);
    Ok((stages.identity, stages.members))
}

fn was_removed(config: &Config, join: &JoinConfig, disks: &Disks) -> Result<bool, StartError> {
    let (me, members) = look_into(config, disks)?;
    Ok(members.was_removed(me.member) || joiner::peers_say_removed(config, join, me)?)
}

/// A guard against a flag given to the wrong member, or left on. A majority that can't be reached is not told from a lost one.
fn check_majority_is_lost(config: &Config, disks: &Disks) -> Result<(), StartError> {
    if !holds_data(config, disks)? {
        return Err(StartError::NothingToForce);
    }
    let (me, members) = look_into(config, disks)?;
    let answers = joiner::ask_all_known(config, &members)?;
    let runs = is_expected_by_a_majority(&answers, me, &config.advertise_peer_urls);
    if runs { Err(StartError::MajorityRuns) } else { Ok(()) }
}

/// Where the log lies and where all else does, which may be one disk, and the lock on the data folder.
pub(super) struct Disks {
    pub wal: Arc<dyn Disk>,
    pub data: Arc<dyn Disk>,
    _lock: Option<std::fs::File>,
}

pub(super) fn disks(config: &Config) -> Result<Disks, StartError> {
    let Some(data_dir) = &config.data_dir else {
        let disk: Arc<dyn Disk> = Arc::new(config.memory.clone().unwrap_or_default());
        return Ok(Disks { wal: disk.clone(), data: disk, _lock: None });
    };
    check_data_format(data_dir, config.wal_dir.as_deref())?;
    let real = |path: &PathBuf| -> Result<Arc<dyn Disk>, StartError> {
        let disk = RealDisk::new(path)
            .map(|disk| if config.unsafe_no_sync { disk.without_sync() } else { disk })
            .map_err(|source| StartError::Io { what: format!("the folder {}", path.display()), source })?;
        Ok(Arc::new(disk))
    };
    if config.unsafe_no_sync {
        tracing::warn!(
            "nothing is synced to disk: a crash of the machine loses acknowledged writes, and may cost all data"
        );
    }
    let disk = real(data_dir)?;
    let lock = lock_folder(data_dir)?;
    let wal_disk = config.wal_dir.as_ref().map_or_else(|| Ok(disk.clone()), real)?;
    Ok(Disks { wal: wal_disk, data: disk, _lock: Some(lock) })
}

pub(super) fn open_config(config: &Config) -> OpenConfig {
    let tick = config.heartbeat_interval;
    let election_ticks = (config.election_timeout.as_nanos() / tick.as_nanos().max(1)).max(2);
    // Opening puts in who this member is.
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
            start: random_u64(),
            tick_nanos: nanos(tick),
            election_timeout_nanos: nanos(config.election_timeout),
            linger_nanos: nanos(LINGER.min(tick / 10)),
            linger_after_batches: 16,
            rest_after_ticks: 20,
            proposals_max: 16 * 1024,
            proposal_bytes_max: 64 * 1024 * 1024,
            reads_max: 64 * 1024,
            request_timeout_nanos: nanos(config.request_timeout()),
            apply_lag_entries_max: 5000,
            apply_lag_bytes_max: 64 * 1024 * 1024,
            log_retained_bytes: config.log_retained_bytes,
            admits: config.admits,
            learners_max: config.learners_max,
            promote_learners: config.promote_learners,
            hasten_start: config.pre_vote && config.hasten_start,
            strict_membership: config.strict_membership,
            checks_founding: true,
            kinds: quorate_replica::kinds::Kinds::default(),
        },
        checkpoint: CheckpointRule {
            front_bytes: config.store.front_bytes_max / 2,
            entries: config.checkpoint_entries,
            log_bytes: 2 * config.store.front_bytes_max,
            front_room_min: front_room_min(config),
        },
        reserve_bytes: reserve_bytes(config),
        force_new_cluster: config.force_new_cluster,
    }
}

pub(super) fn random_u64() -> u64 {
    use std::hash::{BuildHasher, Hasher};
    // The standard library's hasher keys come from the operating system's generator.
    let one = std::collections::hash_map::RandomState::new().build_hasher().finish();
    let two = std::collections::hash_map::RandomState::new().build_hasher().finish();
    (one ^ two.rotate_left(32)).max(1)
}

/// Memory that nobody limits does not get full. The value of a large command must still find its way from a front to the disk,
/// and from one segment to another, where the disk is full.
fn reserve_bytes(config: &Config) -> u64 {
    let gets_full = config.data_dir.is_some() || config.memory.is_some();
    let is_large = config.request_bytes_max > envelope::COMMAND_BYTES_MAX;
    match config.reserve_bytes {
        bytes if !gets_full || bytes == 0 => 0,
        bytes if is_large => bytes + 2 * config.request_bytes_max.min(COMMAND_BYTES_MAX) as u64,
        bytes => bytes,
    }
}

/// With less room than this in the fronts writes are refused.
fn front_room_min(config: &Config) -> u64 {
    config.store.front_bytes_max / 2
}

/// Pieces of large commands leave small ones a part of the room that there is before writes are refused. They take enough
/// of it for the writer of checkpoints to hurry.
fn front_room_of_pieces(config: &Config) -> u64 {
    front_room_min(config) + config.store.front_bytes_max / 8
}

/// Removes the log and every generation of the store; the peer book stays.
fn give_up_data(config: &Config, disks: &Disks) -> Result<(), StartError> {
    Wal::remove(disks.wal.clone(), open_config(config).wal).map_err(OpenError::from)?;
    complete_move(disks.data.as_ref()).map_err(OpenError::Joining)?;
    amnesia::forget(disks.data.as_ref()).map_err(OpenError::AmnesiaFile)?;
    let Some(data_dir) = &config.data_dir else { return Ok(()) };
    let failed = |source| StartError::Io { what: format!("giving up {}", data_dir.display()), source };
    for entry in std::fs::read_dir(data_dir).map_err(failed)? {
        let entry = entry.map_err(failed)?;
        let is_store = entry.file_name().to_str().is_some_and(|name| name.starts_with("store-"));
        if is_store {
            std::fs::remove_dir_all(entry.path()).map_err(failed)?;
        }
    }
    Ok(())
}

/// Says what is known of a log whose end was not whole.
fn tell_tail(stages: &Stages) {
    if let Some(at) = &stages.mended_tail {
        tracing::warn!(
            %at,
            "the last records of the log were damaged or half written; they stand there twice, and are whole again"
        );
    }
    if let Some(at) = &stages.cut_tail {
        tracing::warn!(
            %at,
            "the last write of the log is not whole and was cut off. If the member was killed or lost its power while it \
             wrote, nobody had an answer to that write. If the disk damaged it since, answers of the member's last moments \
             may have told of writes that are gone: compare with what clients know, and look after the disk"
        );
    }
}

/// Tells an observer what the folder held, or is about to: nobody where it is new.
fn tell_initial(config: &Config, existed: bool, stages: &Stages) {
    let Some(observer) = &config.observer else { return };
    let (index, servers) = match existed {
        true => (stages.store.durable_index(), stages.members.iter().map(Peer::of).collect()),
        false => (LogIndex::ZERO, Vec::new()),
    };
    observer.tell(Event::InitialConfiguration { index, servers });
}

/// What an empty folder becomes; `None` where there is data, or where there is nothing to go by.
fn founding(config: &Config, disks: &Disks) -> Result<Option<Founding>, StartError> {
    let exists = holds_data(config, disks)?;
    if config.initial_state == InitialState::Existing {
        if !exists {
            // Noted before anything is begun: a crash on the way leaves a folder that goes on from there.
            let offer = joiner::ask_who_we_are(config, Incarnation(random_u64()))?;
            move_to(disks.data.as_ref(), &offer).map_err(StartError::io("noting the cluster to join"))?;
        }
        return Ok(None);
    }
    let mut members: Vec<Member> = Vec::new();
    for (name, url) in &config.initial_cluster {
        match members.iter_mut().find(|member| !name.is_empty() && member.name == *name) {
            Some(member) => member.peer_urls.push(url.clone()),
            None => {
                members.push(Member { name: name.clone(), peer_urls: vec![url.clone()], ..Member::default() })
            }
        }
    }
    for member in &mut members {
        member.id = member_id(&member.peer_urls, &config.initial_cluster_token, None);
    }
    let is_me = |member: &&Member| match member.name.is_empty() {
        true => member.peer_urls == config.advertise_peer_urls,
        false => member.name == config.name,
    };
    let Some(me) = members.iter().find(is_me).map(|member| member.id) else {
        let (name, urls) = (config.name.clone(), config.advertise_peer_urls.join(","));
        return if exists { Ok(None) } else { Err(StartError::NotInCluster { name, urls }) };
    };
    let cluster = cluster_id(members.iter().map(|member| member.id));
    Ok(Some(Founders { cluster, me, members }.founding()))
}

/// Refuses a folder that another member of the cluster, or a member of another cluster, left behind.
fn check_owner(config: &Config, stages: &Stages) -> Result<(), StartError> {
    let Some(owner) = stages.members.get(stages.identity.member) else { return Ok(()) };
    let taken = stages.members.iter().any(|member| member.id != owner.id && member.name == config.name);
    let shares_url = owner.peer_urls.iter().any(|url| config.advertise_peer_urls.contains(url));
    // A member whose addresses moved keeps its name, and so do the members around it.
    let known = |name: &String| stages.members.iter().any(|member| member.name == *name);
    let moved = owner.name == config.name && config.initial_cluster.iter().all(|(name, _)| known(name));
    if !taken && (shares_url || moved) {
        return Ok(());
    }
    Err(StartError::OtherMember {
        found_name: owner.name.clone(),
        found_urls: owner.peer_urls.join(",").into(),
        urls: config.advertise_peer_urls.join(",").into(),
        found_member: stages.identity.member,
        found_cluster: stages.identity.cluster,
        name: config.name.clone(),
    })
}

fn run(
    mut base: Base,
    stages: Stages,
    book: PeerBook,
    feeds: Feeds,
    clock: Clock,
    metrics: Arc<Metrics>,
) -> Result<Running, StartError> {
    let config = &base.config;
    let listeners: std::io::Result<Vec<_>> = base.listeners.iter().map(transport::Bound::again).collect();
    let listeners = listeners.map_err(StartError::io("the peer port"))?;
    let peer_places = listeners.iter().map(|bound| bound.place.clone()).collect();
    let log = Arc::new(LogQueue::new().map_err(StartError::io("making the log loop's timer"))?);
    let met = book.all();
    let transport = Transport::start(config, &stages, book, listeners, log.clone(), metrics.clone())
        .map_err(StartError::io("starting the peer thread"))?;
    for (member, incarnation) in met {
        log.inbox.report(LogInput::Met { member, incarnation });
    }
    transport.set_members(&stages.members);
    let shared = Arc::new(Shared {
        identity: stages.identity,
        store: stages.store.clone(),
        feeds,
        metrics,
        log,
        pool: Pool::start("quorate-read", READ_THREADS)
            .map_err(StartError::io("starting the read threads"))?,
        transfer: Arc::new(Inbox::new(INBOX_MAX)),
        sequence: AtomicU64::new(1),
        waiting: Mutex::default(),
        status: RwLock::new(Status::default()),
        members: RwLock::new(Arc::new(stages.members.to_vec())),
        member_list: RwLock::new(Arc::new(stages.members.clone())),
        visible: watch::Sender::new(stages.apply.visible()),
        leads: watch::Sender::new(false),
        replayed: watch::Sender::new(false),
        mended: tokio::sync::broadcast::Sender::new(crate::handle::MENDED_KEPT),
        request_timeout: config.request_timeout(),
        request_bytes_max: config.request_bytes_max.min(COMMAND_BYTES_MAX),
        large: Turns::default(),
        front_room_of_pieces: front_room_of_pieces(config),
        election_timeout: config.election_timeout,
        admits: config.admits,
        connector: config.peer_tls.connector.clone(),
        hosting: AtomicUsize::new(0),
        passes: transport.passes(),
        data_disk: config.data_dir.is_some().then(|| base.disks.data.clone()),
    });
    transport.serve_newcomers(Handle { shared: shared.clone() });
    let (stopped_sender, stopped) = watch::channel(None);
    let links = Arc::new(Links {
        shared: shared.clone(),
        clock,
        writer: Inbox::new(usize::MAX),
        apply: Inbox::new(usize::MAX),
        checkpoint: Inbox::new(usize::MAX),
        logging: Seat::default(),
        applying: Seat::default(),
        transport,
        stopping: AtomicBool::new(false),
        may_stop: AtomicBool::new(false),
        stopped: stopped_sender,
        background_bytes_per_second: config.background_bytes_per_second,
        slow_apply: config.slow_apply,
        pressure: Pressure::new(config.store.front_bytes_max, front_room_min(config)),
        disk: base.disks.data.clone(),
        observer: config.observer.clone(),
    });
    let Stages { log_loop, log_writer, apply, checkpoint, transfer, .. } = stages;
    let mut running = Running {
        handle: Handle { shared },
        links: Some(links.clone()),
        threads: Vec::new(),
        peer_places,
        stopped,
        stop_patience: 2 * config.election_timeout + Duration::from_millis(500),
        again: None,
    };
    let failed = || StartError::io("starting a member thread");
    running.threads.extend([
        threads::spawn("quorate-wal", &links, move |l| threads::run_writer(l, log_writer))
            .map_err(failed())?,
        threads::spawn("quorate-store", &links, move |l| background::run_checkpoints(l, checkpoint))
            .map_err(failed())?,
        threads::spawn("quorate-xfer", &links, move |l| threads::run_transfers(l, transfer))
            .map_err(failed())?,
        threads::spawn("quorate-apply", &links, move |l| applying::run_apply(l, apply)).map_err(failed())?,
        threads::spawn("quorate-log", &links, move |l| threads::run_log(l, log_loop)).map_err(failed())?,
    ]);
    links.shared.log.link(Some(links.clone()));
    // Asked for once: where this member goes on in another cluster, others are members of that.
    base.config.force_new_cluster = false;
    running.again = Some(base);
    Ok(running)
}

#[cfg(test)]
#[path = "start_tests.rs"]
mod tests;
