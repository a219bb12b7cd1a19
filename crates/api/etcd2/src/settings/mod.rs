//! Builds a machine's configuration from the command line, environment variables and configuration files of
//! etcd 0.4.

mod help;
pub mod table;
mod values;

use std::path::PathBuf;
use std::time::Duration;

use quorate_logging::{self as logging, Format};
use tracing::level_filters::LevelFilter;

use crate::peer::ClusterSettings;
use crate::server::{Config, ConfigError, TlsFiles};
use values::split_list;

pub use help::{INTRODUCTION, flag_help, page};
pub use values::{FlagValues, SYSTEM_FILE, ValueError};

/// The reason why the settings do not describe a valid machine.
#[derive(Debug, thiserror::Error)]
pub enum MachineError {
    #[error("-name: cannot determine the host name; set a name for the machine")]
    NoName,
    #[error("-peers-file: cannot read {}: {source}", .path.display())]
    PeersFile { path: PathBuf, source: std::io::Error },
    #[error(transparent)]
    Config(#[from] ConfigError),
}

/// The minimum read timeout. A shorter one would reject requests that arrive in two packets.
const READ_TIMEOUT_SECONDS_MIN: f64 = 0.1;

/// Builds and validates the machine configuration.
pub fn machine_config(values: &FlagValues) -> Result<Config, MachineError> {
    let name = match values.non_empty_text("name") {
        Some(name) => name.to_owned(),
        None => host_name().ok_or(MachineError::NoName)?,
    };
    let text = |name: &str| values.non_empty_text(name).map(str::to_owned);
    let mut config = Config::new(name);
    if let Some(dir) = values.non_empty_text("data-dir") {
        config.data_dir = dir.into();
    }
    values.text("addr").clone_into(&mut config.addr);
    values.text("peer-addr").clone_into(&mut config.peer_addr);
    config.bind_addr = text("bind-addr");
    config.peer_bind_addr = text("peer-bind-addr");
    config.peers = match values.non_empty_text("peers-file") {
        Some(path) => {
            let contents = std::fs::read_to_string(path)
                .map_err(|source| MachineError::PeersFile { path: path.into(), source })?;
            split_list(&contents)
        }
        None => values.list("peers"),
    };
    config.discovery = text("discovery");
    config.client_tls = tls_files(values, "");
    config.peer_tls = tls_files(values, "peer-");
    config.cors = values.list("cors");
    config.join_attempts = values.count("max-retry-attempts");
    config.join_interval = Duration::from_secs_f64(values.seconds("retry-interval"));
    config.checkpoint_entries = values.count("snapshot-count").max(1);
    config.heartbeat_interval = Duration::from_millis(values.count("peer-heartbeat-interval"));
    config.election_timeout = Duration::from_millis(values.count("peer-election-timeout"));
    config.cluster = ClusterSettings {
        active_size: values.count("cluster-active-size"),
        promote_delay_seconds: values.seconds("cluster-remove-delay"),
        sync_interval_seconds: values.seconds("cluster-sync-interval"),
    };
    config.console = values.text("console").to_owned();
    config.closed = values.bool("closed");
    config.force_new_cluster = values.bool("force-new-cluster");
    config.forward = values.bool("forward");
    config.history_events = Some(values.count("history-window")).filter(|events| *events > 0);
    config.quota_bytes = values.count("quota-bytes");
    config.read_timeout =
        Duration::from_secs_f64(values.seconds("http-read-timeout").max(READ_TIMEOUT_SECONDS_MIN));
    config.check()?;
    Ok(config)
}

fn tls_files(values: &FlagValues, prefix: &str) -> TlsFiles {
    let path = |name: &str| values.non_empty_text(&format!("{prefix}{name}")).map(Into::into);
    TlsFiles { ca: path("ca-file"), cert: path("cert-file"), key: path("key-file") }
}

/// Returns the host name, if there is one.
pub fn host_name() -> Option<String> {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").ok()?;
    Some(name.trim().to_owned()).filter(|name| !name.is_empty())
}

/// Returns the machine's log settings.
#[must_use]
pub fn log_settings(values: &FlagValues) -> logging::Settings {
    let is_verbose = ["v", "vv", "vvv"].into_iter().any(|name| values.bool(name));
    logging::Settings {
        level: if is_verbose { LevelFilter::DEBUG } else { LevelFilter::INFO },
        format: Format::Console,
        outputs: vec!["stderr".to_owned()],
        rotation: None,
    }
}
