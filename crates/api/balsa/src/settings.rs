//! Parses and validates the environment variables of a balsa node. All errors are reported together, each
//! with the name of its variable.

use std::ffi::OsString;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use quorate_tls::TlsSettings;
use tracing::level_filters::LevelFilter;

use crate::server::Settings;

/// The settings read from the environment.
#[derive(Debug)]
pub struct BalsaEnvironment {
    pub settings: Settings,
    pub log_level: LevelFilter,
}

/// Looks up variables and collects the errors in them.
struct EnvReader<'a> {
    lookup: &'a dyn Fn(&str) -> Option<OsString>,
    problems: Vec<String>,
}

impl BalsaEnvironment {
    /// Reads the variables through `lookup`. On failure, returns all errors.
    pub fn read(lookup: impl Fn(&str) -> Option<OsString>) -> Result<Self, Vec<String>> {
        let mut reader = EnvReader { lookup: &lookup, problems: Vec::new() };
        let (http_port, raft_port) = (reader.port("HTTP_SERVER_PORT"), reader.port("RAFT_SERVER_PORT"));
        let node_id = reader.node_id();
        let volume_dir = reader.required("RAFT_VOLUME_DIR");
        let (http_ip, http_host) = reader.host("HTTP");
        let (raft_ip, raft_host) = reader.host("RAFT");
        let (http, raft) = (SocketAddr::new(http_ip, http_port), SocketAddr::new(raft_ip, raft_port));
        if http == raft && http_port != 0 {
            reader.report_problem(format!(
                "HTTP_SERVER_PORT and RAFT_SERVER_PORT are both {http_port}: they must differ"
            ));
        }
        let mut settings = Settings::new(&node_id, PathBuf::from(volume_dir), http, raft);
        settings.http_advertise = format!("{http_host}:{http_port}");
        settings.raft_advertise = format!("{raft_host}:{raft_port}");
        settings.join = reader.join();
        settings.is_first_node = reader.bootstrap_flag(!settings.join.is_empty());
        settings.voter = reader.voter(!settings.join.is_empty());
        settings.force_new_cluster = reader.flag("RAFT_FORCE_NEW_CLUSTER").unwrap_or(false);
        settings.closed = reader.flag("RAFT_CLOSED").unwrap_or(false);
        if let Some(prefix) = reader.text("KEY_PREFIX") {
            settings.key_prefix = prefix;
        }
        settings.console = reader.non_empty("CONSOLE_ADDR").unwrap_or_default();
        settings.token = reader.non_empty("HTTP_TOKEN");
        settings.http_tls = reader.tls("HTTP");
        settings.raft_tls = reader.tls("RAFT");
        if settings.raft_tls.has_certificate() && settings.raft_tls.trusted_ca_file.is_none() {
            reader.report_problem(
                "RAFT_CERT_FILE needs RAFT_CA_FILE, which the nodes use to verify each other".to_owned(),
            );
        }
        settings.snapshot_entries = reader.number("RAFT_SNAPSHOT_ENTRIES", settings.snapshot_entries, 1);
        let retained = u64::try_from(settings.log_retained_bytes).unwrap_or(u64::MAX);
        let retained = reader.number("RAFT_LOG_RETAINED_BYTES", retained, 0);
        settings.log_retained_bytes = usize::try_from(retained).unwrap_or(usize::MAX);
        let log_level = reader.log_level();
        if reader.problems.is_empty()
            && let Err(error) = settings.check()
        {
            // This message uses etcd's flag names, but only errors in the referenced files can remain at this
            // point.
            reader.report_problem(error.to_string());
        }
        if reader.problems.is_empty() { Ok(Self { settings, log_level }) } else { Err(reader.problems) }
    }
}

