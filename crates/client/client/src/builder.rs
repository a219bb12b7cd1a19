//! The builder for [`Client`].

use std::sync::Arc;
use std::time::Duration;

use crate::Client;
use crate::credentials::Credentials;
use crate::error::Error;
use crate::pool::{ClientSettings, ConnectionPool};
use crate::tls::ClientTls;

/// A builder for a [`Client`].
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
    settings: ClientSettings,
    user: Option<(String, String)>,
}

impl ClientBuilder {
    pub(crate) fn new(endpoints: impl IntoIterator<Item = impl Into<String>>) -> Self {
        let endpoints = endpoints.into_iter().map(Into::into).collect();
        Self { endpoints, settings: ClientSettings::default(), user: None }
    }

    /// Sets the timeout for establishing one connection, including the TLS handshake. The default is 2 s.
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.settings.connect_timeout = timeout;
        self
    }

    /// Sets the timeout for a request, including all retries. The default is 5 s.
    pub fn request_timeout(mut self, timeout: Duration) -> Self {
        self.settings.request_timeout = timeout;
        self
    }

    /// Sets the TLS settings for `https://` endpoints. Endpoints without a scheme then use TLS too.
    pub fn tls(mut self, tls: ClientTls) -> Self {
        self.settings.tls = Some(tls);
        self
    }

    /// Sets the user name and password to authenticate with. See [`Client::as_user`].
    pub fn user(self, name: impl Into<String>, password: impl Into<String>) -> Self {
        Self { user: Some((name.into(), password.into())), ..self }
    }

    /// Validates the settings and creates the client. It connects on the first request.
    ///
    /// # Errors
    /// - `Config`: a timeout is zero, or the endpoint list is empty or invalid; correct the settings.
    pub fn build(self) -> Result<Client, Error> {
        if self.settings.connect_timeout.is_zero() || self.settings.request_timeout.is_zero() {
            return Err(Error::config("the connect and request timeouts must be greater than zero"));
        }
        let credentials = self.user.map(|(name, password)| Arc::new(Credentials::new(name, password)));
        let pool = ConnectionPool::with_endpoints([], ClientSettings { credentials, ..self.settings });
        pool.replace(&self.endpoints)?;
        Ok(Client { pool })
    }
}
