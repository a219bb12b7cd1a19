//! `colonies server`: runs or inspects a server.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, Subcommand, ValueEnum};
use quorate::colonies as facade;
use quorate_api_colonies::settings;
use quorate_colonies_client::session::{
    ClientSession, GlobalOptions, ServerAddressArgs, Signer, bool_variable, variable,
};
use quorate_colonies_postgres::{PostgresArgs, history};
use quorate_colonies_wire::objects::{ServerInfo, Statistics};
use quorate_command::memory;
use quorate_command::process::{self, StopSignals};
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
    pub fn run(self, options: &GlobalOptions) -> anyhow::Result<ExitCode> {
        let target = if self.store == Some(HistoryStore::Postgres) {
            self.database.check()?;
            let is_timescale = bool_variable("COLONIES_DB_TIMESCALEDB")? == Some(true);
            Some(history::HistoryTarget { database: self.database, is_timescale })
        } else {
            if self.database.is_configured() && variable("COLONIES_DB_HOST").is_none() {
                info!("the --db... flags are ignored without --store postgres");
            }
            None
        };
        if self.initdb || self.datadir.is_some() || self.dbtype.is_some() {
            info!("--dbtype, --datadir and --initdb are not needed and have no effect");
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
        let mut start =
            settings::read(&flags, &|name| std::env::var(name).ok()).map_err(anyhow::Error::msg)?;
        start.settings.traces =
            quorate_server::settings::traces::from_environment().map_err(anyhow::Error::msg)?;
        start.notes.iter().for_each(|note| info!("{note}"));
        start.warnings.iter().for_each(|warning| warn!("{warning}"));
        process::raise_open_file_limit();
        memory::start_trimming();
        process::runtime()?.block_on(serve(&start.settings, target))
    }
}

async fn serve(
    settings: &facade::Settings,
    target: Option<history::HistoryTarget>,
) -> anyhow::Result<ExitCode> {
    let mut signals = StopSignals::install_for_server()?;
    let server = facade::Server::start(settings)?;
    info!(Name = settings.name, Port = settings.api_port, "Starting a Colonies server");
    if !settings.etcd_tls.has_certificate()
        && server.member().client_addrs().iter().any(|address| !address.ip().is_loopback())
    {
        warn!(
            "--etcdclientport and --etcdpeerport do not require a Colonies key: anyone who can reach \
             them can read all data and reconfigure the cluster. Set --etcdtlscert, or restrict access to \
             the other servers; see docs/from-colonies.md"
        );
    }
    tokio::select! {
        ready = server.ready() => match ready {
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
    if let Some(target) = target {
        tokio::spawn(history::export_loop(server.history(), target));
    }
    if server.member().handle().status().is_leader {
        info!("Colonies server came leader");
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
            () = server.became_leader() => info!("Colonies server came leader"),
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
