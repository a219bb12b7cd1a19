//! `quorate start`: runs one member from the native configuration.

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;

use clap::{Arg, ArgAction, Command};
use quorate::{MemberStopped, Server};
use quorate_command::process::{self, StopSignals};
use quorate_command::{logging, print};
use quorate_config::{Config, Mode, Problems, SettingHelp, Sources, all_settings};
use tokio::sync::Notify;
use tracing::{error, info, warn};

/// The variable that names the configuration file if `--config` is not given.
const FILE_VARIABLE: &str = "QUORATE_CONFIG";
/// The exit status for an invalid configuration. Restarting does not help.
const INVALID_CONFIGURATION: u8 = 2;

const ABOUT: &str = "Run one member of a cluster, with any set of APIs";
const DETAILS: &str = "Run one member of a cluster, with any set of APIs.

Every setting is a key in a TOML file, a variable and a flag, in rising order of precedence: election_timeout \
in the section [raft] is QUORATE_RAFT_ELECTION_TIMEOUT and --raft-election-timeout. Addresses other than \
loopback require TLS and authentication; 'quorate init' generates the files for both.";

/// Describes the command line, for help, manual pages and completions. The settings have their own parser,
/// which reports all problems at once.
#[must_use]
pub fn command() -> Command {
    let switch = |name: &'static str, help: &'static str| {
        Arg::new(name).long(name).help(help).action(ArgAction::SetTrue)
    };
    Command::new("start")
        .bin_name("quorate start")
        .about(ABOUT)
        .long_about(DETAILS)
        .args([
            Arg::new("config")
                .long("config")
                .short('c')
                .value_name("FILE")
                .help("The configuration file; also QUORATE_CONFIG"),
            switch("check", "Check the configuration and exit"),
            switch("print-config", "Print the settings that differ from their defaults as a file, and exit"),
        ])
        .args(all_settings().into_iter().map(describe))
}

fn describe(setting: SettingHelp) -> Arg {
    // clap takes static names. The descriptions are built at most once per process.
    let leak = |text: String| -> &'static str { text.leak() };
    let default = setting.default.as_ref().map(|value| format!(" [default: {value}]")).unwrap_or_default();
    let heading =
        setting.key.rsplit_once('.').map_or("Member".to_owned(), |(section, _)| format!("[{section}]"));
    let flag = leak(setting.flag());
    let arg =
        Arg::new(flag).long(flag).help(format!("{}{default}", setting.help)).help_heading(leak(heading));
    match setting.placeholder.as_str() {
        "" => arg.action(ArgAction::SetTrue),
        _ if setting.is_secret => arg.value_name("PATH"),
        _ => arg.value_name(leak(setting.placeholder)),
    }
}

/// What the command line asks for, besides settings.
#[derive(Default)]
struct Invocation {
    file: Option<PathBuf>,
    checks_only: bool,
    prints_config: bool,
    setting_flags: Vec<String>,
}

impl Invocation {
    fn read(arguments: &[String]) -> Result<Self, Problems> {
        let file = std::env::var_os(FILE_VARIABLE).filter(|path| !path.is_empty()).map(PathBuf::from);
        let mut invocation = Self { file, ..Self::default() };
        let mut rest = arguments.iter();
        while let Some(argument) = rest.next() {
            match (argument.as_str(), argument.strip_prefix("--config=")) {
                ("--check", _) => invocation.checks_only = true,
                ("--print-config", _) => invocation.prints_config = true,
                ("--config" | "-c", _) => {
                    let missing = || Problems(vec!["--config: the path of a file is required".to_owned()]);
                    invocation.file = Some(rest.next().ok_or_else(missing)?.into());
                }
                (_, Some(path)) => invocation.file = Some(path.into()),
                _ => invocation.setting_flags.push(argument.clone()),
            }
        }
        Ok(invocation)
    }

