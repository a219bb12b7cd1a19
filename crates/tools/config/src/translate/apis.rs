//! Translates the settings that belong to one compatibility command.

use std::time::Duration;

use quorate::{AutoCompaction, ClientLimits, JwtSettings};
use quorate_api_colonies as colonies;
use quorate_api_etcd2 as etcd2;
use quorate_api_etcd3 as etcd3;
use quorate_colonies_postgres::PostgresArgs;
use quorate_colonies_postgres::history::HistoryTarget;
use quorate_logging::Settings as LogSettings;

use super::server::{self, set_addresses, translate_tls};
use crate::addresses::to_url;
use crate::settings::{Api, Config, Jwt, Machine, Postgres};
use crate::value::{ByteSize, Secret};

/// Leaves out the request size limit if it is the one that the APIs imply.
pub(super) fn finish(mut config: Config) -> Config {
    let size = config.clients.max_request_size.take();
    config.clients.max_request_size = size.filter(|size| size.as_usize() != config.request_bytes_max());
    config
}

/// Translates the settings of `quorate server`.
#[must_use]
pub fn etcd3(settings: quorate::Config, log: LogSettings) -> Config {
    // The command has no option for balsa.
    let etcd3::server::ConfigParts { base, etcd3, enable_v2, v2_history_events, clients, balsa_prefix: _ } =
        etcd3::server::into_parts(settings);
    let mut config = server::translate(base, Api::Etcd3, log);
    // The builder of the settings has methods for only these; the others follow from the server's settings.
    let etcd3::Config { txn_ops_max, quota_bytes, auto_compaction, metrics_extensive, .. } = etcd3;
    let ClientLimits {
        watch_progress_interval,
        json_gateway,
        token_time_to_live,
        bcrypt_cost,
        slow_request,
        jwt,
        // The server's settings repeat these.
        keepalive_interval: _,
        keepalive_timeout: _,
        streams_max: _,
        reuse_port: _,
        web: _,
    } = clients;
    let api = &mut config.etcd3;
    (api.max_txn_ops, api.quota, api.latency_histograms) =
        (txn_ops_max, ByteSize(quota_bytes), metrics_extensive);
    (api.watch_progress_interval, api.json_gateway) = (watch_progress_interval, json_gateway);
    (api.token_ttl, api.slow_request) = (token_time_to_live, slow_request.unwrap_or(Duration::ZERO));
    match auto_compaction {
        AutoCompaction::Off => {}
        AutoCompaction::OlderThan(age) => api.compact_after = Some(age),
        AutoCompaction::KeepRevisions(revisions) => api.compact_after_revisions = Some(revisions),
    }
    if let Some(JwtSettings { algorithm, private_key, public_key, time_to_live }) = jwt {
        let algorithm = Some(algorithm.name().to_owned());
        api.jwt =
            Jwt { algorithm, private_key_file: private_key, public_key_file: public_key, ttl: time_to_live };
    }
    config.auth.bcrypt_cost = bcrypt_cost;
    if enable_v2 {
        config.apis.push(Api::Etcd2);
        config.etcd2.history_events = v2_history_events;
    }
    finish(config)
}

/// Translates the settings of `quorate etcd2`.
///
/// # Errors
/// Returns the first invalid setting, in the words of that command.
pub fn etcd2(
    settings: &quorate::etcd2::Config,
    log: LogSettings,
) -> Result<Config, quorate::etcd2::ConfigError> {
    let (server, options) = settings.check()?.into_parts();
    let etcd2::server::MachineOptions { peers, discovery, join_timeout, cluster, api } = options;
    let etcd2::Config {
        dialect,
        forward,
        cors_origins,
        history_events,
        quota_bytes,
        request_timeout,
        // These follow from the dialect and from the server's settings.
        name: _,
        initial_index: _,
        initial_cluster_token: _,
        request_bytes_max: _,
        client_cert_auth: _,
        is_gated: _,
        bodies: _,
    } = api;
    let etcd2::peer::ClusterSettings { active_size, promote_delay_seconds, sync_interval_seconds } =
        cluster.clamped();
    let mut config = server::translate(server, Api::Etcd2, log);
    let api = &mut config.etcd2;
    (api.dialect, api.redirect, api.cors_origins) = (dialect, !forward, cors_origins);
    (api.history_events, api.quota, api.read_timeout) =
        (history_events, ByteSize(quota_bytes), request_timeout);
    api.machine = Machine {
        enabled: true,
        peers,
        discovery_url: discovery,
        join_timeout,
        active_size,
        promote_delay: Duration::try_from_secs_f64(promote_delay_seconds).unwrap_or_default(),
        sync_interval: Duration::try_from_secs_f64(sync_interval_seconds).unwrap_or_default(),
    };
    Ok(finish(config))
}

