//! Finds the problems of a configuration whose values each have the right type: values out of range, settings
//! that conflict or would have no effect, and ports that would be exposed without protection.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use quorate::{InitialState, JoinPolicy, JwtAlgorithm, ListenAddress, Url};
use quorate_api_etcd2::Dialect;
use quorate_models::staged::COMMAND_BYTES_MAX;
use quorate_models::tree::HISTORY_EVENTS_MAX;
use quorate_net::passwords::PASSWORD_BYTES_MAX;
use quorate_server::config::Mode;
use quorate_server::marker::ProtocolMarker;
use quorate_server::validation::{ELECTION_TIMEOUT_MAX, HEARTBEATS_PER_ELECTION_MIN};
use quorate_tls::{PortKind, TlsSettings};

use crate::addresses::{tcp_address, to_url};
use crate::settings::{Api, ClientCertificates, Config, Tls};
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

/// The names by which the TLS library refers to the settings of a section, without the prefix of their port.
const TLS_NAMES: [(&str, &str); 14] = [
    ("client-cert-file", "outgoing_cert_file"),
    ("client-key-file", "outgoing_key_file"),
    ("client-crl-file", "crl_file"),
    ("crl-file", "crl_file"),
    ("cert-file", "cert_file"),
    ("key-file", "key_file"),
    ("trusted-ca-file", "ca_file"),
    ("client-cert-auth", "certificate_users"),
    ("cert-allowed-cn", "allowed_common_names"),
    ("cert-allowed-hostname", "allowed_hostnames"),
    ("tls-min-version", "min_version"),
    ("tls-max-version", "max_version"),
    ("cipher-suites", "cipher_suites"),
    ("self-signed-cert-validity", "self_signed_years"),
];

/// A problem, and the settings or sections that cause it.
pub(crate) struct Conflict {
    pub keys: Vec<String>,
    pub message: String,
}

/// A URL on which the member listens.
pub(crate) struct ListenUrl {
    pub key: String,
    pub url: String,
    pub role: PortRole,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum PortRole {
    Peer,
    Clients(Api),
    Admin,
    Metrics,
}

impl ListenUrl {
    fn addr(&self) -> Option<SocketAddr> {
        Url::parse(&self.url).and_then(|url| url.listen_address()).ok().as_ref().and_then(ListenAddress::addr)
    }

    fn has_tls(&self) -> bool {
        Url::parse(&self.url).is_ok_and(|url| url.is_tls())
    }

    fn is_exposed(&self) -> bool {
        self.addr().is_some_and(|addr| !addr.ip().is_loopback()) && self.role != PortRole::Metrics
    }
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

    /// Returns the risks that the `insecure` section has accepted.
    #[must_use]
    pub fn warnings(&self) -> Vec<String> {
        let risks = [(self.plaintext_ports(), "TLS"), (self.unauthenticated_ports(), "authentication")];
        let describe = |(ports, missing): (Vec<ListenUrl>, &str)| {
            let urls: Vec<String> = ports.into_iter().map(|port| port.url).collect();
            (!urls.is_empty())
                .then(|| format!("other machines can reach {} without {missing}", urls.join(", ")))
        };
        risks.into_iter().filter_map(describe).collect()
    }

    fn all_listen_urls(&self) -> Vec<ListenUrl> {
        let has_tls = self.tls.has_certificate();
        let mut groups = vec![("peer.listen".to_owned(), self.peer_listen_urls(), PortRole::Peer)];
        for api in self.port_apis().into_iter().chain(self.serves(Api::Console).then_some(Api::Console)) {
            groups.push((format!("{}.listen", api.name()), self.listen_urls(api), PortRole::Clients(api)));
        }
        let http = self.complete_listen(&self.etcd3.listen_http, has_tls);
        let tcp = self.eventstore_tcp_url().into_iter().collect();
        let secure_tcp = self.eventstore_secure_tcp_url().into_iter().collect();
        groups.extend([
            ("admin.listen".to_owned(), self.admin_urls(), PortRole::Admin),
            ("eventstore.secure_tcp_listen".to_owned(), secure_tcp, PortRole::Clients(Api::EventStore)),
            ("etcd3.listen_http".to_owned(), http, PortRole::Clients(Api::Etcd3)),
            ("eventstore.tcp_listen".to_owned(), tcp, PortRole::Clients(Api::EventStore)),
            (
                "metrics.listen".to_owned(),
                self.complete_listen(&self.metrics.listen, has_tls),
                PortRole::Metrics,
            ),
        ]);
        let urls = |(key, urls, role): (String, Vec<String>, PortRole)| {
            urls.into_iter().map(move |url| ListenUrl { key: key.clone(), url, role })
        };
        groups.into_iter().flat_map(urls).collect()
    }

