//! Builds the settings of an Event Store or KurrentDB node from the options of all server versions, given as
//! flags, environment variables or a YAML file.
//!
//! Invariants:
//!
//! - All spellings of a name are equivalent: `--int-ip`, `-IntIp`, `EVENTSTORE_INT_IP`, `IntIp:`.
//! - The environment overrides the file, and flags override both.

mod table;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quorate_server::settings::{Notice, Severity};
use tracing::level_filters::LevelFilter;

use self::table::{OPTIONS, OptionSpec, OptionSupport, ValueKind};
use crate::server::{Certificates, GossipSeeds, NetworkAddress, Settings};
use crate::{InitialAccounts, ProjectionsConfig};

/// The configuration files that are read, if they exist, when `--config` is not given.
pub const SYSTEM_FILES: [&str; 2] = ["/etc/eventstore/eventstore.conf", "/etc/kurrentdb/kurrentdb.conf"];
const PREFIXES: [&str; 2] = ["EVENTSTORE_", "KURRENTDB_"];

/// Normalizes a name for comparison, so that `--int-ip`, `IntIp` and `INT_IP` are equal.
fn normalize_name(name: &str) -> String {
    name.chars().filter(char::is_ascii_alphanumeric).map(|char| char.to_ascii_lowercase()).collect()
}

fn find_option(name: &str) -> Option<&'static OptionSpec> {
    let name = normalize_name(name);
    OPTIONS.iter().find(|row| row.names.iter().any(|alias| normalize_name(alias) == name))
}

/// Converts an option name to its flag, for example `IntIp` to `--int-ip`.
fn flag_name(name: &str) -> String {
    let mut out = String::from("-");
    for char in name.chars() {
        if char.is_ascii_uppercase() {
            out.push('-');
        }
        out.push(char.to_ascii_lowercase());
    }
    out
}

/// The action that a command line requests.
#[derive(Clone, Debug)]
pub enum Command {
    Help,
    Version,
    /// Print this description of the effective settings instead of starting.
    WhatIf(String),
    Start(Box<EventStoreStartup>),
}

/// The settings, log options and startup notices of a node.
#[derive(Clone, Debug)]
pub struct EventStoreStartup {
    pub settings: Settings,
    pub log_level: LevelFilter,
    pub log_dir: Option<PathBuf>,
    pub notices: Vec<Notice>,
}

/// Reads and merges all sources. On failure, returns a message that describes the first error. `read_file`
/// returns the text of a file, or `None` if it does not exist.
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
            return Err(format!("{argument:?} is not an option: options begin with --"));
        };
        let (name, inline) = match body.split_once('=') {
            Some((name, value)) => (name, Some(value.to_owned())),
            None => (body, None),
        };
        match normalize_name(name).as_str() {
            "h" | "help" => return Ok(Command::Help),
            "version" => return Ok(Command::Version),
            _ => {}
        }
        let Some(row) = find_option(name) else {
            unknown.push(argument.clone());
            // Skip its value, if it has one.
            if inline.is_none() {
                rest.next_if(|next| !next.starts_with('-'));
            }
            continue;
        };
        let value = match inline {
            Some(value) => value,
            None if row.kind == ValueKind::Bool => {
                rest.next_if(|next| parse_bool(next).is_some()).cloned().unwrap_or_else(|| "true".to_owned())
            }
            None if row.names[0] == "Console" => {
                rest.next_if(|next| !next.starts_with('-')).map_or("true", |next| next).to_owned()
            }
            // Some rejected options take no value.
            None if matches!(row.support, OptionSupport::Rejected(_)) => {
                rest.next_if(|next| !next.starts_with('-')).cloned().unwrap_or_default()
            }
            None => rest.next().cloned().ok_or_else(|| format!("{argument} needs a value"))?,
        };
        flags.push((argument.split('=').next().unwrap_or(argument).to_owned(), row, value));
    }
    let mut values = OptionValues::default();
    let mut from_environment = Vec::new();
    for (name, value) in variables {
        let upper = name.to_ascii_uppercase();
        let Some(rest) = PREFIXES.iter().find_map(|prefix| upper.strip_prefix(prefix)) else { continue };
        match find_option(rest).filter(|_| !value.is_empty()) {
            Some(row) => from_environment.push((format!("the variable {name}"), row, value)),
            // An empty variable counts as unset. Unknown variables, such as the `X__Y` settings of components
            // that Quorate lacks, only produce a warning.
            None if value.is_empty() => {}
            None => values.warn(format!("unknown variable {name}, ignored")),
        }
    }
    // Each value keeps the name under which it was given, because an option has several names.
    let overrides: Vec<_> = from_environment.into_iter().chain(flags).collect();
    let config_path =
        overrides.iter().rfind(|(_, row, _)| row.names[0] == "Config").map(|(_, _, value)| value.clone());
    for path in
        config_path.as_deref().into_iter().chain(SYSTEM_FILES.into_iter().filter(|_| config_path.is_none()))
    {
        match read_file(path)? {
            Some(text) => values.read_yaml(path, &text, &mut unknown)?,
            None if config_path.is_some() => return Err(format!("--config: the file {path} does not exist")),
            None => {}
        }
    }
    for (origin, row, value) in overrides {
        values.set(row, value, &origin)?;
    }
    if !unknown.is_empty() {
        let text = format!("unknown options: {}", unknown.join(", "));
        if !values.bool("AllowUnknownOptions") {
            return Err(format!("{text}. Pass --allow-unknown-options to ignore them"));
        }
        values.warn(text);
    }
    let start = values.build_startup()?;
    Ok(if values.bool("WhatIf") {
        Command::WhatIf(values.what_if_page())
    } else {
        Command::Start(Box::new(start))
    })
}

