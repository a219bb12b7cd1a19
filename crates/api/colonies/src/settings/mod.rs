//! Builds the settings of a Colonies server from the flags of `colonies server start` and the environment.

mod data_dir;
mod unused;

use std::net::IpAddr;
use std::path::PathBuf;

use quorate_member::InitialState;
use quorate_tls::TlsSettings;

use crate::server::Settings;
use crate::{ClusterSettings, NoncePolicy, ServerPorts};

/// The flags of `colonies server start`, before validation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServerStartFlags {
    pub port: Option<u16>,
    pub relay_port: u16,
    pub name: String,
    pub host: String,
    pub client_port: u16,
    pub peer_port: u16,
    pub initial_cluster: Vec<String>,
    /// Whether the server has been added to a running cluster.
    pub joins: bool,
    pub force_new_cluster: bool,
    pub discard_data: bool,
    pub data_dir: Option<PathBuf>,
    pub insecure: bool,
    pub tls_cert: Option<PathBuf>,
    pub tls_key: Option<PathBuf>,
    /// The certificate, key and CA for the etcd client port and the peer port.
    pub etcd_tls: [Option<PathBuf>; 3],
    /// Where finished processes are stored. `None` keeps the cluster's current setting.
    pub store: Option<HistoryStore>,
    pub console: Option<String>,
}

/// The storage for finished processes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HistoryStore {
    Cluster,
    Postgres,
}

const PORT_DEFAULT: u16 = 50080;
const BACKLOG_DEFAULT: u32 = 5_000_000;
/// The allowed range of the request size limit. A process's complete state must fit in one record, including
/// the input that other processes pass to it.
const REQUEST_BYTES: std::ops::RangeInclusive<usize> = 64 << 10..=32 << 20;

/// The settings to start with, and the messages to log at startup.
#[derive(Clone, Debug)]
pub struct ColoniesStartup {
    pub settings: Settings,
    pub notes: Vec<String>,
    /// Settings that put data at risk, or that do not have the effect which the operator may expect.
    pub warnings: Vec<String>,
}

/// Reads the flags and variables. On failure, returns a message that describes the first error.
pub fn read(
    flags: &ServerStartFlags,
    variable: &dyn Fn(&str) -> Option<String>,
) -> Result<ColoniesStartup, String> {
    let lookup = |name: &str| variable(name).filter(|text| !text.is_empty());
    let (mut notes, mut warnings) = (Vec::new(), Vec::new());
    let mut settings = Settings::new(&flags.name, read_data_dir(flags, &lookup, &mut warnings)?);
    settings.api_host = read_api_host(&lookup, &mut warnings);
    settings.api_port = read_api_port(flags, &lookup)?;
    settings.host = listen_host(&flags.host, &mut notes);
    settings.client_port = flags.client_port;
    settings.peer_port = flags.peer_port;
    settings.servers =
        flags.initial_cluster.iter().map(|text| parse_server(text)).collect::<Result<_, _>>()?;
    if settings.servers.is_empty() {
        settings.servers.push(ServerPorts {
            name: flags.name.clone(),
            host: if flags.host == "0.0.0.0" { "localhost".to_owned() } else { flags.host.clone() },
            api: settings.api_port,
            peer: flags.peer_port,
            relay: flags.relay_port,
        });
    } else if !settings.servers.iter().any(|server| server.name == flags.name) {
        return Err(format!("--initial-cluster does not list this server (--etcdname {})", flags.name));
    }
    settings.initial_state = if flags.joins { InitialState::Existing } else { InitialState::New };
    settings.force_new_cluster = flags.force_new_cluster;
    settings.discard_data = flags.discard_data;
    settings.tls = tls(flags, &lookup, &mut warnings)?;
    settings.etcd_tls = etcd_tls(flags)?;
    settings.nonces = match lookup("COLONIES_NONCES").as_deref() {
        None | Some("optional") => NoncePolicy::Optional,
        Some("admin") => NoncePolicy::Admin,
        Some("all") => NoncePolicy::All,
        Some(other) => return Err(format!("COLONIES_NONCES: {other:?} is not one of optional, admin, all")),
    };
    settings.console = flags.console.clone().unwrap_or_default();
    settings.timezone = lookup("TZ").unwrap_or_default();
    settings.policy = read_policy(flags, &lookup)?;
    settings.policy.retention_secs = read_retention_secs(&lookup, &mut warnings)?;
    read_size_limits(&lookup, &mut settings)?;
    let mut startup = ColoniesStartup { settings, notes, warnings };
    unused::report(flags, &lookup, &mut startup);
    Ok(startup)
}

