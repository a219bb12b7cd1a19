//! The complete storage settings, merged from all sources.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde_json::Value;
use strsim::levenshtein;

use super::client::{self, ClientSettings};
use super::document::{self, Diagnostics, Section, SettingProblem, SettingsError, TYPO_DISTANCE_MAX};
use super::server::{self, ServerSettings};

/// The daemon's group if its configuration names none.
const GROUP_DEFAULT: &str = "default_group";

/// The sources of settings: a JSON configuration, environment variables and the organization's metadata.
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct Sources {
    json: String,
    variables: BTreeMap<String, String>,
    metadata: Option<String>,
}

impl Sources {
    /// Uses `text` as the contents of the daemon's configuration file.
    pub fn json(text: impl Into<String>) -> Self {
        Self { json: text.into(), ..Self::default() }
    }

    /// Reads the daemon's configuration file.
    ///
    /// # Errors
    /// Returns a [`SettingsError`] if the file cannot be read. Check its path and permissions.
    pub fn file(path: &Path) -> Result<Self, SettingsError> {
        std::fs::read_to_string(path).map(Self::json).map_err(|error| {
            let reason = format!("cannot read the configuration file: {error}");
            SettingsError { problems: vec![SettingProblem { field: path.display().to_string(), reason }] }
        })
    }

    /// Adds environment variables. Those whose names begin with `SNET_` override the file.
    ///
    /// Examples are `SNET_PAYMENT_CHANNEL_STORAGE_TYPE` and, for a field of a section,
    /// `SNET_PAYMENT_CHANNEL_STORAGE_SERVER_ID`. A dot may replace the underscore before the field name.
    pub fn variables(mut self, variables: impl IntoIterator<Item = (String, String)>) -> Self {
        let uppercased = variables.into_iter().map(|(name, text)| (name.to_uppercase(), text));
        self.variables = uppercased.filter(|(name, _)| name.starts_with("SNET_")).collect();
        self
    }

    /// Adds the organization's metadata, as JSON.
    pub fn metadata(self, text: impl Into<String>) -> Self {
        Self { metadata: Some(text.into()), ..self }
    }
}

/// The kind of storage used for payment channels.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StorageKind {
    /// `blockchain_enabled` is false, so there are no payment channels.
    Unused,
    /// This process's memory.
    Memory,
    /// The cluster named in the client settings.
    Etcd,
}

/// The certificate files for `https://` URLs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsFiles {
    /// The certificate, from `payment_channel_cert_path`.
    pub cert: Option<PathBuf>,
    /// The certificate's private key, from `payment_channel_key_path`.
    pub key: Option<PathBuf>,
    /// The trusted CA, from `payment_channel_ca_path`.
    pub ca: Option<PathBuf>,
}

const CERT: &str = "payment_channel_cert_path";
const KEY: &str = "payment_channel_key_path";
const CA: &str = "payment_channel_ca_path";

impl TlsFiles {
    fn read(root: &mut Section<'_>, diagnostics: &mut Diagnostics) -> Self {
        let mut path = |name| root.text(name, diagnostics).map(PathBuf::from);
        Self { cert: path(CERT), key: path(KEY), ca: path(CA) }
    }

    /// Checks the files required to connect to an `https://` endpoint.
    pub(super) fn check_for_client(&self, field: &str, diagnostics: &mut Diagnostics) {
        if self.ca.is_none() {
            let reason =
                format!("{field} has https:// endpoints: set the CA file that verifies their certificates");
            diagnostics.problem(CA, reason);
        }
        self.check_files(diagnostics);
    }

    /// Checks the files required by a server with `schema: https`.
    pub(super) fn check_for_server(&self, has_peers: bool, diagnostics: &mut Diagnostics) {
        const CONTEXT: &str = "payment_channel_storage_server uses the schema https";
        if self.cert.is_none() && self.key.is_none() {
            diagnostics
                .problem(CERT, format!("{CONTEXT}: set the server's certificate file, and its key in {KEY}"));
        }
        if has_peers && self.ca.is_none() {
            let reason =
                format!("{CONTEXT} and has other members: set the CA file that verifies their certificates");
            diagnostics.problem(CA, reason);
        }
        self.check_files(diagnostics);
    }