fn parse_bool(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "on" | "1" | "yes" => Some(true),
        "false" | "off" | "0" | "no" => Some(false),
        _ => None,
    }
}

/// The option values that were set explicitly, by canonical name, and the warnings collected so far.
#[derive(Default)]
struct OptionValues {
    explicit: BTreeMap<&'static str, String>,
    notices: Vec<Notice>,
}

impl OptionValues {
    fn warn(&mut self, text: String) {
        self.notices.push(Notice { severity: Severity::Warning, text });
    }

    fn set(&mut self, row: &'static OptionSpec, value: String, origin: &str) -> Result<(), String> {
        let is_valid = match row.kind {
            ValueKind::Bool => parse_bool(&value).is_some(),
            ValueKind::Number => value.trim().parse::<i128>().is_ok(),
            ValueKind::Text => true,
        };
        if !is_valid {
            let expected = if row.kind == ValueKind::Bool { "true or false" } else { "a number" };
            return Err(format!("{origin}: {value:?} is not {expected}"));
        }
        match row.support {
            OptionSupport::Supported => {
                self.explicit.insert(row.names[0], value);
            }
            // Disabling an unsupported option changes nothing, so it needs no message.
            _ if parse_bool(&value) == Some(false) => {}
            OptionSupport::Ignored(reason) => self.warn(format!("{origin} has no effect: {reason}")),
            OptionSupport::Rejected(reason) => return Err(format!("{origin}: {reason}")),
        }
        Ok(())
    }

    fn read_yaml(&mut self, path: &str, text: &str, unknown: &mut Vec<String>) -> Result<(), String> {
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
            .map_err(|error| format!("{path} is not a valid YAML map of options: {error}"))?;
        for (name, value) in values {
            let origin = format!("{name} in {path}");
            let Some(row) = find_option(&name) else {
                unknown.push(origin);
                continue;
            };
            let value = match value {
                Value::Bool(value) => value.to_string(),
                Value::Number(value) => value.to_string(),
                Value::Text(value) => value,
                Value::List(values) => values.join(","),
                Value::Other(_) => {
                    return Err(format!("{origin} must be a string, a number, a boolean or a list"));
                }
            };
            self.set(row, value, &origin)?;
        }
        Ok(())
    }

    fn text(&self, name: &str) -> &str {
        let default = || OPTIONS.iter().find(|row| row.names[0] == name).map_or("", |row| row.default);
        self.explicit.get(name).map_or_else(default, String::as_str).trim()
    }

    /// Returns a path option. Windows-style backslashes are accepted.
    fn path(&self, name: &str) -> Option<PathBuf> {
        self.explicit(name).map(|path| path.replace('\\', "/").into())
    }

    fn explicit(&self, name: &str) -> Option<String> {
        Some(self.text(name)).filter(|text| !text.is_empty()).map(str::to_owned)
    }

    fn bool(&self, name: &str) -> bool {
        parse_bool(self.text(name)).unwrap_or(false)
    }

