//! What a node for clients of Event Store and KurrentDB is started with: the options of all generations of its servers, as flags, as
//! variables, and in a file of YAML.
//!
//! Invariant: a name means the same however it is written (`--int-ip`, `-IntIp`, `EVENTSTORE_INT_IP`, `IntIp:`). A later source wins:
//! the file, the environment, the flags.

mod table;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quorate_server::settings::{Notice, Severity};
use tracing::level_filters::LevelFilter;

use self::table::{Effect, Kind, ROWS, Row};
use crate::server::{Certificates, Network, Seeds, Settings};
use crate::{FirstAccounts, Projections};

/// Files that are read where they are there, and none is named.
pub const SYSTEM_FILES: [&str; 2] = ["/etc/eventstore/eventstore.conf", "/etc/kurrentdb/kurrentdb.conf"];
const PREFIXES: [&str; 2] = ["EVENTSTORE_", "KURRENTDB_"];

/// How names are compared: `--int-ip` is `IntIp` is `INT_IP`.
fn folded(name: &str) -> String {
    name.chars().filter(char::is_ascii_alphanumeric).map(|char| char.to_ascii_lowercase()).collect()
}

fn find(name: &str) -> Option<&'static Row> {
    let name = folded(name);
    ROWS.iter().find(|row| row.names.iter().any(|one| folded(one) == name))
}

/// `IntIp` as a flag: `--int-ip`.
fn flag(name: &str) -> String {
    let mut out = String::from("-");
    for char in name.chars() {
        if char.is_ascii_uppercase() {
            out.push('-');
        }
        out.push(char.to_ascii_lowercase());
    }
    out
}

/// What a command line comes to.
#[derive(Clone, Debug)]
pub enum Command {
    Help,
    Version,
    /// What would be started, for people.
    WhatIf(String),
    Start(Box<Start>),
}

#[derive(Clone, Debug)]
pub struct Start {
    pub settings: Settings,
    pub log_level: LevelFilter,
    pub log_folder: Option<PathBuf>,
    pub notices: Vec<Notice>,
}

/// Reads all sources; or says what is wrong with them. `read_file` gives the text of a file; `None`: it is not there.
pub fn read(
    arguments: &[String],
    variables: impl IntoIterator<Item = (String, String)>,
    read_file: &dyn Fn(&str) -> Result<Option<String>, String>,
) -> Result<Command, String> {
    let (mut flags, mut unknown) = (Vec::new(), Vec::new());
    let mut rest = arguments.iter().peekable();
    while let Some(argument) = rest.next() {
        let body = argument.strip_prefix("--").or_else(|| argument.strip_prefix('-'));
        let Some(body) = body.filter(|body| !body.is_empty()) else {
            return Err(format!("{argument:?} is no option: options begin with --"));
        };
        let (name, inline) = match body.split_once('=') {
            Some((name, value)) => (name, Some(value.to_owned())),
            None => (body, None),
        };
        match folded(name).as_str() {
            "h" | "help" => return Ok(Command::Help),
            "version" => return Ok(Command::Version),
            _ => {}
        }
        let Some(row) = find(name) else {
            unknown.push(argument.clone());
            // Its value, if it has one.
            if inline.is_none() {
                rest.next_if(|next| !next.starts_with('-'));
            }
            continue;
        };
        let value = match inline {
            Some(value) => value,
            None if row.kind == Kind::Bool => {
                rest.next_if(|next| truth(next).is_some()).cloned().unwrap_or_else(|| "true".to_owned())
            }
            None if row.names[0] == "Console" => {
                rest.next_if(|next| !next.starts_with('-')).map_or("true", |next| next).to_owned()
            }
            // Some of these are switches.
            None if matches!(row.effect, Effect::Refused(_)) => {
                rest.next_if(|next| !next.starts_with('-')).cloned().unwrap_or_default()
            }
            None => rest.next().cloned().ok_or_else(|| format!("{argument} needs a value"))?,
        };
        flags.push((argument.split('=').next().unwrap_or(argument).to_owned(), row, value));
    }
    let mut values = Values::default();
    let mut from_environment = Vec::new();
    for (name, value) in variables {
        let upper = name.to_ascii_uppercase();
        let Some(rest) = PREFIXES.iter().find_map(|prefix| upper.strip_prefix(prefix)) else { continue };
        match find(rest).filter(|_| !value.is_empty()) {
            Some(row) => from_environment.push((format!("the variable {name}"), row, value)),
            // The settings of parts that this program does not have have two underscores.
            None if value.is_empty() => {}
            None => values.warn(format!("the variable {name} is not known here")),
        }
    }
    // Each with the name under which it was given: a row has several.
    let given: Vec<_> = from_environment.into_iter().chain(flags).collect();
    let named = given.iter().rfind(|(_, row, _)| row.names[0] == "Config").map(|(_, _, value)| value.clone());
    for path in named.as_deref().into_iter().chain(SYSTEM_FILES.into_iter().filter(|_| named.is_none())) {
        match read_file(path)? {
            Some(text) => values.file(path, &text, &mut unknown)?,
            None if named.is_some() => return Err(format!("the file {path} of --config is not there")),
            None => {}
        }
    }
    for (by, row, value) in given {
        values.set(row, value, &by)?;
    }
    if !unknown.is_empty() {
        let text = format!("options that are not known here: {}", unknown.join(", "));
        if !values.bool("AllowUnknownOptions") {
            return Err(format!("{text}. --allow-unknown-options goes on without them"));
        }
        values.warn(text);
    }
    let start = values.start()?;
    Ok(if values.bool("WhatIf") { Command::WhatIf(values.page()) } else { Command::Start(Box::new(start)) })
}