/// Returns this server's own subdirectory of `--etcddatadir`.
fn read_data_dir(
    flags: &ServerStartFlags,
    lookup: EnvLookup<'_>,
    warnings: &mut Vec<String>,
) -> Result<PathBuf, String> {
    let dir = flags.data_dir.clone().unwrap_or_else(|| {
        let dir = data_dir::default_dir(lookup);
        warnings.push(format!("--etcddatadir is not set; storing all data in {}", dir.display()));
        dir
    });
    data_dir::check_chart_hook(&dir, lookup)?;
    warnings.extend(data_dir::temporary_location_warning(&dir, lookup));
    Ok(data_dir::server_dir(dir, &flags.name))
}

/// Returns the address on which to listen for `--etcdhost`. A host name tells the others where to connect, but
/// may resolve to a loopback address here, or not at all while a pod starts.
fn listen_host(host: &str, notes: &mut Vec<String>) -> String {
    if host == "localhost" || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok() {
        return host.to_owned();
    }
    notes.push(format!("--etcdhost {host} is a host name; listening on all addresses, as Colonies does"));
    "0.0.0.0".to_owned()
}

fn read_api_host(lookup: EnvLookup<'_>, warnings: &mut Vec<String>) -> String {
    match lookup("COLONIES_SERVER_HTTP_HOST").map(|host| host.parse::<IpAddr>().map_err(|_| host)) {
        Some(Ok(IpAddr::V4(address))) => return address.to_string(),
        Some(Ok(IpAddr::V6(address))) => return format!("[{address}]"),
        // Clients that share the environment use the name to find the server, so it may not be a local one.
        Some(Err(name)) => warnings.push(format!(
            "COLONIES_SERVER_HTTP_HOST: {name:?} is not an IP address; the API listens on all addresses"
        )),
        None => {}
    }
    "0.0.0.0".to_owned()
}

fn read_api_port(flags: &ServerStartFlags, lookup: EnvLookup<'_>) -> Result<u16, String> {
    let name =
        ["COLONIES_SERVER_HTTP_PORT", "COLONIES_SERVER_PORT"].into_iter().find(|name| lookup(name).is_some());
    match (flags.port, name) {
        (Some(port), _) => Ok(port),
        (None, Some(name)) => Ok(number(lookup, name)?.unwrap_or(PORT_DEFAULT)),
        (None, None) => Ok(PORT_DEFAULT),
    }
}

/// As in Colonies, only the exact value `true` enables the removal of data.
fn read_retention_secs(lookup: EnvLookup<'_>, warnings: &mut Vec<String>) -> Result<u32, String> {
    let problem = match lookup("COLONIES_RETENTION").as_deref() {
        None | Some("false") => return Ok(0),
        Some("true") => match number::<u64>(lookup, "COLONIES_RETENTION_POLICY")? {
            Some(secs @ 1..) => return Ok(u32::try_from(secs).unwrap_or(u32::MAX)),
            _ => "COLONIES_RETENTION_POLICY is not a positive number of seconds".to_owned(),
        },
        Some(other) => format!("COLONIES_RETENTION: {other:?} is neither true nor false"),
    };
    warnings.push(format!("{problem}; nothing is removed because of its age"));
    Ok(0)
}

/// Reads the limits on requests and responses. The response to the largest request must fit.
fn read_size_limits(lookup: EnvLookup<'_>, settings: &mut Settings) -> Result<(), String> {
    settings.response_bytes_max =
        number(lookup, "COLONIES_RESPONSE_BYTES")?.unwrap_or(settings.response_bytes_max);
    let fitting = (settings.response_bytes_max / 8).clamp(*REQUEST_BYTES.start(), settings.request_bytes_max);
    settings.request_bytes_max = number(lookup, "COLONIES_REQUEST_BYTES")?.unwrap_or(fitting);
    if !REQUEST_BYTES.contains(&settings.request_bytes_max) {
        return Err(format!(
            "COLONIES_REQUEST_BYTES: must be between {} and {}",
            REQUEST_BYTES.start(),
            REQUEST_BYTES.end()
        ));
    }
    let bytes_min = 8 * settings.request_bytes_max;
    if settings.response_bytes_max < bytes_min {
        return Err(format!(
            "COLONIES_RESPONSE_BYTES: must be at least {bytes_min}, eight times the request size limit"
        ));
    }
    Ok(())
}

