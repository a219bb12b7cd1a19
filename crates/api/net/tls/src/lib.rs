//! TLS for the ports of a member and for what it dials: certificates from files, demanded of others where asked, read
//! again when the files change.
//!
//! Invariants:
//!
//! - One cryptographic provider (`ring`), handed to every configuration; nothing process-wide is installed.
//! - A port starts only with a certificate that belongs to its key. Files that turn bad later change nothing: what was
//!   read last goes on, and an error is logged.
//! - Where certificates are demanded, each connection shows one that is valid at that moment: there are no tickets that
//!   would skip the check.
//! - A handshake is bounded in time by its caller.

#![forbid(unsafe_code)]

mod accept;
mod address;
mod allowed;
mod ciphers;
mod connect;
mod error;
mod exact;
mod explain;
mod made;
mod pem;
mod reload;
mod settings;
mod stream;

use std::sync::Arc;

use rustls::crypto::CryptoProvider;

pub use accept::{Acceptor, common_names_in, common_names_of};
pub use address::AddressError;
pub use connect::{Connector, taking_anyone, taking_own};
pub use error::{HandshakeError, TlsError};
pub use pem::{expiry_in, expiry_of};
pub use reload::LOOK_INTERVAL;
pub use settings::{Identity, Port, Settings, Version, Versions};
pub use stream::Stream;
/// What [`Acceptor::accept`] makes.
pub use tokio_rustls::server::TlsStream;

/// The first byte of every TLS connection: a record of the handshake.
pub const FIRST_BYTE: u8 = 0x16;

/// A number that nobody can guess.
#[must_use]
pub fn random() -> u128 {
    let mut bytes = [0; 16];
    // The system's generator; a system without one runs no TLS either.
    provider().secure_random.fill(&mut bytes).expect("the system gives random numbers");
    u128::from_le_bytes(bytes)
}

fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}
