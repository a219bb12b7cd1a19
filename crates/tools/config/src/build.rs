//! Converts a configuration into the settings of the server and of each API.

use std::sync::Arc;
use std::time::Duration;

use quorate::{
    ApiPort, AutoCompaction, ClientLimits, JoinConfig, JoinPolicy, JwtAlgorithm, JwtSettings, TlsSettings,
    TlsVersions, TraceSettings, WebRules,
};
use quorate_api_balsa as balsa;
use quorate_api_colonies as colonies;
use quorate_api_etcd2 as etcd2;
use quorate_api_eventstore as eventstore;
use quorate_colonies_postgres::PostgresArgs;
use quorate_colonies_postgres::history::HistoryTarget;
use quorate_logging::{Format, LogRotation};
use quorate_member::CLUSTER_TOKEN_DEFAULT;
use quorate_models::staged::COMMAND_BYTES_MAX;
use quorate_server::advertised::api_attribute;
use quorate_server::authentication::RequiredAuthentication;
use quorate_server::config::{AdminConfig, ColoniesPorts, ConnectionLimits, Mode, ServerConfig};
use quorate_tls::FilePassword;
use tokio::sync::Notify;

use crate::addresses::{tcp_address, without_scheme};
use crate::settings::{Api, ClientCertificates, Config, LogFormat, Tls};
use crate::value::{ByteSize, Secret};

const REQUEST_BYTES_DEFAULT: usize = 1536 * 1024;
/// The allowance for an append's size beyond its events.
const APPEND_OVERHEAD_BYTES: usize = 1 << 20;
const HISTORY_BACKLOG_DEFAULT: u32 = 5_000_000;

fn non_zero(duration: Duration) -> Option<Duration> {
    (!duration.is_zero()).then_some(duration)
}

fn whole_seconds(duration: Duration) -> u32 {
    u32::try_from(duration.as_millis().div_ceil(1000)).unwrap_or(u32::MAX)
}

impl Tls {
    fn to_settings(&self) -> TlsSettings {
        TlsSettings {
            cert_file: self.cert_file.clone(),
            key_file: self.key_file.clone(),
            client_cert_file: self.outgoing_cert_file.clone(),
            client_key_file: self.outgoing_key_file.clone(),
            trusted_ca_file: self.ca_file.clone(),
            server_ca_file: self.outgoing_ca_file.clone(),
            client_cert_auth: self.certificate_users,
            client_cert_optional: self.client_certificates == Some(ClientCertificates::Optional),
            auto_tls: self.self_signed,
            allowed_common_names: self.allowed_common_names.clone(),
            allowed_hostnames: self.allowed_hostnames.clone(),
            check_addresses: self.check_addresses,
            crl_file: self.crl_file.clone(),
            versions: TlsVersions { min: self.min_version, max: self.max_version },
            cipher_suites: self.cipher_suites.clone(),
            self_signed_years: self.self_signed_years,
            password: FilePassword(self.key_password.as_ref().map(Secret::reveal).unwrap_or_default()),
            identifies_by_common_name: self.identify_by_common_name,
            accepts_server_usage: self.accept_server_certificates,
        }
    }

    pub(crate) fn verifies_clients(&self) -> bool {
        self.client_certificates.is_some_and(|mode| mode != ClientCertificates::None)
    }

    /// Returns the settings of a client port. Unless it verifies clients, the CA and the revocation list are
    /// only for peers.
    pub(crate) fn for_clients(&self) -> TlsSettings {
        match self.verifies_clients() {
            true => self.to_settings(),
            false => TlsSettings { trusted_ca_file: None, crl_file: None, ..self.to_settings() },
        }
    }
}

