//! Decides how a node is secured. See `docs/decisions/0057-options-of-the-original-servers.md`.
//!
//! Invariant: a node runs without authentication only if `--insecure` is set.

use quorate_tls::FilePassword;

use super::flag_name;
use super::values::OptionValues;
use crate::InitialAccounts;
use crate::server::{Certificates, PlaintextPorts};

/// How a node is secured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SecurityMode {
    /// Neither TLS nor authentication.
    Insecure,
    /// Authentication without TLS.
    WithoutTls,
    /// Authentication, and TLS with a generated certificate.
    Development,
    /// Authentication, and TLS with the configured certificate.
    Tls,
    /// As in Event Store 5: users without TLS, anonymous access where the ACLs allow it, and TLS only on the
    /// secure TCP ports.
    Version5,
}

impl OptionValues {
    pub fn security_mode(&mut self, is_cluster: bool) -> Result<SecurityMode, String> {
        let has_secure_tcp = self.port("ExtSecureTcpPort")?.is_some() || self.bool("UseInternalSsl");
        let has_certificate = self.is_set("CertificateFile");
        let mode = match () {
            () if self.bool("Insecure") => SecurityMode::Insecure,
            () if self.bool("DisableTls") => SecurityMode::WithoutTls,
            () if has_secure_tcp => SecurityMode::Version5,
            () if has_certificate => SecurityMode::Tls,
            () if self.bool("Dev") => SecurityMode::Development,
            () if self.has_version_5_option || !self.has_version_20_option => SecurityMode::Version5,
            () => {
                return Err("TLS needs a certificate: set --certificate-file, or --dev to generate one. \
                     --disable-tls runs with users but without TLS, and --insecure without either"
                    .to_owned());
            }
        };
        let is_plaintext = matches!(mode, SecurityMode::Insecure | SecurityMode::WithoutTls);
        let is_changed = |name: &str| self.text(name) != "changeit";
        let has_passwords = is_changed("DefaultAdminPassword") || is_changed("DefaultOpsPassword");
        let conflict = match mode {
            SecurityMode::Insecure if has_passwords => {
                "--insecure disables authentication, so the default passwords would protect nothing; remove \
                 them, or use --disable-tls instead"
            }
            _ if is_plaintext && has_secure_tcp => {
                "the secure TCP ports cannot be used with --insecure or --disable-tls"
            }
            _ if !has_secure_tcp && self.bool("DisableInsecureTcp") => {
                "--disable-insecure-tcp needs --ext-secure-tcp-port"
            }
            SecurityMode::Version5 if !has_certificate && (has_secure_tcp || self.has_tls_option()) => {
                "--certificate-file is missing, although other options for TLS are set"
            }
            SecurityMode::Version5
                if is_cluster && self.bool("DisableInsecureTcp") && !self.bool("UseInternalSsl") =>
            {
                "--disable-insecure-tcp needs --use-internal-ssl in a cluster"
            }
            SecurityMode::Development if is_cluster => {
                "--dev runs a single node; a cluster needs --certificate-file, or try 'quorate dev'"
            }
            SecurityMode::WithoutTls if is_cluster && self.is_set("ClusterSecret") => {
                "--cluster-secret: nodes cannot authenticate each other with a secret; use --certificate-file"
            }
            _ => {
                self.warn_about_mode(mode, is_plaintext && has_certificate);
                return Ok(mode);
            }
        };
        Err(conflict.to_owned())
    }

    fn has_tls_option(&self) -> bool {
        ["CertificatePrivateKeyFile", "CertificatePassword", "TrustedRootCertificatesPath"]
            .iter()
            .any(|name| self.is_set(name))
    }

    fn warn_about_mode(&mut self, mode: SecurityMode, has_unused_certificate: bool) {
        if has_unused_certificate {
            self.warn("--certificate-file has no effect with --insecure or --disable-tls");
        }
        match mode {
            SecurityMode::Development => self.warn(
                "--dev is for development only: the certificate is self-signed, so clients must connect with \
                 tlsVerifyCert=false or trust fixtures/client/cert.pem in the data directory",
            ),
            SecurityMode::Version5 => self.warn(
                "running as Event Store 5 does: HTTP has no TLS, clients without a password can use every \
                 stream whose ACL is open to $all, and in a cluster without --use-internal-ssl any host that \
                 reaches the replication port can join. Set --certificate-file to secure the node",
            ),
            SecurityMode::Insecure | SecurityMode::WithoutTls | SecurityMode::Tls => {}
        }
    }

    pub fn plaintext_ports(&self, mode: SecurityMode) -> PlaintextPorts {
        match mode {
            SecurityMode::Version5 => {
                PlaintextPorts { http: true, tcp: true, peers: !self.bool("UseInternalSsl") }
            }
            _ => PlaintextPorts { tcp: self.bool("DisableExternalTcpTls"), ..PlaintextPorts::default() },
        }
    }

    pub fn accounts(&self, mode: SecurityMode) -> Option<InitialAccounts> {
        (mode != SecurityMode::Insecure).then(|| InitialAccounts {
            admin: self.text("DefaultAdminPassword").to_owned(),
            operator: self.text("DefaultOpsPassword").to_owned(),
        })
    }

    pub fn certificates(
        &mut self,
        mode: SecurityMode,
        is_cluster: bool,
    ) -> Result<Option<Certificates>, String> {
        if !matches!(mode, SecurityMode::Tls | SecurityMode::Version5) {
            return Ok(None);
        }
        let plaintext = self.plaintext_ports(mode);
        let Some(cert_file) = self.path("CertificateFile") else { return Ok(None) };
        let key_file = self.path("CertificatePrivateKeyFile").unwrap_or_else(|| cert_file.clone());
        let password =
            ["CertificatePrivateKeyPassword", "CertificatePassword"].map(|name| self.explicit.get(name));
        let password = FilePassword(password.into_iter().flatten().next().cloned().unwrap_or_default());
        let authenticates_users = self.bool("UserCertificates:Enabled");
        let trusted_ca = match self.path("TrustedRootCertificatesPath") {
            Some(path) => path,
            // A single node verifies no other node, so it needs no CA.
            None if !self.bool("SslValidateServer")
                || !(authenticates_users || (is_cluster && !plaintext.peers)) =>
            {
                cert_file.clone()
            }
            None => quorate_http::system_cas().map_err(|_| {
                format!("the system has no CA certificates; set {}", flag_name("TrustedRootCertificatesPath"))
            })?,
        };
        Ok(Some(Certificates {
            cert_file,
            key_file,
            password,
            trusted_ca,
            node_common_name: self.explicit("CertificateReservedNodeCommonName"),
            // Version 5 never used a node's certificate as a client certificate.
            accepts_server_usage: self.bool("DisableClientAuthEkuValidation")
                || mode == SecurityMode::Version5,
            authenticates_users,
        }))
    }
}
