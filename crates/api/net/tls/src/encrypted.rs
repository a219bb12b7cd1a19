//! Password-protected certificates and keys: PKCS #12 archives and encrypted PKCS #8 keys.

use std::fmt;

use p12_keystore::Pkcs12Archive;
use pkcs8::EncryptedPrivateKeyInfoRef;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use x509_parser::pem::Pem;

/// The tag of an ASN.1 sequence, with which every PKCS #12 archive and DER certificate begins.
pub(crate) const DER_SEQUENCE: u8 = 0x30;

/// The password of a certificate or key file. The default is the empty password. It is never logged.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct FilePassword(pub String);

impl fmt::Debug for FilePassword {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("FilePassword(..)")
    }
}

/// The contents of a PKCS #12 archive.
pub(crate) struct ArchiveContents {
    /// The certificates, each followed by its issuer if the archive has it.
    pub certificates: Vec<CertificateDer<'static>>,
    pub key: Option<PrivateKeyDer<'static>>,
}

/// Decrypts a PKCS #12 archive. The error describes what is wrong with it.
pub(crate) fn open_archive(bytes: &[u8], password: &FilePassword) -> Result<ArchiveContents, String> {
    let Pkcs12Archive { keys, mut certs, .. } = Pkcs12Archive::from_pkcs12(bytes, &password.0)
        .map_err(|error| format!("cannot open it as a PKCS #12 archive; check its password ({error})"))?;
    // An archive lists its certificates in any order, but TLS requires the server's own to come first. That
    // is the one that has issued none of the others.
    let has_issued = |subject: &str| {
        certs.iter().any(|other| other.cert.issuer() == subject && other.cert.subject() != subject)
    };
    let mut next = certs.iter().position(|bag| bag.local_key_id.is_some() && !has_issued(bag.cert.subject()));
    next = next.or_else(|| certs.iter().position(|bag| !has_issued(bag.cert.subject())));
    let mut certificates = Vec::new();
    while let Some(index) = next {
        let certificate = certs.remove(index).cert;
        next = certs.iter().position(|bag| bag.cert.subject() == certificate.issuer());
        certificates.push(CertificateDer::from(certificate.as_der().to_vec()));
    }
    let key = keys.first().map(|bag| PrivatePkcs8KeyDer::from(bag.key.as_der().to_vec()).into());
    Ok(ArchiveContents { certificates, key })
}

/// Decrypts the `ENCRYPTED PRIVATE KEY` in a PEM file. Returns `None` if the file has no such key.
pub(crate) fn decrypt_key(
    pem: &[u8],
    password: &FilePassword,
) -> Option<Result<PrivateKeyDer<'static>, String>> {
    let block = Pem::iter_from_buffer(pem)
        .map_while(Result::ok)
        .find(|block| block.label.starts_with("ENCRYPTED"))?;
    let decrypted = EncryptedPrivateKeyInfoRef::try_from(block.contents.as_slice())
        .and_then(|encrypted| encrypted.decrypt(&password.0))
        .map(|key| PrivatePkcs8KeyDer::from(key.as_bytes().to_vec()).into());
    Some(decrypted.map_err(|error| {
        format!("cannot decrypt the private key; check its password, and that it uses AES ({error})")
    }))
}
