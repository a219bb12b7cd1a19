//! Builds the settings of a Colonies server from the flags of `colonies server start` and the environment.

use std::path::{Path, PathBuf};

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

const DATA_DIR_DEFAULT: &str = "/tmp/colonies/prod/etcd";
const PORT_DEFAULT: u16 = 50080;
const BACKLOG_DEFAULT: u32 = 5_000_000;
/// The allowed range of the request size limit. A process's complete state must fit in one record, including
/// the input that other processes pass to it.
const REQUEST_BYTES: std::ops::RangeInclusive<usize> = 64 << 10..=32 << 20;

/// The settings to start with, and notes to log at startup.
#[derive(Clone, Debug)]
pub struct ColoniesStartup {
    pub settings: Settings,
    pub notes: Vec<String>,
}

/// Reads the flags and variables. On failure, returns a message that describes the first error.
pub fn read(
    flags: &ServerStartFlags,
    variable: &dyn Fn(&str) -> Option<String>,
) -> Result<ColoniesStartup, String> {
    let lookup = |name: &str| variable(name).filter(|text| !text.is_empty());
    let mut notes = Vec::new();
    let data_dir = flags.data_dir.clone().unwrap_or_else(|| {
        notes.push(format!("--etcddatadir is not set; storing data in {DATA_DIR_DEFAULT}"));
        DATA_DIR_DEFAULT.into()
    });
    let mut settings = Settings::new(&flags.name, Path::new(&data_dir).join(format!("{}.etcd", flags.name)));
    let port = match flags.port {
        Some(port) => Some(port),
        None => number(&lookup, "COLONIES_SERVER_HTTP_PORT")?,
    };
    settings.api_host = "0.0.0.0".to_owned();
    settings.api_port = port.unwrap_or(PORT_DEFAULT);
    settings.host.clone_from(&flags.host);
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
    settings.tls = tls(flags, &lookup)?;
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
    if let Some(bytes) = number(&lookup, "COLONIES_REQUEST_BYTES")? {
        if !REQUEST_BYTES.contains(&bytes) {
            return Err(format!(
                "COLONIES_REQUEST_BYTES: must be between {} and {}",
                REQUEST_BYTES.start(),
                REQUEST_BYTES.end()
            ));
        }
        settings.request_bytes_max = bytes;
    }
    read_response_budget(&lookup, &mut settings)?;
    if lookup("COLONIES_DB_HOST").is_some() && flags.store != Some(HistoryStore::Postgres) {
        notes.push(
            "COLONIES_DB_...: ignored without --store postgres, because no database is needed".to_owned(),
        );
    }
    Ok(ColoniesStartup { settings, notes })
}

fn read_response_budget(lookup: EnvLookup<'_>, settings: &mut Settings) -> Result<(), String> {
    let Some(bytes) = number::<usize>(lookup, "COLONIES_RESPONSE_BYTES")? else { return Ok(()) };
    // The response to the largest request must fit.
    let bytes_min = 8 * settings.request_bytes_max;
    if bytes < bytes_min {
        return Err(format!(
            "COLONIES_RESPONSE_BYTES: must be at least {bytes_min}, eight times the request size limit"
        ));
    }
    settings.response_bytes_max = bytes;
    Ok(())
}

fn read_policy(flags: &ServerStartFlags, lookup: EnvLookup<'_>) -> Result<ClusterSettings, String> {
    let mut policy =
        ClusterSettings { server_id: lookup("COLONIES_SERVER_ID"), ..ClusterSettings::default() };
    policy.may_reregister = flag(lookup, "COLONIES_ALLOW_EXECUTOR_REREGISTER")?;
    if let Some(secs) = number(lookup, "COLONIES_STALE_EXECUTOR_DURATION")? {
        policy.stale_after_secs = secs;
    }
    if flag(lookup, "COLONIES_RETENTION")? {
        policy.retention_secs = number(lookup, "COLONIES_RETENTION_POLICY")?.unwrap_or(0);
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

fn flag(lookup: EnvLookup<'_>, name: &str) -> Result<bool, String> {
    match lookup(name).as_deref() {
        None | Some("false") => Ok(false),
        Some("true") => Ok(true),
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

fn tls(flags: &ServerStartFlags, lookup: EnvLookup<'_>) -> Result<TlsSettings, String> {
    let insecure = match lookup("COLONIES_TLS") {
        Some(_) => !flag(lookup, "COLONIES_TLS")?,
        None => flags.insecure,
    };
    if insecure {
        return Ok(TlsSettings::default());
    }
    let file = |flag: &Option<PathBuf>, names: [&str; 2]| {
        flag.clone().or_else(|| names.into_iter().find_map(lookup).map(PathBuf::from))
    };
    let cert_file = file(&flags.tls_cert, ["COLONIES_SERVER_HTTP_TLS_CERT", "COLONIES_TLSCERT"]);
    let key_file = file(&flags.tls_key, ["COLONIES_SERVER_HTTP_TLS_KEY", "COLONIES_TLSKEY"]);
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
        let ColoniesStartup { settings, notes } = read(&flags(), &|_| None).expect("the flags are valid");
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
        let invalid_variable = |name: &str| (name == "COLONIES_RETENTION").then(|| "maybe".to_owned());
        assert!(error_for(&|_| (), &invalid_variable).starts_with("COLONIES_RETENTION: "));
    }

    #[test]
    fn database_variables_are_ignored_with_a_note() {
        let variable = |name: &str| (name == "COLONIES_DB_HOST").then(|| "localhost".to_owned());
        let start = read(&flags(), &variable).expect("the flags are valid");
        assert!(start.notes[0].contains("no database is needed"));
    }
}
