//! Every flag of etcd 0.4, with its variable, its key in the configuration file and its default.

/// What a value looks like.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Text,
    /// Comma-separated; a list in a configuration file.
    List,
    Bool,
    /// A whole number of at least 0.
    Count,
    /// A number of at least 0, in seconds.
    Seconds,
}

impl Kind {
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

/// One flag.
#[derive(Clone, Copy, Debug)]
pub struct Flag {
    pub name: &'static str,
    pub kind: Kind,
    pub default: &'static str,
    /// It is accepted, and the log says that it has no meaning here, for this reason.
    pub ignored: Option<&'static str>,
    pub help: &'static str,
}

const fn flag(name: &'static str, kind: Kind, default: &'static str, help: &'static str) -> Flag {
    Flag { name, kind, default, ignored: None, help }
}

impl Flag {
    const fn ignored(self, why: &'static str) -> Self {
        Self { ignored: Some(why), ..self }
    }

    /// Its key in the configuration file, if it has one, with the section before a dot.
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

    /// Its environment variables, the one that counts most last. They are named after its key.
    #[must_use]
    pub fn variables(&self) -> Vec<String> {
        let Some(key) = self.key() else { return Vec::new() };
        let own = format!("ETCD_{}", key.to_uppercase().replace('.', "_"));
        match self.name {
            "cors" => vec!["ETCD_CORS_ORIGINS".to_owned(), own],
            "snapshot-count" => vec![own, "ETCD_SNAPSHOTCOUNT".to_owned()],
            _ => vec![own],
        }
    }
}

const NO_PROFILES: &str = "there is no profiler in it; the metrics of 'quorate server' tell where time goes";

use Kind::{Bool, Count, List, Seconds, Text};

pub const FLAGS: &[Flag] = &[
    flag("name", Text, "", "The machine's name; the host's, if not given."),
    flag("data-dir", Text, "", "Folder of the machine's log and data; <name>.etcd, if not given."),
    flag("addr", Text, "127.0.0.1:4001", "HOST:PORT by which clients reach it."),
    flag(
        "bind-addr",
        Text,
        "",
        "HOST:PORT to listen on for clients; every address, if not given. A host alone takes the port of -addr.",
    ),
    flag("peer-addr", Text, "127.0.0.1:7001", "HOST:PORT by which the other machines reach it."),
    flag(
        "peer-bind-addr",
        Text,
        "",
        "HOST:PORT to listen on for the other machines. A host alone takes the port of -peer-addr.",
    ),
    flag("peers", List, "", "Peer addresses of machines of the cluster to join. One that answers is enough."),
    flag("peers-file", Text, "", "File with such addresses; it replaces -peers."),
    flag(
        "discovery",
        Text,
        "",
        "URL at a discovery service where the machines of a new cluster find each other.",
    ),
    flag(
        "ca-file",
        Text,
        "",
        "CA that clients' certificates are checked with. Given, clients have to show one.",
    ),
    flag("cert-file", Text, "", "Certificate for clients."),
    flag("key-file", Text, "", "Its key."),
    flag(
        "peer-ca-file",
        Text,
        "",
        "CA that the other machines' certificates are checked with, in both directions.",
    ),
    flag("peer-cert-file", Text, "", "Certificate between machines, for both directions."),
    flag("peer-key-file", Text, "", "Its key."),
    flag("cors", List, "", "Origins whose pages may call the client port."),
    flag("max-retry-attempts", Count, "3", "How often the peers are tried before joining is given up."),
    flag("retry-interval", Seconds, "10", "Seconds between two tries."),
    flag("snapshot-count", Count, "10000", "Log entries after which a checkpoint is written."),
    flag("snapshot", Bool, "true", "Write snapshots.")
        .ignored("checkpoints are always written, beside the running service"),
    flag("max-result-buffer", Count, "1024", "Size of a result buffer.")
        .ignored("etcd 0.4 did not use it either"),
    flag(
        "peer-heartbeat-interval",
        Count,
        "50",
        "Milliseconds between the leader's heartbeats; lowered to a fifth of the election timeout.",
    ),
    flag(
        "peer-election-timeout",
        Count,
        "500",
        "Milliseconds without a leader after which a machine stands for election.",
    ),
    flag(
        "cluster-active-size",
        Count,
        "9",
        "Machines that vote. Counts where the machine founds a cluster; afterwards /v2/admin/config has it.",
    ),
    flag(
        "cluster-remove-delay",
        Seconds,
        "1800",
        "Seconds after which a silent machine may be replaced. Counts where a cluster is founded.",
    ),
    flag(
        "cluster-sync-interval",
        Seconds,
        "5",
        "Seconds between two looks of a standby at the cluster. Counts where a cluster is founded.",
    ),
    flag("console", Text, "", quorate_server::settings::CONSOLE_HELP),
    flag(
        "closed",
        Bool,
        "false",
        "Admit no machine, and take no changes of the cluster on the peer port. For when all machines are there. etcd 0.4 \
         does not have it.",
    ),
    flag(
        "forward",
        Bool,
        "false",
        "Pass clients' requests on to the leader instead of telling them where it is. etcd 0.4 does not have it.",
    ),
    flag(
        "history-window",
        Count,
        "0",
        "Events that the cluster keeps for watchers that begin in the past; 0 leaves it as it is: 1000, in a new \
         cluster. etcd 0.4 does not have it.",
    ),
    flag("http-read-timeout", Seconds, "300", "Seconds that a client may take to send a request."),
    flag("http-write-timeout", Seconds, "300", "Seconds that an answer may take.")
        .ignored("a watch may wait as long as its client does"),
    flag("trace", Text, "", "Serve /debug/metrics and profiles.").ignored(NO_PROFILES),
    flag("graphite-host", Text, "", "Send metrics there.").ignored("metrics are not pushed anywhere"),
    flag("cpuprofile", Text, "", "Write a profile.").ignored(NO_PROFILES),
    flag("config", Text, "", "Configuration file in TOML, read after /etc/etcd/etcd.conf."),
    flag("f", Bool, "false", "Start afresh: what the data folder holds is removed."),
    flag("force", Bool, "false", "The same."),
    flag("v", Bool, "false", "Log details."),
    flag("vv", Bool, "false", "The same."),
    flag("vvv", Bool, "false", "The same; there is no finer level."),
    flag("version", Bool, "false", "Print the version."),
    flag("help", Bool, "false", "Print this page."),
    flag("h", Bool, "false", "Print this page."),
];

/// Older names, and the flags that they stand for.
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

/// The flag of this name; an older name leads to the flag that it stands for.
#[must_use]
pub fn find(name: &str) -> Option<&'static Flag> {
    let name = ALIASES.iter().find(|(old, _)| *old == name).map_or(name, |(_, now)| now);
    FLAGS.iter().find(|flag| flag.name == name)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn names_variables_and_keys_are_unique_and_aliases_lead_somewhere() {
        let mut seen = BTreeSet::new();
        for flag in FLAGS {
            assert!(seen.insert(flag.name.to_owned()), "-{} is there twice", flag.name);
            for variable in flag.variables() {
                assert!(seen.insert(variable.clone()), "{variable} is there twice");
            }
            assert!(!flag.help.is_empty());
        }
        for (old, now) in ALIASES {
            assert!(seen.insert((*old).to_owned()), "-{old} is there twice");
            assert_eq!(find(old).map(|flag| flag.name), Some(*now));
        }
    }
}
