//! The connection flags, variables and saved contexts that all commands share.
//!
//! Each setting comes from the first of these that has it: a flag, the context named by `--context`, a
//! `QUORATE_...` variable, etcdctl's variable, the context named by `QUORATE_CONTEXT`, the current context.
//!
//! Invariant: the current context is ignored if the endpoints come from elsewhere, so that its credentials
//! never reach another cluster.

pub mod contexts;
mod diagnosis;

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, bail};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::Args;
use hyper::header::HeaderValue;
use quorate::client::{Client, ClientTls};
use quorate_admin_wire::ErrorCode;
use quorate_api_etcd3::settings::{FlagValue, ValueKind};

use self::contexts::{ContextFile, SavedContext};
use crate::print::error_chain;
use crate::prompt;

const ENDPOINT_DEFAULT: &str = "127.0.0.1:2379";
const DIAL_TIMEOUT_DEFAULT: Duration = Duration::from_secs(2);
const COMMAND_TIMEOUT_DEFAULT: Duration = Duration::from_secs(5);
/// This is longer than a member's request timeout, so that the member's own explanation arrives first.
const RESPONSE_TIMEOUT_DEFAULT: Duration = Duration::from_secs(30);

/// The flags for connecting to a cluster.
#[derive(Clone, Debug, Default, Args)]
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
    /// User name; the password is prompted for unless it is given.
    #[arg(long = "user", id = "as-user", global = true, value_name = "NAME[:PASSWORD]")]
    user: Option<String>,
    /// Password, if --user does not include it.
    #[arg(long = "password", id = "as-password", global = true, value_name = "PASSWORD")]
    password: Option<String>,
    /// File that contains the password, or - for standard input.
    #[arg(long = "password-file", id = "as-password-file", global = true, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// File that contains the token of a balsa cluster [variable for the token itself: QUORATE_TOKEN].
    #[arg(long, global = true, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// File that contains the private key of a Colonies server's owner [variable for the key itself:
    /// COLONIES_SERVER_PRVKEY].
    #[arg(long, global = true, value_name = "FILE")]
    server_key_file: Option<PathBuf>,
    /// Use the settings saved under this name; see 'quorate context'.
    #[arg(long, global = true, value_name = "NAME")]
    context: Option<String>,
    /// Timeout for establishing a connection [default: 2s].
    #[arg(long, global = true, value_name = "DURATION", value_parser = duration)]
    dial_timeout: Option<Duration>,
    /// Timeout for a request, including retries [default: 5s].
    #[arg(long, global = true, value_name = "DURATION", value_parser = duration)]
    command_timeout: Option<Duration>,
}

/// Parses a positive duration such as `300ms` or `1m30s`.
pub fn duration(text: &str) -> Result<Duration, String> {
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
#[derive(Clone, PartialEq, Eq)]
pub struct ConnectionSettings {
    /// The endpoints as they were written, with or without a scheme.
    pub endpoints: Vec<String>,
    pub tls: Option<ClientTls>,
    /// The user name and password.
    pub user: Option<(String, String)>,
    /// The token of a balsa cluster.
    pub token: Option<String>,
    /// The private key of a Colonies server's owner, in hexadecimal.
    pub server_key: Option<String>,
    pub dial_timeout: Duration,
    /// How long a request is retried.
    pub command_timeout: Duration,
    /// How long the admin API may take to respond to one request.
    pub response_timeout: Duration,
}

impl Default for ConnectionSettings {
    fn default() -> Self {
        Self {
            endpoints: vec![ENDPOINT_DEFAULT.to_owned()],
            tls: None,
            user: None,
            token: None,
            server_key: None,
            dial_timeout: DIAL_TIMEOUT_DEFAULT,
            command_timeout: COMMAND_TIMEOUT_DEFAULT,
            response_timeout: RESPONSE_TIMEOUT_DEFAULT,
        }
    }
}

impl fmt::Debug for ConnectionSettings {
    /// Omits the credentials.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ConnectionSettings").field("endpoints", &self.endpoints).finish_non_exhaustive()
    }
}

/// Returns the settings that the environment variables contain.
fn from_variables(lookup: EnvLookup<'_>) -> anyhow::Result<SavedContext> {
    let text = |name: &str| variable(lookup, name, name).map(|(_, text)| text);
    let path = |name: &str| text(name).map(PathBuf::from);
    let skips_verification = match variable(lookup, "INSECURE_SKIP_TLS_VERIFY", "INSECURE_SKIP_TLS_VERIFY") {
        None => false,
        Some((name, text)) => match ValueKind::Bool.parse(&text) {
            Ok(value) => value == FlagValue::Bool(true),
            Err(reason) => bail!("{name}={text}: {reason}"),
        },
    };
    Ok(SavedContext {
        endpoints: text("ENDPOINTS"),
        cacert: path("CACERT"),
        cert: path("CERT"),
        key: path("KEY"),
        server_name: text("SERVER_NAME"),
        insecure_skip_tls_verify: skips_verification,
        user: text("USER"),
        password_file: path("PASSWORD_FILE"),
        token_file: path("TOKEN_FILE"),
        server_key_file: path("SERVER_KEY_FILE"),
    })
}

