//! The `payment_channel_storage_client` section of the configuration.

use std::time::Duration;

use super::document::{Diagnostics, Section, SettingsError};
use super::endpoints;
use super::settings::TlsFiles;

const CONNECTION_TIMEOUT_DEFAULT: Duration = Duration::from_secs(5);
const REQUEST_TIMEOUT_DEFAULT: Duration = Duration::from_secs(3);
const ENDPOINT_DEFAULT: &str = "http://127.0.0.1:2379";

/// The settings for connecting to the storage cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientSettings {
    /// The timeout for establishing one connection.
    pub connection_timeout: Duration,
    /// The timeout for one request, including all retries.
    pub request_timeout: Duration,
    /// The endpoints, each with its scheme.
    pub endpoints: Vec<String>,
    /// Whether the daemon follows changes to its organization's endpoints. The daemon itself listens for such
    /// changes and calls the storage's `set_endpoints`.
    pub hot_reload: bool,
    /// The CA used to verify `https://` endpoints, and the client certificate presented to them.
    pub tls: TlsFiles,
}

impl ClientSettings {
    /// Validates the current settings, including any changes that the program has made.
    ///
    /// # Errors
    /// Returns a [`SettingsError`] that names each invalid field and says how to correct it.
    pub fn validate(&self) -> Result<(), SettingsError> {
        const SECTION: &str = "payment_channel_storage_client";
        let mut diagnostics = Diagnostics::default();
        let field = |name: &str| format!("{SECTION}.{name}");
        for (name, timeout) in
            [("connection_timeout", self.connection_timeout), ("request_timeout", self.request_timeout)]
        {
            if timeout.is_zero() {
                diagnostics.problem(field(name), "must be greater than zero, for example 5s");
            }
        }
        if self.endpoints.is_empty() {
            diagnostics.problem(
                field("endpoints"),
                "at least one endpoint is required, for example http://127.0.0.1:2379",
            );
        }
        let endpoints = endpoints::normalize(&field("endpoints"), &self.endpoints, &mut diagnostics);
        if endpoints.iter().any(|endpoint| endpoint.starts_with("https://")) {
            self.tls.check_for_client(&field("endpoints"), &mut diagnostics);
        }
        diagnostics.problems()
    }
}

/// The client settings given by one source. Unset fields are `None`.
#[derive(Debug, Default)]
pub(super) struct PartialClientSettings {
    connection_timeout: Option<Duration>,
    request_timeout: Option<Duration>,
    endpoints: Option<(String, Vec<String>)>,
    hot_reload: Option<bool>,
}

/// Reads the section from the configuration or from the metadata.
pub(super) fn read(section: &mut Section<'_>, diagnostics: &mut Diagnostics) -> PartialClientSettings {
    let field = section.full_name("endpoints");
    let partial = PartialClientSettings {
        connection_timeout: section.duration("connection_timeout", diagnostics),
        request_timeout: section.duration("request_timeout", diagnostics),
        endpoints: section.list("endpoints", diagnostics).map(|endpoints| (field, endpoints)),
        hot_reload: section.flag("hot_reload", diagnostics),
    };
    section.report_unknown(diagnostics, |_| true);
    partial
}

/// Merges the sources. The configuration overrides the metadata, which overrides the defaults.
pub(super) fn merge(
    configuration: PartialClientSettings,
    metadata: PartialClientSettings,
    tls: &TlsFiles,
    diagnostics: &mut Diagnostics,
) -> ClientSettings {
    let (field, endpoints) = configuration.endpoints.or(metadata.endpoints).unwrap_or_else(|| {
        ("payment_channel_storage_client.endpoints".to_owned(), vec![ENDPOINT_DEFAULT.to_owned()])
    });
    let settings = ClientSettings {
        connection_timeout: configuration
            .connection_timeout
            .or(metadata.connection_timeout)
            .unwrap_or(CONNECTION_TIMEOUT_DEFAULT),
        request_timeout: configuration
            .request_timeout
            .or(metadata.request_timeout)
            .unwrap_or(REQUEST_TIMEOUT_DEFAULT),
        endpoints: endpoints::normalize(&field, &endpoints, diagnostics),
        hot_reload: configuration.hot_reload.unwrap_or(false),
        tls: tls.clone(),
    };
    if settings.endpoints.iter().any(|endpoint| endpoint.starts_with("https://")) {
        tls.check_for_client(&field, diagnostics);
    }
    settings
}
