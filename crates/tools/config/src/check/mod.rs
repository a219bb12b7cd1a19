//! Finds the problems of a configuration whose values each have the right type: values out of range, settings
//! that conflict or would have no effect, and ports that would be exposed without protection.

mod addresses;
mod security;

use std::sync::Arc;

use quorate::JwtAlgorithm;
use quorate_api_etcd2::Dialect;
use quorate_models::staged::COMMAND_BYTES_MAX;
use quorate_models::tree::HISTORY_EVENTS_MAX;
use quorate_server::config::Mode;
use quorate_server::marker::ProtocolMarker;
use quorate_server::validation::{ELECTION_TIMEOUT_MAX, HEARTBEATS_PER_ELECTION_MIN};

use crate::addresses::{tcp_address, to_url};
use crate::settings::{Api, Config};
use crate::sources::is_within;

/// Settings that have no effect without another one. A section stands for all of its other settings.
const DEPENDENCIES: [(&str, &[&str]); 16] = [
    ("cluster.join_as_learner", &["cluster.join"]),
    ("cluster.join_timeout", &["cluster.join"]),
    ("log.rotate_max_age", &["log.rotate_size"]),
    ("log.rotate_max_files", &["log.rotate_size"]),
    ("tracing", &["tracing.address"]),
    ("etcd3.jwt", &["etcd3.jwt.algorithm"]),
    ("eventstore.tcp_advertise", &["eventstore.tcp_listen"]),
    ("eventstore.tcp_plaintext", &["eventstore.tcp_listen"]),
    ("eventstore.secure_tcp_advertise", &["eventstore.secure_tcp_listen"]),
    ("peer.tls.identify_by_common_name", &["peer.tls.allowed_common_names"]),
    ("eventstore.admin_password", &["eventstore.ops_password"]),
    ("eventstore.ops_password", &["eventstore.admin_password"]),
    ("eventstore.gossip", &["eventstore.gossip.seeds", "eventstore.gossip.domain"]),
    ("etcd2.machine", &["etcd2.machine.enabled"]),
    ("colonies.postgres", &["colonies.postgres.host"]),
    ("colonies.tls", &["colonies.tls.cert_file", "colonies.tls.self_signed"]),
];

/// Groups of settings of which at most one may be set.
const ALTERNATIVES: [&[&str]; 8] = [
    &["cluster.standalone", "cluster.members"],
    &["data_dir", "storage.in_memory"],
    &["storage.wal_dir", "storage.in_memory"],
    &["cluster.members", "cluster.join", "eventstore.gossip", "etcd2.machine"],
    &["etcd3.compact_after", "etcd3.compact_after_revisions"],
    &["eventstore.gossip.seeds", "eventstore.gossip.domain"],
    &["auth.root_password", "eventstore.admin_password"],
    &["force_new_cluster", "discard_data"],
];

/// A problem, and the settings or sections that cause it.
pub(crate) struct Conflict {
    pub keys: Vec<String>,
    pub message: String,
}

struct Checker<'a> {
    config: &'a Config,
    /// The keys of the settings that differ from their defaults.
    changed: Vec<String>,
    has_data: bool,
    conflicts: Vec<Conflict>,
}

impl Config {
    /// Returns all problems. Reads certificates and looks at the data directory, but changes nothing.
    pub(crate) fn conflicts(&self) -> Vec<Conflict> {
        let server = self.server_config(Mode::Start, &Arc::default());
        let changed = self.changed().into_iter().map(|(key, _)| key).collect();
        let mut checker =
            Checker { config: self, changed, has_data: server.has_data(), conflicts: Vec::new() };
        checker.check_combinations();
        checker.check_apis();
        checker.check_ranges();
        checker.check_formats();
        checker.check_listen_addresses();
        checker.check_advertised_addresses();
        checker.check_cluster();
        checker.check_tls();
        checker.check_authentication();
        checker.check_exposure();
        // The server validates its settings again. Whatever only it detects is reported in its words.
        if checker.conflicts.is_empty() {
            let error = if self.serves(Api::Etcd3) {
                self.etcd3_config(server).check().err()
            } else {
                server.check().err()
            };
            checker
                .conflicts
                .extend(error.map(|error| Conflict { keys: Vec::new(), message: error.to_string() }));
        }
        checker.conflicts
    }
}