fn truth(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "on" | "1" | "yes" => Some(true),
        "false" | "off" | "0" | "no" => Some(false),
        _ => None,
    }
}

#[derive(Default)]
struct Values {
    given: BTreeMap<&'static str, String>,
    notices: Vec<Notice>,
}

impl Values {
    fn warn(&mut self, text: String) {
        self.notices.push(Notice { severity: Severity::Warning, text });
    }

    fn set(&mut self, row: &'static Row, value: String, by: &str) -> Result<(), String> {
        let fits = match row.kind {
            Kind::Bool => truth(&value).is_some(),
            Kind::Number => value.trim().parse::<i128>().is_ok(),
            Kind::Text => true,
        };
        if !fits {
            let wanted = if row.kind == Kind::Bool { "true or false" } else { "a number" };
            return Err(format!("{by}: {value:?} is not {wanted}"));
        }
        match row.effect {
            Effect::Used => {
                self.given.insert(row.names[0], value);
            }
            // Switched off, it is as it is.
            _ if truth(&value) == Some(false) => {}
            Effect::Nothing(why) => self.warn(format!("{by} has no effect: {why}")),
            Effect::Refused(why) => return Err(format!("{by}: {why}")),
        }
        Ok(())
    }

    fn file(&mut self, path: &str, text: &str, unknown: &mut Vec<String>) -> Result<(), String> {
        #[derive(serde::Deserialize)]
        #[serde(untagged)]
        enum Value {
            Bool(bool),
            Number(i64),
            Text(String),
            List(Vec<String>),
            Other(serde::de::IgnoredAny),
        }
        if text
            .lines()
            .all(|line| line.trim().is_empty() || line.trim_start().starts_with('#') || line.trim() == "---")
        {
            return Ok(());
        }
        let values: BTreeMap<String, Value> = serde_saphyr::from_str(text)
            .map_err(|error| format!("{path} is no YAML with options: {error}"))?;
        for (name, value) in values {
            let by = format!("{name} in {path}");
            let Some(row) = find(&name) else {
                unknown.push(by);
                continue;
            };
            let value = match value {
                Value::Bool(value) => value.to_string(),
                Value::Number(value) => value.to_string(),
                Value::Text(value) => value,
                Value::List(values) => values.join(","),
                Value::Other(_) => return Err(format!("{by} is neither a word, a number nor a list")),
            };
            self.set(row, value, &by)?;
        }
        Ok(())
    }

