//! What a server of Colonies is started with: the flags of `colonies server start`, and the environment.

use std::path::{Path, PathBuf};

use quorate_member::InitialState;
use quorate_tls::Settings as TlsSettings;

use crate::server::Settings;
use crate::{Nonces, ServerPorts, Terms};

/// The flags as they were given.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Flags {
    pub port: Option<u16>,
    pub relay_port: u16,
    pub name: String,
    pub host: String,
    pub client_port: u16,
    pub peer_port: u16,
    pub initial_cluster: Vec<String>,
    /// The server was added to a cluster that runs.
    pub joins: bool,
    pub force_new_cluster: bool,
    pub give_up_data: bool,
    pub data_dir: Option<PathBuf>,
    pub insecure: bool,
    pub tls_cert: Option<PathBuf>,
    pub tls_key: Option<PathBuf>,
    /// Certificate, key and CA of the ports for etcd's clients and for the other servers.
    pub etcd_tls: [Option<PathBuf>; 3],
    /// `None`: where the cluster has it already.
    pub store: Option<Store>,
    pub console: Option<String>,
}

/// Where what has ended is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Store {
    Cluster,
    Postgres,
}

const DATA_DIR_DEFAULT: &str = "/tmp/colonies/prod/etcd";
const PORT_DEFAULT: u16 = 50080;
const BACKLOG_DEFAULT: u32 = 5_000_000;
/// All that is known of a process has to fit into one record, with what others hand on to it.
const REQUEST_BYTES: std::ops::RangeInclusive<usize> = 64 << 10..=32 << 20;

/// What is said at the start, and why it may matter.
#[derive(Clone, Debug)]
pub struct Start {
    pub settings: Settings,
    pub notes: Vec<String>,
}

/// Reads flags and variables; or says what is wrong with them.
pub fn read(flags: &Flags, variable: &dyn Fn(&str) -> Option<String>) -> Result<Start, String> {
    let given = |name: &str| variable(name).filter(|text| !text.is_empty());
    let mut notes = Vec::new();
    let data_dir = flags.data_dir.clone().unwrap_or_else(|| {
        notes.push(format!("--etcddatadir is not given: data is kept in {DATA_DIR_DEFAULT}"));
        DATA_DIR_DEFAULT.into()
    });
    let mut settings = Settings::new(&flags.name, Path::new(&data_dir).join(format!("{}.etcd", flags.name)));
    let port = match flags.port {
        Some(port) => Some(port),
        None => number(&given, "COLONIES_SERVER_HTTP_PORT")?,
    };
    settings.api_host = "0.0.0.0".to_owned();
    settings.api_port = port.unwrap_or(PORT_DEFAULT);
    settings.host.clone_from(&flags.host);
    settings.client_port = flags.client_port;
    settings.peer_port = flags.peer_port;
    settings.servers = flags.initial_cluster.iter().map(|text| server(text)).collect::<Result<_, _>>()?;
    if settings.servers.is_empty() {
        settings.servers.push(ServerPorts {
            name: flags.name.clone(),
            host: if flags.host == "0.0.0.0" { "localhost".to_owned() } else { flags.host.clone() },
            api: settings.api_port,
            peer: flags.peer_port,
            relay: flags.relay_port,
        });
    } else if !settings.servers.iter().any(|server| server.name == flags.name) {
        return Err(format!("--initial-cluster does not name this server, --etcdname {}", flags.name));
    }
    settings.initial_state = if flags.joins { InitialState::Existing } else { InitialState::New };
    settings.force_new_cluster = flags.force_new_cluster;
    settings.give_up_data = flags.give_up_data;
    settings.tls = tls(flags, &given)?;
    settings.etcd_tls = etcd_tls(flags)?;
    settings.nonces = match given("COLONIES_NONCES").as_deref() {
        None | Some("optional") => Nonces::Optional,
        Some("admin") => Nonces::Admin,
        Some("all") => Nonces::All,
        Some(other) => return Err(format!("COLONIES_NONCES: {other:?} is none of optional, admin, all")),
    };
    settings.console = flags.console.clone().unwrap_or_default();
    settings.timezone = given("TZ").unwrap_or_default();
    settings.terms = terms(flags, &given)?;
    if let Some(bytes) = number(&given, "COLONIES_REQUEST_BYTES")? {
        if !REQUEST_BYTES.contains(&bytes) {
            return Err(format!(
                "COLONIES_REQUEST_BYTES: from {} to {}",
                REQUEST_BYTES.start(),
                REQUEST_BYTES.end()
            ));
        }
        settings.request_bytes_max = bytes;
    }
    if given("COLONIES_DB_HOST").is_some() && flags.store != Some(Store::Postgres) {
        notes.push(
            "COLONIES_DB_...: no database is needed, and none is used without --store postgres".to_owned(),
        );
    }
    Ok(Start { settings, notes })
}