impl Checker<'_> {
    fn report(&mut self, keys: &[&str], message: impl Into<String>) {
        let keys = keys.iter().map(|&key| key.to_owned()).collect();
        self.conflicts.push(Conflict { keys, message: message.into() });
    }

    /// Reports a problem of one setting if `is_wrong`.
    fn reject(&mut self, is_wrong: bool, key: &str, reason: impl AsRef<str>) {
        if is_wrong {
            self.report(&[key], format!("{key}: {}", reason.as_ref()));
        }
    }

    /// Returns the first changed setting that is `key` or belongs to that section.
    fn first_changed(&self, key: &str) -> Option<String> {
        self.changed.iter().find(|changed| is_within(changed, key)).cloned()
    }

    fn check_combinations(&mut self) {
        for (dependent, required) in DEPENDENCIES {
            if let Some(key) = self.first_changed(dependent)
                && required.iter().all(|key| self.first_changed(key).is_none())
            {
                self.report(
                    &[&key, required[0]],
                    format!("{key} has no effect without {}", required.join(" or ")),
                );
            }
        }
        for alternatives in ALTERNATIVES {
            if let [first, second, ..] =
                &alternatives.iter().filter_map(|key| self.first_changed(key)).collect::<Vec<_>>()[..]
            {
                self.report(
                    &[second, first],
                    format!("{second} conflicts with {first}; keep only one of them"),
                );
            }
        }
        let Config { data_dir, storage, log, .. } = self.config;
        let reason = "a directory is required, such as --data-dir /var/lib/quorate/data";
        self.reject(data_dir.is_none() && !storage.in_memory, "data_dir", reason);
        self.reject(log.outputs.is_empty(), "log.outputs", "at least one output is required");
        if log.rotate_size.is_some() && log.outputs.iter().filter(|output| output.is_file()).count() != 1 {
            self.report(
                &["log.rotate_size", "log.outputs"],
                "log.rotate_size requires exactly one file among log.outputs",
            );
        }
    }

    fn check_apis(&mut self) {
        let config = self.config;
        self.reject(
            config.port_apis().is_empty(),
            "apis",
            "at least one API besides the console is required",
        );
        for api in Api::ALL {
            if let Some(key) = self.first_changed(api.name()).filter(|_| !config.serves(api)) {
                self.report(&[&key, "apis"], format!("{key} has no effect; add \"{}\" to apis", api.name()));
            }
        }
        let primary = config.port_apis().first().copied();
        for (api, key) in config.primary_claims() {
            if let Some(primary) = primary.filter(|primary| *primary != api) {
                self.report(
                    &[key, "apis"],
                    format!(
                        "{key} cannot be used together with the {} API; remove one of them",
                        primary.name()
                    ),
                );
            }
        }
        for key in ["etcd2.advertise", "etcd2.quota", "etcd2.cors_origins", "etcd2.read_timeout"] {
            let is_ignored = config.etcd2_shares_ports() && self.first_changed(key).is_some();
            self.reject(
                is_ignored,
                key,
                "the settings of etcd3 apply on its ports; set etcd2.listen for a separate port",
            );
        }
        let etcd2 = &config.etcd2;
        for (is_set, key) in
            [(etcd2.redirect, "etcd2.redirect"), (etcd2.machine.enabled, "etcd2.machine.enabled")]
        {
            if is_set && etcd2.dialect != Dialect::V04 {
                self.report(&[key, "etcd2.dialect"], format!("{key} requires etcd2.dialect = \"0.4\""));
            }
        }
        if config.balsa.serve_etcd3 && config.balsa.token.is_some() && !config.requires_authentication() {
            let message =
                "balsa.serve_etcd3 would let etcd clients bypass balsa.token; set auth.root_password too";
            self.report(&["balsa.serve_etcd3", "balsa.token"], message);
        }
        let marker = config.data_dir.as_deref().and_then(|dir| ProtocolMarker::read(dir).ok().flatten());
        let reason = "this directory belongs to a machine of an etcd 0.4 cluster; 'quorate etcd2 --print-config' \
             prints its configuration";
        self.reject(marker.is_some() && !etcd2.machine.enabled, "data_dir", reason);
        if config.serves(Api::Colonies) {
            self.check_colonies();
        }
    }

    fn check_colonies(&mut self) {
        let colonies = &self.config.colonies;
        let is_id = |id: &String| id.len() == 64 && id.bytes().all(|byte| byte.is_ascii_hexdigit());
        let reason = "the ID of the owner's key, 64 hexadecimal digits, is required; \
             'quorate colonies security generate' creates a key";
        let is_wrong = colonies.server_id.as_ref().map_or(self.bootstraps(), |id| !is_id(id));
        self.reject(is_wrong, "colonies.server_id", reason);
        for entry in &colonies.servers {
            let is_wrong = quorate_api_colonies::settings::parse_server(entry).is_err();
            self.reject(
                is_wrong,
                "colonies.servers",
                format!("{entry:?} is not NAME=HOST:PEERPORT:RELAYPORT:APIPORT"),
            );
        }
        let bytes_min = self.config.colonies_request_bytes_max().saturating_mul(8);
        let reason = format!("must be at least {bytes_min} bytes, eight times the size of a request");
        self.reject(colonies.response_memory.as_usize() < bytes_min, "colonies.response_memory", reason);
        if let Some(Err(error)) = self.config.history_target().map(|target| target.database.check()) {
            let message =
                error.to_string().replace("--dbsslrootcert", "ca_file").replace("--dbsslmode", "ssl_mode");
            self.reject(true, "colonies.postgres", message);
        }
    }

    /// Returns whether this start can only create a new cluster.
    fn bootstraps(&self) -> bool {
        let joins = [
            "cluster.state",
            "cluster.join",
            "eventstore.gossip",
            "etcd2.machine.peers",
            "etcd2.machine.discovery_url",
        ];
        !self.has_data && joins.iter().all(|key| self.first_changed(key).is_none())
    }

    fn check_ranges(&mut self) {
        let Config { name, raft, auth, etcd3, etcd2, eventstore, tracing, storage, clients, log, .. } =
            self.config;
        self.reject(
            name.is_empty() || name.contains([',', '=']),
            "name",
            "must not be empty or contain ',' or '='",
        );
        self.reject(
            raft.heartbeat_interval.as_millis() == 0,
            "raft.heartbeat_interval",
            "must be at least 1 ms",
        );
        self.reject(
            raft.election_timeout > ELECTION_TIMEOUT_MAX,
            "raft.election_timeout",
            "must be at most 50 s",
        );
        if raft.election_timeout < raft.heartbeat_interval.saturating_mul(HEARTBEATS_PER_ELECTION_MIN) {
            let message = "raft.election_timeout must be at least five times raft.heartbeat_interval";
            self.report(&["raft.election_timeout", "raft.heartbeat_interval"], message);
        }
        let history_events = etcd2.history_events.unwrap_or(1);
        for (key, value, min, max) in [
            ("clients.max_request_size", self.config.request_bytes_max() as u64, 1, COMMAND_BYTES_MAX as u64),
            ("auth.bcrypt_cost", auth.bcrypt_cost.into(), 4, 31),
            ("tracing.sampling_rate", tracing.sampling_rate.into(), 0, 1_000_000),
            ("etcd2.history_events", history_events, 1, HISTORY_EVENTS_MAX),
            ("eventstore.projections.concurrency", eventstore.projections.concurrency.into(), 1, 255),
        ] {
            self.reject(!(min..=max).contains(&value), key, format!("must be between {min} and {max}"));
        }
        for (key, is_zero) in [
            ("storage.checkpoint_entries", storage.checkpoint_entries == 0),
            ("clients.max_concurrent_streams", clients.max_concurrent_streams == Some(0)),
            ("log.rotate_size", log.rotate_size.is_some_and(|size| size.0 == 0)),
            ("etcd3.max_txn_ops", etcd3.max_txn_ops == 0),
            ("etcd3.watch_progress_interval", etcd3.watch_progress_interval.is_zero()),
            ("etcd3.token_ttl", etcd3.token_ttl.is_zero()),
            ("etcd3.compact_after", etcd3.compact_after.is_some_and(|age| age.is_zero())),
            ("etcd3.compact_after_revisions", etcd3.compact_after_revisions == Some(0)),
            ("etcd2.read_timeout", etcd2.read_timeout.is_zero()),
            ("eventstore.tcp_keepalive_interval", eventstore.tcp_keepalive_interval.is_zero()),
            ("eventstore.max_event_size", eventstore.max_event_size.0 == 0),
            ("eventstore.max_append_size", eventstore.max_append_size.0 == 0),
            ("eventstore.scavenge.grace_period", eventstore.scavenge.grace_period.is_zero()),
            ("eventstore.scavenge.history_max_age", eventstore.scavenge.history_max_age.is_zero()),
            ("eventstore.gossip.cluster_size", eventstore.gossip.cluster_size == 0),
            ("eventstore.gossip.interval", eventstore.gossip.interval.is_zero()),
        ] {
            self.reject(is_zero, key, "must be greater than zero");
        }
    }

    fn check_formats(&mut self) {
        let Config { etcd3, eventstore, tracing, .. } = self.config;
        let is_unknown =
            etcd3.jwt.algorithm.as_deref().is_some_and(|name| JwtAlgorithm::from_name(name).is_none());
        self.reject(
            is_unknown,
            "etcd3.jwt.algorithm",
            "expected an algorithm such as RS256, ES256, EdDSA or HS256",
        );
        let is_malformed =
            |address: &String| address.contains('/') || tcp_address(&to_url(address, false)).is_none();
        for (key, addresses) in [
            ("tracing.address", tracing.address.as_slice()),
            ("eventstore.gossip.seeds", &eventstore.gossip.seeds),
            ("eventstore.tcp_advertise", eventstore.tcp_advertise.as_slice()),
            ("eventstore.secure_tcp_advertise", eventstore.secure_tcp_advertise.as_slice()),
        ] {
            self.reject(addresses.iter().any(is_malformed), key, "expected HOST:PORT");
        }
    }
}
