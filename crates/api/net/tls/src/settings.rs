//! The TLS settings of one port, named as in etcd, and the certificates that they resolve to.

use std::path::{Path, PathBuf};

use rustls::SupportedProtocolVersion;
use rustls::sign::CertifiedKey;

use crate::pem::{self, Validity};
use crate::self_signed::{self, SelfSignedCertificate};
use crate::{FilePassword, TlsError, accept, ciphers};

/// The port that a set of TLS settings applies to. It determines the flag names in error messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PortKind {
    Client,
    Peer,
}

impl PortKind {
    /// Returns the flag name of a setting for this port.
    #[must_use]
    pub fn setting(self, name: &str) -> String {
        match (self, name) {
            (Self::Client, name) => name.to_owned(),
            (Self::Peer, name) => format!("peer-{name}"),
        }
    }

    /// Returns the name of the flag that requires client certificates on this port.
    #[must_use]
    pub fn client_cert_auth_setting(self) -> String {
        self.setting("client-cert-auth")
    }

    /// Returns the name of the flag for this port's certificate revocation list.
    #[must_use]
    pub fn crl_setting(self) -> &'static str {
        match self {
            Self::Client => "client-crl-file",
            Self::Peer => "peer-crl-file",
        }
    }

    pub(crate) fn allowed_names_setting(self, kind: &str) -> String {
        match self {
            Self::Client => format!("client-cert-allowed-{kind}"),
            Self::Peer => format!("peer-cert-allowed-{kind}"),
        }
    }
}

/// A TLS protocol version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TlsVersion {
    /// TLS 1.2.
    Tls12,
    /// TLS 1.3.
    Tls13,
}

impl TlsVersion {
    /// Parses `TLS1.2` or `TLS1.3`. The error refers to the flag `setting`.
    pub fn parse(setting: &'static str, text: &str) -> Result<Self, TlsError> {
        match text {
            "TLS1.2" => Ok(Self::Tls12),
            "TLS1.3" => Ok(Self::Tls13),
            _ => Err(TlsError::UnknownVersion { setting, text: text.to_owned() }),
        }
    }
}

impl std::fmt::Display for TlsVersion {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str(match self {
            Self::Tls12 => "TLS1.2",
            Self::Tls13 => "TLS1.3",
        })
    }
}

/// The range of enabled TLS versions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TlsVersionRange {
    /// The lowest allowed version.
    pub min: TlsVersion,
    /// The highest allowed version.
    pub max: TlsVersion,
}

impl Default for TlsVersionRange {
    fn default() -> Self {
        Self { min: TlsVersion::Tls12, max: TlsVersion::Tls13 }
    }
}

impl TlsVersionRange {
    pub(crate) fn supported(self) -> Vec<&'static SupportedProtocolVersion> {
        [(TlsVersion::Tls12, &rustls::version::TLS12), (TlsVersion::Tls13, &rustls::version::TLS13)]
            .into_iter()
            .filter(|(version, _)| (self.min..=self.max).contains(version))
            .map(|(_, supported)| supported)
            .collect()
    }
}

/// The TLS settings of one port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsSettings {
    /// The certificate chain: the port's own certificate, followed by any intermediate certificates. The
    /// file may be PEM, DER or a PKCS #12 archive.
    pub cert_file: Option<PathBuf>,
    /// The private key of `cert_file`, in PEM format or in a PKCS #12 archive.
    pub key_file: Option<PathBuf>,
    /// The password of those files that are PKCS #12 archives or encrypted PKCS #8 keys.
    pub password: FilePassword,
    /// The certificate to present on outgoing connections. Defaults to `cert_file`.
    pub client_cert_file: Option<PathBuf>,
    /// The PEM private key of `client_cert_file`.
    pub client_key_file: Option<PathBuf>,
    /// The file or directory with the CA certificates against which the remote certificate is verified. As in
    /// etcd, setting it makes client certificates mandatory.
    pub trusted_ca_file: Option<PathBuf>,
    /// The CAs against which only servers are verified, if `trusted_ca_file` is not set.
    pub server_ca_file: Option<PathBuf>,
    /// Whether clients must present a certificate.
    pub client_cert_auth: bool,
    /// Whether clients may connect without a certificate after all. A certificate that is presented is still
    /// verified.
    pub client_cert_optional: bool,
    /// Whether to generate a self-signed certificate at startup if `cert_file` is not set. On the peer port
    /// no certificates are verified in that case, so TLS provides encryption but no authentication.
    pub auto_tls: bool,
    /// If not empty, the remote certificate must have one of these common names.
    pub allowed_common_names: Vec<String>,
    /// Whether `allowed_common_names` alone identifies the remote side, as among Event Store nodes. A name
    /// may then begin with `*.` to match any first label, and a server's certificate need not cover the host
    /// at which it was reached.
    pub identifies_by_common_name: bool,
    /// Whether a client may present a certificate that is valid only for servers, which is all that public
    /// CAs issue.
    pub accepts_server_usage: bool,
    /// If not empty, the remote certificate must be valid for one of these host names.
    pub allowed_hostnames: Vec<String>,
    /// Whether a client's source address must match the hosts in its certificate, if the certificate lists
    /// any. Checked only for peers.
    pub check_addresses: bool,
    /// The certificate revocation list, in PEM or DER format. The certificates on it are rejected.
    pub crl_file: Option<PathBuf>,
    /// The allowed TLS versions.
    pub versions: TlsVersionRange,
    /// If not empty, the IANA names of the TLS 1.2 cipher suites to offer. All TLS 1.3 suites are offered
    /// unless the list names some of them. Obsolete suites in the list are skipped.
    pub cipher_suites: Vec<String>,
    /// The validity period of generated self-signed certificates, in years.
    pub self_signed_years: u32,
}

