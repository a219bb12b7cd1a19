//! TLS for a member's listeners and outgoing connections. This crate loads certificates from files, reloads
//! them when the files change, and requires client certificates if configured to.
//!
//! Invariants:
//!
//! - Every configuration is given the `ring` cryptographic provider explicitly. No process-wide provider is
//!   installed.
//! - A listener starts only if its certificate matches its key. If the files become invalid later, an error
//!   is logged and the last valid configuration stays in use.
//! - When client certificates are required, every connection presents one that is valid at that time. Session
//!   resumption, which would skip the check, is disabled.
//! - The caller sets a timeout for every handshake.

#![forbid(unsafe_code)]

mod accept;
mod address;
mod ciphers;
mod connect;
mod encrypted;
mod error;
mod exact_trust;
mod explain;
mod pem;
mod reload;
mod self_signed;
mod settings;
mod stream;
mod verifiers;

use std::sync::Arc;

use rustls::crypto::CryptoProvider;

pub use accept::{TlsAcceptor, common_names_in, common_names_of};
pub use address::AddressError;
pub use ciphers::unavailable_cipher_suites;
pub use connect::{TlsConnector, insecure_verifier, verifier_accepting_trusted_ca_certs};
pub use encrypted::FilePassword;
pub use error::{HandshakeError, TlsError};
pub use pem::{chain_expiry, file_expiry, system_certificates};
pub use reload::RELOAD_CHECK_INTERVAL;
pub use settings::{PortKind, TlsIdentity, TlsSettings, TlsVersion, TlsVersionRange};
pub use stream::MaybeTlsStream;
/// The stream type that [`TlsAcceptor::accept`] returns.
pub use tokio_rustls::server::TlsStream;

/// The first byte of every TLS connection: the content type of a handshake record.
pub const TLS_HANDSHAKE_BYTE: u8 = 0x16;

/// Returns a cryptographically secure random number.
#[must_use]
pub fn random() -> u128 {
    let mut bytes = [0; 16];
    // This uses the system's random number generator. TLS cannot work without it either.
    provider().secure_random.fill(&mut bytes).expect("the system random number generator works");
    u128::from_le_bytes(bytes)
}

fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}