    fn check_files(&self, diagnostics: &mut Diagnostics) {
        match (&self.cert, &self.key) {
            (Some(_), None) => diagnostics.problem(KEY, format!("{CERT} is set, so its key is required too")),
            (None, Some(_)) => {
                diagnostics.problem(CERT, format!("{KEY} is set, so its certificate is required too"))
            }
            _ => {}
        }
        for (field, path) in [(CERT, &self.cert), (KEY, &self.key), (CA, &self.ca)] {
            let Some(path) = path else { continue };
            if let Err(error) = std::fs::File::open(path)
                && !diagnostics.problems.iter().any(|known| known.field == field)
            {
                diagnostics.problem(field, format!("cannot read {}: {error}", path.display()));
            }
        }
    }
}

/// The storage settings, merged from all sources.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The kind of storage.
    pub storage: StorageKind,
    /// The settings for connecting to a cluster.
    pub client: ClientSettings,
    /// The settings of the embedded server.
    pub server: ServerSettings,
    /// Warnings that the caller should log, mostly about unknown keys.
    pub notices: Vec<String>,
}

impl Settings {
    /// Validates the current settings, including any changes that the program has made. The client settings
    /// are checked if the storage is a cluster, and the server settings if the server is enabled.
    ///
    /// # Errors
    /// Returns a [`SettingsError`] that names each invalid field and says how to correct it.
    pub fn validate(&self) -> Result<(), SettingsError> {
        let mut problems = Vec::new();
        if self.storage == StorageKind::Etcd {
            problems.extend(self.client.validate().err().into_iter().flat_map(|error| error.problems));
        }
        if self.server.enabled {
            problems.extend(self.server.validate().err().into_iter().flat_map(|error| error.problems));
        }
        if problems.is_empty() { Ok(()) } else { Err(SettingsError { problems }) }
    }

    /// Reads, merges and validates the settings.
    ///
    /// # Errors
    /// Returns a [`SettingsError`] that names each invalid field and says how to correct it.
    pub fn read(sources: &Sources) -> Result<Self, SettingsError> {
        let mut diagnostics = Diagnostics::default();
        let document = document::parse("the configuration", &sources.json, &mut diagnostics);
        let mut root = Section::root(document, &sources.variables);
        let enabled = root.flag("blockchain_enabled", &mut diagnostics).unwrap_or(true);
        let group =
            root.text("daemon_group_name", &mut diagnostics).unwrap_or_else(|| GROUP_DEFAULT.to_owned());
        let kind = root.text("payment_channel_storage_type", &mut diagnostics);
        let tls = TlsFiles::read(&mut root, &mut diagnostics);
        let (mut client, _) = root.section("payment_channel_storage_client", &mut diagnostics);
        let client = client::read(&mut client, &mut diagnostics);
        let (mut server, is_present) = root.section("payment_channel_storage_server", &mut diagnostics);
        let server = server::read(&mut server, is_present, &tls, &mut diagnostics);
        root.report_unknown(&mut diagnostics, is_meant_for_storage);
        report_unknown_variables(&sources.variables, &mut diagnostics);
        let group_settings =
            sources.metadata.as_ref().and_then(|text| metadata(text, &group, &mut diagnostics));
        let (metadata_kind, metadata_client) = group_settings.unwrap_or_default();
        let client = client::merge(client, metadata_client, &tls, &mut diagnostics);
        let storage = storage_kind(enabled, kind.or(metadata_kind), &mut diagnostics);
        let notices = std::mem::take(&mut diagnostics.notices);
        diagnostics.problems().map(|()| Self { storage, client, server, notices })
    }
}