    fn load(&self) -> Result<Config, Problems> {
        let mut sources = Sources::new(Config::default(), process::variables());
        if let Some(path) = &self.file {
            sources.read_file(path);
        }
        sources.read_variables();
        sources.read_flags(&self.setting_flags);
        sources.finish()
    }
}

/// Runs the command.
pub fn main(arguments: &[String]) -> ExitCode {
    if arguments.iter().any(|argument| matches!(argument.as_str(), "-h" | "--help")) {
        return print::text(&command().render_long_help().to_string());
    }
    let (config, invocation) = match Invocation::read(arguments).and_then(|read| Ok((read.load()?, read))) {
        Ok(loaded) => loaded,
        Err(problems) => {
            eprintln!("quorate start: {problems}\nRun 'quorate start --help' for the settings.");
            return ExitCode::from(INVALID_CONFIGURATION);
        }
    };
    if invocation.prints_config {
        return print::text(&config.to_file_text());
    }
    if invocation.checks_only {
        return print::line("The configuration is valid.");
    }
    if let Err(error) = logging::install(&config.log_settings()) {
        eprintln!("quorate start: {}", print::error_chain(&error).replace("log-outputs", "log.outputs"));
        return ExitCode::FAILURE;
    }
    process::serve(async |signals| serve(&config, signals).await).unwrap_or_else(|error| {
        error!("the member is stopping: {}", in_native_terms(&print::error_chain(&error)));
        ExitCode::FAILURE
    })
}

/// Replaces the flags of `quorate server`, which the member's messages name, with those of this command.
fn in_native_terms(message: &str) -> String {
    let names = [
        ("--initial-cluster-state", "--cluster-state"),
        ("initial-cluster-state", "cluster.state"),
        ("--initial-cluster-token", "--cluster-token"),
        ("--initial-cluster", "--cluster-members"),
        ("initial-cluster", "cluster.members"),
        ("initial-advertise-peer-urls", "peer.advertise"),
        ("memory-mlock", "storage.lock_memory"),
        ("COLONIES_SERVER_ID", "colonies.server_id"),
    ];
    names.into_iter().fold(message.to_owned(), |message, (flag, native)| message.replace(flag, native))
}

async fn serve(config: &Config, signals: &mut StopSignals) -> anyhow::Result<ExitCode> {
    let stop = Arc::new(Notify::new());
    let server = tokio::select! {
        started = quorate_config::launch(config, Mode::Start, &stop) => started?,
        signal = signals.next() => {
            info!("received {signal} before the member had started; exiting");
            // Nothing has been acknowledged yet, and the thread that waits for the peers cannot be cancelled.
            std::process::exit(0);
        }
    };
    log_start(config, &server);
    let running = async {
        if let Err(error) = quorate_config::ready(config, &server).await {
            return error;
        }
        info!("ready to serve client requests");
        process::notify_ready();
        server.stopped().await.into()
    };
    let failure: Option<anyhow::Error> = tokio::select! {
        error = running => Some(error),
        signal = signals.next() => {
            info!("received {signal}; stopping");
            None
        }
        () = stop.notified() => None,
    };
    let status = signals.stop_with(server.shutdown()).await;
    match failure {
        // A removed member exits successfully, so that a supervisor does not restart it.
        Some(error) if error.downcast_ref().is_some_and(|stopped: &MemberStopped| stopped.removed) => {
            warn!("{}", in_native_terms(&error.to_string()));
        }
        Some(error) => return Err(error),
        None => info!("stopped"),
    }
    Ok(status)
}

fn log_start(config: &Config, server: &Server) {
    info!(
        name = config.name,
        member = %server.member_id(),
        cluster = %server.cluster_id(),
        peers = ?server.peer_listen_addresses(),
        "member started"
    );
    for (api, urls) in config.served_urls() {
        info!(urls = urls.join(","), "serving the {} API", api.name());
    }
    config.warnings().iter().for_each(|warning| warn!("{warning}"));
}
