//! `colonies server`: runs or inspects a server.

use std::io::IsTerminal as _;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Instant;

use clap::{Args, Subcommand, ValueEnum};
use quorate_api_colonies::settings;
use quorate_colonies_client::session::{
    ClientSession, GlobalOptions, ServerAddressArgs, Signer, bool_variable, variable,
};
use quorate_colonies_postgres::{PostgresArgs, history};
use quorate_colonies_wire::objects::{ServerInfo, Statistics};
use quorate_command::logging::{self, Format};
use quorate_command::process::{self, StopSignals};
use quorate_config::{Config, Mode, translate};
use serde_json::json;
use tracing::{error, info, warn};

/// Run or inspect a server.
#[derive(Debug, Subcommand)]
pub enum ServerCommand {
    /// Run a server. No database is needed: each server stores a replica of all data.
    Start(Box<StartArgs>),
    /// Show the status of a server.
    Status(ServerAddressArgs),
    /// Show statistics for all colonies.
    Stats {
        #[command(flatten)]
        server_args: ServerAddressArgs,
        /// The server owner's private key; overrides COLONIES_SERVER_PRVKEY.
        #[arg(long)]
        serverprvkey: Option<String>,
    },
    /// Exit with status 0 if a server responds.
    Alive(ServerAddressArgs),
    /// Change the server owner's ID, and therefore the owner's key.
    Chid {
        #[command(flatten)]
        server_args: ServerAddressArgs,
        /// ID of the owner's new key.
        #[arg(long)]
        serverid: String,
    },
}