    fn number<T: TryFrom<i128>>(&self, name: &str) -> Result<Option<T>, String> {
        let Some(text) = self.explicit(name) else { return Ok(None) };
        let number = text.parse::<i128>().ok().and_then(|number| T::try_from(number).ok());
        let direction = if text.starts_with('-') { "small" } else { "large" };
        number.map(Some).ok_or_else(|| format!("{}: {text} is too {direction}", flag_name(name)))
    }

    fn projections(&self) -> Result<Option<ProjectionsConfig>, String> {
        let positive = |name| {
            let number = self.number::<u32>(name)?.filter(|number| *number > 0);
            number.map(u64::from).ok_or_else(|| format!("{} must be at least 1", flag_name(name)))
        };
        match normalize_name(self.text("RunProjections")).as_str() {
            "none" | "system" | "false" => Ok(None),
            "all" | "true" => Ok(Some(ProjectionsConfig {
                compilation_time: Duration::from_millis(positive("ProjectionCompilationTimeout")?),
                execution_time: Duration::from_millis(positive("ProjectionExecutionTimeout")?),
                concurrency: u8::try_from(positive("ProjectionThreads")?).unwrap_or(u8::MAX),
                query_expiry: Duration::from_secs(60 * positive("ProjectionsQueryExpiry")?),
                ..ProjectionsConfig::with_current_exe()
            })),
            other => Err(format!("--run-projections: {other:?} is not All, System or None")),
        }
    }