fn terms(flags: &Flags, given: Given<'_>) -> Result<Terms, String> {
    let mut terms = Terms { server_id: given("COLONIES_SERVER_ID"), ..Terms::default() };
    terms.may_reregister = flag(given, "COLONIES_ALLOW_EXECUTOR_REREGISTER")?;
    if let Some(secs) = number(given, "COLONIES_STALE_EXECUTOR_DURATION")? {
        terms.stale_after_secs = secs;
    }
    if flag(given, "COLONIES_RETENTION")? {
        terms.retention_secs = number(given, "COLONIES_RETENTION_POLICY")?.unwrap_or(0);
    }
    if let Some(kept) = number(given, "COLONIES_RETENTION_PROCESSES")? {
        terms.closed_max = kept;
    }
    if let Some(open) = number(given, "COLONIES_OPEN_PROCESSES")? {
        terms.open_max = open;
    }
    terms.logs_max = number(given, "COLONIES_RETENTION_LOGS")?.unwrap_or(terms.logs_max);
    terms.history_bytes_max = number(given, "COLONIES_RETENTION_BYTES")?.unwrap_or(0);
    terms.lease_secs = number(given, "COLONIES_EXECUTOR_LEASE")?.unwrap_or(terms.lease_secs);
    let backlog =
        number(given, "COLONIES_HISTORY_BACKLOG")?.map_or(BACKLOG_DEFAULT, std::num::NonZeroU32::get);
    terms.backlog_max = flags.store.map(|store| if store == Store::Postgres { backlog } else { 0 });
    Ok(terms)
}

type Given<'a> = &'a dyn Fn(&str) -> Option<String>;

fn number<T: std::str::FromStr>(given: Given<'_>, name: &str) -> Result<Option<T>, String> {
    let parse = |text: String| {
        text.parse().map_err(|_| format!("{name}: {text:?} is no number that is possible here"))
    };
    given(name).map(parse).transpose()
}

fn flag(given: Given<'_>, name: &str) -> Result<bool, String> {
    match given(name).as_deref() {
        None | Some("false") => Ok(false),
        Some("true") => Ok(true),
        Some(other) => Err(format!("{name}: {other:?} is neither true nor false")),
    }
}

/// `name=host:peerport:relayport:apiport`.
fn server(text: &str) -> Result<ServerPorts, String> {
    let wrong = || {
        format!(
            "--initial-cluster: {text:?} is no NAME=HOST:ETCDPEERPORT:RELAYPORT:APIPORT, such as \
             server1=localhost:24100:25100:50080"
        )
    };
    let (name, address) = text.split_once('=').ok_or_else(wrong)?;
    let mut parts = address.rsplitn(4, ':');
    let mut port = || parts.next()?.parse::<u16>().ok();
    let (api, relay, peer) =
        (port().ok_or_else(wrong)?, port().ok_or_else(wrong)?, port().ok_or_else(wrong)?);
    let host = parts.next().filter(|host| !host.is_empty() && !name.is_empty()).ok_or_else(wrong)?;
    Ok(ServerPorts { name: name.to_owned(), host: host.to_owned(), api, peer, relay })
}

