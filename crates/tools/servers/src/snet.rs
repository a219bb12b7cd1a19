//! `quorate server --snet-config`: runs the member described by an snet-daemon configuration as a standalone
//! process.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use quorate::snet::{EmbeddedServer, Settings, Sources};
use quorate_api_etcd3::settings::{self as flags, FlagValues};
use quorate_command::logging::{self, Format};
use quorate_command::{print, process};
use tracing::{error, info, warn};

const FLAG: &str = "snet-config";
const VARIABLE: &str = "QUORATE_SNET_CONFIG";

/// Returns the path of the configuration file, if one is set.
pub fn config_path(values: &FlagValues) -> Option<PathBuf> {
    values.non_empty_text(FLAG).map(PathBuf::from).or_else(|| std::env::var_os(VARIABLE).map(PathBuf::from))
}

/// Runs the member.
pub fn main(file: &Path, values: &FlagValues) -> ExitCode {
    let fail = |message: &str| {
        eprintln!("quorate server: {message}");
        ExitCode::FAILURE
    };
    if let Some(other) =
        flags::all().find(|flag| ![FLAG, "console"].contains(&flag.name) && values.is_set(flag.name))
    {
        return fail(&format!(
            "--{} cannot be combined with --{FLAG}: the member is configured by {}",
            other.name,
            file.display()
        ));
    }
    let read =
        Sources::file(file).and_then(|sources| Settings::read(&sources.variables(process::variables())));
    let mut settings = match read {
        Ok(settings) => settings,
        Err(error) => return fail(&format!("cannot use {}:\n{error}", file.display())),
    };
    settings.server.console = values.text("console");
    if !settings.server.enabled {
        return fail(&format!(
            "{}: payment_channel_storage_server is missing or disabled; set its enabled field to true",
            file.display()
        ));
    }
    let log = logging::Settings {
        level: settings.server.log_level.filter(),
        format: Format::Console,
        outputs: settings.server.log_outputs.clone(),
        rotation: None,
    };
    if let Err(error) = logging::install(&log) {
        return fail(&error.to_string());
    }
    run(&settings).unwrap_or_else(|error| {
        error!("the member is stopping: {}", print::error_chain(&error));
        ExitCode::FAILURE
    })
}

fn run(settings: &Settings) -> anyhow::Result<ExitCode> {
    for notice in &settings.notices {
        warn!("{notice}");
    }
    let log = tracing::dispatcher::get_default(Clone::clone);
    process::serve(async |signals| {
        let server = tokio::select! {
            started = EmbeddedServer::start_with_log(&settings.server, log) => started?,
            signal = signals.next() => {
                info!("received {signal} before the member was ready; stopping");
                return Ok(ExitCode::SUCCESS);
            }
        };
        info!("ready to serve client requests");
        process::notify_ready();
        tokio::select! {
            signal = signals.next() => info!("received {signal}; stopping"),
            stopped = server.stopped() => {
                signals.stop_with(server.stop()).await;
                return Ok(process::report_stopped(&stopped));
            }
        }
        let status = signals.stop_with(server.stop()).await;
        info!("stopped");
        Ok(status)
    })
}
