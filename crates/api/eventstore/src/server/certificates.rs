//! A node's certificates, and the TLS settings of its ports that follow from them.

use std::path::PathBuf;

use quorate_tls::{FilePassword, TlsError, TlsSettings};

/// The certificates with which a node authenticates itself to clients and to the other nodes.
/// [`Certificates::new`] provides the defaults.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificates {
    /// The certificate chain, as PEM with the node's own certificate first, or as a PKCS #12 archive.
    pub cert_file: PathBuf,
    /// The private key of the certificate. It may be the same file.
    pub key_file: PathBuf,
    /// The password of the PKCS #12 archive or of the encrypted key.
    pub password: FilePassword,
    /// The CAs against which other nodes' certificates are verified: a file, or a directory of files.
    pub trusted_ca: PathBuf,
    /// The common name that identifies a certificate as a node's, because the same CA may also sign client
    /// certificates. It may begin with `*.`. `None` uses the common name of this node's certificate.
    pub node_common_name: Option<String>,
    /// Whether the other nodes' certificates may be valid only for servers, as those of public CAs are.
    pub accepts_server_usage: bool,
    /// Whether a client may authenticate with a certificate whose common name is its user name.
    pub authenticates_users: bool,
}

/// The ports that stay without TLS although a node has certificates. The default is none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PlaintextPorts {
    /// The ports for HTTP and gRPC clients.
    pub http: bool,
    /// The port of [`Settings::tcp_port`](super::Settings::tcp_port).
    pub tcp: bool,
    /// The port for the other nodes.
    pub peers: bool,
}

impl Certificates {
    /// Returns settings for files without a password. Users authenticate by password only.
    #[must_use]
    pub fn new(cert_file: PathBuf, key_file: PathBuf, trusted_ca: PathBuf) -> Self {
        Self {
            cert_file,
            key_file,
            password: FilePassword::default(),
            trusted_ca,
            node_common_name: None,
            accepts_server_usage: false,
            authenticates_users: false,
        }
    }

    fn base_tls(&self) -> TlsSettings {
        TlsSettings {
            cert_file: Some(self.cert_file.clone()),
            key_file: Some(self.key_file.clone()),
            password: self.password.clone(),
            trusted_ca_file: Some(self.trusted_ca.clone()),
            // Nodes also present their certificates on each other's client ports, for gossip.
            accepts_server_usage: self.accepts_server_usage,
            ..TlsSettings::default()
        }
    }

    /// Returns the TLS settings of the client ports.
    pub(super) fn client_tls(&self) -> TlsSettings {
        match self.authenticates_users {
            true => TlsSettings { client_cert_optional: true, ..self.base_tls() },
            false => TlsSettings { trusted_ca_file: None, ..self.base_tls() },
        }
    }

    /// Returns the TLS settings between nodes. With `is_alone`, a certificate without a common name is
    /// accepted, and no other node is.
    pub(super) fn peer_tls(&self, is_alone: bool) -> Result<TlsSettings, TlsError> {
        let mut names = match &self.node_common_name {
            Some(name) => vec![name.clone()],
            None => quorate_tls::common_names_in("certificate-file", &self.cert_file, &self.password)?,
        };
        if names.is_empty() && is_alone {
            names.push(format!("no other node ({:x})", quorate_tls::random()));
        }
        if names.is_empty() {
            let reason = "it has no common name by which nodes can recognize each other; use a certificate \
                 that has one";
            return Err(TlsError::Unusable {
                setting: "certificate-file".to_owned(),
                path: self.cert_file.clone(),
                reason: reason.to_owned(),
            });
        }
        Ok(TlsSettings {
            client_cert_auth: true,
            allowed_common_names: names,
            identifies_by_common_name: true,
            ..self.base_tls()
        })
    }
}
