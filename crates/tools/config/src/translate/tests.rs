//! Checks that a translation builds the same server as the command's own settings, also after it is printed.

use std::sync::Arc;

use quorate_api_etcd3::server::into_parts;
use quorate_api_etcd3::settings::{ParsedCommandLine, Settings, read};
use quorate_server::config::{Mode, ServerConfig};

use super::*;
use crate::tests::{load, owned};

fn log() -> quorate_logging::Settings {
    Config::default().log_settings()
}

/// Returns the configuration that `quorate start` reads from the printed form of `config`.
fn printed(config: &Config, variables: &[(&str, &str)]) -> Config {
    let text = to_file_text(config, "test");
    load(&text, variables, &[]).unwrap_or_else(|problems| panic!("{problems}\n{text}"))
}

fn assert_same_server(config: &Config, mut expected: ServerConfig) {
    let mut built = config.server_config(expected.admin.mode, &Arc::default());
    for server in [&mut built, &mut expected] {
        // Without advertised URLs, a server advertises those that it listens on.
        server.advertise_client_urls.get_or_insert(server.listen_client_urls.clone());
        server.advertise_peer_urls.get_or_insert(server.listen_peer_urls.clone());
        server.api_ports.clear();
    }
    assert_eq!(format!("{built:#?}"), format!("{expected:#?}"));
}

#[test]
fn etcd_flags_survive_translation_and_printing() {
    let line = "--name a --data-dir /none/d --wal-dir /none/w --listen-client-urls http://0.0.0.0:1,unix:///none/s \
        --advertise-client-urls http://a:1 --listen-client-http-urls http://127.0.0.1:3 --listen-metrics-urls \
        http://0.0.0.0:4 --listen-peer-urls https://0.0.0.0:2 --initial-advertise-peer-urls https://a:2 --peer-auto-tls \
        --initial-cluster a=https://a:2,b=https://b:2 --initial-cluster-token t --initial-cluster-state existing \
        --heartbeat-interval 70 --election-timeout 900 --pre-vote=false --max-request-bytes 12345 --max-txn-ops 7 \
        --strict-reconfig-check=false --max-learners 3 --promote-learners --snapshot-count 99 --quota-backend-bytes -1 \
        --auto-compaction-retention 90m --metrics extensive --enable-v2 --v2-history-window 5000 --cors http://x \
        --host-whitelist y --grpc-keepalive-interval 3s --grpc-keepalive-timeout 4s --max-concurrent-streams 9 \
        --socket-reuse-port --enable-grpc-gateway=false --auth-token-ttl 11 --bcrypt-cost 5 --unsafe-no-fsync \
        --warning-apply-duration 0s --warning-unary-request-duration 2s --watch-progress-notify-interval 5s \
        --enable-distributed-tracing --distributed-tracing-sampling-rate 6 --console 127.0.0.1:5 --log-level warn \
        --log-outputs /none/log --enable-log-rotation --self-signed-cert-validity 1";
    let Ok(ParsedCommandLine::Values(values)) = read(&owned(&line.split_whitespace().collect::<Vec<_>>()))
    else {
        panic!("the flags are valid");
    };
    let settings = Settings::gather(values, []).expect("the settings are valid");
    let translated = etcd3(settings.config.clone(), settings.log.clone());
    for config in [printed(&translated, &[]), translated] {
        assert_eq!(config.log_settings(), settings.log);
        let built = into_parts(config.etcd3_config(config.server_config(Mode::Server, &Arc::default())));
        let mut expected = into_parts(settings.config.clone());
        let options = |parts: &quorate_api_etcd3::server::ConfigParts| {
            format!("{:?}", (&parts.etcd3, parts.enable_v2, parts.v2_history_events, &parts.clients))
        };
        assert_eq!(options(&built), options(&expected));
        expected.base.admin.bcrypt_cost = 5;
        assert_same_server(&config, expected.base);
    }
}

#[test]
fn etcd_0_4_settings_survive_translation_and_printing() {
    let settings = quorate::etcd2::Config {
        data_dir: "/none/d".into(),
        addr: "a:1".to_owned(),
        peer_addr: "a:2".to_owned(),
        peers: owned(&["b:2"]),
        cors: owned(&["*"]),
        join_attempts: 7,
        closed: true,
        history_events: Some(77),
        quota_bytes: 0,
        ..quorate::etcd2::Config::new("a")
    };
    let translated = etcd2(&settings, log()).expect("the settings are valid");
    for config in [printed(&translated, &[]), translated] {
        let (server, options) = settings.check().expect("the settings are valid").into_parts();
        assert_eq!(format!("{:?}", config.machine_options()), format!("{options:?}"));
        assert_same_server(&config, server);
    }
}

