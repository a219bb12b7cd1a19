//! PostgreSQL, for those who have one: a long history is written to it, and what servers of Colonies kept in it is imported.
//!
//! Invariant: the password is in no log and no error.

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

pub use migrate::Migrate;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The message by which a client asks for TLS: its length, and its code.
const SSL_REQUEST: u64 = 8 << 32 | 80_877_103;

/// Where a database is, and who uses it.
#[derive(Clone, Args)]
#[command(next_help_heading = "PostgreSQL")]
pub struct Database {
    /// Host of the database
    #[arg(long, env = "COLONIES_DB_HOST", default_value = "localhost")]
    dbhost: String,
    /// Its port
    // Read once it is needed: in Kubernetes a service called colonies-db sets the variable to a URL.
    /// Port of PostgreSQL.
    #[arg(long, env = "COLONIES_DB_PORT", default_value = "5432")]
    dbport: String,
    /// Its name
    #[arg(long, env = "COLONIES_DB_NAME", default_value = "postgres")]
    dbname: String,
    /// Who signs in
    #[arg(long, env = "COLONIES_DB_USER", default_value = "postgres")]
    dbuser: String,
    /// With this password
    #[arg(long, env = "COLONIES_DB_PASSWORD", hide_env_values = true)]
    dbpassword: Option<String>,
    /// Whether the connection has TLS
    #[arg(long, env = "COLONIES_DB_SSLMODE", default_value = "disable")]
    dbsslmode: SslMode,
    /// The CAs that verify-full trusts, in place of the system's
    #[arg(long, env = "COLONIES_DB_SSLROOTCERT", value_name = "FILE")]
    dbsslrootcert: Option<PathBuf>,
}

/// As PostgreSQL's own clients have them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum SslMode {
    Disable,
    Require,
    VerifyFull,
}

impl fmt::Debug for Database {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}:{}/{}", self.dbuser, self.dbhost, self.dbport, self.dbname)
    }
}

/// Its socket is closed when it is dropped, whatever is under way.
struct Connection {
    client: Client,
    _socket: JoinSet<()>,
}

impl Database {
    /// Whether anybody has said where it is, or how to get in.
    pub fn is_named(&self) -> bool {
        self.dbpassword.is_some() || format!("{self:?}") != "postgres@localhost:5432/postgres"
    }

    /// Finds what can never work, without a connection.
    pub fn check(&self) -> anyhow::Result<()> {
        self.port().and(self.tls()).map(drop)
    }

    fn port(&self) -> anyhow::Result<u16> {
        self.dbport
            .parse()
            .ok()
            .with_context(|| format!("--dbport, COLONIES_DB_PORT: {:?} is no port", self.dbport))
    }

    fn tls(&self) -> anyhow::Result<Option<ClientTls>> {
        Ok(match (self.dbsslmode, &self.dbsslrootcert) {
            (SslMode::VerifyFull, Some(file)) => Some(ClientTls::new().ca_file(file)),
            (_, Some(_)) => anyhow::bail!("--dbsslrootcert needs --dbsslmode verify-full"),
            (SslMode::Disable, None) => None,
            (mode, None) => Some(client_tls(mode == SslMode::Require)?),
        })
    }

    async fn connect(&self) -> anyhow::Result<Connection> {
        let connecting = async {
            let mut stream = TcpStream::connect((self.dbhost.as_str(), self.port()?)).await?;
            stream.set_nodelay(true)?;
            let Some(tls) = self.tls()? else { return self.sign_in(stream).await };
            stream.write_u64(SSL_REQUEST).await?;
            ensure!(stream.read_u8().await? == b'S', "it has no TLS");
            self.sign_in(tls.secure_for("postgresql", &self.dbhost, stream).await?).await
        };
        let connected =
            tokio::time::timeout(CONNECT_TIMEOUT, connecting).await.context("it does not answer").flatten();
        connected.with_context(|| format!("cannot connect to PostgreSQL as {self:?}"))
    }

    async fn sign_in(
        &self,
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    ) -> anyhow::Result<Connection> {
        let mut config = tokio_postgres::Config::new();
        config.user(&self.dbuser).dbname(&self.dbname).application_name("quorate");
        if let Some(password) = &self.dbpassword {
            config.password(password);
        }
        let (client, connection) = config.connect_raw(stream, NoTls).await?;
        let mut socket = JoinSet::new();
        // Its error is that of the next statement as well.
        socket.spawn(async move { drop(connection.await) });
        Ok(Connection { client, _socket: socket })
    }
}

async fn has_table(client: &impl GenericClient, name: &str) -> anyhow::Result<bool> {
    Ok(client.query_one("SELECT to_regclass($1::text) IS NOT NULL", &[&name]).await?.try_get(0)?)
}
