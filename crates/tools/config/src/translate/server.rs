//! Translates the settings that every server has.

use std::time::Duration;

use quorate::{JoinConfig, TlsSettings, TlsVersions, TraceSettings, WebRules};
use quorate_logging::{Format, LogRotation};
use quorate_member::CLUSTER_TOKEN_DEFAULT;
use quorate_server::advertised::without_attributes;
use quorate_server::config::{ConnectionLimits, ServerConfig};

use crate::addresses::tcp_address;
use crate::settings::{Api, ClientCertificates, Config, Log, LogFormat, LogOutput, Tls, Tracing};
use crate::value::{ByteSize, Secret};

/// Returns a configuration in which `primary` is served on the server's client ports.
pub(super) fn translate(server: ServerConfig, primary: Api, log: quorate_logging::Settings) -> Config {
    let ServerConfig {
        member,
        listen_client_urls,
        listen_client_http_urls,
        listen_metrics_urls,
        listen_peer_urls,
        advertise_client_urls,
        advertise_peer_urls,
        initial_cluster,
        initial_peer_urls,
        clients,
        client_tls,
        peer_tls,
        traces,
        console,
        console_on_client_port,
        // No compatibility command sets this.
        authentication: _,
        // This follows from the command and from other settings.
        admin: _,
        // The translation of Colonies covers the only such port.
        api_ports: _,
    } = server;
    let mut config = Config { apis: vec![primary], log: translate_log(log), ..Config::default() };
    translate_member(member, &mut config);
    translate_limits(clients, &mut config);
    let pairs = initial_cluster
        .iter()
        .flat_map(|text| text.split(','))
        .map(str::trim)
        .filter(|pair| !pair.is_empty());
    config.cluster.members =
        if initial_peer_urls.is_empty() { pairs.map(str::to_owned).collect() } else { initial_peer_urls };
    config.peer.advertise = advertised(advertise_peer_urls, &listen_peer_urls);
    config.peer.listen = listen_peer_urls;
    config.peer.tls = Tls { client_certificates: None, ..translate_tls(peer_tls) };
    config.tls = translate_tls(client_tls);
    let advertise = advertised(advertise_client_urls, &listen_client_urls);
    set_addresses(&mut config, primary, listen_client_urls, advertise);
    config.etcd3.listen_http = listen_client_http_urls;
    config.eventstore.serve_console = console_on_client_port;
    config.metrics.listen = listen_metrics_urls;
    if let Some(TraceSettings { address, service_name, instance_id, sampled_per_million }) = traces {
        config.tracing =
            Tracing { address: Some(address), sampling_rate: sampled_per_million, service_name, instance_id };
    }
    if !matches!(console.as_str(), "" | "false") {
        config.apis.push(Api::Console);
        config.console.listen = (console != "true").then_some(console);
    }
    config
}

/// Returns the URLs to advertise. The list is empty if the operating system chooses the port.
fn advertised(explicit: Option<Vec<String>>, listen: &[String]) -> Vec<String> {
    let is_chosen_later = listen.iter().any(|url| tcp_address(url).is_some_and(|(_, port)| port == 0));
    explicit.map_or_else(
        || if is_chosen_later { Vec::new() } else { listen.to_vec() },
        |urls| without_attributes(&urls),
    )
}

pub(super) fn set_addresses(config: &mut Config, api: Api, listen: Vec<String>, advertise: Vec<String>) {
    let (own_listen, own_advertise) = match api {
        Api::Etcd3 => (&mut config.etcd3.listen, &mut config.etcd3.advertise),
        Api::EventStore => (&mut config.eventstore.listen, &mut config.eventstore.advertise),
        Api::Etcd2 => (&mut config.etcd2.listen, &mut config.etcd2.advertise),
        Api::Balsa => (&mut config.balsa.listen, &mut config.balsa.advertise),
        Api::Colonies => (&mut config.colonies.listen, &mut config.colonies.advertise),
        Api::Console => unreachable!("the console has no client port"),
    };
    (*own_listen, *own_advertise) = (listen, advertise);
}