impl ConnectionArgs {
    /// Fills in unset options from the environment, the saved contexts and the defaults. Prompts for the
    /// password of a user who has none, if there is a terminal.
    ///
    /// # Errors
    /// Fails with [`ErrorCode::InvalidArgument`] if a setting is invalid or a file cannot be read.
    pub fn resolve(&self, lookup: EnvLookup<'_>) -> anyhow::Result<ConnectionSettings> {
        self.resolve_settings(lookup)
            .map_err(|error| ErrorCode::InvalidArgument.error(error_chain(&error)).into())
    }

    /// Returns the flags that a context can store.
    fn flags(&self) -> SavedContext {
        SavedContext {
            endpoints: self.endpoints.clone(),
            cacert: self.cacert.clone(),
            cert: self.cert.clone(),
            key: self.key.clone(),
            server_name: self.server_name.clone(),
            insecure_skip_tls_verify: self.insecure_skip_tls_verify,
            user: self.user.clone(),
            password_file: self.password_file.clone(),
            token_file: self.token_file.clone(),
            server_key_file: self.server_key_file.clone(),
        }
    }

    /// Merges all sources in their order of precedence.
    fn merge_sources(&self, lookup: EnvLookup<'_>) -> anyhow::Result<SavedContext> {
        let (flags, variables) = (self.flags(), from_variables(lookup)?);
        if let Some(name) = &self.context {
            return Ok(flags.or(ContextFile::load(lookup)?.get(name)?).or(variables));
        }
        let explicit = flags.or(variables);
        if let Some(name) = lookup("QUORATE_CONTEXT") {
            return Ok(explicit.or(ContextFile::load(lookup)?.get(&name)?));
        }
        if explicit.endpoints.is_some() {
            return Ok(explicit);
        }
        let file = ContextFile::load(lookup)?;
        let current = file.current.as_deref().map(|name| file.get(name)).transpose()?;
        Ok(explicit.or(current.unwrap_or_default()))
    }

    fn resolve_settings(&self, lookup: EnvLookup<'_>) -> anyhow::Result<ConnectionSettings> {
        let resolve_duration = |flag: Option<Duration>, name: &str| {
            let parse = |(variable, text): (String, String)| {
                duration(&text).map_err(anyhow::Error::msg).with_context(|| format!("{variable}={text}"))
            };
            flag.map(Ok).or_else(|| variable(lookup, name, name).map(parse)).transpose()
        };
        let secret = |file: &Option<PathBuf>, name: &str| match file {
            Some(file) => prompt::read_secret_file(file).map(Some),
            None => Ok(lookup(name)),
        };
        let merged = self.merge_sources(lookup)?;
        let endpoints = merged.endpoints.as_deref().unwrap_or(ENDPOINT_DEFAULT);
        let command_timeout = resolve_duration(self.command_timeout, "COMMAND_TIMEOUT")?;
        Ok(ConnectionSettings {
            endpoints: endpoints.split(',').map(|endpoint| endpoint.trim().to_owned()).collect(),
            tls: tls(&merged)?,
            user: self.user(&merged, lookup)?,
            token: secret(&merged.token_file, "QUORATE_TOKEN")?,
            server_key: secret(&merged.server_key_file, "COLONIES_SERVER_PRVKEY")?,
            dial_timeout: resolve_duration(self.dial_timeout, "DIAL_TIMEOUT")?
                .unwrap_or(DIAL_TIMEOUT_DEFAULT),
            command_timeout: command_timeout.unwrap_or(COMMAND_TIMEOUT_DEFAULT),
            response_timeout: command_timeout.unwrap_or(RESPONSE_TIMEOUT_DEFAULT),
        })
    }