#[test]
fn balsa_settings_survive_translation_and_the_token_is_not_printed() {
    let address = |text: &str| text.parse().expect("the address is valid");
    let settings = quorate::balsa::Settings {
        join: owned(&["b:2"]),
        voter: false,
        closed: true,
        token: Some("hunter2".to_owned()),
        log_retained_bytes: 5,
        ..quorate::balsa::Settings::new("a", "/none/d", address("0.0.0.0:1"), address("10.0.0.1:2"))
    };
    let translated = balsa(&settings, log());
    assert!(!to_file_text(&translated, "test").contains("hunter2"));
    for config in [printed(&translated, &[("HTTP_TOKEN", "hunter2")]), translated] {
        assert_eq!(config.balsa.token.as_ref().map(crate::Secret::reveal), settings.token);
        assert_same_server(&config, settings.server_config());
    }
}

#[test]
fn colonies_settings_survive_translation_and_printing() {
    let mut settings = quorate::colonies::Settings::new("a", "/none/d");
    let server = |text| quorate_api_colonies::settings::parse_server(text).expect("the entry is valid");
    (settings.api_host, settings.host) = ("0.0.0.0".to_owned(), "0.0.0.0".to_owned());
    settings.servers = vec![server("a=a:2380:3:50080"), server("b=b:4:5:6")];
    (settings.timezone, settings.request_bytes_max) = ("Asia/Tokyo".to_owned(), 1 << 20);
    settings.policy.server_id = Some("a".repeat(64));
    (settings.policy.retention_secs, settings.policy.lease_secs, settings.policy.backlog_max) =
        (61, 7, Some(0));
    let translated = colonies(&settings, None, log()).expect("the settings are valid");
    for config in [printed(&translated, &[]), translated] {
        assert_eq!(config.colonies_policy(), settings.policy);
        assert_eq!(format!("{:?}", config.colonies_config()), format!("{:?}", settings.api_config()));
        assert_same_server(&config, quorate_api_colonies::server::server_config(&settings));
    }
}

#[test]
fn eventstore_settings_survive_translation_and_initial_passwords_are_not_printed() {
    use quorate_api_eventstore::server::{
        ClientOptions, GossipSeeds, NetworkAddress, PlaintextPorts, Settings,
    };
    let accounts = quorate_api_eventstore::InitialAccounts {
        admin: "hunter2".to_owned(),
        operator: "hunter3".to_owned(),
    };
    let clients = ClientOptions {
        secure_tcp_port: Some(5),
        advertised_secure_tcp_port: Some(6),
        unix_socket: true,
        serves_console: true,
        hidden_pages: owned(&["/stats/"]),
        anonymous_gossip: false,
        logs_requests: true,
        ..ClientOptions::default()
    };
    let settings = Settings {
        external: NetworkAddress {
            host: Some("a".to_owned()),
            port: Some(1),
            ..NetworkAddress::new("0.0.0.0")
        },
        internal_http_port: Some(3),
        tcp_port: Some(4),
        clients,
        cluster_size: 3,
        seeds: Some(GossipSeeds::Domain { name: "nodes".to_owned(), port: 7 }),
        priority: -2,
        generates_certificate: true,
        plaintext: PlaintextPorts { tcp: true, ..PlaintextPorts::default() },
        accounts: Some(accounts),
        scavenge: quorate_api_eventstore::ScavengeConfig { grace_period: None, ..Default::default() },
        ..Settings::new("/none/d")
    };
    let translated = eventstore(&settings, log()).expect("the settings are valid");
    assert_same_server(&translated, settings.config().expect("the settings are valid"));
    let (built, mut expected) = (translated.eventstore_options(&settings.stop), settings.options());
    // The API does not read the options that determine addresses.
    (expected.api.clients.secure_tcp_port, expected.api.clients.advertised_secure_tcp_port) = (None, None);
    assert_eq!(format!("{built:#?}"), format!("{expected:#?}"));
    assert!(!to_file_text(&translated, "test").contains("hunter"));
    assert_eq!(printed(&translated, &[]), for_start(translated));
}

#[test]
fn variables_add_native_settings_but_do_not_change_the_identity() {
    let translated = etcd3(quorate::Config::new("a"), log());
    let variables = |pairs: &[(&str, &str)]| {
        pairs.iter().map(|&(name, text)| (name.to_owned(), text.to_owned())).collect::<Vec<_>>()
    };
    let changed = with_variables(
        translated.clone(),
        variables(&[("QUORATE_NAME", "b"), ("QUORATE_RAFT_PRE_VOTE", "false")]),
    );
    let changed = changed.expect("the variables are valid");
    assert_eq!((changed.name.as_str(), changed.raft.pre_vote), ("a", false));
    let rejected = with_variables(translated, variables(&[("QUORATE_RAFT_ELECTION_TIMEOUT", "1ms")]));
    assert!(
        rejected.expect_err("the timeout is too short").0[0].starts_with("QUORATE_RAFT_ELECTION_TIMEOUT: ")
    );
}