fn translate_member(member: quorate_member::Config, config: &mut Config) {
    let quorate_member::Config {
        name,
        data_dir,
        wal_dir,
        initial_cluster_token,
        initial_state,
        join_policy,
        join,
        heartbeat_interval,
        election_timeout,
        pre_vote,
        early_first_election,
        strict_membership,
        learners_max,
        promote_learners,
        request_bytes_max,
        checkpoint_entries,
        log_retained_bytes,
        slow_apply_threshold,
        unsafe_no_sync,
        discard_data,
        force_new_cluster,
        is_named_after_address,
        standalone,
        keeps_stored_peer_urls,
        // The server fills these in when it starts.
        listen_peer: _,
        peer_tls: _,
        peer_http: _,
        advertise_peer_urls: _,
        advertise_client_urls: _,
        initial_cluster: _,
        cluster_size: _,
        observer: _,
        event_loops: _,
        // No command has an option for these.
        memory_disk: _,
        wal_segment_bytes: _,
        store: _,
        reserve_bytes: _,
        feed_bytes_max: _,
        background_bytes_per_second: _,
        fault_hook: _,
    } = member;
    let Config { cluster, raft, storage, .. } = config;
    cluster.token =
        Some(initial_cluster_token).filter(|token| !token.is_empty() && token != CLUSTER_TOKEN_DEFAULT);
    (cluster.state, cluster.admit) = (initial_state, join_policy);
    (cluster.max_learners, cluster.promote_learners) = (learners_max, promote_learners);
    (cluster.strict_membership, cluster.keep_peer_address) = (strict_membership, keeps_stored_peer_urls);
    (cluster.name_follows_address, cluster.standalone) = (is_named_after_address, standalone);
    // Only a machine of etcd 0.4 rejoins, and it creates its own request.
    if let Some(JoinConfig { peers, auto_promote, timeout, rejoin_if_removed: _ }) = join {
        (cluster.join, cluster.join_as_learner, cluster.join_timeout) = (peers, !auto_promote, timeout);
    }
    (raft.heartbeat_interval, raft.election_timeout) = (heartbeat_interval, election_timeout);
    (raft.pre_vote, raft.early_first_election) = (pre_vote, early_first_election);
    (storage.wal_dir, storage.in_memory, storage.unsafe_no_sync) =
        (wal_dir, data_dir.is_none(), unsafe_no_sync);
    (storage.checkpoint_entries, storage.retained_log_size) =
        (checkpoint_entries, ByteSize::of(log_retained_bytes));
    storage.slow_apply = slow_apply_threshold.unwrap_or(Duration::ZERO);
    (config.name, config.data_dir) = (name, data_dir);
    (config.discard_data, config.force_new_cluster) = (discard_data, force_new_cluster);
    config.clients.max_request_size = Some(ByteSize::of(request_bytes_max));
}

fn translate_limits(limits: ConnectionLimits, config: &mut Config) {
    let ConnectionLimits { keepalive_interval, keepalive_timeout, streams_max, reuse_port, web } = limits;
    let WebRules { origins, hosts } = web;
    let clients = &mut config.clients;
    (clients.keepalive_interval, clients.keepalive_timeout) = (keepalive_interval, keepalive_timeout);
    (clients.max_concurrent_streams, clients.reuse_port, clients.allowed_hosts) =
        (streams_max, reuse_port, hosts);
    config.etcd3.cors_origins = origins;
}

pub(super) fn translate_tls(settings: TlsSettings) -> Tls {
    let TlsSettings {
        cert_file,
        key_file,
        client_cert_file,
        client_key_file,
        trusted_ca_file,
        server_ca_file,
        client_cert_auth,
        client_cert_optional,
        auto_tls,
        allowed_common_names,
        allowed_hostnames,
        check_addresses,
        crl_file,
        versions: TlsVersions { min, max },
        cipher_suites,
        self_signed_years,
        password,
        identifies_by_common_name,
        accepts_server_usage,
    } = settings;
    let mode = if client_cert_optional { ClientCertificates::Optional } else { ClientCertificates::Required };
    Tls {
        cert_file,
        key_file,
        key_password: Some(password.0).filter(|text| !text.is_empty()).map(Secret::inline),
        identify_by_common_name: identifies_by_common_name,
        accept_server_certificates: accepts_server_usage,
        client_certificates: trusted_ca_file.as_ref().map(|_| mode),
        ca_file: trusted_ca_file,
        outgoing_ca_file: server_ca_file,
        certificate_users: client_cert_auth,
        allowed_common_names,
        allowed_hostnames,
        check_addresses,
        outgoing_cert_file: client_cert_file,
        outgoing_key_file: client_key_file,
        crl_file,
        min_version: min,
        max_version: max,
        cipher_suites,
        self_signed: auto_tls,
        self_signed_years,
    }
}

fn translate_log(settings: quorate_logging::Settings) -> Log {
    let quorate_logging::Settings { level, format, outputs, rotation } = settings;
    let format = if format == Format::Json { LogFormat::Json } else { LogFormat::Text };
    let output = |name: String| LogOutput(if name == "default" { "stderr".to_owned() } else { name });
    let mut log = Log { level, format, outputs: outputs.into_iter().map(output).collect(), ..Log::default() };
    if let Some(LogRotation { bytes_max, age_max, backups_max }) =
        rotation.filter(|_| log.outputs.iter().any(LogOutput::is_file))
    {
        (log.rotate_size, log.rotate_max_age, log.rotate_max_files) =
            (Some(ByteSize(bytes_max)), age_max, backups_max);
    }
    log
}
