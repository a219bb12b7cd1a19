//! Self-signed certificates for auto TLS. They are generated at startup, stored in a directory and reused on
//! later starts.

use std::io::Write as _;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use rcgen::{
    CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, KeyPair, KeyUsagePurpose,
};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject as _;

use crate::TlsError;
use crate::pem::{Validity, unusable, validity};

const CERT_FILE: &str = "cert.pem";
const KEY_FILE: &str = "key.pem";
const DAYS_PER_YEAR: i64 = 365;

/// A self-signed certificate and its key, both in PEM format.
#[derive(Clone)]
pub(crate) struct SelfSignedCertificate {
    pub cert_pem: String,
    pub key_pem: String,
}

impl std::fmt::Debug for SelfSignedCertificate {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // Keep the private key out of logs.
        out.debug_struct("SelfSignedCertificate").finish_non_exhaustive()
    }
}

/// Generates a client and server certificate for `hosts` (DNS names and IP addresses) that is valid for
/// `years` years from now.
pub(crate) fn generate(
    setting: &str,
    hosts: &[String],
    years: u32,
) -> Result<SelfSignedCertificate, TlsError> {
    let to_error = |error: rcgen::Error| TlsError::GenerationFailed {
        setting: setting.to_owned(),
        reason: format!("for {}: {error}", hosts.join(", ")),
    };
    let mut params = CertificateParams::new(hosts.to_vec()).map_err(to_error)?;
    let mut subject = DistinguishedName::new();
    subject.push(DnType::OrganizationName, "quorate");
    params.distinguished_name = subject;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::KeyEncipherment];
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    let now = time::OffsetDateTime::from(SystemTime::now());
    params.not_before = now;
    params.not_after = now.saturating_add(time::Duration::days(DAYS_PER_YEAR * i64::from(years)));
    let key = KeyPair::generate().map_err(to_error)?;
    let cert = params.self_signed(&key).map_err(to_error)?;
    Ok(SelfSignedCertificate { cert_pem: cert.pem(), key_pem: key.serialize_pem() })
}

/// Returns the paths of the certificate and key in `dir`. Generates them if they are missing or the
/// certificate has expired.
pub(crate) fn load_or_generate(
    setting: &str,
    dir: &Path,
    hosts: &[String],
    years: u32,
) -> Result<(PathBuf, PathBuf), TlsError> {
    let (cert, key) = (dir.join(CERT_FILE), dir.join(KEY_FILE));
    if cert.exists() && key.exists() {
        let existing = CertificateDer::from_pem_file(&cert).map(|certificate| validity(&certificate));
        match existing {
            Ok(Validity::Expired) => {
                tracing::warn!(cert = %cert.display(), "the self-signed certificate has expired; generating a new one");
            }
            Ok(_) => return Ok((cert, key)),
            Err(error) => {
                let reason = format!(
                    "cannot parse the previously generated certificate ({error}); remove it to generate \
                     a new one"
                );
                return Err(unusable(setting, &cert, reason));
            }
        }
    }
    let generated = generate(setting, hosts, years)?;
    let to_error = |error: std::io::Error| TlsError::GenerationFailed {
        setting: setting.to_owned(),
        reason: format!("in {}: {error}", dir.display()),
    };
    // The data directory may not exist yet.
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(to_error)?;
    // Write the key first. A crash in between leaves a key without a certificate, which the next start
    // replaces.
    write_atomically(&key, &generated.key_pem, 0o600).map_err(to_error)?;
    write_atomically(&cert, &generated.cert_pem, 0o644).map_err(to_error)?;
    tracing::info!(cert = %cert.display(), hosts = hosts.join(","), years, "generated a self-signed certificate");
    Ok((cert, key))
}

/// Replaces a file atomically.
fn write_atomically(path: &Path, text: &str, mode: u32) -> std::io::Result<()> {
    let temp_path = path.with_extension("new");
    let _ = std::fs::remove_file(&temp_path);
    let mut file = std::fs::OpenOptions::new().write(true).create_new(true).mode(mode).open(&temp_path)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    std::fs::rename(temp_path, path)
}