impl Config {
    /// Returns the log settings.
    #[must_use]
    pub fn log_settings(&self) -> quorate_logging::Settings {
        let log = &self.log;
        let rotation = |ByteSize(bytes_max)| LogRotation {
            bytes_max,
            age_max: log.rotate_max_age,
            backups_max: log.rotate_max_files,
        };
        quorate_logging::Settings {
            level: log.level,
            format: if log.format == LogFormat::Json { Format::Json } else { Format::Console },
            outputs: log.outputs.iter().map(|output| output.0.clone()).collect(),
            rotation: log.rotate_size.map(rotation),
        }
    }

    pub(crate) fn peer_tls(&self) -> TlsSettings {
        let (own, shared, unset) = (&self.peer.tls, &self.tls, Tls::default());
        let inherited = || Tls {
            cert_file: shared.cert_file.clone(),
            key_file: shared.key_file.clone(),
            key_password: shared.key_password.clone(),
            ca_file: own.ca_file.clone().or(shared.ca_file.clone()),
            crl_file: own.crl_file.clone().or(shared.crl_file.clone()),
            min_version: own.min_version.max(shared.min_version),
            max_version: own.max_version.min(shared.max_version),
            cipher_suites: if own.cipher_suites == unset.cipher_suites { shared } else { own }
                .cipher_suites
                .clone(),
            self_signed: shared.self_signed,
            self_signed_years: shared.self_signed_years,
            ..own.clone()
        };
        if self.peer_inherits_tls() { inherited().to_settings() } else { own.to_settings() }
    }

    pub(crate) fn requires_authentication(&self) -> bool {
        self.auth.required || self.auth.root_password.is_some()
    }

    pub(crate) fn request_bytes_max(&self) -> usize {
        let for_appends = self.eventstore.max_append_size.as_usize().saturating_add(APPEND_OVERHEAD_BYTES);
        let needs = [
            (Api::EventStore, for_appends.min(COMMAND_BYTES_MAX)),
            (Api::Colonies, colonies::Config::default().request_bytes_max),
        ];
        let needed = needs.into_iter().filter(|(api, _)| self.serves(*api)).map(|(_, bytes)| bytes);
        self.clients
            .max_request_size
            .map_or(needed.fold(REQUEST_BYTES_DEFAULT, usize::max), ByteSize::as_usize)
    }

    pub(crate) fn colonies_request_bytes_max(&self) -> usize {
        self.clients
            .max_request_size
            .map_or(colonies::Config::default().request_bytes_max, ByteSize::as_usize)
    }

    fn member_config(&self, primary: Api) -> quorate_member::Config {
        let Self { cluster, raft, storage, .. } = self;
        let join = JoinConfig {
            auto_promote: !cluster.join_as_learner,
            timeout: cluster.join_timeout,
            ..JoinConfig::new(cluster.join.iter().map(|address| self.peer_url(address)))
        };
        // These two bootstrap alone, and replace an empty token with one that is unique to the bootstrap.
        let has_own_token =
            cluster.members.is_empty() && (primary == Api::Balsa || self.etcd2.machine.enabled);
        let default_token = if has_own_token { "" } else { CLUSTER_TOKEN_DEFAULT };
        quorate_member::Config {
            data_dir: self.data_dir.clone(),
            wal_dir: storage.wal_dir.clone(),
            initial_cluster_token: cluster.token.clone().unwrap_or_else(|| default_token.to_owned()),
            initial_state: cluster.state,
            is_named_after_address: cluster.name_follows_address,
            standalone: cluster.standalone,
            keeps_stored_peer_urls: cluster.keep_peer_address,
            join_policy: cluster.admit,
            join: (!cluster.join.is_empty() && !self.force_new_cluster).then_some(join),
            heartbeat_interval: raft.heartbeat_interval,
            election_timeout: raft.election_timeout,
            pre_vote: raft.pre_vote,
            early_first_election: raft.early_first_election,
            strict_membership: cluster.strict_membership,
            learners_max: cluster.max_learners,
            promote_learners: cluster.promote_learners,
            request_bytes_max: self.request_bytes_max(),
            checkpoint_entries: storage.checkpoint_entries,
            log_retained_bytes: storage.retained_log_size.as_usize(),
            slow_apply_threshold: non_zero(storage.slow_apply),
            unsafe_no_sync: storage.unsafe_no_sync,
            discard_data: self.discard_data,
            force_new_cluster: self.force_new_cluster,
            ..quorate_member::Config::new(&self.name)
        }
    }

