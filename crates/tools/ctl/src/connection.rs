//! Connection settings, resolved in order of precedence from flags, `QUORATE_...` variables, etcdctl's
//! variables, and defaults.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, bail};
use clap::Args;
use quorate::client::{Client, ClientTls};
use quorate_api_etcd3::settings::{FlagValue, ValueKind};

const ENDPOINT_DEFAULT: &str = "127.0.0.1:2379";
const DIAL_TIMEOUT_DEFAULT: Duration = Duration::from_secs(2);
const COMMAND_TIMEOUT_DEFAULT: Duration = Duration::from_secs(5);

/// The flags for connecting to a cluster.
#[derive(Debug, Args)]
#[command(next_help_heading = "Connection")]
pub struct ConnectionArgs {
    /// Comma-separated client addresses of members [default: 127.0.0.1:2379].
    #[arg(long, global = true, value_name = "HOST:PORT,...")]
    endpoints: Option<String>,
    /// CA certificates for verifying the members; endpoints without a scheme then use https://.
    #[arg(long, global = true, value_name = "FILE")]
    cacert: Option<PathBuf>,
    /// Client certificate.
    #[arg(long, global = true, value_name = "FILE")]
    cert: Option<PathBuf>,
    /// Private key for the client certificate.
    #[arg(id = "certificate-key", long = "key", global = true, value_name = "FILE")]
    key: Option<PathBuf>,
    /// Name to verify in the members' certificates instead of the endpoint's host.
    #[arg(long, global = true, value_name = "NAME")]
    server_name: Option<String>,
    /// Do not verify the members' certificates; a man in the middle can then read and modify all traffic.
    #[arg(long, global = true)]
    insecure_skip_tls_verify: bool,
    /// User name for authentication.
    #[arg(long = "user", id = "as-user", global = true, value_name = "NAME[:PASSWORD]")]
    user: Option<String>,
    /// Password, if --user does not include it.
    #[arg(long = "password", id = "as-password", global = true, value_name = "PASSWORD")]
    password: Option<String>,
    /// Timeout for establishing a connection [default: 2s].
    #[arg(long, global = true, value_name = "DURATION", value_parser = duration)]
    dial_timeout: Option<Duration>,
    /// Timeout for a request, including retries [default: 5s].
    #[arg(long, global = true, value_name = "DURATION", value_parser = duration)]
    command_timeout: Option<Duration>,
}

/// Parses a positive duration such as `300ms` or `1m30s`.
fn duration(text: &str) -> Result<Duration, String> {
    match ValueKind::Duration.parse(text)? {
        FlagValue::Duration(nanoseconds @ 1..) => Ok(Duration::from_nanos(nanoseconds.unsigned_abs())),
        _ => Err("must be greater than zero".to_owned()),
    }
}

/// A function that looks up an environment variable.
pub type EnvLookup<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Returns an environment variable of the process if it is set and not empty.
pub fn environment(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|text| !text.is_empty())
}

/// Looks up the variable for an option, trying `QUORATE_` before `ETCDCTL_`. Returns its name, for error
/// messages, and its value.
pub fn variable(
    lookup: EnvLookup<'_>,
    quorate_suffix: &str,
    etcdctl_suffix: &str,
) -> Option<(String, String)> {
    [format!("QUORATE_{quorate_suffix}"), format!("ETCDCTL_{etcdctl_suffix}")]
        .into_iter()
        .find_map(|name| lookup(&name).map(|text| (name, text)))
}

/// Fully resolved connection settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConnectionSettings {
    endpoints: Vec<String>,
    pub tls: Option<ClientTls>,
    /// The user name and password.
    pub user: Option<(String, String)>,
    pub dial_timeout: Duration,
    pub command_timeout: Duration,
}

impl ConnectionArgs {
    /// Fills in unset options from the environment and the defaults.
    pub fn resolve(&self, lookup: EnvLookup<'_>) -> anyhow::Result<ConnectionSettings> {
        let text = |name: &str| variable(lookup, name, name).map(|(_, text)| text);
        let resolve_duration = |flag: Option<Duration>, name: &str, default| match flag {
            Some(flag) => Ok(flag),
            None => variable(lookup, name, name).map_or(Ok(default), |(variable, text)| {
                duration(&text).map_err(anyhow::Error::msg).with_context(|| format!("{variable}={text}"))
            }),
        };
        let endpoints = self.endpoints.clone().or_else(|| text("ENDPOINTS"));
        let endpoints = endpoints.as_deref().unwrap_or(ENDPOINT_DEFAULT);
        Ok(ConnectionSettings {
            endpoints: endpoints.split(',').map(|endpoint| endpoint.trim().to_owned()).collect(),
            user: self.user(lookup)?,
            tls: self.tls(lookup)?,
            dial_timeout: resolve_duration(self.dial_timeout, "DIAL_TIMEOUT", DIAL_TIMEOUT_DEFAULT)?,
            command_timeout: resolve_duration(
                self.command_timeout,
                "COMMAND_TIMEOUT",
                COMMAND_TIMEOUT_DEFAULT,
            )?,
        })
    }

    /// Returns the user name and password, or `None` if no user is configured.
    fn user(&self, lookup: EnvLookup<'_>) -> anyhow::Result<Option<(String, String)>> {
        let text = |name: &str| variable(lookup, name, name).map(|(_, text)| text);
        let password = self.password.clone().or_else(|| text("PASSWORD"));
        let Some(user) = self.user.clone().or_else(|| text("USER")) else {
            if password.is_some() {
                bail!("a password is set without a user; specify --user");
            }
            return Ok(None);
        };
        match (user.split_once(':'), password) {
            (_, Some(password)) => Ok(Some((user, password))),
            (Some((name, password)), None) => Ok(Some((name.to_owned(), password.to_owned()))),
            (None, None) => {
                bail!("the password of {user} is missing; use --password, or --user {user}:PASSWORD")
            }
        }
    }

