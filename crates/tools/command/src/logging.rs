//! Process-wide logging. This is the only place that installs a global subscriber; libraries only emit
//! events.

use quorate_server::settings::{Notice, Severity};
use tracing::level_filters::LevelFilter;

pub use quorate_logging::{Format, LogRotation, Settings};

/// Installs the global log subscriber.
pub fn install(settings: &Settings) -> anyhow::Result<()> {
    let log = quorate_logging::dispatch(settings)?;
    tracing::dispatcher::set_global_default(log)
        .map_err(|_| anyhow::anyhow!("a global logger is already installed"))
}

/// Returns settings that log only to standard error.
pub fn stderr_settings(level: LevelFilter, format: Format) -> Settings {
    Settings { level, format, outputs: vec!["stderr".to_owned()], rotation: None }
}

/// Logs the notices collected while reading the settings.
pub fn log_notices<'a>(notices: impl IntoIterator<Item = &'a Notice>) {
    for Notice { severity, text } in notices {
        match severity {
            Severity::Info => tracing::info!("{text}"),
            Severity::Warning => tracing::warn!("{text}"),
        }
    }
}