    fn text(&self, name: &str) -> &str {
        let default = || ROWS.iter().find(|row| row.names[0] == name).map_or("", |row| row.default);
        self.given.get(name).map_or_else(default, String::as_str).trim()
    }

    /// A path may be written as on Windows.
    fn path(&self, name: &str) -> Option<PathBuf> {
        self.given(name).map(|path| path.replace('\\', "/").into())
    }

    fn given(&self, name: &str) -> Option<String> {
        Some(self.text(name)).filter(|text| !text.is_empty()).map(str::to_owned)
    }

    fn bool(&self, name: &str) -> bool {
        truth(self.text(name)).unwrap_or(false)
    }

    fn number<T: TryFrom<i128>>(&self, name: &str) -> Result<Option<T>, String> {
        let Some(text) = self.given(name) else { return Ok(None) };
        let number = text.parse::<i128>().ok().and_then(|number| T::try_from(number).ok());
        let how = if text.starts_with('-') { "small" } else { "large" };
        number.map(Some).ok_or_else(|| format!("{}: {text} is too {how}", flag(name)))
    }

    fn projections(&self) -> Result<Option<Projections>, String> {
        let positive = |name| {
            let number = self.number::<u32>(name)?.filter(|number| *number > 0);
            number.map(u64::from).ok_or_else(|| format!("{} has to be 1 or more", flag(name)))
        };
        match folded(self.text("RunProjections")).as_str() {
            "none" | "system" | "false" => Ok(None),
            "all" | "true" => Ok(Some(Projections {
                compilation_time: Duration::from_millis(positive("ProjectionCompilationTimeout")?),
                execution_time: Duration::from_millis(positive("ProjectionExecutionTimeout")?),
                at_a_time: u8::try_from(positive("ProjectionThreads")?).unwrap_or(u8::MAX),
                query_expiry: Duration::from_secs(60 * positive("ProjectionsQueryExpiry")?),
                ..Projections::by_this_program()
            })),
            other => Err(format!("--run-projections: {other:?} is not All, System or None")),
        }
    }

    fn log_level(&self) -> Result<LevelFilter, String> {
        match folded(self.text("LogLevel")).as_str() {
            "verbose" => Ok(LevelFilter::TRACE),
            "debug" => Ok(LevelFilter::DEBUG),
            "information" | "default" => Ok(LevelFilter::INFO),
            "warning" => Ok(LevelFilter::WARN),
            "error" | "fatal" => Ok(LevelFilter::ERROR),
            other => Err(format!(
                "--log-level: {other:?} is not Verbose, Debug, Information, Warning, Error or Fatal"
            )),
        }
    }

    /// What is used, each with its value.
    fn page(&self) -> String {
        let used = ROWS
            .iter()
            .filter(|row| row.effect == Effect::Used && !matches!(row.names[0], "WhatIf" | "Config"));
        let mut page = String::new();
        for row in used {
            let by = if self.given.contains_key(row.names[0]) { "" } else { "  (default)" };
            let is_secret = row.names[0].ends_with("Password");
            let value = if is_secret { "******" } else { self.text(row.names[0]) };
            page.push_str(&format!("{:<23} {value}{by}\n", row.names[0]));
        }
        for notice in &self.notices {
            page.push_str(&format!("{}\n", notice.text));
        }
        page
    }

    fn network(&self, side: &str, port: &str) -> Result<Network, String> {
        let (ip, host) = (self.text(&format!("{side}Ip")), self.given(&format!("{side}HostAdvertiseAs")));
        let is_any = ip.parse::<std::net::IpAddr>().is_ok_and(|ip| ip.is_unspecified());
        if is_any && host.is_none() {
            let (ip_flag, host_flag) = (flag(&format!("{side}Ip")), flag(&format!("{side}HostAdvertiseAs")));
            return Err(format!(
                "{ip_flag}: nobody can be told {ip}: {host_flag} says where the node is reached"
            ));
        }
        Ok(Network { ip: ip.to_owned(), host, port: self.number(port)? })
    }