    /// Returns the user name and password, or `None` if no user is configured.
    fn user(&self, merged: &SavedContext, lookup: EnvLookup<'_>) -> anyhow::Result<Option<(String, String)>> {
        let is_inline = merged.user.as_ref().is_some_and(|user| user.contains(':'));
        let password = match (&self.password, merged.password_file.as_ref().filter(|_| !is_inline)) {
            (Some(password), _) => Some(password.clone()),
            (None, Some(file)) => Some(prompt::read_secret_file(file)?),
            (None, None) => variable(lookup, "PASSWORD", "PASSWORD").map(|(_, text)| text),
        };
        let Some(user) = merged.user.clone() else {
            if password.is_some() {
                bail!("a password is set without a user; specify --user");
            }
            return Ok(None);
        };
        match (user.split_once(':'), password) {
            (_, Some(password)) => Ok(Some((user, password))),
            (Some((name, password)), None) => Ok(Some((name.to_owned(), password.to_owned()))),
            (None, None) if prompt::is_interactive() => {
                let password = prompt::password(&format!("Password of {user}: "))?;
                Ok(Some((user, password)))
            }
            (None, None) => bail!(
                "the password of {user} is missing; use --password-file or QUORATE_PASSWORD, or run the \
                 command in a terminal"
            ),
        }
    }
}

/// Returns the TLS settings, or `None` if no TLS option is set.
fn tls(merged: &SavedContext) -> anyhow::Result<Option<ClientTls>> {
    let SavedContext { cacert, cert, key, server_name, insecure_skip_tls_verify, .. } = merged.clone();
    if cacert.is_none()
        && cert.is_none()
        && key.is_none()
        && server_name.is_none()
        && !insecure_skip_tls_verify
    {
        return Ok(None);
    }
    let mut tls = ClientTls::new();
    if let Some(ca) = cacert {
        tls = tls.ca_file(ca);
    }
    match (cert, key) {
        (Some(cert), Some(key)) => tls = tls.certificate_files(cert, key),
        (None, None) => {}
        (Some(_), None) => bail!("--cert requires --key"),
        (None, Some(_)) => bail!("--key requires --cert"),
    }
    if let Some(name) = server_name {
        tls = tls.server_name(name);
    }
    Ok(Some(if insecure_skip_tls_verify { tls.insecure_trust_anyone() } else { tls }))
}

impl ConnectionSettings {
    /// Builds an etcd v3 client. It does not connect until the first request.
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

    /// Adds the scheme to an endpoint that has none: `https` if a TLS option is set, and otherwise `http`.
    #[must_use]
    pub fn url(&self, endpoint: &str) -> String {
        match (endpoint.contains("://"), &self.tls) {
            (true, _) => endpoint.to_owned(),
            (false, Some(_)) => format!("https://{endpoint}"),
            (false, None) => format!("http://{endpoint}"),
        }
    }

    /// Returns the `Authorization` header for the user or the token, if there is one.
    #[must_use]
    pub fn authorization(&self) -> Option<HeaderValue> {
        let text = match (&self.user, &self.token) {
            (Some((name, password)), _) => format!("Basic {}", STANDARD.encode(format!("{name}:{password}"))),
            (None, Some(token)) => format!("Bearer {token}"),
            (None, None) => return None,
        };
        let mut value = HeaderValue::from_str(&text).ok()?;
        value.set_sensitive(true);
        Some(value)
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
            (&["--context=prod"], &[], "no context is named \"prod\""),
            (&[], &[("ETCDCTL_PASSWORD", "pw")], "a password is set without a user"),
        ] {
            let error = format!("{:#}", resolve(options, variables).expect_err(expected));
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn current_context_applies_only_if_no_other_endpoints_are_given() {
        let dir = tempfile::tempdir().expect("a temporary directory can be created");
        let (file, password) = (dir.path().join("contexts.toml"), dir.path().join("password"));
        std::fs::write(&password, "secret\n").expect("the file can be written");
        let text = format!(
            "current = 'a'\n[contexts.a]\nendpoints = 'a:1'\nuser = 'ann'\npassword-file = {password:?}\n\
             [contexts.b]\nendpoints = 'b:1'\n"
        );
        std::fs::write(&file, text).expect("the file can be written");
        let variables = [
            ("QUORATE_CONTEXTS_FILE", file.to_str().expect("the path is UTF-8")),
            ("QUORATE_ENDPOINTS", "c:1"),
        ];
        let resolved = |options: &[&str], variables: &[(&str, &str)]| {
            let settings = resolve(options, variables).expect("valid options");
            (settings.endpoints.concat(), settings.user.map(|(name, password)| name + "/" + &password))
        };
        assert_eq!(resolved(&[], &variables[..1]), ("a:1".to_owned(), Some("ann/secret".to_owned())));
        assert_eq!(
            resolved(&["--user=bob:x"], &variables[..1]),
            ("a:1".to_owned(), Some("bob/x".to_owned()))
        );
        assert_eq!(resolved(&[], &variables), ("c:1".to_owned(), None));
        assert_eq!(resolved(&["--context=b"], &variables), ("b:1".to_owned(), None));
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
