//! Certificates for TLS tests.

use std::path::{Path, PathBuf};

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DnType, ExtendedKeyUsagePurpose,
    IsCa, Issuer, KeyIdMethod, KeyPair, RevokedCertParams, SerialNumber, date_time_ymd,
};

/// A test CA that issues certificates for 127.0.0.1 and writes them to a directory.
pub struct Ca {
    issuer: Issuer<'static, KeyPair>,
    /// The path of the CA's own certificate.
    pub file: PathBuf,
}

impl Ca {
    /// Creates a CA and writes its certificate to `<name>.pem` in `dir`.
    ///
    /// # Panics
    /// Panics if the directory is not writable.
    #[must_use]
    pub fn new(dir: &Path, name: &str) -> Self {
        let mut params = CertificateParams::new(Vec::new()).expect("the certificate parameters are valid");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, name);
        let key = KeyPair::generate().expect("key generation succeeds");
        let file = dir.join(format!("{name}.pem"));
        std::fs::write(&file, params.self_signed(&key).expect("signing succeeds").pem())
            .expect("the file is writable");
        Self { issuer: Issuer::new(params, key), file }
    }

    /// Issues a certificate for both server and client use, and writes it to `<name>.pem` and
    /// `<name>-key.pem`.
    ///
    /// # Panics
    /// Panics if the directory is not writable.
    pub fn sign(&self, dir: &Path, name: &str) -> (PathBuf, PathBuf) {
        self.sign_with_serial(dir, name, None)
    }

    /// Issues a certificate like [`Self::sign`], with a serial number by which it can be revoked.
    ///
    /// # Panics
    /// Panics if the directory is not writable.
    pub fn sign_with_serial(&self, dir: &Path, name: &str, serial: Option<u64>) -> (PathBuf, PathBuf) {
        self.sign_with(dir, name, |params| params.serial_number = serial.map(SerialNumber::from))
    }

    /// Issues a certificate like [`Self::sign`], for `host` instead of 127.0.0.1.
    ///
    /// # Panics
    /// Panics if the directory is not writable.
    pub fn sign_for_host(&self, dir: &Path, name: &str, host: &str) -> (PathBuf, PathBuf) {
        let hosts = CertificateParams::new(vec![host.to_owned()])
            .expect("the certificate parameters are valid")
            .subject_alt_names;
        self.sign_with(dir, name, |params| params.subject_alt_names = hosts)
    }

    /// Issues a certificate like [`Self::sign`] that expired years ago.
    ///
    /// # Panics
    /// Panics if the directory is not writable.
    pub fn sign_expired(&self, dir: &Path, name: &str) -> (PathBuf, PathBuf) {
        self.sign_with(dir, name, |params| {
            params.not_before = date_time_ymd(2001, 1, 1);
            params.not_after = date_time_ymd(2002, 1, 1);
        })
    }

    fn sign_with(
        &self,
        dir: &Path,
        name: &str,
        customize: impl FnOnce(&mut CertificateParams),
    ) -> (PathBuf, PathBuf) {
        let mut params = CertificateParams::new(vec!["127.0.0.1".to_owned()])
            .expect("the certificate parameters are valid");
        params.distinguished_name.push(DnType::CommonName, name);
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        customize(&mut params);
        let key = KeyPair::generate().expect("key generation succeeds");
        let cert = params.signed_by(&key, &self.issuer).expect("signing succeeds");
        let files = (dir.join(format!("{name}.pem")), dir.join(format!("{name}-key.pem")));
        std::fs::write(&files.1, key.serialize_pem()).expect("the file is writable");
        std::fs::write(&files.0, cert.pem()).expect("the file is writable");
        files
    }

    /// Writes a certificate revocation list with the given serial numbers.
    ///
    /// # Panics
    /// Panics if the file is not writable.
    pub fn revoke(&self, file: &Path, serials: &[u64]) {
        let revoked = |serial: &u64| RevokedCertParams {
            serial_number: SerialNumber::from(*serial),
            revocation_time: date_time_ymd(2020, 1, 1),
            reason_code: None,
            invalidity_date: None,
        };
        let params = CertificateRevocationListParams {
            this_update: date_time_ymd(2020, 1, 1),
            next_update: date_time_ymd(2120, 1, 1),
            crl_number: SerialNumber::from(1),
            issuing_distribution_point: None,
            revoked_certs: serials.iter().map(revoked).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let list = params.signed_by(&self.issuer).expect("signing succeeds");
        std::fs::write(file, list.pem().expect("PEM encoding succeeds")).expect("the file is writable");
    }
}
