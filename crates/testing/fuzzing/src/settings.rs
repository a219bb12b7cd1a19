//! The fuzz target for user-written settings: command lines, environment variables, configuration files and
//! URLs.

use std::path::Path;

use quorate::snet::{Settings, Sources};
use quorate::{Config, Url};
use quorate_api_balsa::settings as balsa;
use quorate_api_etcd2::settings as etcd2;
use quorate_api_etcd3::settings as server;

use crate::FuzzOutcome;

/// The parsers. The first byte of an input selects one.
const PARSERS: [fn(&str) -> bool; 10] = [
    url,
    initial_cluster,
    daemon,
    server_arguments,
    server_variables,
    server_yaml,
    etcd2_arguments,
    etcd2_variables,
    etcd2_toml,
    balsa_variables,
];

/// Parses settings in the format selected by the first byte:
///
/// - 0: a URL.
/// - 1: the list of initial members.
/// - 2: an snet-daemon configuration, optionally followed by a line feed and an organization's metadata.
/// - 3 to 5: the arguments, environment variables and YAML file of `quorate server`.
/// - 6 to 8: the arguments, environment variables and TOML file of `quorate etcd2`.
/// - 9: the environment variables of `quorate balsa`.
///
/// Arguments and variables are given one per line.
pub fn settings(input: &[u8]) -> FuzzOutcome {
    let Some((selector, rest)) = input.split_first() else { return FuzzOutcome::Rejected };
    let Ok(text) = std::str::from_utf8(rest) else { return FuzzOutcome::Rejected };
    let accepted = PARSERS.get(usize::from(*selector)).is_some_and(|read| read(text));
    FuzzOutcome::accepted_if(accepted)
}

/// Returns whether the text might name a file that the parser would read. The fuzzer must not be able to
/// choose files on the host.
fn may_name_files(text: &str) -> bool {
    let text = text.to_lowercase();
    ["file", "config", "_path"].iter().any(|word| text.contains(word))
}

fn lines(text: &str) -> Vec<String> {
    text.split('\n').map(str::to_owned).collect()
}