fn storage_kind(enabled: bool, text: Option<String>, diagnostics: &mut Diagnostics) -> StorageKind {
    let kind = match text.as_deref() {
        None | Some("etcd") => StorageKind::Etcd,
        Some("memory") => StorageKind::Memory,
        Some(other) => {
            let reason = format!(
                "{other:?} is neither \"etcd\" nor \"memory\": set one of the two; there is no fallback, \
                 because payments could be lost in the wrong storage"
            );
            diagnostics.problem("payment_channel_storage_type", reason);
            StorageKind::Etcd
        }
    };
    if enabled { kind } else { StorageKind::Unused }
}

/// Returns whether a top-level key is evidently meant for the storage. The document also configures the rest
/// of the daemon.
fn is_meant_for_storage(name: &str) -> bool {
    const STORAGE_KEYS: [&str; 6] = [
        "payment_channel_storage_type",
        "payment_channel_storage_client",
        "payment_channel_storage_server",
        CERT,
        KEY,
        CA,
    ];
    name.starts_with("payment_channel_")
        || STORAGE_KEYS.iter().any(|key| levenshtein(key, name) <= TYPO_DISTANCE_MAX)
}

fn report_unknown_variables(variables: &BTreeMap<String, String>, diagnostics: &mut Diagnostics) {
    const FIELDS: [&str; 18] = [
        "TYPE",
        "CLIENT.CONNECTION_TIMEOUT",
        "CLIENT.REQUEST_TIMEOUT",
        "CLIENT.ENDPOINTS",
        "CLIENT.HOT_RELOAD",
        "SERVER.ID",
        "SERVER.SCHEME",
        "SERVER.SCHEMA",
        "SERVER.HOST",
        "SERVER.CLIENT_PORT",
        "SERVER.PEER_PORT",
        "SERVER.TOKEN",
        "SERVER.CLUSTER",
        "SERVER.STARTUP_TIMEOUT",
        "SERVER.DATA_DIR",
        "SERVER.LOG_LEVEL",
        "SERVER.LOG_OUTPUTS",
        "SERVER.ENABLED",
    ];
    for name in variables.keys() {
        let Some(field) = name.strip_prefix("SNET_PAYMENT_CHANNEL_STORAGE_") else { continue };
        if !FIELDS.iter().any(|known| *known == field || known.replace('.', "_") == field) {
            diagnostics.notices.push(format!("unknown variable {name}, ignored"));
        }
    }
}

/// Reads a group's storage type and client settings from the organization's metadata.
fn metadata(
    text: &str,
    group: &str,
    diagnostics: &mut Diagnostics,
) -> Option<(Option<String>, client::PartialClientSettings)> {
    const SOURCE_NAME: &str = "the organization metadata";
    let problems = diagnostics.problems.len();
    let document = document::parse(SOURCE_NAME, text, diagnostics);
    if diagnostics.problems.len() > problems {
        return None;
    }
    let groups = match document.get("groups") {
        Some(Value::Array(groups)) => groups.as_slice(),
        None => &[],
        Some(_) => {
            diagnostics.problem(SOURCE_NAME, "groups is not a list");
            return None;
        }
    };
    let has_name = |entry: &&Value| entry.get("group_name").and_then(Value::as_str) == Some(group);
    let Some(Value::Object(entry)) = groups.iter().find(has_name) else {
        let reason = format!(
            "group name {group} in config is invalid, there was no group found with this name in the metadata"
        );
        diagnostics.problem("daemon_group_name", reason);
        return None;
    };
    let path = format!("{SOURCE_NAME}, groups[{group}]");
    let fields = entry.iter().map(|(key, value)| (key.to_lowercase(), value.clone())).collect();
    let mut entry = Section::without_variables(path, fields);
    let (mut payment, _) = entry.section("payment", diagnostics);
    let kind = payment.text("payment_channel_storage_type", diagnostics);
    let (mut client, _) = payment.section("payment_channel_storage_client", diagnostics);
    Some((kind, client::read(&mut client, diagnostics)))
}