    /// Returns the settings of the server. `mode` is the command that runs it, and `stop` is notified if an
    /// operator asks it to shut down.
    pub(crate) fn server_config(&self, mode: Mode, stop: &Arc<Notify>) -> ServerConfig {
        let apis = self.port_apis();
        let (primary, others) =
            apis.split_first().map_or((Api::Etcd3, &[][..]), |(first, rest)| (*first, rest));
        let members = self.listed_members();
        let is_named = members.iter().any(|member| !member.name.is_empty());
        let pairs: Vec<String> =
            members.iter().map(|member| format!("{}={}", member.name, member.url)).collect();
        let has_tls = self.tls.has_certificate();
        let admin_port = (!self.admin.listen.is_empty()).then(|| ApiPort::admin(self.admin_urls()));
        ServerConfig {
            member: self.member_config(primary),
            listen_client_urls: self.listen_urls(primary),
            listen_client_http_urls: self.complete_listen(&self.etcd3.listen_http, has_tls),
            listen_metrics_urls: self.complete_listen(&self.metrics.listen, has_tls),
            listen_peer_urls: self.peer_listen_urls(),
            advertise_client_urls: self
                .advertised_urls(primary)
                .map(|urls| [urls, self.attributes(others)].concat()),
            advertise_peer_urls: self.peer_advertised_urls(),
            initial_cluster: is_named.then(|| pairs.join(",")),
            initial_peer_urls: members.into_iter().filter(|_| !is_named).map(|member| member.url).collect(),
            clients: self.connection_limits(),
            client_tls: self.tls_of(primary).1.for_clients(),
            peer_tls: self.peer_tls(),
            authentication: self.requires_authentication().then(|| RequiredAuthentication {
                root_password: self.auth.root_password.as_ref().map(Secret::reveal),
                bcrypt_cost: self.auth.bcrypt_cost,
                includes_etcd2: self.serves(Api::Etcd2),
            }),
            traces: self.tracing.address.clone().map(|address| TraceSettings {
                address,
                service_name: self.tracing.service_name.clone(),
                instance_id: self.tracing.instance_id.clone(),
                sampled_per_million: self.tracing.sampling_rate,
            }),
            admin: self.admin_config(mode),
            api_ports: others.iter().map(|api| self.api_port(*api, stop)).chain(admin_port).collect(),
            console: match self.serves(Api::Console) {
                true => without_scheme(&self.listen_urls(Api::Console)[0]).to_owned(),
                false => String::new(),
            },
            console_on_client_port: self.eventstore.serve_console,
        }
    }

    fn admin_config(&self, command: Mode) -> AdminConfig {
        // The mode determines how a new member joins.
        let mode = match command {
            Mode::Start if self.etcd2.machine.enabled => Mode::Etcd2,
            Mode::Start if self.eventstore.gossip.is_enabled() => Mode::EventStore,
            command => command,
        };
        let is_open = match mode {
            Mode::Etcd2 => self.cluster.admit >= JoinPolicy::Anyone,
            mode => mode == Mode::Start,
        };
        let ports = |server: colonies::ServerPorts| {
            (server.name, ColoniesPorts { relay: server.relay, api: server.api })
        };
        let colonies = self.colonies_config();
        // A single server has no list of servers.
        let own = (self.name.clone(), ColoniesPorts { relay: 0, api: colonies.advertised.port });
        let own = self.serves(Api::Colonies).then_some(own);
        AdminConfig {
            mode,
            requires_auth: self.eventstore.admin_password.is_some(),
            trusts_local_clients: is_open && !self.peer_tls().requires_client_certs(),
            bcrypt_cost: self.auth.bcrypt_cost,
            colonies_ports: own.into_iter().chain(colonies.servers.into_iter().map(ports)).collect(),
        }
    }