fn read_policy(flags: &ServerStartFlags, lookup: EnvLookup<'_>) -> Result<ClusterSettings, String> {
    let mut policy =
        ClusterSettings { server_id: lookup("COLONIES_SERVER_ID"), ..ClusterSettings::default() };
    policy.may_reregister = flag(lookup, "COLONIES_ALLOW_EXECUTOR_REREGISTER")?;
    if let Some(secs) = number(lookup, "COLONIES_STALE_EXECUTOR_DURATION")? {
        policy.stale_after_secs = secs;
    }

    if let Some(closed_max) = number(lookup, "COLONIES_RETENTION_PROCESSES")? {
        policy.closed_max = closed_max;
    }
    if let Some(open) = number(lookup, "COLONIES_OPEN_PROCESSES")? {
        policy.open_max = open;
    }
    if let Some(objects) = number(lookup, "COLONIES_OBJECTS")? {
        policy.objects_max = objects;
    }
    policy.memory_bytes_max = number(lookup, "COLONIES_MEMORY_BYTES")?.unwrap_or(policy.memory_bytes_max);
    policy.logs_max = number(lookup, "COLONIES_RETENTION_LOGS")?.unwrap_or(policy.logs_max);
    policy.history_bytes_max = number(lookup, "COLONIES_RETENTION_BYTES")?.unwrap_or(0);
    policy.lease_secs = number(lookup, "COLONIES_EXECUTOR_LEASE")?.unwrap_or(policy.lease_secs);
    let backlog =
        number(lookup, "COLONIES_HISTORY_BACKLOG")?.map_or(BACKLOG_DEFAULT, std::num::NonZeroU32::get);
    policy.backlog_max = flags.store.map(|store| if store == HistoryStore::Postgres { backlog } else { 0 });
    Ok(policy)
}

type EnvLookup<'a> = &'a dyn Fn(&str) -> Option<String>;

fn number<T: std::str::FromStr>(lookup: EnvLookup<'_>, name: &str) -> Result<Option<T>, String> {
    let parse = |text: String| {
        text.parse().map_err(|_| format!("{name}: {text:?} is not a number in the allowed range"))
    };
    lookup(name).map(parse).transpose()
}

/// Reads a boolean in any of the spellings that Go accepts.
fn flag(lookup: EnvLookup<'_>, name: &str) -> Result<bool, String> {
    match lookup(name).as_deref() {
        None | Some("false" | "False" | "FALSE" | "f" | "F" | "0") => Ok(false),
        Some("true" | "True" | "TRUE" | "t" | "T" | "1") => Ok(true),
        Some(other) => Err(format!("{name}: {other:?} is neither true nor false")),
    }
}

/// Parses `name=host:peerport:relayport:apiport`.
pub fn parse_server(text: &str) -> Result<ServerPorts, String> {
    let malformed = || {
        format!(
            "--initial-cluster: {text:?} must have the form NAME=HOST:ETCDPEERPORT:RELAYPORT:APIPORT, \
             such as server1=localhost:24100:25100:50080"
        )
    };
    let (name, address) = text.split_once('=').ok_or_else(malformed)?;
    let mut parts = address.rsplitn(4, ':');
    let mut port = || parts.next()?.parse::<u16>().ok();
    let (api, relay, peer) =
        (port().ok_or_else(malformed)?, port().ok_or_else(malformed)?, port().ok_or_else(malformed)?);
    let host = parts.next().filter(|host| !host.is_empty() && !name.is_empty()).ok_or_else(malformed)?;
    Ok(ServerPorts { name: name.to_owned(), host: host.to_owned(), api, peer, relay })
}

