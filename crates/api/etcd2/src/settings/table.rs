//! The flags of etcd 0.4, with their environment variables, configuration file keys and defaults.

/// The type of a flag's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValueKind {
    Text,
    /// A comma-separated list, or an array in a configuration file.
    List,
    Bool,
    /// A non-negative integer.
    Count,
    /// A non-negative number of seconds.
    Seconds,
}

impl ValueKind {
    pub const fn placeholder(self) -> &'static str {
        match self {
            Self::Bool => "",
            Self::Text => " TEXT",
            Self::List => " A,B,...",
            Self::Count => " N",
            Self::Seconds => " SECONDS",
        }
    }
}

/// The definition of one flag.
#[derive(Clone, Copy, Debug)]
pub struct Flag {
    pub name: &'static str,
    pub kind: ValueKind,
    pub default: &'static str,
    /// If set, the flag is accepted but ignored, and this reason is logged.
    pub ignored: Option<&'static str>,
    pub help: &'static str,
}

const fn flag(name: &'static str, kind: ValueKind, default: &'static str, help: &'static str) -> Flag {
    Flag { name, kind, default, ignored: None, help }
}

impl Flag {
    const fn ignored(self, reason: &'static str) -> Self {
        Self { ignored: Some(reason), ..self }
    }

    /// Returns the flag's key in the configuration file, if it has one. A key in a section has the form
    /// `section.key`.
    pub(super) fn key(&self) -> Option<String> {
        let name = match self.name {
            "config" | "f" | "force" | "version" | "help" | "h" => return None,
            "cpuprofile" => "cpu-profile-file",
            "v" => "verbose",
            "vv" => "very-verbose",
            "vvv" => "very-very-verbose",
            name => name,
        };
        let in_section = matches!(name.split_once('-'), Some(("peer" | "cluster", _)));
        Some(name.replacen('-', if in_section { "." } else { "_" }, 1).replace('-', "_"))
    }

    /// Returns the flag's environment variables, in increasing order of precedence. Their names are derived
    /// from its key.
    #[must_use]
    pub fn variables(&self) -> Vec<String> {
        let Some(key) = self.key() else { return Vec::new() };
        let derived = format!("ETCD_{}", key.to_uppercase().replace('.', "_"));
        match self.name {
            "cors" => vec!["ETCD_CORS_ORIGINS".to_owned(), derived],
            "snapshot-count" => vec![derived, "ETCD_SNAPSHOTCOUNT".to_owned()],
            _ => vec![derived],
        }
    }
}

const NO_PROFILER: &str =
    "there is no built-in profiler; use the metrics of 'quorate server' to see where time is spent";

use ValueKind::{Bool, Count, List, Seconds, Text};

