//! The `payment_channel_storage_server` section of the configuration.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use quorate_server::initial_cluster::{self, InitialMember};
use quorate_server::url::Url;
use quorate_tls::TlsSettings as PortTls;
use tracing::level_filters::LevelFilter;

use super::document::{Diagnostics, Section, SettingsError};
use super::settings::TlsFiles;
use crate::Config;

const SECTION: &str = "payment_channel_storage_server";

/// The log level of the embedded server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LogLevel {
    /// Errors only.
    Error,
    /// Warnings and errors.
    Warn,
    /// Informational messages, warnings and errors.
    #[default]
    Info,
    /// All of the other levels, and debugging messages.
    Debug,
}

impl FromStr for LogLevel {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        match text.to_lowercase().as_str() {
            "error" => Ok(Self::Error),
            "warn" | "warning" => Ok(Self::Warn),
            "info" => Ok(Self::Info),
            "debug" => Ok(Self::Debug),
            _ => Err(()),
        }
    }
}

impl LogLevel {
    /// Returns the equivalent `tracing` filter.
    #[must_use]
    pub fn filter(self) -> LevelFilter {
        match self {
            Self::Error => LevelFilter::ERROR,
            Self::Warn => LevelFilter::WARN,
            Self::Info => LevelFilter::INFO,
            Self::Debug => LevelFilter::DEBUG,
        }
    }
}

/// The settings of the member that a daemon runs in its own process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerSettings {
    /// The address of the web console; see [`Config::console`]. It cannot be set in the configuration file.
    pub console: String,
    /// Whether the embedded server runs.
    pub enabled: bool,
    /// The member's name.
    pub id: String,
    /// Whether the client and peer ports use `https` instead of `http`.
    pub tls: bool,
    /// The host to listen on and to advertise.
    pub host: String,
    /// The client port. Port 0 selects a free port.
    pub client_port: u16,
    /// The peer port. Port 0 selects a free port and is allowed only in a single-member cluster.
    pub peer_port: u16,
    /// The token that distinguishes clusters bootstrapped with the same `cluster` value.
    pub token: String,
    /// The initial members, with full URLs. `None` means this member alone.
    pub cluster: Option<String>,
    /// How long to wait for the member to become ready.
    pub startup_timeout: Duration,
    /// The data directory.
    pub data_dir: PathBuf,
    /// The most verbose level that is logged.
    pub log_level: LogLevel,
    /// The log outputs: `stderr`, `stdout`, or paths of files to append to.
    pub log_outputs: Vec<String>,
    /// The certificate files, used if `tls` is set.
    pub tls_files: TlsFiles,
}

impl fmt::Display for ServerSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at {}", self.id, self.url(self.client_port))
    }
}

pub(super) fn read(
    section: &mut Section<'_>,
    is_present: bool,
    tls_files: &TlsFiles,
    diagnostics: &mut Diagnostics,
) -> ServerSettings {
    let text = |section: &mut Section<'_>, name, default: &str, diagnostics: &mut Diagnostics| {
        section.text(name, diagnostics).unwrap_or_else(|| default.to_owned())
    };
    let mut settings = ServerSettings {
        console: String::new(),
        // The server is enabled by default if its section is present.
        enabled: section.flag("enabled", diagnostics).unwrap_or(is_present),
        id: text(section, "id", "storage-1", diagnostics),
        tls: scheme(section, diagnostics),
        host: text(section, "host", "127.0.0.1", diagnostics),
        client_port: section.port("client_port", diagnostics).unwrap_or(2379),
        peer_port: section.port("peer_port", diagnostics).unwrap_or(2380),
        token: text(section, "token", "unique-token", diagnostics),
        cluster: section.text("cluster", diagnostics),
        startup_timeout: section.duration("startup_timeout", diagnostics).unwrap_or(Duration::from_secs(60)),
        data_dir: PathBuf::from(text(section, "data_dir", "storage-data-dir-1.etcd", diagnostics)),
        log_level: log_level(section, diagnostics),
        log_outputs: section.list("log_outputs", diagnostics).unwrap_or_else(|| vec!["stderr".to_owned()]),
        tls_files: tls_files.clone(),
    };
    section.report_unknown(diagnostics, |_| true);
    settings.cluster = settings.normalized_cluster(diagnostics);
    settings.check(diagnostics);
    settings
}