    fn connection_limits(&self) -> ConnectionLimits {
        ConnectionLimits {
            keepalive_interval: self.clients.keepalive_interval,
            keepalive_timeout: self.clients.keepalive_timeout,
            streams_max: self.clients.max_concurrent_streams,
            reuse_port: self.clients.reuse_port,
            web: WebRules {
                origins: self.etcd3.cors_origins.clone(),
                hosts: self.clients.allowed_hosts.clone(),
            },
        }
    }

    /// Returns what the member publishes besides the URLs of its primary API.
    fn attributes(&self, other_apis: &[Api]) -> Vec<String> {
        let is_listed = |api: &Api| *api == Api::Colonies && !self.colonies.servers.is_empty();
        let attribute = |api: &Api| Some(api_attribute(api.name(), self.advertised_urls(*api)?.first()?));
        let tcp_attribute = |(url, explicit): (Option<String>, &Option<String>)| {
            let url = url?;
            let prefix =
                if url.starts_with("https://") { eventstore::SECURE_TCP_URL } else { eventstore::TCP_URL };
            Some(format!(
                "{prefix}{}",
                without_scheme(self.advertised(explicit.as_slice(), &[url])?.first()?)
            ))
        };
        let tcp = [
            (self.eventstore_tcp_url(), &self.eventstore.tcp_advertise),
            (self.eventstore_secure_tcp_url(), &self.eventstore.secure_tcp_advertise),
        ];
        let tcp = tcp.into_iter().filter_map(tcp_attribute);
        let apis = other_apis.iter().filter(|api| !is_listed(api)).filter_map(attribute);
        apis.chain(tcp).chain(eventstore::priority_url(self.eventstore.priority)).collect()
    }

    /// Returns the ports of an API other than etcd v3.
    pub(crate) fn api_port(&self, api: Api, stop: &Arc<Notify>) -> ApiPort {
        let urls = self.listen_urls(api);
        let port = match api {
            Api::EventStore => {
                let tcp_urls = self.eventstore_tcp_url().into_iter().chain(self.eventstore_secure_tcp_url());
                eventstore::server::api_port(urls, tcp_urls.collect(), self.eventstore_config(stop))
            }
            Api::Etcd2 => etcd2::server::api_port(urls, self.etcd2_config()),
            Api::Balsa => {
                let token = self.balsa.token.as_ref().map(Secret::reveal);
                balsa::server::api_port(urls, self.balsa.key_prefix.clone(), token)
            }
            Api::Colonies if self.colonies.tls.has_certificate() => {
                colonies::server::api_port(urls, self.colonies_config()).tls(self.colonies.tls.for_clients())
            }
            Api::Colonies => colonies::server::api_port(urls, self.colonies_config()),
            Api::Etcd3 | Api::Console => {
                unreachable!("the etcd v3 API is always primary, and the console is no API port")
            }
        };
        let advertised = self.advertised_urls(api).unwrap_or_default();
        port.host_names(advertised.iter().filter_map(|url| Some(tcp_address(url)?.0)).collect())
    }

