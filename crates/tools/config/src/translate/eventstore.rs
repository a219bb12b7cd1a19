//! Translates the settings of `quorate eventstore`.

use quorate::ConfigError;
use quorate::eventstore::Settings;
use quorate_api_eventstore::server::{ClientOptions, GossipOptions, GossipSeeds, KeepAlive, NodeOptions};
use quorate_api_eventstore::{InitialAccounts, ProjectionsConfig, SECURE_TCP_URL, ScavengeConfig, TCP_URL};

use super::apis::finish;
use super::server;
use crate::settings::{Api, Config, EventStore, Gossip, Projections};
use crate::value::{ByteSize, Secret};

/// Translates the settings of `quorate eventstore`.
///
/// # Errors
/// Returns the first invalid setting, in the words of that command.
pub fn eventstore(settings: &Settings, log: quorate_logging::Settings) -> Result<Config, ConfigError> {
    let Settings {
        priority,
        // The server's settings and the node's options cover these.
        data_dir: _,
        external: _,
        http_port: _,
        internal: _,
        peer_port: _,
        internal_http_port: _,
        tcp_port: _,
        clients: _,
        console: _,
        hosts: _,
        traces: _,
        cluster_size: _,
        standalone: _,
        seeds: _,
        gossip_interval: _,
        read_only: _,
        force_new_cluster: _,
        event_bytes_max: _,
        append_bytes_max: _,
        certificates: _,
        generates_certificate: _,
        plaintext: _,
        admits_any_node: _,
        accounts: _,
        anonymous_streams: _,
        scavenge: _,
        projections: _,
        // The program that starts the member supplies this.
        stop: _,
    } = *settings;
    let NodeOptions { api, tcp_address, tcp_without_tls, secure_tcp_address, gossip, accounts } =
        settings.options();
    let server = settings.config()?;
    let advertised = server.advertise_client_urls.iter().flatten();
    // The node advertises its ordinary TCP port before its secure one.
    let mut advertised_tcp =
        advertised.filter_map(|url| url.strip_prefix(TCP_URL).or(url.strip_prefix(SECURE_TCP_URL)));
    let [tcp_advertise, secure_tcp_advertise] = [&tcp_address, &secure_tcp_address]
        .map(|address| address.as_ref().and_then(|_| advertised_tcp.next().map(str::to_owned)));
    let mut config = server::translate(server, Api::EventStore, log);
    let own = &mut config.eventstore;
    own.tcp_plaintext = tcp_without_tls && tcp_address.is_some() && config.tls.has_certificate();
    (own.tcp_listen, own.tcp_advertise, own.priority) = (tcp_address, tcp_advertise, priority);
    (own.secure_tcp_listen, own.secure_tcp_advertise) = (secure_tcp_address, secure_tcp_advertise);
    own.gossip = gossip.map(translate_gossip).unwrap_or_default();
    if let Some(InitialAccounts { admin, operator }) = accounts {
        (own.admin_password, own.ops_password) =
            (Some(Secret::inline(admin)), Some(Secret::inline(operator)));
    }
    translate_api(api, own);
    Ok(finish(config))
}

fn translate_gossip(options: GossipOptions) -> Gossip {
    let GossipOptions { seeds, cluster_size, interval, read_only } = options;
    let gossip = Gossip { cluster_size, interval, read_only, ..Gossip::default() };
    match seeds {
        GossipSeeds::Listed(seeds) => Gossip { seeds, ..gossip },
        GossipSeeds::Domain { name, port } => Gossip { domain: Some(name), port, ..gossip },
    }
}

fn translate_api(api: quorate_api_eventstore::Config, own: &mut EventStore) {
    let quorate_api_eventstore::Config {
        event_bytes_max,
        append_bytes_max,
        anonymous_streams,
        clients,
        projections,
        scavenge,
        // These follow from the server's settings and the node's options.
        nodes: _,
        data_dir: _,
        bodies: _,
        requires_auth: _,
        has_tls: _,
        is_read_only: _,
        stop: _,
        traces: _,
    } = api;
    let ClientOptions {
        unix_socket,
        tcp_keepalive: KeepAlive { interval, timeout },
        hidden_pages,
        anonymous_statistics,
        anonymous_gossip,
        logs_requests,
        logs_failed_logins,
        // The server's settings and the node's options cover these.
        advertised_host: _,
        advertised_port: _,
        advertised_tcp_port: _,
        secure_tcp_port: _,
        advertised_secure_tcp_port: _,
        grpc_keepalive: _,
        serves_console: _,
    } = clients;
    (own.max_event_size, own.max_append_size) =
        (ByteSize::of(event_bytes_max), ByteSize::of(append_bytes_max));
    (own.anonymous_streams, own.anonymous_statistics) = (anonymous_streams, anonymous_statistics);
    (own.anonymous_gossip, own.unix_socket, own.hidden_pages) = (anonymous_gossip, unix_socket, hidden_pages);
    (own.tcp_keepalive_interval, own.tcp_keepalive_timeout) = (interval, timeout);
    (own.log_requests, own.log_failed_logins) = (logs_requests, logs_failed_logins);
    let ScavengeConfig { grace_period, history_max_age } = scavenge;
    (own.scavenge.automatic, own.scavenge.history_max_age) = (grace_period.is_some(), history_max_age);
    own.scavenge.grace_period = grace_period.unwrap_or(own.scavenge.grace_period);
    own.projections = match projections {
        // The engine is always the running binary.
        Some(ProjectionsConfig {
            engine: _,
            compilation_time,
            execution_time,
            concurrency,
            query_expiry,
        }) => Projections {
            enabled: true,
            compilation_timeout: compilation_time,
            execution_timeout: execution_time,
            concurrency: concurrency.into(),
            query_expiry,
        },
        None => Projections { enabled: false, ..Projections::default() },
    };
}