fn tls(flags: &Flags, given: Given<'_>) -> Result<TlsSettings, String> {
    let insecure = match given("COLONIES_TLS") {
        Some(_) => !flag(given, "COLONIES_TLS")?,
        None => flags.insecure,
    };
    if insecure {
        return Ok(TlsSettings::default());
    }
    let file = |flag: &Option<PathBuf>, names: [&str; 2]| {
        flag.clone().or_else(|| names.into_iter().find_map(given).map(PathBuf::from))
    };
    let cert_file = file(&flags.tls_cert, ["COLONIES_SERVER_HTTP_TLS_CERT", "COLONIES_TLSCERT"]);
    let key_file = file(&flags.tls_key, ["COLONIES_SERVER_HTTP_TLS_KEY", "COLONIES_TLSKEY"]);
    if cert_file.is_none() || key_file.is_none() {
        return Err("TLS needs --tlscert and --tlskey; without TLS, say --insecure".to_owned());
    }
    Ok(TlsSettings { cert_file, key_file, ..TlsSettings::default() })
}

fn etcd_tls(flags: &Flags) -> Result<TlsSettings, String> {
    match flags.etcd_tls.clone() {
        [None, None, None] => Ok(TlsSettings::default()),
        [cert_file @ Some(_), key_file @ Some(_), trusted_ca_file @ Some(_)] => Ok(TlsSettings {
            cert_file,
            key_file,
            trusted_ca_file,
            client_cert_auth: true,
            ..TlsSettings::default()
        }),
        _ => Err("--etcdtlscert, --etcdtlskey and --etcdtlsca are given all three, or not at all".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn flags() -> Flags {
        let cluster = "server1=localhost:24100:25100:50080,server2=[::1]:24101:25101:50081";
        Flags {
            port: Some(50080),
            name: "server1".to_owned(),
            host: "localhost".to_owned(),
            client_port: 23100,
            peer_port: 24100,
            initial_cluster: cluster.split(',').map(str::to_owned).collect(),
            data_dir: Some("/d".into()),
            insecure: true,
            ..Flags::default()
        }
    }

    #[test]
    fn servers_share_a_folder_and_have_one_each_in_it() {
        let Start { settings, notes } = read(&flags(), &|_| None).expect("fine");
        assert_eq!(settings.data_dir, Path::new("/d/server1.etcd"));
        assert_eq!(notes, Vec::<String>::new());
        let second = &settings.servers[1];
        assert_eq!(
            (second.host.as_str(), second.peer, second.relay, second.api),
            ("[::1]", 24101, 25101, 50081)
        );
        settings.check().expect("can be started");
    }

    #[test]
    fn what_is_wrong_is_named() {
        let refused = |change: &dyn Fn(&mut Flags), variable: &dyn Fn(&str) -> Option<String>| {
            let mut flags = flags();
            change(&mut flags);
            read(&flags, variable).expect_err("refused")
        };
        let none = |_: &str| None;
        assert!(
            refused(&|flags| flags.initial_cluster[0] = "server1=localhost:24100".to_owned(), &none)
                .contains("server1=localhost:24100")
        );
        assert!(refused(&|flags| flags.name = "x".to_owned(), &none).contains("--etcdname x"));
        assert!(refused(&|flags| flags.insecure = false, &none).contains("--tlscert"));
        assert!(refused(&|flags| flags.etcd_tls[0] = Some("c".into()), &none).contains("--etcdtlsca"));
        let wrong = |name: &str| (name == "COLONIES_RETENTION").then(|| "maybe".to_owned());
        assert!(refused(&|_| (), &wrong).starts_with("COLONIES_RETENTION: "));
    }

    #[test]
    fn a_database_is_no_longer_asked_for() {
        let variable = |name: &str| (name == "COLONIES_DB_HOST").then(|| "localhost".to_owned());
        let start = read(&flags(), &variable).expect("fine");
        assert!(start.notes[0].contains("no database is needed"));
    }
}