    pub(crate) fn etcd3_config(&self, server: ServerConfig) -> quorate::Config {
        let etcd3 = &self.etcd3;
        let ConnectionLimits { keepalive_interval, keepalive_timeout, streams_max, reuse_port, web } =
            server.clients.clone();
        let jwt = |algorithm| JwtSettings {
            algorithm,
            private_key: etcd3.jwt.private_key_file.clone(),
            public_key: etcd3.jwt.public_key_file.clone(),
            time_to_live: etcd3.jwt.ttl,
        };
        let limits = ClientLimits {
            watch_progress_interval: etcd3.watch_progress_interval,
            keepalive_interval,
            keepalive_timeout,
            streams_max,
            reuse_port,
            json_gateway: etcd3.json_gateway,
            web,
            token_time_to_live: etcd3.token_ttl,
            bcrypt_cost: self.auth.bcrypt_cost,
            slow_request: non_zero(etcd3.slow_request),
            jwt: etcd3.jwt.algorithm.as_deref().and_then(JwtAlgorithm::from_name).map(jwt),
        };
        let compaction = match (etcd3.compact_after, etcd3.compact_after_revisions) {
            (Some(age), _) => AutoCompaction::OlderThan(age),
            (None, Some(revisions)) => AutoCompaction::KeepRevisions(revisions),
            (None, None) => AutoCompaction::Off,
        };
        quorate_api_etcd3::server::with_default_options(server)
            .client_limits(limits)
            .txn_ops_max(etcd3.max_txn_ops)
            .quota_bytes(Some(etcd3.quota.0))
            .auto_compaction(compaction)
            .metrics_extensive(etcd3.latency_histograms)
            .enable_v2(self.etcd2_shares_ports())
            .v2_history_events(self.etcd2.history_events.unwrap_or(0))
    }

    fn eventstore_config(&self, stop: &Arc<Notify>) -> eventstore::Config {
        let (settings, projections) = (&self.eventstore, &self.eventstore.projections);
        eventstore::Config {
            event_bytes_max: settings.max_event_size.as_usize(),
            append_bytes_max: settings.max_append_size.as_usize(),
            requires_auth: self.requires_authentication() || settings.admin_password.is_some(),
            has_tls: self.listen_urls(Api::EventStore).iter().any(|url| url.starts_with("https://")),
            anonymous_streams: settings.anonymous_streams,
            clients: eventstore::server::ClientOptions {
                unix_socket: settings.unix_socket,
                tcp_keepalive: eventstore::server::KeepAlive {
                    interval: settings.tcp_keepalive_interval,
                    timeout: settings.tcp_keepalive_timeout,
                },
                serves_console: settings.serve_console,
                hidden_pages: settings.hidden_pages.clone(),
                anonymous_statistics: settings.anonymous_statistics,
                anonymous_gossip: settings.anonymous_gossip,
                logs_requests: settings.log_requests,
                logs_failed_logins: settings.log_failed_logins,
                ..eventstore::server::ClientOptions::default()
            },
            projections: projections.enabled.then(|| eventstore::ProjectionsConfig {
                compilation_time: projections.compilation_timeout,
                execution_time: projections.execution_timeout,
                concurrency: u8::try_from(projections.concurrency).unwrap_or(u8::MAX),
                query_expiry: projections.query_expiry,
                ..eventstore::ProjectionsConfig::with_current_exe()
            }),
            scavenge: eventstore::ScavengeConfig {
                grace_period: settings.scavenge.automatic.then_some(settings.scavenge.grace_period),
                history_max_age: settings.scavenge.history_max_age,
            },
            stop: Arc::clone(stop),
            ..eventstore::Config::default()
        }
    }

    pub(crate) fn eventstore_options(&self, stop: &Arc<Notify>) -> eventstore::server::NodeOptions {
        use eventstore::server::{GossipOptions, GossipSeeds};
        let (settings, gossip) = (&self.eventstore, &self.eventstore.gossip);
        let seeds = match &gossip.domain {
            Some(name) => Some(GossipSeeds::Domain { name: name.clone(), port: gossip.port }),
            None => gossip.is_enabled().then(|| GossipSeeds::Listed(gossip.seeds.clone())),
        };
        let passwords = settings.admin_password.as_ref().zip(settings.ops_password.as_ref());
        eventstore::server::NodeOptions {
            api: self.eventstore_config(stop),
            tcp_address: self.eventstore_tcp_url().map(|url| without_scheme(&url).to_owned()),
            tcp_without_tls: settings.tcp_plaintext,
            secure_tcp_address: self.eventstore_secure_tcp_url().map(|url| without_scheme(&url).to_owned()),
            gossip: seeds.map(|seeds| GossipOptions {
                seeds,
                cluster_size: gossip.cluster_size,
                interval: gossip.interval,
                read_only: gossip.read_only,
            }),
            accounts: passwords.map(|(admin, ops)| eventstore::InitialAccounts {
                admin: admin.reveal(),
                operator: ops.reveal(),
            }),
        }
    }

