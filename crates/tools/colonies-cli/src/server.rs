//! `colonies server`: runs a server, and looks at one.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, Subcommand, ValueEnum};
use quorate::colonies as facade;
use quorate_api_colonies::settings;
use quorate_colonies_client::session::{At, Session, Signer, Ways, switch, variable};
use quorate_colonies_postgres::{Database, history};
use quorate_colonies_wire::objects::{ServerInfo, Statistics};
use quorate_command::memory;
use quorate_command::process::{self, StopSignals};
use serde_json::json;
use tracing::{error, info, warn};

/// Run a server, and look at one.
#[derive(Debug, Subcommand)]
pub enum Server {
    /// Run a server. It needs no database: the servers keep everything themselves, each a copy.
    Start(Box<Start>),
    /// What a server says of itself.
    Status(At),
    /// How much all colonies have.
    Stats {
        #[command(flatten)]
        at: At,
        /// The key of the servers' owner, in place of COLONIES_SERVER_PRVKEY.
        #[arg(long)]
        serverprvkey: Option<String>,
    },
    /// Exit with 0 if a server answers.
    Alive(At),
    /// Give the cluster's owner another id, and so another key.
    Chid {
        #[command(flatten)]
        at: At,
        /// Id of the owner's new key.
        #[arg(long)]
        serverid: String,
    },
}

