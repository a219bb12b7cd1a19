//! Optional PostgreSQL integration: exports long-term history, and imports the database of a Colonies server.
//!
//! Invariant: the password never appears in a log or an error.

#![forbid(unsafe_code)]

pub mod history;
mod migrate;
mod source;
mod tables;

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use clap::{Args, ValueEnum};
use quorate::client::ClientTls;
use quorate_colonies_client::session::client_tls;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio_postgres::{Client, GenericClient, NoTls};

pub use migrate::ColoniesMigrateArgs;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The SSLRequest message: its length followed by its code.
const SSL_REQUEST: u64 = 8 << 32 | 80_877_103;

/// The address of a PostgreSQL database and the credentials for it.
#[derive(Clone, Args)]
#[command(next_help_heading = "PostgreSQL")]
pub struct PostgresArgs {
    /// Database host
    #[arg(long, env = "COLONIES_DB_HOST", default_value = "localhost")]
    pub dbhost: String,
    /// Database port
    // Parsed only when needed: in Kubernetes, a service named colonies-db sets this variable to a URL.
    #[arg(long, env = "COLONIES_DB_PORT", default_value = "5432")]
    pub dbport: String,
    /// Database name
    #[arg(long, env = "COLONIES_DB_NAME", default_value = "postgres")]
    pub dbname: String,
    /// Database user
    #[arg(long, env = "COLONIES_DB_USER", default_value = "postgres")]
    pub dbuser: String,
    /// Database password
    #[arg(long, env = "COLONIES_DB_PASSWORD", hide_env_values = true)]
    pub dbpassword: Option<String>,
    /// TLS mode of the connection
    #[arg(long, env = "COLONIES_DB_SSLMODE", default_value = "disable")]
    pub dbsslmode: SslMode,
    /// CA certificates for verify-full; defaults to the system's CAs
    #[arg(long, env = "COLONIES_DB_SSLROOTCERT", value_name = "FILE")]
    pub dbsslrootcert: Option<PathBuf>,
}

/// The supported values of libpq's `sslmode`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum SslMode {
    Disable,
    Require,
    VerifyFull,
}

impl fmt::Debug for PostgresArgs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}:{}/{}", self.dbuser, self.dbhost, self.dbport, self.dbname)
    }
}

/// A database connection. Dropping it closes the socket, even if a statement is in progress.
struct PostgresConnection {
    client: Client,
    _socket: JoinSet<()>,
}

impl PostgresArgs {
    /// Returns whether any connection setting differs from its default.
    pub fn is_configured(&self) -> bool {
        self.dbpassword.is_some() || format!("{self:?}") != "postgres@localhost:5432/postgres"
    }

    /// Validates the settings without connecting.
    pub fn check(&self) -> anyhow::Result<()> {
        self.port().and(self.tls()).map(drop)
    }

    fn port(&self) -> anyhow::Result<u16> {
        self.dbport
            .parse()
            .ok()
            .with_context(|| format!("--dbport, COLONIES_DB_PORT: {:?} is not a valid port", self.dbport))
    }

    fn tls(&self) -> anyhow::Result<Option<ClientTls>> {
        Ok(match (self.dbsslmode, &self.dbsslrootcert) {
            (SslMode::VerifyFull, Some(file)) => Some(ClientTls::new().ca_file(file)),
            (_, Some(_)) => anyhow::bail!("--dbsslrootcert requires --dbsslmode verify-full"),
            (SslMode::Disable, None) => None,
            (mode, None) => Some(client_tls(mode == SslMode::Require)?),
        })
    }

    async fn connect(&self) -> anyhow::Result<PostgresConnection> {
        let connecting = async {
            let mut stream = TcpStream::connect((self.dbhost.as_str(), self.port()?)).await?;
            stream.set_nodelay(true)?;
            let Some(tls) = self.tls()? else { return self.authenticate(stream).await };
            stream.write_u64(SSL_REQUEST).await?;
            ensure!(stream.read_u8().await? == b'S', "the server does not support TLS");
            self.authenticate(tls.secure_for("postgresql", &self.dbhost, stream).await?).await
        };
        let connected = tokio::time::timeout(CONNECT_TIMEOUT, connecting)
            .await
            .context("the connection timed out")
            .flatten();
        connected.with_context(|| format!("cannot connect to PostgreSQL as {self:?}"))
    }

    async fn authenticate(
        &self,
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    ) -> anyhow::Result<PostgresConnection> {
        let mut config = tokio_postgres::Config::new();
        config.user(&self.dbuser).dbname(&self.dbname).application_name("quorate");
        if let Some(password) = &self.dbpassword {
            config.password(password);
        }
        let (client, connection) = config.connect_raw(stream, NoTls).await?;
        let mut socket = JoinSet::new();
        // A connection error also fails the next statement, so it can be dropped here.
        socket.spawn(async move { drop(connection.await) });
        Ok(PostgresConnection { client, _socket: socket })
    }
}

async fn has_table(client: &impl GenericClient, name: &str) -> anyhow::Result<bool> {
    Ok(client.query_one("SELECT to_regclass($1::text) IS NOT NULL", &[&name]).await?.try_get(0)?)
}