/// Reads `scheme`, which the daemon's documentation calls `schema`. Returns whether it is `https`.
fn scheme(section: &mut Section<'_>, diagnostics: &mut Diagnostics) -> bool {
    let mut read = |name| section.text(name, diagnostics).map(|text| text.to_lowercase());
    let (schema, scheme) = (read("schema"), read("scheme"));
    let field = section.full_name(if schema.is_some() { "schema" } else { "scheme" });
    if let (Some(schema_value), Some(value)) = (&schema, &scheme)
        && schema_value != value
    {
        diagnostics
            .problem(&field, format!("it is {schema_value}, but scheme is {value}: remove one of the two"));
    }
    match schema.or(scheme).as_deref() {
        None | Some("http") => false,
        Some("https") => true,
        Some(value) => {
            diagnostics.problem(field, format!("{value:?} is neither http nor https"));
            false
        }
    }
}

fn log_level(section: &mut Section<'_>, diagnostics: &mut Diagnostics) -> LogLevel {
    let Some(text) = section.text("log_level", diagnostics) else { return LogLevel::default() };
    text.parse().unwrap_or_else(|()| {
        let reason = format!("{text:?} is not a log level: use error, warning, info or debug");
        diagnostics.problem(section.full_name("log_level"), reason);
        LogLevel::default()
    })
}