#[derive(Clone, Debug, Args)]
pub struct StartArgs {
    /// API port, the only port that clients need to reach. The default is COLONIES_SERVER_PORT, or 50080.
    #[arg(long)]
    port: Option<u16>,
    /// Only shown by 'cluster info'. Nothing listens on this port: servers communicate through
    /// --etcdpeerport.
    #[arg(long, default_value_t = 2381)]
    relayport: u16,
    /// Name of this server.
    #[arg(long, default_value = "etcd")]
    etcdname: String,
    /// Listen address for all ports except the API port.
    #[arg(long, default_value = "0.0.0.0")]
    etcdhost: String,
    /// Port for etcd clients.
    #[arg(long, default_value_t = 2379)]
    etcdclientport: u16,
    /// Port for communication between servers.
    #[arg(long, default_value_t = 2380)]
    etcdpeerport: u16,
    /// Comma-separated list of all servers, each as NAME=HOST:ETCDPEERPORT:RELAYPORT:APIPORT.
    #[arg(long = "initial-cluster", value_delimiter = ',')]
    initial_cluster: Vec<String>,
    /// Use 'existing' for a server without data that was added to a running cluster with 'quorate ctl member
    /// add'.
    #[arg(long = "initial-cluster-state", default_value = "new", value_parser = ["new", "existing"])]
    initial_cluster_state: String,
    /// Disaster recovery after a permanent loss of quorum: remove all other servers and continue with this
    /// server's data. Use it for one start only.
    #[arg(long = "force-new-cluster")]
    force_new_cluster: bool,
    /// Discard this server's data if it is corrupt, and start without it.
    #[arg(long = "discard-data")]
    discard_data: bool,
    /// Data directory, which is the database and must be durable; each server uses its own subdirectory. The
    /// default is /var/lib/colonies for root, and ~/.local/share/colonies for other users.
    #[arg(long)]
    etcddatadir: Option<PathBuf>,
    /// TLS certificate for the API port.
    #[arg(long)]
    tlscert: Option<PathBuf>,
    /// Private key for --tlscert.
    #[arg(long)]
    tlskey: Option<PathBuf>,
    /// TLS certificate for --etcdclientport and --etcdpeerport; both ports then require client certificates.
    #[arg(long, env = "COLONIES_ETCD_TLS_CERT")]
    etcdtlscert: Option<PathBuf>,
    /// Private key for --etcdtlscert.
    #[arg(long, env = "COLONIES_ETCD_TLS_KEY")]
    etcdtlskey: Option<PathBuf>,
    /// CA that signs the certificates of the other servers and of etcd clients.
    #[arg(long, env = "COLONIES_ETCD_TLS_CA")]
    etcdtlsca: Option<PathBuf>,
    /// Ignored; accepted for compatibility. The first start sets the cluster's owner.
    #[arg(long)]
    initdb: bool,
    /// Where finished work is stored. If unset, a cluster with history enabled continues to queue it for the
    /// servers that export it.
    #[arg(long, env = "COLONIES_STORE")]
    store: Option<HistoryStore>,
    /// Ignored, like --datadir; accepted for compatibility. See --store and --etcddatadir.
    #[arg(long)]
    dbtype: Option<String>,
    #[arg(long, hide = true)]
    datadir: Option<PathBuf>,
    #[arg(long, env = "COLONIES_CONSOLE", value_name = "[HOST:]PORT", help = quorate_server::settings::CONSOLE_HELP)]
    #[arg(num_args = 0..=1, default_missing_value = "true")]
    console: Option<String>,
    /// Print the equivalent file for 'quorate start' instead of starting.
    #[arg(long = "print-config")]
    print_config: bool,
    #[command(flatten)]
    database: PostgresArgs,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum HistoryStore {
    /// Only in the cluster, limited by COLONIES_RETENTION...; history not yet exported to a database is
    /// discarded
    Cluster,
    /// Also permanently in PostgreSQL: closed processes, workflows, logs and statistics
    Postgres,
}

impl StartArgs {
    /// Runs the server. `log` is the log that it has unless variables change it.
    pub fn run(self, options: &GlobalOptions, log: logging::Settings) -> anyhow::Result<ExitCode> {
        let mut notes = Vec::new();
        let target = if self.store == Some(HistoryStore::Postgres) {
            self.database.check()?;
            let is_timescale = bool_variable("COLONIES_DB_TIMESCALEDB")? == Some(true);
            Some(history::HistoryTarget { database: self.database, is_timescale })
        } else {
            if self.database.is_configured() && variable("COLONIES_DB_HOST").is_none() {
                notes.push("the --db... flags are ignored without --store postgres".to_owned());
            }
            None
        };
        if self.initdb || self.datadir.is_some() || self.dbtype.is_some() {
            notes.push("--dbtype, --datadir and --initdb are not needed and have no effect".to_owned());
        }
        let flags = settings::ServerStartFlags {
            port: self.port,
            console: self.console,
            relay_port: self.relayport,
            name: self.etcdname,
            host: self.etcdhost,
            client_port: self.etcdclientport,
            peer_port: self.etcdpeerport,
            initial_cluster: self.initial_cluster,
            joins: self.initial_cluster_state == "existing",
            force_new_cluster: self.force_new_cluster,
            discard_data: self.discard_data,
            data_dir: self.etcddatadir,
            insecure: options.insecure,
            tls_cert: self.tlscert,
            tls_key: self.tlskey,
            etcd_tls: [self.etcdtlscert, self.etcdtlskey, self.etcdtlsca],
            store: self.store.map(|store| match store {
                HistoryStore::Cluster => settings::HistoryStore::Cluster,
                HistoryStore::Postgres => settings::HistoryStore::Postgres,
            }),
        };
        let start = settings::read(&flags, &|name| std::env::var(name).ok()).map_err(anyhow::Error::msg)?;
        let config = translate::colonies(&start.settings, target, log)?;
        let config = match translate::complete(config, "quorate colonies server start", self.print_config) {
            Ok(config) => config,
            Err(status) => return Ok(status),
        };
        let log = with_terminal_format(config.log_settings());
        logging::install(&log)?;
        notes.iter().chain(&start.notes).for_each(|note| info!("{note}"));
        start.warnings.iter().for_each(|warning| warn!("{warning}"));
        process::serve(async |signals| serve(&config, start.settings.api_port, log.format, signals).await)
    }
}

/// Like the original, a server counts seconds on a terminal, and otherwise logs the time of day.
pub fn with_terminal_format(log: logging::Settings) -> logging::Settings {
    let is_terminal =
        log.format == Format::Console && log.outputs == ["stderr"] && std::io::stderr().is_terminal();
    logging::Settings { format: if is_terminal { Format::Elapsed } else { log.format }, ..log }
}

async fn serve(
    config: &Config,
    port: u16,
    format: Format,
    signals: &mut StopSignals,
) -> anyhow::Result<ExitCode> {
    let started = Instant::now();
    // The documentation of Colonies tells its readers to look for this line, including its prefix.
    let log_leadership = || match format {
        Format::Console => info!("INFO[{:04}] Colonies server came leader", started.elapsed().as_secs()),
        Format::Elapsed | Format::Json => info!("Colonies server came leader"),
    };
    let server = quorate_config::launch(config, Mode::Colonies, &Arc::default()).await?;
    info!(Name = config.name, Port = port, "Starting a Colonies server");
    if config.tls.cert_file.is_none()
        && server.client_addrs().iter().any(|address| !address.ip().is_loopback())
    {
        warn!(
            "--etcdclientport and --etcdpeerport do not require a Colonies key: anyone who can reach \
             them can read all data and reconfigure the cluster. Set --etcdtlscert, or restrict access to \
             the other servers; see docs/from-colonies.md"
        );
    }
    tokio::select! {
        ready = quorate_config::ready(config, &server) => match ready {
            Ok(()) => {
                info!("Colonies server is ready");
                process::notify_ready();
            }
            Err(reason) => {
                error!("{reason}");
                signals.stop_with(server.shutdown()).await;
                return Ok(ExitCode::FAILURE);
            }
        },
        _ = signals.next() => return Ok(signals.stop_with(server.shutdown()).await),
    }
    if server.handle().status().is_leader {
        log_leadership();
    }
    loop {
        tokio::select! {
            signal = signals.next() => {
                info!("received {signal}; stopping");
                return Ok(signals.stop_with(server.shutdown()).await);
            }
            stopped = server.stopped() => {
                error!("{stopped}");
                signals.stop_with(server.shutdown()).await;
                return Ok(if stopped.removed { ExitCode::SUCCESS } else { ExitCode::FAILURE });
            }
            () = server.became_leader() => log_leadership(),
        }
    }
}

impl ServerCommand {
    pub async fn run(self, options: &GlobalOptions) -> anyhow::Result<()> {
        match self {
            Self::Start(_) => unreachable!("the start command is handled by the caller"),
            Self::Status(server_args) => {
                let session = ClientSession::new(&server_args, options)?;
                let info = session.client.call("getserverinfomsg", None, json!({})).await?;
                session.print_object(&serde_json::from_value::<ServerInfo>(info)?)
            }
            Self::Alive(server_args) => {
                let session = ClientSession::new(&server_args, options)?;
                let version = session.client.call("versionmsg", None, json!({})).await?;
                info!("Colonies server is alive");
                session.print_json_or_text(&version, "")
            }
            Self::Stats { server_args, serverprvkey } => {
                let session = ClientSession::new(&server_args, options)?;
                let key = session.key(serverprvkey.as_deref(), Signer::Server)?;
                session
                    .print_object(&session.request::<Statistics>("getstatisticsmsg", &key, json!({})).await?)
            }
            Self::Chid { server_args, serverid } => {
                let session = ClientSession::new(&server_args, options)?;
                let key = session.key(None, Signer::Server)?;
                session.send("changeserveridmsg", &key, json!({ "serverid": serverid })).await?;
                info!(ServerId = serverid, "Changed server Id");
                Ok(())
            }
        }
    }
}
