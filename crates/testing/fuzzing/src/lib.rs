//! Fuzz targets for every decoder that reads bytes from a disk, a peer, a client or a settings file. Each
//! target is a plain function from bytes to [`FuzzOutcome`].
//!
//! For any input, a target checks that the code does not panic, that its memory use and running time are
//! bounded by the input length, and that a decoded value survives another round trip through the encoder and
//! decoder. A violation causes a panic.
//!
//! `fuzz/fuzz_targets` runs the targets under libFuzzer. `tests/corpus.rs` runs every file in `fuzz/corpus`,
//! and thousands of mutations of it, as part of the normal test suite.

#![forbid(unsafe_code)]

mod clients;
mod databases;
mod dir_image;
mod entries;
mod files;
mod handlers;
mod migration;
pub mod mutate;
mod peers;
mod settings;
mod snapshots;

pub use clients::{balsa_request, etcd2_request, etcd3_json, etcd3_request, http2_connection};
pub use databases::etcd3_database;
pub use entries::log_entry;
pub use files::{store_open, wal_recovery};
pub use handlers::{colonies_request, eventstore_atom, eventstore_grpc, eventstore_tcp};
pub use migration::etcd_data_dir;
pub use peers::{peer_frame, raft_message};
pub use settings::settings;
pub use snapshots::snapshot_restore;

/// The result of running a target on one input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FuzzOutcome {
    /// The input was decoded, and the decoded value was checked.
    Accepted,
    /// The input was rejected with an error.
    Rejected,
}

impl FuzzOutcome {
    fn accepted_if(accepted: bool) -> Self {
        if accepted { Self::Accepted } else { Self::Rejected }
    }
}

/// A fuzz target with its seed inputs.
#[derive(Clone, Copy)]
pub struct FuzzTarget {
    /// The name of the target's corpus directory and of its file in `fuzz/fuzz_targets`.
    pub name: &'static str,
    pub run: fn(&[u8]) -> FuzzOutcome,
    /// Builds the named, valid inputs that seed the corpus, using the real encoders.
    pub seeds: fn() -> Vec<(String, Vec<u8>)>,
    /// The number of mutations of each corpus file that the tests run. Slow targets use fewer.
    pub mutations: u32,
}

/// All fuzz targets.
pub const TARGETS: [FuzzTarget; 18] = [
    FuzzTarget { name: "wal_recovery", run: wal_recovery, seeds: files::wal_seeds, mutations: 2000 },
    FuzzTarget { name: "store_open", run: store_open, seeds: files::store_seeds, mutations: 2000 },
    FuzzTarget { name: "snapshot_restore", run: snapshot_restore, seeds: snapshots::seeds, mutations: 2000 },
    FuzzTarget { name: "etcd_data_dir", run: etcd_data_dir, seeds: migration::seeds, mutations: 1000 },
    FuzzTarget { name: "etcd3_database", run: etcd3_database, seeds: databases::seeds, mutations: 1000 },
    FuzzTarget { name: "peer_frame", run: peer_frame, seeds: peers::frame_seeds, mutations: 4000 },
    FuzzTarget { name: "raft_message", run: raft_message, seeds: peers::raft_seeds, mutations: 4000 },
    FuzzTarget { name: "log_entry", run: log_entry, seeds: entries::seeds, mutations: 4000 },
    FuzzTarget {
        name: "http2_connection",
        run: http2_connection,
        seeds: clients::http2_seeds,
        mutations: 4000,
    },
    FuzzTarget { name: "etcd3_request", run: etcd3_request, seeds: clients::etcd3_seeds, mutations: 4000 },
    FuzzTarget { name: "etcd3_json", run: etcd3_json, seeds: clients::json_seeds, mutations: 4000 },
    FuzzTarget { name: "etcd2_request", run: etcd2_request, seeds: clients::etcd2_seeds, mutations: 4000 },
    FuzzTarget { name: "balsa_request", run: balsa_request, seeds: clients::balsa_seeds, mutations: 4000 },
    FuzzTarget {
        name: "colonies_request",
        run: colonies_request,
        seeds: handlers::colonies_seeds,
        mutations: 10,
    },
    FuzzTarget { name: "eventstore_grpc", run: eventstore_grpc, seeds: handlers::grpc_seeds, mutations: 10 },
    FuzzTarget { name: "eventstore_atom", run: eventstore_atom, seeds: handlers::atom_seeds, mutations: 10 },
    FuzzTarget { name: "eventstore_tcp", run: eventstore_tcp, seeds: handlers::tcp_seeds, mutations: 10 },
    FuzzTarget { name: "settings", run: settings, seeds: settings::seeds, mutations: 2000 },
];