impl Default for TlsSettings {
    fn default() -> Self {
        Self {
            cert_file: None,
            key_file: None,
            password: FilePassword::default(),
            client_cert_file: None,
            client_key_file: None,
            trusted_ca_file: None,
            server_ca_file: None,
            client_cert_auth: false,
            client_cert_optional: false,
            auto_tls: false,
            allowed_common_names: Vec::new(),
            identifies_by_common_name: false,
            accepts_server_usage: false,
            allowed_hostnames: Vec::new(),
            check_addresses: false,
            crl_file: None,
            versions: TlsVersionRange::default(),
            cipher_suites: Vec::new(),
            self_signed_years: 1,
        }
    }
}

impl TlsSettings {
    /// Returns whether the port has a server certificate, either configured or generated.
    #[must_use]
    pub fn has_certificate(&self) -> bool {
        self.cert_file.is_some() || self.auto_tls
    }

    /// Returns the CAs against which the servers of outgoing connections are verified.
    #[must_use]
    pub fn server_cas(&self) -> Option<&PathBuf> {
        self.trusted_ca_file.as_ref().or(self.server_ca_file.as_ref())
    }

    /// Returns whether the certificate is generated at startup.
    #[must_use]
    pub fn is_self_signed(&self) -> bool {
        self.auto_tls && self.cert_file.is_none()
    }

    /// Returns whether clients must present a certificate. A port with a generated certificate never requires
    /// one.
    #[must_use]
    pub fn requires_client_certs(&self) -> bool {
        !self.is_self_signed() && (self.client_cert_auth || self.trusted_ca_file.is_some())
    }

    /// Validates the settings and the files that they name. Has no side effects.
    pub fn check(&self, port: PortKind) -> Result<(), TlsError> {
        for (cert, cert_name, key, key_name) in [
            (&self.cert_file, "cert-file", &self.key_file, "key-file"),
            (&self.client_cert_file, "client-cert-file", &self.client_key_file, "client-key-file"),
        ] {
            let incomplete_pair = |given: &str, missing: &str| {
                Err(TlsError::IncompletePair { given: port.setting(given), missing: port.setting(missing) })
            };
            match (cert, key) {
                (Some(_), None) => return incomplete_pair(cert_name, key_name),
                (None, Some(_)) => return incomplete_pair(key_name, cert_name),
                _ => {}
            }
        }
        if self.versions.min > self.versions.max {
            let TlsVersionRange { min, max } = self.versions;
            return Err(TlsError::InvalidVersionRange { min: min.to_string(), max: max.to_string() });
        }
        ciphers::provider_for(self)?;
        let missing_ca =
            |required_by| TlsError::MissingCa { required_by, missing: port.setting("trusted-ca-file") };
        if self.crl_file.is_some() {
            if !self.requires_client_certs() {
                return Err(missing_ca(port.crl_setting().to_owned()));
            }
            accept::client_verifier(port, self)?;
        }
        if !(1..=100).contains(&self.self_signed_years) {
            return Err(TlsError::InvalidValidityPeriod);
        }
        if self.client_cert_auth && self.cert_file.is_some() && self.trusted_ca_file.is_none() {
            return Err(missing_ca(port.client_cert_auth_setting()));
        }
        if !self.allowed_common_names.is_empty() && !self.allowed_hostnames.is_empty() {
            return Err(TlsError::MutuallyExclusive {
                first: port.allowed_names_setting("cn"),
                second: port.allowed_names_setting("hostname"),
            });
        }
        for (names, kind) in [(&self.allowed_common_names, "cn"), (&self.allowed_hostnames, "hostname")] {
            if !names.is_empty() && !self.requires_client_certs() {
                return Err(missing_ca(port.allowed_names_setting(kind)));
            }
        }
        if let Some(path) = &self.trusted_ca_file {
            pem::read_root_store(&port.setting("trusted-ca-file"), path, &self.password)?;
        }
        for identity in [self.server_identity(port), self.client_identity(port)].into_iter().flatten() {
            identity.load()?;
        }
        Ok(())
    }