/// Returns whether the API uses TLS. Fails if one variable asks for it and another setting turns it off.
fn is_tls_enabled(flags: &ServerStartFlags, lookup: EnvLookup<'_>) -> Result<bool, String> {
    // Colonies' documentation names the other two variables, but its server reads only the first.
    let names = ["COLONIES_TLS", "COLONIES_SERVER_HTTP_TLS", "COLONIES_SERVER_TLS"];
    let is_enabled = match names.into_iter().find(|name| lookup(name).is_some()) {
        Some(name @ "COLONIES_TLS") => flag(lookup, name)?,
        Some(name) => !flags.insecure && (flags.tls_cert.is_some() || flag(lookup, name)?),
        None => !flags.insecure,
    };
    for name in names {
        if flag(lookup, name)? && !is_enabled {
            return Err(format!(
                "{name} asks for TLS, but --insecure or another variable turns it off; remove one of them"
            ));
        }
    }
    Ok(is_enabled)
}

fn tls(
    flags: &ServerStartFlags,
    lookup: EnvLookup<'_>,
    warnings: &mut Vec<String>,
) -> Result<TlsSettings, String> {
    if !is_tls_enabled(flags, lookup)? {
        if flags.tls_cert.is_some() {
            warnings
                .push("--tlscert has no effect, because --insecure or COLONIES_TLS turns TLS off".to_owned());
        }
        return Ok(TlsSettings::default());
    }
    let file = |flag: &Option<PathBuf>, names: [&str; 2]| {
        flag.clone().or_else(|| names.into_iter().find_map(lookup).map(PathBuf::from))
    };
    let cert_file = file(&flags.tls_cert, ["COLONIES_TLSCERT", "COLONIES_SERVER_HTTP_TLS_CERT"]);
    let key_file = file(&flags.tls_key, ["COLONIES_TLSKEY", "COLONIES_SERVER_HTTP_TLS_KEY"]);
    if cert_file.is_none() || key_file.is_none() {
        return Err("TLS needs --tlscert and --tlskey; to run without TLS, pass --insecure".to_owned());
    }
    Ok(TlsSettings { cert_file, key_file, ..TlsSettings::default() })
}