impl ServerSettings {
    fn scheme(&self) -> &'static str {
        if self.tls { "https" } else { "http" }
    }

    fn url(&self, port: u16) -> String {
        let host = self.host.trim_start_matches('[').trim_end_matches(']');
        Url::Tcp { tls: self.tls, host: host.to_owned(), port }.to_string()
    }

    /// Validates the current settings, including any changes that the program has made.
    ///
    /// # Errors
    /// Returns a [`SettingsError`] that names each invalid field and says how to correct it.
    pub fn validate(&self) -> Result<(), SettingsError> {
        let mut diagnostics = Diagnostics::default();
        self.normalized_cluster(&mut diagnostics);
        self.check(&mut diagnostics);
        diagnostics.problems()
    }

    fn check(&self, diagnostics: &mut Diagnostics) {
        self.check_addresses(diagnostics);
        let field = |name: &str| format!("{SECTION}.{name}");
        let blanks = [
            ("id", self.id.trim().is_empty()),
            ("token", self.token.is_empty()),
            ("data_dir", self.data_dir.as_os_str().is_empty()),
            ("log_outputs", self.log_outputs.iter().all(|output| output.is_empty())),
        ];
        for (name, _) in blanks.iter().filter(|(_, blank)| *blank) {
            diagnostics.problem(field(name), "must not be empty: set a value, or omit it to use the default");
        }
        if self.startup_timeout.is_zero() {
            let reason = "must be greater than zero, for example 1m";
            diagnostics.problem(field("startup_timeout"), reason);
        }
        if self.tls && self.enabled {
            let is_single_member = self.cluster.as_deref().is_none_or(|cluster| !cluster.contains(','));
            self.tls_files.check_for_server(!is_single_member, diagnostics);
        }
        if diagnostics.problems.is_empty()
            && self.enabled
            && let Err(error) = self.config().check()
        {
            diagnostics.problem(SECTION, error.to_string());
        }
    }

    fn check_addresses(&self, diagnostics: &mut Diagnostics) {
        let field = |name: &str| format!("{SECTION}.{name}");
        if self.id.contains([',', '=']) {
            diagnostics.problem(field("id"), "must not contain ',' or '=', which are separators in cluster");
        }
        let listen_address = Url::parse(&self.url(self.client_port)).and_then(|url| url.listen_address());
        if listen_address.is_err() {
            let reason = format!("cannot listen on {:?}: use an IP address or localhost", self.host);
            diagnostics.problem(field("host"), reason);
        }
        if self.client_port == self.peer_port && self.client_port != 0 {
            let reason = format!("{} is also the client_port: use another free port", self.peer_port);
            diagnostics.problem(field("peer_port"), reason);
        }
    }

    /// Validates `cluster` and returns it with full URLs. Returns `None` if it is unset or malformed, or if
    /// the peer port is 0.
    fn normalized_cluster(&self, diagnostics: &mut Diagnostics) -> Option<String> {
        let text = self.cluster.as_deref()?;
        let field = format!("{SECTION}.cluster");
        let full: Vec<String> = text.split(',').map(|pair| self.normalize_pair(pair.trim())).collect();
        let full = full.join(",");
        let members = match initial_cluster::parse(&full) {
            Ok(members) => members,
            Err(error) => {
                let reason = format!("{error}: use id=host:peer_port for each member, separated by commas");
                diagnostics.problem(field, reason);
                return None;
            }
        };
        if let Some(duplicate) = members.iter().find(|member| member.peer_urls.len() > 1) {
            diagnostics.problem(
                field,
                format!("the id {} is listed more than once: each member needs its own id", duplicate.name),
            );
            return None;
        }
        let Some(this_member) = members.iter().find(|member| member.name == self.id) else {
            let names: Vec<&str> = members.iter().map(|member| &member.name[..]).collect();
            let reason = format!(
                "this server's id {} is not listed; the listed ids are {}",
                self.id,
                names.join(", ")
            );
            diagnostics.problem(field, reason);
            return None;
        };
        if self.peer_port == 0 {
            if members.len() > 1 {
                let reason = "port 0 is not allowed, because the other members must know the port: use the port \
                     listed in cluster";
                diagnostics.problem(format!("{SECTION}.peer_port"), reason);
            }
            return None;
        }
        self.check_own_url(this_member, diagnostics);
        Some(full)
    }

    fn normalize_pair(&self, pair: &str) -> String {
        match pair.split_once('=') {
            Some((id, address)) if !address.contains("://") && !address.trim().is_empty() => {
                format!("{}={}://{}", id.trim(), self.scheme(), address.trim())
            }
            _ => pair.to_owned(),
        }
    }

    /// Checks that this member's URL in `cluster` matches the address that it listens on.
    fn check_own_url(&self, this_member: &InitialMember, diagnostics: &mut Diagnostics) {
        let Some(listed_url) = this_member.peer_urls.first() else { return };
        let is_match = match (listed_url, Url::parse(&self.url(self.peer_port))) {
            (Url::Tcp { tls, host, port }, Ok(Url::Tcp { host: listen_host, .. })) => {
                let local =
                    |host: &str| if host == "localhost" { "127.0.0.1".to_owned() } else { host.to_owned() };
                let is_wildcard = matches!(&listen_host[..], "0.0.0.0" | "::");
                *tls == self.tls
                    && *port == self.peer_port
                    && (is_wildcard || local(host) == local(&listen_host))
            }
            _ => true,
        };
        if !is_match {
            let reason = format!(
                "it lists {} at {listed_url}, but schema, host and peer_port give {}: they must match",
                self.id,
                self.url(self.peer_port)
            );
            diagnostics.problem(format!("{SECTION}.cluster"), reason);
        }
    }

    /// Returns the member configuration for these settings.
    pub fn config(&self) -> Config {
        let mut config = Config::new(&self.id)
            .data_dir(&self.data_dir)
            .console(&self.console)
            .listen_client_urls([self.url(self.client_port)])
            .listen_peer_urls([self.url(self.peer_port)])
            .initial_cluster_token(&self.token);
        if let Some(text) = &self.cluster {
            config = config.initial_cluster(text);
            let members = initial_cluster::parse(text).unwrap_or_default();
            if let Some(this_member) = members.into_iter().find(|member| member.name == self.id) {
                if let Some(Url::Tcp { host, .. }) = this_member.peer_urls.first()
                    && self.client_port != 0
                {
                    let advertised = Self { host: host.clone(), ..self.clone() };
                    config = config.advertise_client_urls([advertised.url(self.client_port)]);
                }
                config = config.advertise_peer_urls(this_member.peer_urls.iter().map(ToString::to_string));
            }
        }
        if self.tls {
            let files = PortTls {
                cert_file: self.tls_files.cert.clone(),
                key_file: self.tls_files.key.clone(),
                trusted_ca_file: self.tls_files.ca.clone(),
                ..PortTls::default()
            };
            config = config.client_tls(files.clone()).peer_tls(files);
        }
        config
    }
}