    fn server_identity(&self, port: PortKind) -> Option<TlsIdentity> {
        let (cert, key) = (self.cert_file.clone()?, self.key_file.clone()?);
        let (cert_setting, key_setting) = (port.setting("cert-file"), port.setting("key-file"));
        let password = self.password.clone();
        Some(TlsIdentity(IdentitySource::Files { cert_setting, key_setting, cert, key, password }))
    }

    /// Returns the separate identity for outgoing connections, if one is configured.
    pub(crate) fn client_identity(&self, port: PortKind) -> Option<TlsIdentity> {
        let (cert, key) = (self.client_cert_file.clone()?, self.client_key_file.clone()?);
        Some(TlsIdentity::from_files(
            port.setting("client-cert-file"),
            port.setting("client-key-file"),
            cert,
            key,
        ))
    }

    /// Returns the port's certificate and key, or `None` if it has none.
    ///
    /// They come from the configured files if there are any. With auto TLS they are loaded from `dir`, or
    /// generated there for `hosts`. If `dir` is `None`, a generated certificate is kept only in memory.
    pub fn identity(
        &self,
        port: PortKind,
        dir: Option<&Path>,
        hosts: &[String],
    ) -> Result<Option<TlsIdentity>, TlsError> {
        if let Some(files) = self.server_identity(port) {
            return Ok(Some(files));
        }
        if !self.auto_tls {
            return Ok(None);
        }
        let setting = port.setting("auto-tls");
        let Some(dir) = dir else {
            let generated = self_signed::generate(&setting, hosts, self.self_signed_years)?;
            return Ok(Some(TlsIdentity(IdentitySource::Generated { setting, generated })));
        };
        let (cert, key) = self_signed::load_or_generate(&setting, dir, hosts, self.self_signed_years)?;
        Ok(Some(TlsIdentity::from_files(setting.clone(), setting, cert, key)))
    }
}

/// The source of a certificate and its private key.
#[derive(Clone, Debug)]
pub struct TlsIdentity(IdentitySource);

/// The location of a certificate and key, with the setting names to use in error messages.
#[derive(Clone, Debug)]
enum IdentitySource {
    Files { cert_setting: String, key_setting: String, cert: PathBuf, key: PathBuf, password: FilePassword },
    Generated { setting: String, generated: SelfSignedCertificate },
}

impl TlsIdentity {
    /// Creates an identity from a certificate file and a key file. Errors refer to the files by the given
    /// setting names.
    #[must_use]
    pub fn from_files(cert_setting: String, key_setting: String, cert: PathBuf, key: PathBuf) -> Self {
        Self(IdentitySource::Files {
            cert_setting,
            key_setting,
            cert,
            key,
            password: FilePassword::default(),
        })
    }

    pub(crate) fn paths(&self) -> Vec<PathBuf> {
        match &self.0 {
            IdentitySource::Files { cert, key, .. } => vec![cert.clone(), key.clone()],
            IdentitySource::Generated { .. } => Vec::new(),
        }
    }

    /// Returns the name of the certificate for use in messages.
    pub(crate) fn display_name(&self) -> String {
        match &self.0 {
            IdentitySource::Files { cert, .. } => cert.display().to_string(),
            IdentitySource::Generated { .. } => "(generated at startup)".to_owned(),
        }
    }

    /// Loads the certificate and the key, and checks that they match.
    fn load(&self) -> Result<CertifiedKey, TlsError> {
        match &self.0 {
            IdentitySource::Files { cert_setting, key_setting, cert, key, password } => {
                pem::read_certified_key(cert_setting, cert, key_setting, key, password)
            }
            IdentitySource::Generated { setting, generated } => pem::parse_self_signed(setting, generated),
        }
    }

    /// Loads the certificate and the key for use in handshakes. Logs a warning if the certificate is not
    /// currently valid.
    pub(crate) fn load_for_handshake(&self) -> Result<CertifiedKey, TlsError> {
        let (key, cert) = (self.load()?, self.display_name());
        match key.cert.first().map(pem::validity) {
            None | Some(Validity::Valid) => {}
            Some(Validity::Expired) => {
                tracing::warn!(cert, "this certificate has expired; the remote side will reject it")
            }
            Some(Validity::NotYetValid) => {
                tracing::warn!(cert, "this certificate is not valid yet; the remote side will reject it")
            }
        }
        Ok(key)
    }
}