    /// All of them, or none.
    fn certificates(&self) -> Result<Option<Certificates>, String> {
        const NAMES: [&str; 3] =
            ["CertificateFile", "CertificatePrivateKeyFile", "TrustedRootCertificatesPath"];
        let given = NAMES.map(|name| self.path(name));
        let missing = NAMES.iter().zip(&given).find(|(_, path)| path.is_none()).map(|(name, _)| flag(name));
        let [Some(cert_file), Some(key_file), Some(trusted_ca)] = given.clone() else {
            let has_some = given.iter().any(Option::is_some);
            return match missing.filter(|_| has_some) {
                Some(missing) => {
                    Err(format!("{missing} is missing: TLS needs {}", NAMES.map(flag).join(", ")))
                }
                None => Ok(None),
            };
        };
        if self.bool("Insecure") {
            return Err("--insecure and --certificate-file exclude each other".to_owned());
        }
        let node_common_name = self.given("CertificateReservedNodeCommonName");
        Ok(Some(Certificates { cert_file, key_file, trusted_ca, node_common_name }))
    }

    /// Where the other nodes are found; `None`: there are none.
    fn seeds(&mut self, cluster_size: usize) -> Result<Option<Seeds>, String> {
        let is_read_only = self.bool("ReadOnlyReplica");
        if cluster_size == 0 {
            return Err("--cluster-size: a cluster has at least one node".to_owned());
        }
        let listed: Vec<String> = self
            .text("GossipSeed")
            .split([',', ';'])
            .map(|seed| seed.trim().to_owned())
            .filter(|seed| !seed.is_empty())
            .collect();
        if let Some(bad) = listed.iter().find(|seed| {
            seed.rsplit_once(':').is_none_or(|(host, port)| host.is_empty() || port.parse::<u16>().is_err())
        }) {
            return Err(format!("--gossip-seed: {bad:?} is no HOST:PORT"));
        }
        let domain = self.given("ClusterDns").filter(|_| self.bool("DiscoverViaDns"));
        let seeds = match domain.clone() {
            _ if cluster_size == 1 && !is_read_only => {
                let names_others = !listed.is_empty() || domain.is_some();
                if names_others && !self.given.contains_key("ClusterSize") {
                    return Err("--gossip-seed and --cluster-dns need --cluster-size: without it this node would found a cluster of its own".to_owned());
                }
                if names_others {
                    self.warn("with --cluster-size 1 no other node is looked for: --gossip-seed and --cluster-dns have no effect".to_owned());
                }
                None
            }
            _ if !listed.is_empty() => Some(Seeds::Listed(listed)),
            Some(name) => {
                Some(Seeds::Domain { name, port: self.number("ClusterGossipPort")?.unwrap_or_default() })
            }
            None => {
                return Err(format!(
                    "a cluster of {cluster_size} nodes needs --gossip-seed with the HTTP addresses of the others, or --cluster-dns with a \
                     name that leads to all of them"
                ));
            }
        };
        if let Some(Seeds::Listed(listed)) = &seeds
            && listed.len() < cluster_size / 2
        {
            let text = format!(
                "--gossip-seed names {} nodes: a cluster of {cluster_size} is founded by a majority that name each other",
                listed.len()
            );
            self.warn(text);
        }
        Ok(seeds)
    }