#[derive(Clone, Debug, Args)]
pub struct Start {
    /// Port of the API, the only one to be reached from elsewhere (default 50080).
    #[arg(long)]
    port: Option<u16>,
    /// A number that 'cluster info' shows. Nothing listens on it: servers talk through --etcdpeerport alone.
    #[arg(long, default_value_t = 2381)]
    relayport: u16,
    /// Name of this server.
    #[arg(long, default_value = "etcd")]
    etcdname: String,
    /// Address that all ports but the API's are listened on.
    #[arg(long, default_value = "0.0.0.0")]
    etcdhost: String,
    /// Port for clients of etcd.
    #[arg(long, default_value_t = 2379)]
    etcdclientport: u16,
    /// Port for the other servers.
    #[arg(long, default_value_t = 2380)]
    etcdpeerport: u16,
    /// All servers: NAME=HOST:ETCDPEERPORT:RELAYPORT:APIPORT, separated by commas.
    #[arg(long = "initial-cluster", value_delimiter = ',')]
    initial_cluster: Vec<String>,
    /// 'existing' for a server without data that 'quorate ctl member add' has added to a cluster that runs.
    #[arg(long = "initial-cluster-state", default_value = "new", value_parser = ["new", "existing"])]
    initial_cluster_state: String,
    /// Once, after a majority was lost for good: remove all other servers, and go on with this one's data.
    #[arg(long = "force-new-cluster")]
    force_new_cluster: bool,
    /// Start without this server's data where they are damaged.
    #[arg(long = "give-up-data")]
    give_up_data: bool,
    /// Folder for data; each server has one of its own in it.
    #[arg(long)]
    etcddatadir: Option<PathBuf>,
    /// Certificate of the API.
    #[arg(long)]
    tlscert: Option<PathBuf>,
    /// Its key.
    #[arg(long)]
    tlskey: Option<PathBuf>,
    /// Certificate of --etcdclientport and --etcdpeerport, which then have TLS and demand certificates.
    #[arg(long, env = "COLONIES_ETCD_TLS_CERT")]
    etcdtlscert: Option<PathBuf>,
    /// Its key.
    #[arg(long, env = "COLONIES_ETCD_TLS_KEY")]
    etcdtlskey: Option<PathBuf>,
    /// The CA of the other servers' certificates, and of those of etcd's clients.
    #[arg(long, env = "COLONIES_ETCD_TLS_CA")]
    etcdtlsca: Option<PathBuf>,
    /// Accepted and not needed: the first start gives the cluster its owner.
    #[arg(long)]
    initdb: bool,
    /// Where what has ended is kept. Not given: a cluster that has a history keeps it for the servers that write it.
    #[arg(long, env = "COLONIES_STORE")]
    store: Option<Store>,
    /// Accepted and not needed, as --datadir: see --store and --etcddatadir.
    #[arg(long)]
    dbtype: Option<String>,
    #[arg(long, hide = true)]
    datadir: Option<PathBuf>,
    #[arg(long, env = "COLONIES_CONSOLE", value_name = "[HOST:]PORT", help = quorate_server::settings::CONSOLE_HELP)]
    #[arg(num_args = 0..=1, default_missing_value = "true")]
    console: Option<String>,
    #[command(flatten)]
    database: Database,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Store {
    /// In the servers alone, bounded by COLONIES_RETENTION...; what waits for a database is given up
    Cluster,
    /// For good in PostgreSQL, too: closed processes, workflows, logs and statistics
    Postgres,
}

impl Start {
    pub fn run(self, ways: &Ways) -> anyhow::Result<ExitCode> {
        let target = if self.store == Some(Store::Postgres) {
            self.database.check()?;
            let is_timescale = switch("COLONIES_DB_TIMESCALEDB")? == Some(true);
            Some(history::Target { database: self.database, is_timescale })
        } else {
            if self.database.is_named() && variable("COLONIES_DB_HOST").is_none() {
                info!("--db...: no database is used without --store postgres");
            }
            None
        };
        if self.initdb || self.datadir.is_some() || self.dbtype.is_some() {
            info!("--dbtype, --datadir and --initdb are not needed, and change nothing");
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
            give_up_data: self.give_up_data,
            data_dir: self.etcddatadir,
            insecure: ways.insecure,
            tls_cert: self.tlscert,
            tls_key: self.tlskey,
            etcd_tls: [self.etcdtlscert, self.etcdtlskey, self.etcdtlsca],
            store: self.store.map(|store| match store {
                Store::Cluster => settings::HistoryStore::Cluster,
                Store::Postgres => settings::HistoryStore::Postgres,
            }),
        };
        let mut start =
            settings::read(&flags, &|name| std::env::var(name).ok()).map_err(anyhow::Error::msg)?;
        start.settings.traces =
            quorate_server::settings::traces::from_environment().map_err(anyhow::Error::msg)?;
        start.notes.iter().for_each(|note| info!("{note}"));
        process::raise_open_files();
        memory::give_back();
        process::runtime()?.block_on(serve(&start.settings, target))
    }
}

async fn serve(settings: &facade::Settings, target: Option<history::Target>) -> anyhow::Result<ExitCode> {
    let mut signals = StopSignals::install()?;
    let server = facade::Server::start(settings)?;
    info!(Name = settings.name, Port = settings.api_port, "Starting a Colonies server");
    if !settings.etcd_tls.has_certificate()
        && server.member().client_addrs().iter().any(|address| !address.ip().is_loopback())
    {
        warn!(
            "--etcdclientport and --etcdpeerport ask for no key of Colonies: whoever reaches them can read all data and \
             change the cluster. Give them --etcdtlscert, or let only the servers reach them; see docs/from-colonies.md"
        );
    }
    tokio::select! {
        ready = server.ready() => match ready {
            Ok(()) => {
                info!("Colonies server is ready");
                process::notify_ready();
            }
            Err(why) => {
                error!("{why}");
                signals.stop_with(server.shutdown()).await;
                return Ok(ExitCode::FAILURE);
            }
        },
        _ = signals.next() => return Ok(signals.stop_with(server.shutdown()).await),
    }
    if let Some(target) = target {
        tokio::spawn(history::write(server.history(), target));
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

impl Server {
    pub async fn run(self, ways: &Ways) -> anyhow::Result<()> {
        match self {
            Self::Start(_) => unreachable!("started before, without a client"),
            Self::Status(at) => {
                let session = Session::new(&at, ways)?;
                let info = session.client.call("getserverinfomsg", None, json!({})).await?;
                session.one(&serde_json::from_value::<ServerInfo>(info)?)
            }
            Self::Alive(at) => {
                let session = Session::new(&at, ways)?;
                let version = session.client.call("versionmsg", None, json!({})).await?;
                info!("Colonies server is alive");
                session.either(&version, "")
            }
            Self::Stats { at, serverprvkey } => {
                let session = Session::new(&at, ways)?;
                let key = session.key(serverprvkey.as_deref(), Signer::Server)?;
                session.one(&session.ask::<Statistics>("getstatisticsmsg", &key, json!({})).await?)
            }
            Self::Chid { at, serverid } => {
                let session = Session::new(&at, ways)?;
                let key = session.key(None, Signer::Server)?;
                session.tell("changeserveridmsg", &key, json!({ "serverid": serverid })).await?;
                info!(ServerId = serverid, "Changed server Id");
                Ok(())
            }
        }
    }
}
