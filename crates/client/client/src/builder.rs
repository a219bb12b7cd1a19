//! How a client is set up.

use std::sync::Arc;
use std::time::Duration;

use crate::Client;
use crate::credentials::Credentials;
use crate::error::Error;
use crate::pool::{Pool, Settings};
use crate::tls::ClientTls;

/// The settings of a [`Client`].
///
/// ```
/// use std::time::Duration;
/// use quorate_client::{Client, ClientTls};
///
/// # fn example() -> Result<(), quorate_client::Error> {
/// let client = Client::builder(["https://10.0.0.1:2379", "https://10.0.0.2:2379"])
///     .tls(ClientTls::new().ca_file("ca.pem"))
///     .request_timeout(Duration::from_secs(3))
///     .build()?;
/// # let _ = client; Ok(()) }
/// # example().unwrap();
/// ```
#[derive(Clone, Debug)]
#[must_use]
pub struct ClientBuilder {
    endpoints: Vec<String>,
    settings: Settings,
    user: Option<(String, String)>,
}

impl ClientBuilder {
    pub(crate) fn new(endpoints: impl IntoIterator<Item = impl Into<String>>) -> Self {
        let endpoints = endpoints.into_iter().map(Into::into).collect();
        Self { endpoints, settings: Settings::default(), user: None }
    }

    /// How long to wait for one connection, TLS included. 2 s by default.
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.settings.connect_timeout = timeout;
        self
    }

    /// How long a request may take, with all attempts. 5 s by default.
    pub fn request_timeout(mut self, timeout: Duration) -> Self {
        self.settings.request_timeout = timeout;
        self
    }

    /// TLS settings for `https://` endpoints; endpoints without a scheme are taken for such then.
    pub fn tls(mut self, tls: ClientTls) -> Self {
        self.settings.tls = Some(tls);
        self
    }

    /// The user that the client is, and its password. See [`Client::as_user`].
    pub fn user(self, name: impl Into<String>, password: impl Into<String>) -> Self {
        Self { user: Some((name.into(), password.into())), ..self }
    }

    /// Checks the settings. Nothing is connected yet.
    pub fn build(self) -> Result<Client, Error> {
        if self.settings.connect_timeout.is_zero() || self.settings.request_timeout.is_zero() {
            return Err(Error::config("a timeout of zero leaves no time for anything"));
        }
        let credentials = self.user.map(|(name, password)| Arc::new(Credentials::new(name, password)));
        let pool = Pool::of([], Settings { credentials, ..self.settings });
        pool.replace(&self.endpoints)?;
        Ok(Client { pool })
    }
}
