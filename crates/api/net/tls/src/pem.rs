//! Loading of certificates, keys and CAs from files.

use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use rustls::sign::CertifiedKey;
use rustls::{Error, RootCertStore};
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};

use crate::encrypted::{self, FilePassword};
use crate::self_signed::SelfSignedCertificate;
use crate::{TlsError, provider};

const PEM_START: &[u8] = b"-----BEGIN ";
/// The files in a directory of CAs that must be readable.
const CERTIFICATE_EXTENSIONS: [&str; 4] = ["pem", "crt", "cer", "der"];
/// The size limit for certificate and key files.
const FILE_BYTES_MAX: u64 = 4 * 1024 * 1024;

fn unreadable(setting: &str, path: &Path, reason: impl ToString) -> TlsError {
    TlsError::Unreadable { setting: setting.to_owned(), path: path.to_owned(), reason: reason.to_string() }
}

pub(crate) fn unusable(setting: &str, path: &Path, reason: impl ToString) -> TlsError {
    TlsError::Unusable { setting: setting.to_owned(), path: path.to_owned(), reason: reason.to_string() }
}

fn read(setting: &str, path: &Path) -> Result<Vec<u8>, TlsError> {
    let to_error = |error| unreadable(setting, path, error);
    let len = std::fs::metadata(path).map_err(to_error)?.len();
    if len > FILE_BYTES_MAX {
        return Err(unreadable(
            setting,
            path,
            format!("its size of {len} bytes is too large for a certificate or key"),
        ));
    }
    std::fs::read(path).map_err(to_error)
}

/// Reads the certificates in a PEM, DER or PKCS #12 file, in the order of their chain.
pub(crate) fn read_certificates(
    setting: &str,
    path: &Path,
    password: &FilePassword,
) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let bytes = read(setting, path)?;
    let chain = if !is_der(&bytes) {
        let chain = CertificateDer::pem_slice_iter(&bytes).collect::<Result<Vec<_>, _>>();
        chain.map_err(|error| unusable(setting, path, error))?
    } else if x509_parser::parse_x509_certificate(&bytes).is_ok() {
        vec![CertificateDer::from(bytes)]
    } else {
        let archive = encrypted::open_archive(&bytes, password);
        archive.map_err(|reason| unusable(setting, path, reason))?.certificates
    };
    if chain.is_empty() {
        return Err(TlsError::NoCertificate { setting: setting.to_owned(), path: path.to_owned() });
    }
    Ok(chain)
}

/// Returns whether a file is binary ASN.1 rather than text. The second byte starts a multi-byte length.
fn is_der(bytes: &[u8]) -> bool {
    matches!(bytes, [encrypted::DER_SEQUENCE, 0x80..=0x84, ..])
}

/// Reads the CA certificates in a file, or in all files of a directory.
pub(crate) fn read_trusted(
    setting: &str,
    path: &Path,
    password: &FilePassword,
) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    if !path.is_dir() {
        return read_certificates(setting, path, password);
    }
    let to_error = |error| unreadable(setting, path, error);
    let mut all_certificates = Vec::new();
    for entry in std::fs::read_dir(path).map_err(to_error)? {
        let file = entry.map_err(to_error)?.path();
        let extension = file.extension().and_then(|extension| extension.to_str()).unwrap_or_default();
        let is_named_as_certificate = file.is_file() && CERTIFICATE_EXTENSIONS.contains(&extension);
        // The directory may also contain other files, such as notes, revocation lists or a private key that
        // only its owner can read. A PKCS #12 archive there holds somebody's identity, not a trusted CA.
        match read_certificates(setting, &file, password) {
            Ok(_) if matches!(extension, "p12" | "pfx") => {}
            Ok(in_file) => all_certificates.extend(in_file),
            Err(TlsError::NoCertificate { .. }) => {}
            Err(error) if is_named_as_certificate => return Err(error),
            Err(_) => {}
        }
    }
    if all_certificates.is_empty() {
        return Err(TlsError::NoCertificate { setting: setting.to_owned(), path: path.to_owned() });
    }
    Ok(all_certificates)
}

/// Returns the CA certificates that the system trusts, or those in `SSL_CERT_FILE` and `SSL_CERT_DIR` if
/// either variable is set.
///
/// # Errors
/// Returns [`TlsError::Setup`] if there are none. Correct the variables, or configure a CA file.
pub fn system_certificates() -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let loaded = rustls_native_certs::load_native_certs();
    if !loaded.certs.is_empty() {
        return Ok(loaded.certs);
    }
    let reason = loaded.errors.first().map(|error| format!(" ({error})")).unwrap_or_default();
    Err(TlsError::Setup(format!(
        "an https endpoint requires a CA file to verify the server's certificate, and neither SSL_CERT_FILE \
         nor the system provides one{reason}"
    )))
}

/// Reads the CA certificates in a file or directory into a rustls root store.
pub(crate) fn read_root_store(
    setting: &str,
    path: &Path,
    password: &FilePassword,
) -> Result<RootCertStore, TlsError> {
    let mut roots = RootCertStore::empty();
    for certificate in read_trusted(setting, path, password)? {
        roots
            .add(certificate)
            .map_err(|error| unusable(setting, path, format!("no usable CA certificate: {error}")))?;
    }
    Ok(roots)
}