impl EnvReader<'_> {
    fn report_problem(&mut self, text: String) {
        self.problems.push(text);
    }

    /// Returns a variable if it is set, even to an empty string.
    fn text(&mut self, name: &str) -> Option<String> {
        let text = (self.lookup)(name)?.into_string();
        text.map_err(|text| self.report_problem(format!("{name}: {text:?} is not valid UTF-8"))).ok()
    }

    /// Returns a variable if it is set and not empty.
    fn non_empty(&mut self, name: &str) -> Option<String> {
        self.text(name).filter(|text| !text.is_empty())
    }

    fn required(&mut self, name: &str) -> String {
        self.non_empty(name).unwrap_or_else(|| {
            self.report_problem(format!("{name} is not set"));
            String::new()
        })
    }

    fn port(&mut self, name: &str) -> u16 {
        let text = self.required(name);
        if text.is_empty() {
            return 0;
        }
        let digits = text.bytes().all(|byte| byte.is_ascii_digit());
        let port = digits.then(|| text.parse().ok()).flatten().filter(|port| *port > 0);
        port.unwrap_or_else(|| {
            self.report_problem(format!("{name}: {text:?} is not a port: use a number between 1 and 65535"));
            0
        })
    }

    fn node_id(&mut self) -> String {
        let name = self.required("RAFT_NODE_ID");
        if name.chars().any(|c| c.is_control() || matches!(c, ',' | '=')) {
            self.report_problem(format!(
                "RAFT_NODE_ID: {name:?} must not contain ',', '=' or control characters"
            ));
        }
        name
    }

    /// Returns the IP address to listen on and the host to advertise, from the variables that begin with
    /// `prefix`.
    fn host(&mut self, prefix: &str) -> (IpAddr, String) {
        let (bind, advertise) = (format!("{prefix}_BIND_ADDR"), format!("{prefix}_ADVERTISE_ADDR"));
        let ip = match self.non_empty(&bind).as_deref() {
            None | Some("localhost") => IpAddr::V4(Ipv4Addr::LOCALHOST),
            Some(text) => text.parse().unwrap_or_else(|_| {
                self.report_problem(format!("{bind}: {text:?} is not an IP address"));
                IpAddr::V4(Ipv4Addr::LOCALHOST)
            }),
        };
        let ip_as_host = match ip {
            IpAddr::V4(ip) => ip.to_string(),
            IpAddr::V6(ip) => format!("[{ip}]"),
        };
        match self.non_empty(&advertise) {
            Some(host) => {
                let is_host_byte = |byte: u8| byte.is_ascii_alphanumeric() || b".-_[]:".contains(&byte);
                let has_port = host.contains(':') && !host.starts_with('[');
                if !host.bytes().all(is_host_byte) || has_port {
                    self.report_problem(format!(
                        "{advertise}: {host:?} is not a host: use a name or an IP address without a port"
                    ));
                }
                (ip, host)
            }
            None => {
                if ip.is_unspecified() {
                    self.report_problem(format!(
                        "{bind} is the wildcard address {ip}: set {advertise} to an address at which \
                         others can reach this node"
                    ));
                }
                (ip, ip_as_host)
            }
        }
    }

    fn join(&mut self) -> Vec<String> {
        let Some(text) = self.non_empty("RAFT_JOIN") else { return Vec::new() };
        let mut peers = Vec::new();
        for peer in text.split(',').map(str::trim).filter(|peer| !peer.is_empty()) {
            let is_valid = peer.rsplit_once(':').is_some_and(|(host, port)| {
                !host.is_empty()
                    && !host.contains(['/', '@', '?', '#', ' '])
                    && port.bytes().all(|byte| byte.is_ascii_digit())
                    && port.parse::<u16>().is_ok_and(|port| port > 0)
            });
            if is_valid {
                peers.push(peer.to_owned());
            } else {
                self.report_problem(format!("RAFT_JOIN: {peer:?} does not have the form host:port"));
            }
        }
        if peers.is_empty() && self.problems.is_empty() {
            self.report_problem(format!("RAFT_JOIN: {text:?} contains no addresses"));
        }
        peers
    }

    fn flag(&mut self, name: &str) -> Option<bool> {
        match self.non_empty(name)?.to_ascii_lowercase().as_str() {
            "true" | "1" | "yes" => Some(true),
            "false" | "0" | "no" => Some(false),
            other => {
                self.report_problem(format!("{name}: {other:?} is neither true nor false"));
                None
            }
        }
    }

    /// Returns whether `RAFT_BOOTSTRAP` is set to true.
    fn bootstrap_flag(&mut self, joins: bool) -> bool {
        let bootstraps = self.flag("RAFT_BOOTSTRAP");
        match bootstraps {
            Some(true) if joins => self.report_problem(
                "RAFT_BOOTSTRAP=true bootstraps a new cluster, but RAFT_JOIN joins an existing one: set \
                 only one of them"
                    .to_owned(),
            ),
            Some(false) if !joins => self.report_problem(
                "RAFT_BOOTSTRAP=false does not bootstrap a cluster: set RAFT_JOIN to the cluster to join"
                    .to_owned(),
            ),
            _ => {}
        }
        bootstraps == Some(true)
    }

    fn voter(&mut self, joins: bool) -> bool {
        let voter = self.flag("RAFT_VOTER");
        if voter.is_some() && !joins {
            self.report_problem("RAFT_VOTER requires RAFT_JOIN".to_owned());
        }
        voter.unwrap_or(true)
    }

    fn number(&mut self, name: &str, default: u64, min: u64) -> u64 {
        let Some(text) = self.non_empty(name) else { return default };
        text.parse().ok().filter(|number| *number >= min).unwrap_or_else(|| {
            self.report_problem(format!("{name}: {text:?} must be an integer of at least {min}"));
            default
        })
    }

    fn tls(&mut self, prefix: &str) -> TlsSettings {
        let names = ["CERT_FILE", "KEY_FILE", "CA_FILE"].map(|suffix| format!("{prefix}_{suffix}"));
        let [cert, key, ca] = names.each_ref().map(|name| self.non_empty(name).map(PathBuf::from));
        match (&cert, &key) {
            (Some(_), None) => self.report_problem(format!("{} needs {}", names[0], names[1])),
            (None, Some(_)) => self.report_problem(format!("{} needs {}", names[1], names[0])),
            (None, None) if ca.is_some() => {
                self.report_problem(format!("{} needs {} and {}", names[2], names[0], names[1]));
            }
            _ => {}
        }
        let client_cert_auth = ca.is_some();
        TlsSettings {
            cert_file: cert,
            key_file: key,
            trusted_ca_file: ca,
            client_cert_auth,
            ..Default::default()
        }
    }

    fn log_level(&mut self) -> LevelFilter {
        match self.non_empty("LOG_LEVEL").as_deref() {
            None | Some("error") => LevelFilter::ERROR,
            Some("warn") => LevelFilter::WARN,
            Some("debug") => LevelFilter::DEBUG,
            Some("info") => LevelFilter::INFO,
            Some(other) => {
                self.report_problem(format!("LOG_LEVEL: {other:?} is not one of debug, info, warn, error"));
                LevelFilter::WARN
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REQUIRED_VARIABLES: [(&str, &str); 4] = [
        ("HTTP_SERVER_PORT", "8000"),
        ("RAFT_SERVER_PORT", "9000"),
        ("RAFT_NODE_ID", "n1"),
        ("RAFT_VOLUME_DIR", "/tmp/no/such/node1"),
    ];

    fn read(extra: &[(&str, &str)]) -> Result<BalsaEnvironment, Vec<String>> {
        // The last value of a variable wins.
        let all: Vec<(&str, &str)> = REQUIRED_VARIABLES.iter().chain(extra).copied().collect();
        BalsaEnvironment::read(|name| {
            let entry = all.iter().rev().find(|(variable, _)| *variable == name)?;
            Some(entry.1.into())
        })
    }

    fn problems(extra: &[(&str, &str)]) -> String {
        read(extra).expect_err("the environment is rejected").join("\n")
    }

    #[test]
    fn four_variables_are_enough() {
        let BalsaEnvironment { settings, log_level } = read(&[]).expect("the environment is valid");
        assert_eq!(settings.node_id, "n1");
        assert_eq!(settings.http_addr.to_string(), "127.0.0.1:8000");
        assert_eq!(settings.raft_advertise, "127.0.0.1:9000");
        assert_eq!(settings.key_prefix, "balsa/");
        assert!(settings.join.is_empty() && settings.token.is_none() && !settings.closed);
        assert!(read(&[("RAFT_CLOSED", "true")]).expect("the environment is valid").settings.closed);
        assert_eq!(log_level, LevelFilter::ERROR);
    }

    #[test]
    fn all_errors_are_reported_together() {
        let all = BalsaEnvironment::read(|_| None).expect_err("no variable is set");
        let expected = ["HTTP_SERVER_PORT", "RAFT_SERVER_PORT", "RAFT_NODE_ID", "RAFT_VOLUME_DIR"]
            .map(|name| format!("{name} is not set"));
        assert_eq!(all, expected);
        let two = problems(&[("HTTP_SERVER_PORT", "eighty"), ("RAFT_SERVER_PORT", "70000")]);
        assert!(two.contains("HTTP_SERVER_PORT: \"eighty\" is not a port"), "{two}");
        assert!(two.contains("RAFT_SERVER_PORT: \"70000\" is not a port"), "{two}");
    }

    #[test]
    fn invalid_value_error_names_the_variable() {
        for (variable, text, expected) in [
            ("HTTP_SERVER_PORT", "0", "HTTP_SERVER_PORT: \"0\" is not a port"),
            ("HTTP_SERVER_PORT", "+80", "HTTP_SERVER_PORT: \"+80\" is not a port"),
            ("RAFT_SERVER_PORT", "8000", "they must differ"),
            ("RAFT_NODE_ID", "", "RAFT_NODE_ID is not set"),
            ("RAFT_NODE_ID", "a=b", "must not contain"),
            ("RAFT_BIND_ADDR", "here", "RAFT_BIND_ADDR: \"here\" is not an IP address"),
            ("RAFT_BIND_ADDR", "0.0.0.0", "set RAFT_ADVERTISE_ADDR"),
            ("HTTP_ADVERTISE_ADDR", "host:80", "without a port"),
            ("RAFT_JOIN", "127.0.0.1", "does not have the form host:port"),
            ("RAFT_JOIN", ",", "contains no addresses"),
            ("RAFT_BOOTSTRAP", "false", "set RAFT_JOIN"),
            ("RAFT_BOOTSTRAP", "perhaps", "neither true nor false"),
            ("RAFT_VOTER", "false", "RAFT_VOTER requires RAFT_JOIN"),
            ("RAFT_CLOSED", "perhaps", "RAFT_CLOSED: \"perhaps\" is neither true nor false"),
            ("HTTP_CERT_FILE", "/a", "HTTP_CERT_FILE needs HTTP_KEY_FILE"),
            ("RAFT_CA_FILE", "/a", "RAFT_CA_FILE needs RAFT_CERT_FILE and RAFT_KEY_FILE"),
            ("RAFT_SNAPSHOT_ENTRIES", "0", "must be an integer of at least 1"),
            ("LOG_LEVEL", "loud", "not one of debug, info, warn, error"),
        ] {
            let message = problems(&[(variable, text)]);
            assert!(message.contains(expected), "{variable}={text}: {message}");
        }
        let both = problems(&[("RAFT_JOIN", "h:1"), ("RAFT_BOOTSTRAP", "true")]);
        assert!(both.contains("set only one of them"), "{both}");
    }

    #[test]
    fn node_on_another_host_joins_as_a_learner() {
        let extra = [
            ("RAFT_JOIN", "n1.example:9000, 10.0.0.2:9000"),
            ("RAFT_BIND_ADDR", "0.0.0.0"),
            ("RAFT_ADVERTISE_ADDR", "n3.example"),
            ("RAFT_VOTER", "false"),
            ("KEY_PREFIX", ""),
        ];
        let settings = read(&extra).expect("the environment is valid").settings;
        assert_eq!(settings.join, ["n1.example:9000", "10.0.0.2:9000"]);
        assert_eq!(settings.raft_addr.to_string(), "0.0.0.0:9000");
        assert_eq!(settings.raft_advertise, "n3.example:9000");
        assert!(!settings.voter);
        assert_eq!(settings.key_prefix, "");
    }
}
