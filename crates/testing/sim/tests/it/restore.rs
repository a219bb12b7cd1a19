//! Crashes a member at random moments of its first start on restored data.

use std::sync::Arc;

use quorate_disk::{Disk, OpenMode};
use quorate_ids::{ClusterId, Incarnation, LogIndex, MemberId, MemberIdentity, Term};
use quorate_models::keys::tables::KEYS;
use quorate_replica::membership::{Member, MemberList};
use quorate_replica::opening::{BootstrapSpec, RESTORED_FILE, RestoredData, bootstrap_restored};
use quorate_sim::disk::{CrashKind, DiskLatency, SimDisk};
use quorate_sim::rng::Rng;
use quorate_store::{CheckpointMeta, Store, StoreConfig, Unpaced};
use quorate_wal::Wal;

const GENERATION: u64 = 1;
const INDEX: LogIndex = LogIndex(9);

fn write_restored_data(disk: &Arc<dyn Disk>) {
    let store = Store::create(disk.clone(), StoreConfig::default(), MemberIdentity::default(), GENERATION);
    let store = store.expect("the store is created");
    store.write().put(KEYS, b"key", b"row", None);
    // Version 1, three zero timestamps and hashes, no voters, no learners and no members.
    let metadata = [&[1][..], &[0; 32], &MemberList::default().encode()].concat().into();
    let frozen =
        store.write().freeze(CheckpointMeta { applied_index: INDEX, applied_term: Term(3), metadata });
    store
        .checkpoint(&frozen.expect("nothing else is frozen"), &mut Unpaced)
        .expect("the checkpoint is written");
    RestoredData::default().write(disk.as_ref()).expect("the data is marked");
}

#[test]
fn interrupted_first_start_is_repeated_with_any_settings_and_keeps_the_data() {
    let config = quorate_wal::Config {
        segment_size_bytes: 256 << 10,
        payload_bytes_max: 4096,
        ..quorate_wal::Config::default()
    };
    let mut repeats = 0;
    for seed in 0..100 {
        let (mut rng, sim_disk) =
            (Rng::new(seed), SimDisk::new(Rng::new(seed), DiskLatency::default(), true));
        let disk: Arc<dyn Disk> = Arc::new(sim_disk.clone());
        write_restored_data(&disk);
        let (mut identity, mut attempt) = (MemberIdentity::default(), 0);
        while disk.open(RESTORED_FILE, OpenMode::default()).is_ok() {
            attempt += 1;
            identity = MemberIdentity {
                cluster: ClusterId(attempt),
                member: MemberId(attempt),
                incarnation: Incarnation(attempt),
            };
            let members =
                MemberList::from_initial_members([Member { id: identity.member, ..Member::default() }]);
            let started_at = sim_disk.busy_until().max(sim_disk.process_exits_at());
            sim_disk.begin_step(started_at);
            bootstrap_restored(
                &disk,
                disk.as_ref(),
                &config,
                &BootstrapSpec::NewCluster { identity, members },
            )
            .unwrap_or_else(|error| panic!("seed {seed}, attempt {attempt}: {error}"));
            let duration = sim_disk.busy_until() - started_at;
            let kind = if rng.one_in(2) { CrashKind::Power } else { CrashKind::Process };
            sim_disk.crash(started_at + rng.below(duration + duration / 4), kind);
            sim_disk.begin_step(started_at + 2 * duration);
        }
        repeats += attempt - 1;
        let (_, log) =
            Wal::open(disk.clone(), config.clone(), Some(identity)).expect("the WAL belongs to the member");
        assert_eq!((log.hard_state.commit, log.last_index), (INDEX, INDEX), "seed {seed}");
        let (store, _) = Store::open(disk, StoreConfig::default(), identity, GENERATION)
            .expect("the store belongs to the member");
        assert!(store.read().get(KEYS, b"key").is_some(), "seed {seed}");
    }
    assert!(repeats > 100, "only {repeats} starts were interrupted");
}
