//! The process's log. This is the only place that installs one for the whole process; libraries only emit events.

use quorate_server::settings::{Notice, Severity};
use tracing::level_filters::LevelFilter;

pub use quorate_logging::{Format, Settings};

/// Installs the process's log.
pub fn install(settings: &Settings) -> anyhow::Result<()> {
    let log = quorate_logging::dispatch(settings)?;
    tracing::dispatcher::set_global_default(log).map_err(|_| anyhow::anyhow!("a log is installed already"))
}

/// A log on standard error alone.
pub fn on_stderr(level: LevelFilter, format: Format) -> Settings {
    Settings { level, format, outputs: vec!["stderr".to_owned()], rotation: None }
}

/// Logs what was to be said about the settings.
pub fn tell<'a>(notices: impl IntoIterator<Item = &'a Notice>) {
    for Notice { severity, text } in notices {
        match severity {
            Severity::Info => tracing::info!("{text}"),
            Severity::Warning => tracing::warn!("{text}"),
        }
    }
}
