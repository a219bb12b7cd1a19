//! Selection of cipher suites by the names that etcd's `--cipher-suites` flag accepts.

use std::sync::Arc;

use rustls::SupportedCipherSuite;
use rustls::crypto::CryptoProvider;

use crate::{TlsError, TlsSettings, TlsVersion, provider};

/// Go's legacy names for the ChaCha20 suites lack the `_SHA256` suffix of the IANA names.
const LEGACY_SUFFIX: &str = "CHACHA20_POLY1305";
const IANA_SUFFIX: &str = "CHACHA20_POLY1305_SHA256";

/// The suites that Go knows and that are not implemented here, because they lack forward secrecy or
/// authenticated encryption.
const OBSOLETE_SUITES: [&str; 16] = [
    "TLS_RSA_WITH_RC4_128_SHA",
    "TLS_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA",
    "TLS_RSA_WITH_AES_256_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_ECDSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_RSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256",
];

/// Returns the obsolete suites in `configured`, which are never offered.
#[must_use]
pub fn unavailable_cipher_suites(configured: &[String]) -> Vec<&str> {
    configured.iter().map(String::as_str).filter(|name| OBSOLETE_SUITES.contains(name)).collect()
}

/// Returns the IANA name of a cipher suite.
fn name(suite: SupportedCipherSuite) -> String {
    let name = suite.suite().as_str().unwrap_or_default();
    name.strip_prefix("TLS13_").map_or_else(|| name.to_owned(), |rest| format!("TLS_{rest}"))
}

fn is_tls13(suite: SupportedCipherSuite) -> bool {
    suite.tls13().is_some()
}

/// Returns a provider that is limited to the configured cipher suites, in the provider's order of preference.
/// If none are configured, the provider has all of them.
pub(crate) fn provider_for(settings: &TlsSettings) -> Result<Arc<CryptoProvider>, TlsError> {
    let all = provider();
    if settings.cipher_suites.is_empty() {
        return Ok(all);
    }
    if settings.versions.min == TlsVersion::Tls13 {
        return Err(TlsError::CipherSuitesWithTls13);
    }
    let find = |configured: &str| {
        let iana_name = match configured.strip_suffix(LEGACY_SUFFIX) {
            Some(start) => format!("{start}{IANA_SUFFIX}"),
            None => configured.to_owned(),
        };
        all.cipher_suites.iter().copied().find(|suite| name(*suite) == iana_name)
    };
    let chosen: Vec<_> = settings.cipher_suites.iter().filter_map(|configured| find(configured)).collect();
    // Offering fewer suites than the list allows is safe, as long as one remains.
    let is_skipped = |configured: &str| !chosen.is_empty() && OBSOLETE_SUITES.contains(&configured);
    if let Some(unknown) =
        settings.cipher_suites.iter().find(|name| find(name).is_none() && !is_skipped(name))
    {
        return Err(TlsError::UnknownCipherSuite {
            name: unknown.clone(),
            supported: all.cipher_suites.iter().map(|suite| name(*suite)).collect::<Vec<_>>().join(", "),
        });
    }
    let tls13_is_chosen = chosen.iter().any(|suite| is_tls13(*suite));
    let mut limited: CryptoProvider = CryptoProvider::clone(&all);
    limited.cipher_suites.retain(|suite| chosen.contains(suite) || (!tls13_is_chosen && is_tls13(*suite)));
    Ok(Arc::new(limited))
}