pub const FLAGS: &[Flag] = &[
    flag("name", Text, "", "Name of this machine. Defaults to the host name."),
    flag("data-dir", Text, "", "Directory for the machine's log and data. Defaults to <name>.etcd."),
    flag("addr", Text, "127.0.0.1:4001", "HOST:PORT advertised to clients."),
    flag(
        "bind-addr",
        Text,
        "",
        "HOST:PORT to listen on for clients. Defaults to all addresses, unless -addr is a loopback address. \
         A host without a port uses the port of -addr.",
    ),
    flag("peer-addr", Text, "127.0.0.1:7001", "HOST:PORT advertised to the other machines."),
    flag(
        "peer-bind-addr",
        Text,
        "",
        "HOST:PORT to listen on for the other machines. A host without a port uses the port of -peer-addr.",
    ),
    flag(
        "peers",
        List,
        "",
        "Peer addresses of machines in the cluster to join. One reachable machine is enough.",
    ),
    flag("peers-file", Text, "", "File that lists peer addresses. Overrides -peers."),
    flag("discovery", Text, "", "Discovery URL through which the machines of a new cluster find each other."),
    flag(
        "ca-file",
        Text,
        "",
        "CA file for verifying client certificates. If set, clients must present a certificate.",
    ),
    flag("cert-file", Text, "", "Certificate file of the client port."),
    flag("key-file", Text, "", "Private key file of the client port."),
    flag(
        "peer-ca-file",
        Text,
        "",
        "CA file for verifying the other machines, on incoming and outgoing connections.",
    ),
    flag("peer-cert-file", Text, "", "Certificate file for incoming and outgoing peer connections."),
    flag("peer-key-file", Text, "", "Private key file for peer connections."),
    flag("cors", List, "", "Origins that CORS allows to call the client port."),
    flag("max-retry-attempts", Count, "3", "Number of attempts to join through the peers before giving up."),
    flag("retry-interval", Seconds, "10", "Seconds between join attempts."),
    flag("snapshot-count", Count, "10000", "Number of log entries after which a checkpoint is written."),
    flag("snapshot", Bool, "true", "Write snapshots.")
        .ignored("checkpoints are always written, in the background"),
    flag("max-result-buffer", Count, "1024", "Size of a result buffer.")
        .ignored("etcd 0.4 did not use it either"),
    flag(
        "peer-heartbeat-interval",
        Count,
        "50",
        "Milliseconds between the leader's heartbeats. Capped at one fifth of the election timeout.",
    ),
    flag(
        "peer-election-timeout",
        Count,
        "500",
        "Milliseconds without contact from a leader after which a machine starts an election.",
    ),
    flag(
        "cluster-active-size",
        Count,
        "9",
        "Number of voting machines. Applies only at bootstrap; afterwards use /v2/admin/config.",
    ),
    flag(
        "cluster-remove-delay",
        Seconds,
        "1800",
        "Seconds after which an unresponsive machine may be replaced. Applies only at bootstrap.",
    ),
    flag(
        "cluster-sync-interval",
        Seconds,
        "5",
        "Seconds between a standby's synchronizations with the cluster. Applies only at bootstrap.",
    ),
    flag("console", Text, "", quorate_server::settings::CONSOLE_HELP),
    flag(
        "force-new-cluster",
        Bool,
        "false",
        "Disaster recovery after a permanent loss of quorum: remove all other machines and continue with this \
         machine's data. Use it for one start only. Unlike -force, it deletes no data.",
    ),
    flag(
        "closed",
        Bool,
        "false",
        "Reject new machines and cluster changes on the peer port. Use it once all machines have joined. \
         Not in etcd 0.4.",
    ),
    flag(
        "forward",
        Bool,
        "false",
        "Forward client requests to the leader instead of redirecting clients to it. Not in etcd 0.4.",
    ),
    flag(
        "history-window",
        Count,
        "0",
        "Number of past events that the cluster retains for watchers. 0 keeps the current value, which \
         is 1000 in a new cluster. Not in etcd 0.4.",
    ),
    flag(
        "quota-bytes",
        Count,
        "2147483648",
        "Bytes of live data at which writes are rejected until space is freed. 0 means unlimited. Not in \
         etcd 0.4.",
    ),
    flag("http-read-timeout", Seconds, "300", "Seconds that a client may take to send a request."),
    flag("http-write-timeout", Seconds, "300", "Seconds that writing a response may take.")
        .ignored("a watch stays open for as long as its client waits"),
    flag("trace", Text, "", "Serve /debug/metrics and profiles.").ignored(NO_PROFILER),
    flag("graphite-host", Text, "", "Graphite server to send metrics to.")
        .ignored("Quorate does not push metrics"),
    flag("cpuprofile", Text, "", "File to write a CPU profile to.").ignored(NO_PROFILER),
    flag("config", Text, "", "Configuration file in TOML, read after /etc/etcd/etcd.conf."),
    flag("f", Bool, "false", "Delete the contents of the data directory and start as a new machine."),
    flag("force", Bool, "false", "Same as -f."),
    flag("v", Bool, "false", "Enable debug logging."),
    flag("vv", Bool, "false", "Same as -v."),
    flag("vvv", Bool, "false", "Same as -v; there is no more verbose level."),
    flag("version", Bool, "false", "Print the version."),
    flag("help", Bool, "false", "Print this help."),
    flag("h", Bool, "false", "Print this help."),
];

/// Deprecated flag names, each with the current name.
pub const ALIASES: &[(&str, &str)] = &[
    ("C", "peers"),
    ("CF", "peers-file"),
    ("n", "name"),
    ("c", "addr"),
    ("cl", "bind-addr"),
    ("s", "peer-addr"),
    ("sl", "peer-bind-addr"),
    ("d", "data-dir"),
    ("m", "max-result-buffer"),
    ("r", "max-retry-attempts"),
    ("maxsize", "cluster-active-size"),
    ("max-cluster-size", "cluster-active-size"),
    ("clientCAFile", "ca-file"),
    ("clientCert", "cert-file"),
    ("clientKey", "key-file"),
    ("serverCAFile", "peer-ca-file"),
    ("serverCert", "peer-cert-file"),
    ("serverKey", "peer-key-file"),
    ("snapshotCount", "snapshot-count"),
    ("peer-heartbeat-timeout", "peer-heartbeat-interval"),
    ("remove-delay", "cluster-remove-delay"),
    ("sync-interval", "cluster-sync-interval"),
];

/// Looks up a flag by its current or deprecated name.
#[must_use]
pub fn find(name: &str) -> Option<&'static Flag> {
    let name = ALIASES.iter().find(|(old, _)| *old == name).map_or(name, |(_, current)| current);
    FLAGS.iter().find(|flag| flag.name == name)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn names_and_variables_are_unique_and_aliases_resolve() {
        let mut seen = BTreeSet::new();
        for flag in FLAGS {
            assert!(seen.insert(flag.name.to_owned()), "-{} is defined twice", flag.name);
            for variable in flag.variables() {
                assert!(seen.insert(variable.clone()), "{variable} is defined twice");
            }
            assert!(!flag.help.is_empty());
        }
        for (old, current) in ALIASES {
            assert!(seen.insert((*old).to_owned()), "-{old} is defined twice");
            assert_eq!(find(old).map(|flag| flag.name), Some(*current));
        }
    }
}