    fn etcd2_config(&self) -> etcd2::Config {
        let settings = &self.etcd2;
        etcd2::Config {
            forward: !settings.redirect,
            cors_origins: settings.cors_origins.clone(),
            history_events: settings.history_events,
            quota_bytes: settings.quota.0,
            request_timeout: settings.read_timeout,
            ..etcd2::Config::new(settings.dialect, "")
        }
    }

    pub(crate) fn machine_options(&self) -> etcd2::server::MachineOptions {
        let machine = &self.etcd2.machine;
        etcd2::server::MachineOptions {
            peers: machine.peers.iter().map(|address| self.peer_url(address)).collect(),
            discovery: machine.discovery_url.clone(),
            join_timeout: machine.join_timeout,
            cluster: etcd2::peer::ClusterSettings {
                active_size: machine.active_size,
                promote_delay_seconds: machine.promote_delay.as_secs_f64(),
                sync_interval_seconds: machine.sync_interval.as_secs_f64(),
            },
            api: self.etcd2_config(),
        }
    }

    pub(crate) fn colonies_config(&self) -> colonies::Config {
        let settings = &self.colonies;
        let url =
            self.advertised_urls(Api::Colonies).unwrap_or_else(|| self.listen_urls(Api::Colonies)).remove(0);
        let (host, port) = tcp_address(&url).unwrap_or_default();
        colonies::Config {
            request_bytes_max: self.colonies_request_bytes_max(),
            response_bytes_max: settings.response_memory.as_usize(),
            timezone: settings.timezone.clone(),
            nonces: settings.nonces,
            servers: settings
                .servers
                .iter()
                .filter_map(|text| colonies::settings::parse_server(text).ok())
                .collect(),
            advertised: colonies::AdvertisedAddress { host, port, tls: url.starts_with("https://") },
            ..colonies::Config::default()
        }
    }

    pub(crate) fn colonies_policy(&self) -> colonies::ClusterSettings {
        let settings = &self.colonies;
        let exported_backlog = settings.postgres.host.as_ref().map(|_| HISTORY_BACKLOG_DEFAULT);
        colonies::ClusterSettings {
            server_id: settings.server_id.clone(),
            stale_after_secs: whole_seconds(settings.stale_executor_timeout),
            may_reregister: settings.allow_reregistration,
            retention_secs: whole_seconds(settings.retention),
            closed_max: settings.max_closed_processes,
            open_max: settings.max_open_processes,
            objects_max: settings.max_objects,
            memory_bytes_max: settings.max_memory.0,
            logs_max: settings.max_logs,
            history_bytes_max: settings.max_history_size.0,
            lease_secs: whole_seconds(settings.executor_lease),
            backlog_max: settings.history_backlog.or(exported_backlog),
        }
    }

    pub(crate) fn history_target(&self) -> Option<HistoryTarget> {
        let postgres = &self.colonies.postgres;
        let database = PostgresArgs {
            dbhost: postgres.host.clone()?,
            dbport: postgres.port.to_string(),
            dbname: postgres.database.clone(),
            dbuser: postgres.user.clone(),
            dbpassword: postgres.password.as_ref().map(Secret::reveal),
            dbsslmode: postgres.ssl_mode,
            dbsslrootcert: postgres.ca_file.clone(),
        };
        Some(HistoryTarget { database, is_timescale: postgres.timescale })
    }
}