    fn start(&mut self) -> Result<Start, String> {
        let port = |given: Option<u16>| given.unwrap_or_default();
        let cluster_size: usize = self.number("ClusterSize")?.unwrap_or(1);
        let seeds = self.seeds(cluster_size)?;
        let certificates = self.certificates()?;
        let asks = certificates.is_some() || self.bool("DisableTls");
        if !asks && !self.bool("Insecure") {
            self.warn(
                "without certificates nobody is asked who he is: whoever reaches the ports for clients reads and writes everything"
                    .to_owned(),
            );
        }
        let accounts = asks.then(|| FirstAccounts {
            admin: self.text("DefaultAdminPassword").to_owned(),
            operator: self.text("DefaultOpsPassword").to_owned(),
        });
        let settings = Settings {
            data_dir: self.path("Db").filter(|_| !self.bool("MemDb")),
            external: self.network("Ext", "ExtHttpPortAdvertiseAs")?,
            http_port: port(self.number("ExtHttpPort")?),
            internal: self.network("Int", "IntTcpPortAdvertiseAs")?,
            peer_port: port(self.number("IntTcpPort")?),
            internal_http_port: self.number("IntHttpPort")?,
            tcp_port: self.number("ExtTcpPort")?,
            cluster_size,
            seeds,
            gossip_interval: Duration::from_millis(self.number("GossipIntervalMs")?.unwrap_or(500)),
            console: self.text("Console").to_owned(),
            hosts: self
                .text("HostWhitelist")
                .split_terminator(',')
                .map(|name| name.trim().to_owned())
                .collect(),
            read_only: self.bool("ReadOnlyReplica"),
            priority: self.number("NodePriority")?.unwrap_or(0),
            force_new_cluster: self.bool("ForceNewCluster"),
            event_bytes_max: self.number("MaxAppendEventSize")?.unwrap_or(usize::MAX),
            append_bytes_max: self.number("MaxAppendSize")?.unwrap_or(usize::MAX),
            certificates,
            accounts,
            anonymous_streams: self.bool("AllowAnonymousStreamAccess"),
            projections: self.projections()?,
            stop: Arc::default(),
            traces: None,
        };
        Ok(Start {
            settings,
            log_level: self.log_level()?,
            log_folder: self.path("Log").filter(|_| !self.bool("DisableLogFile")),
            notices: self.notices.clone(),
        })
    }
}