fn etcd_tls(flags: &ServerStartFlags) -> Result<TlsSettings, String> {
    match flags.etcd_tls.clone() {
        [None, None, None] => Ok(TlsSettings::default()),
        [cert_file @ Some(_), key_file @ Some(_), trusted_ca_file @ Some(_)] => Ok(TlsSettings {
            cert_file,
            key_file,
            trusted_ca_file,
            client_cert_auth: true,
            ..TlsSettings::default()
        }),
        _ => Err("--etcdtlscert, --etcdtlskey and --etcdtlsca must be set together".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    fn flags() -> ServerStartFlags {
        let cluster = "server1=localhost:24100:25100:50080,server2=[::1]:24101:25101:50081";
        ServerStartFlags {
            port: Some(50080),
            name: "server1".to_owned(),
            host: "localhost".to_owned(),
            client_port: 23100,
            peer_port: 24100,
            initial_cluster: cluster.split(',').map(str::to_owned).collect(),
            data_dir: Some("/d".into()),
            insecure: true,
            ..ServerStartFlags::default()
        }
    }

    #[test]
    fn each_server_gets_its_own_subdirectory() {
        let ColoniesStartup { settings, notes, .. } = read(&flags(), &|_| None).expect("the flags are valid");
        assert_eq!(settings.data_dir, Path::new("/d/server1.etcd"));
        assert_eq!(notes, Vec::<String>::new());
        let second = &settings.servers[1];
        assert_eq!(
            (second.host.as_str(), second.peer, second.relay, second.api),
            ("[::1]", 24101, 25101, 50081)
        );
        settings.check().expect("the settings are valid");
    }

    #[test]
    fn error_names_the_invalid_setting() {
        let error_for = |change: &dyn Fn(&mut ServerStartFlags),
                         variable: &dyn Fn(&str) -> Option<String>| {
            let mut flags = flags();
            change(&mut flags);
            read(&flags, variable).expect_err("the invalid setting is rejected")
        };
        let none = |_: &str| None;
        assert!(
            error_for(&|flags| flags.initial_cluster[0] = "server1=localhost:24100".to_owned(), &none)
                .contains("server1=localhost:24100")
        );
        assert!(error_for(&|flags| flags.name = "x".to_owned(), &none).contains("--etcdname x"));
        assert!(error_for(&|flags| flags.insecure = false, &none).contains("--tlscert"));
        assert!(error_for(&|flags| flags.etcd_tls[0] = Some("c".into()), &none).contains("--etcdtlsca"));
        let invalid_variable = |name: &str| (name == "COLONIES_TLS").then(|| "maybe".to_owned());
        assert!(error_for(&|_| (), &invalid_variable).starts_with("COLONIES_TLS: "));
    }

    /// Reads an environment that is given as `NAME=value` words, without the prefix `COLONIES_`.
    fn read_with(flags: &ServerStartFlags, words: &str) -> Result<ColoniesStartup, String> {
        read(flags, &|name| {
            let name = name.strip_prefix("COLONIES_").unwrap_or(name);
            words
                .split_whitespace()
                .find_map(|word| Some(word.strip_prefix(name)?.strip_prefix('=')?.to_owned()))
        })
    }

    #[test]
    fn helm_chart_starts_only_if_its_hook_is_harmless() {
        let flags = ServerStartFlags {
            port: None,
            insecure: false,
            data_dir: Some("/var/run/etcd".into()),
            host: "colonies-server-0".to_owned(),
            ..flags()
        };
        let chart = "TLS=false SERVER_PORT=80 TLSCERT=/run/secrets/tls/tls.crt TLSKEY=/run/secrets/tls/tls.key \
                     EXCLUSIVE_ASSIGN=false RETENTION=false RETENTION_POLICY=604800 KUBERNETES_SERVICE_HOST=k";
        assert!(read_with(&flags, chart).is_err_and(|error| error.contains("preStop")));
        let startup = read_with(&flags, &format!("{chart} PRESTOP_KEEPS_DATA=true"));
        let settings = startup.expect("the hook is harmless").settings;
        assert_eq!((settings.api_port, settings.policy.retention_secs), (80, 0));
        assert!(!settings.tls.has_certificate());
        settings.check().expect("the settings are valid");
    }

    #[test]
    fn variables_are_honoured() {
        let words = "SERVER_PORT=1 SERVER_HTTP_PORT=2 SERVER_HTTP_HOST=127.0.0.1 ALLOW_EXECUTOR_REREGISTER=1 \
                     RETENTION=true RETENTION_POLICY=9 RESPONSE_BYTES=8388608 SERVER_TLS=false";
        let flags = ServerStartFlags { port: None, insecure: false, ..flags() };
        let settings = read_with(&flags, words).expect("the variables are valid").settings;
        assert_eq!((settings.api_host.as_str(), settings.api_port), ("127.0.0.1", 2));
        assert_eq!((settings.policy.may_reregister, settings.policy.retention_secs), (true, 9));
        assert_eq!(settings.request_bytes_max, 1 << 20);
    }

    #[test]
    fn request_for_tls_is_never_dropped() {
        for words in ["SERVER_HTTP_TLS=true", "SERVER_TLS=true", "TLS=false SERVER_HTTP_TLS=true", "TLS=true"]
        {
            assert!(read_with(&flags(), words).is_err_and(|error| error.contains("TLS")), "{words}");
        }
    }

    #[test]
    fn variables_without_an_effect_are_reported() {
        for word in [
            "CRON_CHECKER_PERIOD=1",
            "GENERATOR_CHECKER_PERIOD=1",
            "EXCLUSIVE_ASSIGN=true",
            "CLEANUP_INTERVAL=1",
            "INITDB=true",
            "DB_TYPE=postgresql",
            "DB_MAX_OPEN_CONNS=1",
            "SERVER_PROFILER=true",
            "SERVER_HTTP_HOST=name",
            "RETENTION=True",
            "RETENTION=true",
        ] {
            let ColoniesStartup { notes, warnings, .. } = read_with(&flags(), word).expect(word);
            let name = word.split('=').next().expect("the word has a name");
            assert!(notes.iter().chain(&warnings).any(|message| message.contains(name)), "{word}");
        }
        let warnings = read_with(&flags(), "DB_HOST=db").expect("the variable is valid").warnings;
        assert!(warnings.iter().any(|warning| warning.contains("quorate migrate colonies")));
    }
}