    /// Returns the ports that other machines can reach without TLS.
    pub(crate) fn plaintext_ports(&self) -> Vec<ListenUrl> {
        self.all_listen_urls().into_iter().filter(|port| port.is_exposed() && !port.has_tls()).collect()
    }

    /// Returns the ports that other machines can use without credentials. A peer port without TLS is not
    /// listed again.
    pub(crate) fn unauthenticated_ports(&self) -> Vec<ListenUrl> {
        let has_users = self.requires_authentication() || self.eventstore.admin_password.is_some();
        let is_certified = |port: &ListenUrl, tls: &Tls| {
            port.has_tls()
                && tls.cert_file.is_some()
                && tls.client_certificates == Some(ClientCertificates::Required)
        };
        let is_protected = |port: &ListenUrl| match port.role {
            PortRole::Peer => !port.has_tls() || self.peer_tls().requires_client_certs(),
            // The console is a client of the other ports, and can listen only where they do.
            PortRole::Metrics | PortRole::Clients(Api::Console) => true,
            PortRole::Clients(Api::Balsa) if self.balsa.token.is_some() && !self.balsa.serve_etcd3 => true,
            PortRole::Clients(api) => has_users || is_certified(port, self.tls_of(api).1),
            PortRole::Admin => has_users || is_certified(port, &self.tls),
        };
        self.all_listen_urls().into_iter().filter(|port| port.is_exposed() && !is_protected(port)).collect()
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

    fn check_listen_addresses(&mut self) {
        let bind = self.config.bind.trim_matches(['[', ']']);
        if bind != "localhost" && bind.parse::<IpAddr>().is_err() {
            return self.reject(
                true,
                "bind",
                "expected an IP address, such as 0.0.0.0; a host name belongs in host",
            );
        }
        let ports = self.config.all_listen_urls();
        for (index, port) in ports.iter().enumerate() {
            if let Err(reason) = Url::parse(&port.url).and_then(|url| url.listen_address()) {
                self.reject(
                    true,
                    &port.key,
                    format!("{:?} is not a valid listen address: {reason}", port.url),
                );
            }
            let (section, has_certificate) = match port.role {
                PortRole::Peer => ("tls", self.config.peer_tls().has_certificate()),
                PortRole::Clients(api) => {
                    (self.config.tls_of(api).0, self.config.tls_of(api).1.has_certificate())
                }
                PortRole::Admin | PortRole::Metrics => ("tls", self.config.tls.has_certificate()),
            };
            if port.has_tls() && !has_certificate {
                let message =
                    format!("{}: {} requires {section}.cert_file and {section}.key_file", port.key, port.url);
                self.report(&[&port.key, section], message);
            }
            let overlaps = |a: SocketAddr, b: SocketAddr| {
                let is_shared = a.ip() == b.ip() || a.ip().is_unspecified() || b.ip().is_unspecified();
                a.port() != 0 && a.port() == b.port() && a.is_ipv4() == b.is_ipv4() && is_shared
            };
            let uses_same_port =
                |other: &&ListenUrl| other.addr().zip(port.addr()).is_some_and(|(a, b)| overlaps(a, b));
            if let Some(other) = ports[..index].iter().find(uses_same_port) {
                self.report(
                    &[&port.key, &other.key],
                    format!("{} and {} both use {}", port.key, other.key, port.url),
                );
            }
        }
    }

    fn check_advertised_addresses(&mut self) {
        let config = self.config;
        let mut groups = vec![("peer", &config.peer.advertise[..], config.peer_advertised_urls())];
        groups.extend(
            config
                .port_apis()
                .into_iter()
                .map(|api| (api.name(), config.addresses_of(api).1, config.advertised_urls(api))),
        );
        let mut is_host_missing = false;
        for (section, explicit, urls) in groups {
            for url in urls.unwrap_or_default() {
                let is_wildcard =
                    |(host, _): (String, u16)| host.parse().is_ok_and(|ip: IpAddr| ip.is_unspecified());
                is_host_missing |= explicit.is_empty() && tcp_address(&url).is_some_and(is_wildcard);
                if let Err(reason) = Url::parse(&url).and_then(|url| url.check_advertised())
                    && !explicit.is_empty()
                {
                    self.reject(
                        true,
                        &format!("{section}.advertise"),
                        format!("{url:?} is not a valid address: {reason}"),
                    );
                }
            }
        }
        let is_malformed = |host: &String| {
            tcp_address(&to_url(&crate::addresses::host_and_port(host, 1), false)).is_none()
                || host.contains('/')
        };
        self.reject(
            config.host.as_ref().is_some_and(is_malformed),
            "host",
            "expected a host name or an IP address, without a port",
        );
        if is_host_missing {
            let message = "a member that listens on all addresses needs host, the name or address under which others reach it";
            self.report(&["bind", "host", "cluster.members"], message);
        }
    }

    fn check_cluster(&mut self) {
        let config = self.config;
        let members = config.listed_members();
        let machine_peers = config
            .etcd2
            .machine
            .peers
            .iter()
            .map(|address| ("etcd2.machine.peers", config.peer_url(address)));
        let join = config.cluster.join.iter().map(|address| ("cluster.join", config.peer_url(address)));
        for (key, url) in members
            .iter()
            .map(|member| ("cluster.members", member.url.clone()))
            .chain(join)
            .chain(machine_peers)
        {
            if let Err(reason) = Url::parse(&url).and_then(|url| url.check_advertised()) {
                self.reject(true, key, format!("{url:?} is not a valid address: {reason}"));
            }
        }
        for (index, member) in members.iter().enumerate() {
            let is_repeated = members[..index].iter().any(|other| other.url == member.url);
            self.reject(is_repeated, "cluster.members", format!("{} is listed more than once", member.url));
        }
        let names: Vec<&str> =
            members.iter().map(|member| member.name.as_str()).filter(|name| !name.is_empty()).collect();
        self.reject(
            !names.is_empty() && names.len() < members.len(),
            "cluster.members",
            "each entry must be NAME=ADDRESS",
        );
        if self.has_data {
            return;
        }
        if !names.is_empty() && !names.contains(&config.name.as_str()) {
            let message = format!(
                "cluster.members has no member named {:?}; set name to one of {}",
                config.name,
                names.join(", ")
            );
            self.report(&["cluster.members", "name"], message);
        }
        let (mut listed, mut advertised) =
            (config.own_listed_urls(), config.peer_advertised_urls().unwrap_or_default());
        listed.sort();
        advertised.sort();
        if !listed.is_empty() && listed != advertised {
            let message = format!(
                "peer.advertise must match this member's entry in cluster.members, {}",
                listed.join(",")
            );
            self.report(&["peer.advertise", "cluster.members"], message);
        }
        if config.cluster.state == InitialState::Existing && members.len() < 2 {
            let message =
                "cluster.state \"existing\" requires cluster.members, as 'quorate member add' prints it";
            self.report(&["cluster.state", "cluster.members"], message);
        }
        let is_loopback = |url: &String| {
            tcp_address(url).is_some_and(|(host, _)| {
                host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
            })
        };
        let is_remote_ip = |url: &String| {
            tcp_address(url).is_some_and(|(host, _)| host.parse().is_ok_and(|ip: IpAddr| !ip.is_loopback()))
        };
        if config.peer.listen.is_empty()
            && config.peer_listen_urls().iter().all(is_loopback)
            && listed.iter().any(is_remote_ip)
        {
            let message = "this member listens only on loopback, so the others cannot reach it; set bind, such as to 0.0.0.0";
            self.report(&["cluster.members", "bind"], message);
        }
    }

    fn check_tls(&mut self) {
        let config = self.config;
        for (section, tls) in [("tls", &config.tls), ("colonies.tls", &config.colonies.tls)] {
            let key = |name: &str| format!("{section}.{name}");
            for name in
                ["check_addresses", "identify_by_common_name", "outgoing_cert_file", "outgoing_key_file"]
            {
                let is_set = self.first_changed(&key(name)).is_some();
                self.reject(is_set, &key(name), format!("this applies only to peers; set peer.tls.{name}"));
            }
            if tls.verifies_clients() && tls.ca_file.is_none() {
                let message = format!("{section}.client_certificates requires {section}.ca_file");
                self.report(&[&key("client_certificates"), &key("ca_file")], message);
                continue;
            }
            let dependents = [
                "certificate_users",
                "allowed_common_names",
                "allowed_hostnames",
                "accept_server_certificates",
            ]
            .map(key);
            match dependents.iter().find(|key| self.first_changed(key).is_some()) {
                Some(dependent) if !tls.verifies_clients() => {
                    let message = format!("{dependent} has no effect without {section}.client_certificates");
                    self.report(&[dependent, &key("client_certificates")], message);
                }
                _ => self.check_tls_files(section, &tls.for_clients()),
            }
        }
        if !config.tls.has_certificate()
            && config.tls.key_file.is_none()
            && let Some(key) = self.first_changed("tls")
        {
            self.report(&[&key, "tls.cert_file"], format!("{key} has no effect without tls.cert_file"));
        }
        self.check_peer_tls();
    }

    fn check_peer_tls(&mut self) {
        let (config, settings) = (self.config, self.config.peer_tls());
        let is_lenient =
            config.peer.tls.client_certificates.is_some_and(|mode| mode != ClientCertificates::Required);
        self.reject(is_lenient, "peer.tls.client_certificates", "peers must always present a certificate");
        let section = if config.peer_inherits_tls() { "tls" } else { "peer.tls" };
        let has_peers = config.cluster.members.len() > 1 || !self.bootstraps();
        if config.peer_inherits_tls()
            && settings.cert_file.is_some()
            && settings.server_cas().is_none()
            && has_peers
        {
            let message = "members verify each other's certificates, which requires tls.ca_file";
            self.report(&["tls.cert_file", "tls.ca_file", "peer.tls.ca_file"], message);
        }
        // An error in an inherited file has been reported already.
        if !config.peer_inherits_tls() || config.tls.for_clients().check(PortKind::Client).is_ok() {
            self.check_tls_files(section, &settings);
        }
        let is_restricted =
            !settings.allowed_common_names.is_empty() || !settings.allowed_hostnames.is_empty();
        if config.peer_inherits_tls()
            && config.tls.verifies_clients()
            && config.peer.tls.ca_file.is_none()
            && !is_restricted
        {
            let message = "any client certificate would also be accepted as a member's; set peer.tls.allowed_common_names \
                 to the names in the members' certificates, or give the members their own CA in peer.tls";
            self.report(&["tls.client_certificates", "peer.tls"], message);
        }
        if config.cluster.admit == JoinPolicy::Authenticated && !settings.requires_client_certs() {
            self.report(
                &["cluster.admit", section],
                "cluster.admit \"certified\" requires a CA for the peer port",
            );
        }
    }

    fn check_tls_files(&mut self, section: &str, settings: &TlsSettings) {
        let Err(error) = settings.check(PortKind::Client) else { return };
        let mut keys = Vec::new();
        let words = error.to_string();
        let words = words.split(' ').map(|word| {
            let name = word.trim_end_matches([':', ',', ';']);
            let is_named =
                |(flag, _): &&(&str, &str)| *flag == name || Some(*flag) == name.strip_prefix("client-");
            let Some((_, field)) = TLS_NAMES.iter().find(is_named) else { return word.to_owned() };
            keys.push(format!("{section}.{field}"));
            format!("{section}.{field}{}", &word[name.len()..])
        });
        let message = words.collect::<Vec<_>>().join(" ");
        if keys.is_empty() {
            keys.push(format!("{section}.key_file"));
        }
        if self.conflicts.iter().all(|conflict| conflict.message != message) {
            self.conflicts.push(Conflict { keys, message });
        }
    }

    fn check_authentication(&mut self) {
        let Config { auth, eventstore, .. } = self.config;
        for (key, password) in [
            ("auth.root_password", &auth.root_password),
            ("eventstore.admin_password", &eventstore.admin_password),
            ("eventstore.ops_password", &eventstore.ops_password),
        ] {
            let is_wrong = |text: String| text.len() > PASSWORD_BYTES_MAX || text.contains('\0');
            let reason = format!("a password may have at most {PASSWORD_BYTES_MAX} bytes, and no NUL byte");
            self.reject(password.as_ref().is_some_and(|secret| is_wrong(secret.reveal())), key, reason);
        }
        let has_password = auth.root_password.is_some() || eventstore.admin_password.is_some();
        if auth.required && !has_password && self.bootstraps() {
            let message = "auth.required: a new cluster has no users, so it requires auth.root_password";
            self.report(&["auth.required", "auth.root_password"], message);
        }
        if eventstore.admin_password.is_some() && self.config.port_apis().len() > 1 {
            let message =
                "eventstore.admin_password does not protect the other APIs; use auth.root_password instead";
            self.report(&["eventstore.admin_password", "apis"], message);
        }
    }

    fn check_exposure(&mut self) {
        let config = self.config;
        let rules = [
            (
                config.plaintext_ports(),
                config.insecure.allow_plaintext,
                "insecure.allow_plaintext",
                "tls.cert_file",
                "without TLS; set tls.cert_file, tls.key_file and tls.ca_file",
            ),
            (
                config.unauthenticated_ports(),
                config.insecure.allow_unauthenticated,
                "insecure.allow_unauthenticated",
                "auth.root_password",
                "without authentication; set auth.root_password_file for clients and tls.ca_file for members",
            ),
        ];
        for (ports, is_allowed, exception, remedy, problem) in rules {
            let Some(first) = ports.first().filter(|_| !is_allowed) else { continue };
            let urls: Vec<&str> = ports.iter().map(|port| port.url.as_str()).collect();
            let message = format!(
                "other machines could reach {} {problem} ('quorate init' generates them), or accept the risk with \
                 {exception} = true",
                urls.join(", ")
            );
            self.report(&[&first.key, "bind", remedy, exception], message);
        }
    }
}