/// The page of `--help`.
#[must_use]
pub fn page() -> String {
    let mut page = String::from(
        "Run one node for clients of Event Store and KurrentDB.\n\nUsage: quorate eventstore [options]\n\n\
         Options may be flags, variables (EVENTSTORE_MEM_DB or KURRENTDB_MEM_DB) or lines of YAML (MemDb: true).\n\n",
    );
    for row in ROWS.iter().filter(|row| row.effect == Effect::Used) {
        let value = match row.kind {
            Kind::Bool => "",
            Kind::Number => " N",
            Kind::Text => " TEXT",
        };
        page.push_str(&format!("  {}{value}\n      {}", flag(row.names[0]), row.help));
        if !row.default.is_empty() && row.kind != Kind::Bool {
            page.push_str(&format!(" (default {})", row.default));
        }
        if let [_, others @ ..] = row.names
            && !others.is_empty()
        {
            let others: Vec<String> = others.iter().map(|name| flag(name)).collect();
            page.push_str(&format!("\n      Also {}", others.join(", ")));
        }
        page.push('\n');
    }
    page.push_str("\nOptions that have no meaning here are accepted, and the log says why. --version prints the version.\n");
    page
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(line: &str, variables: &[(&str, &str)], file: Option<&str>) -> Result<Command, String> {
        let arguments: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        let variables = variables.iter().map(|(name, value)| (name.to_string(), value.to_string()));
        read(&arguments, variables, &|path| Ok(file.filter(|_| path == "f").map(str::to_owned)))
    }

    fn started(line: &str, variables: &[(&str, &str)], file: Option<&str>) -> Start {
        match run(line, variables, file) {
            Ok(Command::Start(start)) => *start,
            other => panic!("{line}: {other:?}"),
        }
    }

    #[test]
    fn the_first_generations_command_line_is_understood_as_it_is() {
        let start = started(
            "--mem-db --log .\\logs\\log1 --int-ip 127.0.0.1 --ext-ip 127.0.0.1 --int-tcp-port=1111 --ext-tcp-port=1112 \
             --int-http-port=1113 --ext-http-port=1114 --cluster-size=3 --discover-via-dns=false \
             --gossip-seed=127.0.0.1:2113,127.0.0.1:3113",
            &[],
            None,
        );
        let settings = &start.settings;
        assert_eq!(
            (settings.data_dir.as_deref(), settings.peer_port, settings.http_port),
            (None, 1111, 1114)
        );
        assert_eq!((settings.internal_http_port, settings.cluster_size), (Some(1113), 3));
        let seeds = ["127.0.0.1:2113", "127.0.0.1:3113"].map(str::to_owned).to_vec();
        assert_eq!(settings.seeds, Some(Seeds::Listed(seeds)));
        assert!(settings.check().is_ok());
        assert_eq!(settings.tcp_port, Some(1112));
    }

    #[test]
    fn later_names_variables_and_files_mean_the_same() {
        let file = "---\nNodePort: 7\nNodePriority: -2\nClusterSize: 3\nGossipSeed: ['a:1', 'b:2']\nReplicationIp: 10.0.0.1\n";
        let variables =
            [("KURRENTDB_NODE_PORT", "8"), ("EVENTSTORE_INSECURE", "true"), ("EVENTSTORE_X__Y", "z")];
        let start = started("--config f --replication-port 5 --mem-db true", &variables, Some(file));
        let settings = &start.settings;
        assert_eq!((settings.http_port, settings.peer_port), (8, 5));
        assert_eq!(settings.priority, -2);
        assert_eq!(settings.internal.ip, "10.0.0.1");
        assert_eq!(settings.seeds, Some(Seeds::Listed(vec!["a:1".to_owned(), "b:2".to_owned()])));
        let texts: Vec<&str> = start.notices.iter().map(|notice| notice.text.as_str()).collect();
        assert_eq!(texts, ["the variable EVENTSTORE_X__Y is not known here"]);
        let dns = started("--cluster-size=3 --cluster-dns nodes.example --cluster-gossip-port=9", &[], None);
        assert_eq!(dns.settings.seeds, Some(Seeds::Domain { name: "nodes.example".to_owned(), port: 9 }));
    }

    #[test]
    fn what_cannot_be_is_refused_by_its_name() {
        for (line, expected) in [
            ("--fly", "options that are not known here: --fly"),
            ("--ext-http-port x", "--ext-http-port: \"x\" is not a number"),
            ("--ext-http-port 70000", "--ext-http-port: 70000 is too large"),
            ("--cluster-size 3", "a cluster of 3 nodes needs --gossip-seed"),
            ("--cluster-size 3 --gossip-seed a", "--gossip-seed: \"a\" is no HOST:PORT"),
            (
                "--certificate-file c",
                "--certificate-private-key-file is missing: TLS needs --certificate-file,",
            ),
            ("--certificate-password c", "--certificate-password: certificate and key are PEM files"),
            ("--ext-ip 0.0.0.0", "--ext-ip: nobody can be told 0.0.0.0: --ext-host-advertise-as says"),
            ("--config g", "the file g of --config is not there"),
            ("node", "\"node\" is no option"),
            ("--gossip-seed a:1", "--gossip-seed and --cluster-dns need --cluster-size"),
            ("--node-port x", "--node-port: \"x\" is not a number"),
            ("--dev --node-port 1", "--dev: 'quorate dev' starts"),
            ("--log-level loud", "--log-level: \"loud\" is not Verbose"),
            ("--what-if --cluster-size 0", "--cluster-size: a cluster has at least one node"),
        ] {
            let error = run(line, &[], None).expect_err(line);
            assert!(error.starts_with(expected), "{line}: {error}");
        }
        assert!(run("--fly away --allow-unknown-options", &[], None).is_ok());
    }

    #[test]
    fn what_has_no_effect_is_told_by_the_name_that_was_given() {
        let start = started("--insecure --disable-http-caching --log here --disable-log-file", &[], None);
        let [notice] = &start.notices[..] else { panic!("{:?}", start.notices) };
        assert!(notice.text.starts_with("--disable-http-caching has no effect"), "{notice:?}");
        assert_eq!(start.log_folder, None);
    }

    #[test]
    fn each_name_stands_once_and_the_page_has_what_is_used() {
        let names: Vec<String> = ROWS.iter().flat_map(|row| row.names).map(|name| folded(name)).collect();
        let distinct: std::collections::BTreeSet<&String> = names.iter().collect();
        assert_eq!(names.len(), distinct.len());
        assert!(page().contains("--int-http-port N") && !page().contains("--cached-chunks"));
        let Ok(Command::WhatIf(text)) = run("--what-if --mem-db", &[], None) else { panic!("a page") };
        assert!(text.contains("ExtHttpPort             2113  (default)\n"), "{text}");
    }
}