fn variables(text: &str) -> Vec<(String, String)> {
    let pairs = text.split('\n').filter_map(|line| line.split_once('='));
    pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

fn parse_server_settings(arguments: &[String], variables: Vec<(String, String)>) -> bool {
    let Ok(server::ParsedCommandLine::Values(values)) = server::read(arguments) else { return false };
    let Ok(settings) = server::Settings::gather(values, variables) else { return false };
    settings.config.check().expect("settings that were accepted are valid");
    true
}

fn server_arguments(text: &str) -> bool {
    !may_name_files(text) && parse_server_settings(&lines(text), Vec::new())
}

fn server_variables(text: &str) -> bool {
    !may_name_files(text) && parse_server_settings(&[], variables(text))
}

fn server_yaml(text: &str) -> bool {
    !may_name_files(text) && server::Settings::from_file_text(text, Path::new("q.yaml")).is_ok()
}

/// A path that cannot exist.
const NO_FILE: &str = "/dev/null/none";

fn parse_etcd2_settings(arguments: &[String], variables: Vec<(String, String)>) -> bool {
    let parsed = etcd2::FlagValues::gather(arguments, variables, Path::new(NO_FILE));
    parsed.is_ok_and(|values| etcd2::machine_config(&values).is_ok())
}

fn etcd2_arguments(text: &str) -> bool {
    !may_name_files(text) && parse_etcd2_settings(&lines(text), Vec::new())
}

fn etcd2_variables(text: &str) -> bool {
    !may_name_files(text) && parse_etcd2_settings(&["-name=m".to_owned()], variables(text))
}

fn etcd2_toml(text: &str) -> bool {
    if may_name_files(text) {
        return false;
    }
    let read = etcd2::FlagValues::from_file_text(text, Path::new("etcd.conf"));
    read.is_ok_and(|values| etcd2::machine_config(&values).is_ok())
}

fn balsa_variables(text: &str) -> bool {
    if may_name_files(text) {
        return false;
    }
    let variables = variables(text);
    let find =
        |name: &str| variables.iter().find(|(variable, _)| variable == name).map(|(_, text)| text.into());
    balsa::BalsaEnvironment::read(find).is_ok()
}

fn url(text: &str) -> bool {
    let config = Config::new("m1").memory_only().listen_client_urls([text]).advertise_client_urls([text]);
    let _ = config.check();
    let Ok(url) = Url::parse(text) else { return false };
    assert_eq!(Url::parse(&url.to_string()), Ok(url), "the URL changed in a format/parse round trip");
    true
}

fn initial_cluster(text: &str) -> bool {
    let config =
        Config::new("m1").memory_only().listen_peer_urls(["http://127.0.0.1:2380"]).initial_cluster(text);
    config.check().is_ok()
}

fn daemon(text: &str) -> bool {
    if may_name_files(text) {
        return false;
    }
    let sources = match text.split_once('\n') {
        Some((json, metadata)) => Sources::json(json).metadata(metadata),
        None => Sources::json(text),
    };
    Settings::read(&sources).is_ok()
}

/// Returns sample inputs for each format.
pub fn seeds() -> Vec<(String, Vec<u8>)> {
    let config = "{\"payment_channel_storage_server\": {\"client_port\": 2379, \"peer_port\": 2380, \"cluster\": \
                  \"storage-1=http://127.0.0.1:2380\", \"startup_timeout\": \"15s\", \"enabled\": true}, \
                  \"payment_channel_storage_client\": {\"connection_timeout\": \"5s\", \"request_timeout\": \
                  \"3s\", \"endpoints\": [\"http://127.0.0.1:2379\"]}}";
    let metadata = "{\"org_name\": \"o\", \"org_id\": \"o\", \"groups\": [{\"group_name\": \"default_group\", \
                    \"group_id\": \"g\", \"payment\": {\"payment_channel_storage_type\": \"etcd\", \
                    \"payment_channel_storage_client\": {\"connection_timeout\": \"7s\", \"request_timeout\": \"5s\", \
                    \"endpoints\": [\"http://127.0.0.1:2379\"]}}}]}";
    let seed =
        |name: &str, selector: u8, text: &str| (name.to_owned(), [&[selector], text.as_bytes()].concat());
    vec![
        seed("url", 0, "http://127.0.0.1:2379"),
        seed("url-ipv6", 0, "https://[::1]:2379/"),
        seed("url-unix", 0, "unix:///run/m1.sock"),
        seed("initial-cluster", 1, "m1=http://127.0.0.1:2380,m2=http://h:2381,m2=http://[::1]:2382"),
        seed("daemon", 2, config),
        seed("daemon-metadata", 2, &format!("{{}}\n{metadata}")),
        seed(
            "server-arguments",
            3,
            "--name\nm1\n-listen-peer-urls=http://127.0.0.1:2380\n--initial-advertise-peer-urls\n\
             http://127.0.0.1:2380\n--initial-cluster=m1=http://127.0.0.1:2380,m2=http://h:2381\n\
             --heartbeat-interval=0x32\n--auto-compaction-retention=1h30m\n--pre-vote=false\n--max-wals=3",
        ),
        seed(
            "server-variables",
            4,
            "ETCD_NAME=m1\nETCD_QUOTA_BACKEND_BYTES=-1\nETCD_NO_SUCH=1\nQUORATE_PROMOTE_LEARNERS=true\n\
             ETCD_GRPC_KEEPALIVE_INTERVAL=1.5s",
        ),
        seed(
            "server-yaml",
            5,
            "name: 'a'\ndata-dir:\nheartbeat-interval: 50\nlisten-client-urls: [http://127.0.0.1:1, \
             http://127.0.0.1:2]\nadvertise-client-urls: http://h:1\npre-vote: false\nlog-outputs: [stderr]\n\
             grpc-keepalive-interval: 100000000\nclient-transport-security:\n  auto-tls: false\n",
        ),
        seed(
            "etcd2-arguments",
            6,
            "-name=m1\n-peer-addr\n127.0.0.1:7001\n-addr=127.0.0.1:4001\n-peers=h:1,h:2\n-s\nh:7001\n-snapshot\n\
             -cluster-active-size=3\n-retry-interval=0.5",
        ),
        seed("etcd2-variables", 7, "ETCD_ADDR=127.0.0.1:4001\nETCD_VERBOSE=no\nETCD_CORS=http://a,http://b"),
        seed(
            "etcd2-toml",
            8,
            "name = 'm1'\naddr = '127.0.0.1:4001'\npeers = ['h:1', 'h:2']\nsnapshot_count = 100\n[peer]\n\
             addr = '127.0.0.1:7001'\nheartbeat_interval = 50\n[cluster]\nactive_size = 9\nremove_delay = 1800.5\n",
        ),
        seed(
            "balsa-variables",
            9,
            "HTTP_SERVER_PORT=8000\nRAFT_SERVER_PORT=9000\nRAFT_NODE_ID=n1\nRAFT_VOLUME_DIR=n1\n\
             RAFT_BIND_ADDR=0.0.0.0\nRAFT_ADVERTISE_ADDR=n1.example\nRAFT_JOIN=h:1,[::1]:2\nLOG_LEVEL=warn",
        ),
    ]
}