    /// Returns the TLS settings, or `None` if no TLS option is set.
    fn tls(&self, lookup: EnvLookup<'_>) -> anyhow::Result<Option<ClientTls>> {
        let text = |name: &str| variable(lookup, name, name).map(|(_, text)| text);
        let path =
            |flag: &Option<PathBuf>, name: &str| flag.clone().or_else(|| text(name).map(PathBuf::from));
        let (ca, cert, key) =
            (path(&self.cacert, "CACERT"), path(&self.cert, "CERT"), path(&self.key, "KEY"));
        let skip_verify = self.insecure_skip_tls_verify
            || match variable(lookup, "INSECURE_SKIP_TLS_VERIFY", "INSECURE_SKIP_TLS_VERIFY") {
                None => false,
                Some((name, text)) => match ValueKind::Bool.parse(&text) {
                    Ok(value) => value == FlagValue::Bool(true),
                    Err(reason) => bail!("{name}={text}: {reason}"),
                },
            };
        if ca.is_none() && cert.is_none() && key.is_none() && !skip_verify {
            return Ok(None);
        }
        let mut tls = ClientTls::new();
        if let Some(ca) = ca {
            tls = tls.ca_file(ca);
        }
        match (cert, key) {
            (Some(cert), Some(key)) => tls = tls.certificate_files(cert, key),
            (None, None) => {}
            (Some(_), None) => bail!("--cert requires --key"),
            (None, Some(_)) => bail!("--key requires --cert"),
        }
        if let Some(name) = self.server_name.clone().or_else(|| text("SERVER_NAME")) {
            tls = tls.server_name(name);
        }
        Ok(Some(if skip_verify { tls.insecure_trust_anyone() } else { tls }))
    }
}

impl ConnectionSettings {
    /// Builds a client. It does not connect until the first request.
    pub fn client(&self) -> anyhow::Result<Client> {
        let mut builder = Client::builder(&self.endpoints)
            .connect_timeout(self.dial_timeout)
            .request_timeout(self.command_timeout);
        if let Some(tls) = &self.tls {
            builder = builder.tls(tls.clone());
        }
        if let Some((name, password)) = &self.user {
            builder = builder.user(name, password);
        }
        Ok(builder.build()?)
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct TestCommandLine {
        #[command(flatten)]
        connection: ConnectionArgs,
    }

    fn resolve(options: &[&str], variables: &[(&str, &str)]) -> anyhow::Result<ConnectionSettings> {
        let line = TestCommandLine::try_parse_from(std::iter::once(&"x").chain(options))?;
        let variables: Vec<(String, String)> =
            variables.iter().map(|&(name, text)| (name.to_owned(), text.to_owned())).collect();
        line.connection.resolve(&|requested| {
            variables.iter().find(|(name, _)| name == requested).map(|(_, text)| text.clone())
        })
    }

    #[test]
    fn flag_overrides_quorate_variable_which_overrides_etcdctl_variable() {
        let both = [("ETCDCTL_ENDPOINTS", "a:1"), ("QUORATE_ENDPOINTS", "b:1,c:1")];
        assert_eq!(resolve(&[], &[]).expect("valid options").endpoints, ["127.0.0.1:2379"]);
        assert_eq!(resolve(&[], &both[..1]).expect("valid options").endpoints, ["a:1"]);
        assert_eq!(resolve(&[], &both).expect("valid options").endpoints, ["b:1", "c:1"]);
        assert_eq!(resolve(&["--endpoints", "d:1"], &both).expect("valid options").endpoints, ["d:1"]);
        let timed = resolve(&["--dial-timeout=1m30s"], &[("ETCDCTL_COMMAND_TIMEOUT", "250ms")])
            .expect("valid options");
        assert_eq!(timed.dial_timeout, Duration::from_secs(90));
        assert_eq!(timed.command_timeout, Duration::from_millis(250));
    }

    #[test]
    fn errors_name_the_invalid_option() {
        for (options, variables, expected) in [
            (&["--cert", "c.pem"][..], &[][..], "--cert requires --key"),
            (&[], &[("ETCDCTL_KEY", "k.pem")], "--key requires --cert"),
            (&[], &[("QUORATE_DIAL_TIMEOUT", "soon")], "QUORATE_DIAL_TIMEOUT=soon: must be a"),
            (&["--command-timeout=0s"], &[], "must be greater than zero"),
            (&[], &[("ETCDCTL_INSECURE_SKIP_TLS_VERIFY", "maybe")], "must be true or false"),
            (&[], &[("ETCDCTL_USER", "root")], "the password of root is missing"),
            (&[], &[("ETCDCTL_PASSWORD", "pw")], "a password is set without a user"),
        ] {
            let error = format!("{:#}", resolve(options, variables).expect_err(expected));
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn any_tls_option_enables_tls() {
        assert_eq!(resolve(&[], &[]).expect("valid options").tls, None);
        assert_eq!(
            resolve(&["--cacert=ca.pem"], &[]).expect("valid options").tls,
            Some(ClientTls::new().ca_file("ca.pem"))
        );
        let variables = [("ETCDCTL_CACERT", "ca.pem"), ("ETCDCTL_CERT", "c.pem"), ("ETCDCTL_KEY", "k.pem")];
        assert_eq!(
            resolve(&[], &variables).expect("valid options").tls,
            Some(ClientTls::new().ca_file("ca.pem").certificate_files("c.pem", "k.pem"))
        );
    }
}