/// Translates the settings of `quorate balsa`.
#[must_use]
pub fn balsa(settings: &quorate::balsa::Settings, log: LogSettings) -> Config {
    let quorate::balsa::Settings {
        key_prefix,
        token,
        is_first_node,
        // The server's settings cover these.
        node_id: _,
        volume_dir: _,
        http_addr: _,
        http_advertise: _,
        raft_addr: _,
        raft_advertise: _,
        join: _,
        voter: _,
        closed: _,
        force_new_cluster: _,
        http_tls: _,
        raft_tls: _,
        snapshot_entries: _,
        log_retained_bytes: _,
        console: _,
        traces: _,
    } = settings.clone();
    let mut config = server::translate(settings.server_config(), Api::Balsa, log);
    let api = &mut config.balsa;
    // etcd clients cannot send the token, so they are served only if none is required.
    (api.serve_etcd3, api.print_events) = (token.is_none(), true);
    (api.key_prefix, api.first_node) = (key_prefix, is_first_node);
    api.token = token.map(|token| Secret::from_variable("HTTP_TOKEN", token));
    finish(config)
}

/// Translates the settings of `quorate colonies server start`.
///
/// # Errors
/// The database's port is not a number.
pub fn colonies(
    settings: &quorate::colonies::Settings,
    history: Option<HistoryTarget>,
    log: LogSettings,
) -> anyhow::Result<Config> {
    let quorate::colonies::Settings {
        api_host,
        api_port,
        servers,
        tls,
        nonces,
        timezone,
        response_bytes_max,
        policy,
        // The server's settings cover these.
        name: _,
        data_dir: _,
        host: _,
        client_port: _,
        peer_port: _,
        initial_state: _,
        force_new_cluster: _,
        discard_data: _,
        etcd_tls: _,
        request_bytes_max: _,
        console: _,
        traces: _,
    } = settings.clone();
    let mut config = server::translate(colonies::server::server_config(settings), Api::Etcd3, log);
    config.apis.push(Api::Colonies);
    let urls = vec![to_url(&format!("{api_host}:{api_port}"), tls.has_certificate())];
    set_addresses(&mut config, Api::Colonies, urls.clone(), urls);
    let entry = |colonies::ServerPorts { name, host, api, peer, relay }| {
        format!("{name}={host}:{peer}:{relay}:{api}")
    };
    let api = &mut config.colonies;
    (api.servers, api.tls) = (servers.into_iter().map(entry).collect(), translate_tls(tls));
    (api.nonces, api.timezone, api.response_memory) = (nonces, timezone, ByteSize::of(response_bytes_max));
    translate_policy(policy, api);
    if let Some(HistoryTarget { database, is_timescale }) = history {
        let PostgresArgs { dbhost, dbport, dbname, dbuser, dbpassword, dbsslmode, dbsslrootcert } = database;
        api.postgres = Postgres {
            host: Some(dbhost),
            port: dbport.parse()?,
            database: dbname,
            user: dbuser,
            password: dbpassword
                .filter(|text| !text.is_empty())
                .map(|text| Secret::from_variable("COLONIES_DB_PASSWORD", text)),
            ssl_mode: dbsslmode,
            ca_file: dbsslrootcert,
            timescale: is_timescale,
        };
    }
    Ok(finish(config))
}

fn translate_policy(policy: colonies::ClusterSettings, api: &mut crate::settings::Colonies) {
    let colonies::ClusterSettings {
        server_id,
        stale_after_secs,
        may_reregister,
        retention_secs,
        closed_max,
        open_max,
        objects_max,
        memory_bytes_max,
        logs_max,
        history_bytes_max,
        lease_secs,
        backlog_max,
    } = policy;
    [api.stale_executor_timeout, api.retention, api.executor_lease] =
        [stale_after_secs, retention_secs, lease_secs].map(|seconds| Duration::from_secs(seconds.into()));
    (api.server_id, api.allow_reregistration, api.history_backlog) = (server_id, may_reregister, backlog_max);
    (api.max_closed_processes, api.max_open_processes) = (closed_max, open_max);
    (api.max_objects, api.max_logs) = (objects_max, logs_max);
    (api.max_memory, api.max_history_size) = (ByteSize(memory_bytes_max), ByteSize(history_bytes_max));
}
