//! Selection of cipher suites by the names that etcd's `--cipher-suites` flag accepts.

use std::sync::Arc;

use rustls::SupportedCipherSuite;
use rustls::crypto::CryptoProvider;

use crate::{TlsError, TlsSettings, TlsVersion, provider};

/// Go's legacy names for the ChaCha20 suites lack the `_SHA256` suffix of the IANA names.
const LEGACY_SUFFIX: &str = "CHACHA20_POLY1305";
const IANA_SUFFIX: &str = "CHACHA20_POLY1305_SHA256";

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
    let mut chosen: Vec<SupportedCipherSuite> = Vec::new();
    for configured in &settings.cipher_suites {
        let iana_name = match configured.strip_suffix(LEGACY_SUFFIX) {
            Some(start) => format!("{start}{IANA_SUFFIX}"),
            None => configured.clone(),
        };
        let matching = all.cipher_suites.iter().find(|suite| name(**suite) == iana_name);
        let matching = matching.ok_or_else(|| TlsError::UnknownCipherSuite {
            name: configured.clone(),
            supported: all.cipher_suites.iter().map(|suite| name(*suite)).collect::<Vec<_>>().join(", "),
        })?;
        chosen.push(*matching);
    }
    let tls13_is_chosen = chosen.iter().any(|suite| is_tls13(*suite));
    let mut limited: CryptoProvider = CryptoProvider::clone(&all);
    limited.cipher_suites.retain(|suite| chosen.contains(suite) || (!tls13_is_chosen && is_tls13(*suite)));
    Ok(Arc::new(limited))
}