    fn log_level(&self) -> Result<LevelFilter, String> {
        match normalize_name(self.text("LogLevel")).as_str() {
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

    /// Returns the `--what-if` output: each supported option with its value.
    fn what_if_page(&self) -> String {
        let used = OPTIONS.iter().filter(|row| {
            row.support == OptionSupport::Supported && !matches!(row.names[0], "WhatIf" | "Config")
        });
        let mut page = String::new();
        for row in used {
            let default_marker = if self.explicit.contains_key(row.names[0]) { "" } else { "  (default)" };
            let is_secret = row.names[0].ends_with("Password");
            let value = if is_secret { "******" } else { self.text(row.names[0]) };
            page.push_str(&format!("{:<23} {value}{default_marker}\n", row.names[0]));
        }
        for notice in &self.notices {
            page.push_str(&format!("{}\n", notice.text));
        }
        page
    }

    fn network(&self, side: &str, port: &str) -> Result<NetworkAddress, String> {
        let (ip, host) = (self.text(&format!("{side}Ip")), self.explicit(&format!("{side}HostAdvertiseAs")));
        let is_wildcard = ip.parse::<std::net::IpAddr>().is_ok_and(|ip| ip.is_unspecified());
        if is_wildcard && host.is_none() {
            let (ip_flag, host_flag) =
                (flag_name(&format!("{side}Ip")), flag_name(&format!("{side}HostAdvertiseAs")));
            return Err(format!(
                "{ip_flag}: the wildcard address {ip} cannot be advertised; set {host_flag} to an \
                 address at which the node is reachable"
            ));
        }
        Ok(NetworkAddress { ip: ip.to_owned(), host, port: self.number(port)? })
    }

    /// Returns the certificate settings. Either all three files must be set or none.
    fn certificates(&self) -> Result<Option<Certificates>, String> {
        const NAMES: [&str; 3] =
            ["CertificateFile", "CertificatePrivateKeyFile", "TrustedRootCertificatesPath"];
        let paths = NAMES.map(|name| self.path(name));
        let missing =
            NAMES.iter().zip(&paths).find(|(_, path)| path.is_none()).map(|(name, _)| flag_name(name));
        let [Some(cert_file), Some(key_file), Some(trusted_ca)] = paths.clone() else {
            let has_some = paths.iter().any(Option::is_some);
            return match missing.filter(|_| has_some) {
                Some(missing) => {
                    Err(format!("{missing} is missing: TLS needs {}", NAMES.map(flag_name).join(", ")))
                }
                None => Ok(None),
            };
        };
        if self.bool("Insecure") {
            return Err("--insecure and --certificate-file are mutually exclusive".to_owned());
        }
        let node_common_name = self.explicit("CertificateReservedNodeCommonName");
        Ok(Some(Certificates { cert_file, key_file, trusted_ca, node_common_name }))
    }

    /// Returns the gossip seeds, or `None` if there are no other nodes.
    fn seeds(&mut self, cluster_size: usize) -> Result<Option<GossipSeeds>, String> {
        let is_read_only = self.bool("ReadOnlyReplica");
        if cluster_size == 0 {
            return Err("--cluster-size: must be at least 1".to_owned());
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
            return Err(format!("--gossip-seed: {bad:?} must have the form HOST:PORT"));
        }
        let domain = self.explicit("ClusterDns").filter(|_| self.bool("DiscoverViaDns"));
        let seeds = match domain.clone() {
            _ if cluster_size == 1 && !is_read_only => {
                let has_seeds = !listed.is_empty() || domain.is_some();
                if has_seeds && !self.explicit.contains_key("ClusterSize") {
                    return Err(
                        "--gossip-seed and --cluster-dns need --cluster-size: without it this node would \
                         bootstrap its own cluster"
                            .to_owned(),
                    );
                }
                if has_seeds {
                    self.warn(
                        "--gossip-seed and --cluster-dns have no effect with --cluster-size 1".to_owned(),
                    );
                }
                None
            }
            _ if !listed.is_empty() => Some(GossipSeeds::Listed(listed)),
            Some(name) => Some(GossipSeeds::Domain {
                name,
                port: self.number("ClusterGossipPort")?.unwrap_or_default(),
            }),
            None => {
                return Err(format!(
                    "a cluster of {cluster_size} nodes needs --gossip-seed with the HTTP addresses of \
                     the other nodes, or --cluster-dns with a name that resolves to all of them"
                ));
            }
        };
        if let Some(GossipSeeds::Listed(listed)) = &seeds
            && listed.len() < cluster_size / 2
        {
            let text = format!(
                "--gossip-seed lists only {} nodes; bootstrapping a cluster of {cluster_size} requires a \
                 majority of nodes that list each other",
                listed.len()
            );
            self.warn(text);
        }
        Ok(seeds)
    }

    fn build_startup(&mut self) -> Result<EventStoreStartup, String> {
        let port = |value: Option<u16>| value.unwrap_or_default();
        let cluster_size: usize = self.number("ClusterSize")?.unwrap_or(1);
        let seeds = self.seeds(cluster_size)?;
        let certificates = self.certificates()?;
        let requires_auth = certificates.is_some() || self.bool("DisableTls");
        if !requires_auth && !self.bool("Insecure") {
            self.warn(
                "authentication is disabled because no certificates are configured: anyone who can reach \
                 the client ports can read and write all data"
                    .to_owned(),
            );
        }
        let accounts = requires_auth.then(|| InitialAccounts {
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
            standalone: cluster_size == 1 && seeds.is_none() && self.explicit.contains_key("ClusterSize"),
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
            scavenge: crate::ScavengeConfig::default(),
            stop: Arc::default(),
            traces: None,
        };
        Ok(EventStoreStartup {
            settings,
            log_level: self.log_level()?,
            log_dir: self.path("Log").filter(|_| !self.bool("DisableLogFile")),
            notices: self.notices.clone(),
        })
    }
}

/// Returns the `--help` page.
#[must_use]
pub fn page() -> String {
    let mut page = String::from(
        "Run one node for clients of Event Store and KurrentDB.\n\nUsage: quorate eventstore \
         [options]\n\nOptions can be flags, variables (EVENTSTORE_MEM_DB or KURRENTDB_MEM_DB) or YAML \
         keys (MemDb: true).\n\n",
    );
    for row in OPTIONS.iter().filter(|row| row.support == OptionSupport::Supported) {
        let value = match row.kind {
            ValueKind::Bool => "",
            ValueKind::Number => " N",
            ValueKind::Text => " TEXT",
        };
        page.push_str(&format!("  {}{value}\n      {}", flag_name(row.names[0]), row.help));
        if !row.default.is_empty() && row.kind != ValueKind::Bool {
            page.push_str(&format!(" (default {})", row.default));
        }
        if let [_, others @ ..] = row.names
            && !others.is_empty()
        {
            let others: Vec<String> = others.iter().map(|name| flag_name(name)).collect();
            page.push_str(&format!("\n      Also {}", others.join(", ")));
        }
        page.push('\n');
    }
    page.push_str(
        "\nOptions that have no effect in Quorate are accepted, and the log explains why. --version \
         prints the version.\n",
    );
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

    fn started(line: &str, variables: &[(&str, &str)], file: Option<&str>) -> EventStoreStartup {
        match run(line, variables, file) {
            Ok(Command::Start(start)) => *start,
            other => panic!("{line}: {other:?}"),
        }
    }

    #[test]
    fn legacy_command_line_is_accepted_unchanged() {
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
        assert_eq!(settings.seeds, Some(GossipSeeds::Listed(seeds)));
        assert!(settings.check().is_ok());
        assert_eq!(settings.tcp_port, Some(1112));
    }

    #[test]
    fn newer_names_variables_and_files_are_equivalent() {
        let file = "---\nNodePort: 7\nNodePriority: -2\nClusterSize: 3\nGossipSeed: ['a:1', 'b:2']\nReplicationIp: 10.0.0.1\n";
        let variables =
            [("KURRENTDB_NODE_PORT", "8"), ("EVENTSTORE_INSECURE", "true"), ("EVENTSTORE_X__Y", "z")];
        let start = started("--config f --replication-port 5 --mem-db true", &variables, Some(file));
        let settings = &start.settings;
        assert_eq!((settings.http_port, settings.peer_port), (8, 5));
        assert_eq!(settings.priority, -2);
        assert_eq!(settings.internal.ip, "10.0.0.1");
        assert_eq!(settings.seeds, Some(GossipSeeds::Listed(vec!["a:1".to_owned(), "b:2".to_owned()])));
        let texts: Vec<&str> = start.notices.iter().map(|notice| notice.text.as_str()).collect();
        assert_eq!(texts, ["unknown variable EVENTSTORE_X__Y, ignored"]);
        let dns = started("--cluster-size=3 --cluster-dns nodes.example --cluster-gossip-port=9", &[], None);
        assert_eq!(
            dns.settings.seeds,
            Some(GossipSeeds::Domain { name: "nodes.example".to_owned(), port: 9 })
        );
    }

    #[test]
    fn invalid_option_error_names_the_option() {
        for (line, expected) in [
            ("--fly", "unknown options: --fly"),
            ("--ext-http-port x", "--ext-http-port: \"x\" is not a number"),
            ("--ext-http-port 70000", "--ext-http-port: 70000 is too large"),
            ("--cluster-size 3", "a cluster of 3 nodes needs --gossip-seed"),
            ("--cluster-size 3 --gossip-seed a", "--gossip-seed: \"a\" must have the form HOST:PORT"),
            (
                "--certificate-file c",
                "--certificate-private-key-file is missing: TLS needs --certificate-file,",
            ),
            ("--certificate-password c", "--certificate-password: the certificate and key must be PEM files"),
            (
                "--ext-ip 0.0.0.0",
                "--ext-ip: the wildcard address 0.0.0.0 cannot be advertised; set --ext-host-advertise-as",
            ),
            ("--config g", "--config: the file g does not exist"),
            ("node", "\"node\" is not an option"),
            ("--gossip-seed a:1", "--gossip-seed and --cluster-dns need --cluster-size"),
            ("--node-port x", "--node-port: \"x\" is not a number"),
            ("--dev --node-port 1", "--dev: 'quorate dev' starts"),
            ("--log-level loud", "--log-level: \"loud\" is not Verbose"),
            ("--what-if --cluster-size 0", "--cluster-size: must be at least 1"),
        ] {
            let error = run(line, &[], None).expect_err(line);
            assert!(error.starts_with(expected), "{line}: {error}");
        }
        assert!(run("--fly away --allow-unknown-options", &[], None).is_ok());
    }

    #[test]
    fn ignored_option_is_reported_under_the_given_name() {
        let start = started("--insecure --disable-http-caching --log here --disable-log-file", &[], None);
        let [notice] = &start.notices[..] else { panic!("{:?}", start.notices) };
        assert!(notice.text.starts_with("--disable-http-caching has no effect"), "{notice:?}");
        assert_eq!(start.log_dir, None);
    }

    #[test]
    fn names_are_unique_and_help_lists_only_supported_options() {
        let names: Vec<String> =
            OPTIONS.iter().flat_map(|row| row.names).map(|name| normalize_name(name)).collect();
        let distinct: std::collections::BTreeSet<&String> = names.iter().collect();
        assert_eq!(names.len(), distinct.len());
        assert!(page().contains("--int-http-port N") && !page().contains("--cached-chunks"));
        let Ok(Command::WhatIf(text)) = run("--what-if --mem-db", &[], None) else {
            panic!("expected the --what-if output")
        };
        assert!(text.contains("ExtHttpPort             2113  (default)\n"), "{text}");
    }
}