/// Reads the certificate revocation lists in a PEM or DER file.
pub(crate) fn read_crls(
    setting: &str,
    path: &Path,
) -> Result<Vec<CertificateRevocationListDer<'static>>, TlsError> {
    let bytes = read(setting, path)?;
    if !bytes.windows(PEM_START.len()).any(|part| part == PEM_START) {
        return Ok(vec![CertificateRevocationListDer::from(bytes)]);
    }
    let lists = CertificateRevocationListDer::pem_slice_iter(&bytes)
        .collect::<Result<Vec<_>, _>>()
        .map_err(|error| unusable(setting, path, error))?;
    if lists.is_empty() {
        return Err(unusable(setting, path, "it contains no certificate revocation list (BEGIN X509 CRL)"));
    }
    Ok(lists)
}

/// Reads a certificate chain and its key, and checks that they match.
pub(crate) fn read_certified_key(
    cert_setting: &str,
    cert: &Path,
    key_setting: &str,
    key: &Path,
    password: &FilePassword,
) -> Result<CertifiedKey, TlsError> {
    let chain = read_certificates(cert_setting, cert, password)?;
    let key_bytes = read(key_setting, key)?;
    let no_key = || TlsError::NoKey { setting: key_setting.to_owned(), path: key.to_owned() };
    let private = if is_der(&key_bytes) {
        encrypted::open_archive(&key_bytes, password).map(|archive| archive.key)
    } else if password.0.is_empty() {
        Ok(PrivateKeyDer::from_pem_slice(&key_bytes).ok())
    } else {
        let unencrypted = || PrivateKeyDer::from_pem_slice(&key_bytes).ok().map(Ok);
        encrypted::decrypt_key(&key_bytes, password).or_else(unencrypted).transpose()
    };
    let private = private.map_err(|reason| unusable(key_setting, key, reason))?.ok_or_else(no_key)?;
    CertifiedKey::from_der(chain, private, &provider()).map_err(|error| match error {
        Error::InconsistentKeys(_) => TlsError::KeyMismatch { cert: cert.to_owned(), key: key.to_owned() },
        Error::InvalidCertificate(error) => {
            unusable(cert_setting, cert, format!("no usable certificate: {error}"))
        }
        _ => no_key(),
    })
}

pub(crate) fn parse_self_signed(
    setting: &str,
    generated: &SelfSignedCertificate,
) -> Result<CertifiedKey, TlsError> {
    let to_error = |reason: String| TlsError::GenerationFailed { setting: setting.to_owned(), reason };
    let certificate = CertificateDer::from_pem_slice(generated.cert_pem.as_bytes())
        .map_err(|error| to_error(error.to_string()))?;
    let key = PrivateKeyDer::from_pem_slice(generated.key_pem.as_bytes())
        .map_err(|error| to_error(error.to_string()))?;
    CertifiedKey::from_der(vec![certificate], key, &provider()).map_err(|error| to_error(error.to_string()))
}

/// The current time relative to a certificate's validity period.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Validity {
    NotYetValid,
    Valid,
    Expired,
}

/// Returns whether a certificate is currently valid. A certificate that cannot be parsed counts as expired.
pub(crate) fn validity(certificate: &CertificateDer<'_>) -> Validity {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs());
    let now = i64::try_from(now).unwrap_or(i64::MAX);
    match x509_parser::parse_x509_certificate(certificate) {
        Ok((_, parsed)) if now < parsed.validity().not_before.timestamp() => Validity::NotYetValid,
        Ok((_, parsed)) if now <= parsed.validity().not_after.timestamp() => Validity::Valid,
        _ => Validity::Expired,
    }
}

/// Returns the earliest expiry time in `chain`, or `None` if the chain is empty or a certificate cannot be
/// parsed.
#[must_use]
pub fn chain_expiry(chain: &[CertificateDer<'_>]) -> Option<SystemTime> {
    let expiry = |certificate: &CertificateDer<'_>| {
        let (_, parsed) = x509_parser::parse_x509_certificate(certificate).ok()?;
        Some(SystemTime::from(parsed.validity().not_after.to_datetime()))
    };
    chain.iter().map(expiry).min()?
}

/// Returns the earliest expiry time of the certificates in a file. Errors refer to the file by `setting`.
pub fn file_expiry(setting: &str, path: &Path) -> Result<SystemTime, TlsError> {
    chain_expiry(&read_certificates(setting, path, &FilePassword::default())?)
        .ok_or_else(|| TlsError::NoCertificate { setting: setting.to_owned(), path: path.to_owned() })
}

/// Returns the common names in a certificate's subject.
pub(crate) fn common_names(certificate: &CertificateDer<'_>) -> Vec<String> {
    let Ok((_, parsed)) = x509_parser::parse_x509_certificate(certificate) else { return Vec::new() };
    parsed.subject().iter_common_name().filter_map(|name| name.as_str().ok().map(str::to_owned)).collect()
}
