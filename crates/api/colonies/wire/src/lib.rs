//! The Colonies wire protocol: keys and signatures, the message objects, and lenient parsing of their JSON.

#![forbid(unsafe_code)]

pub mod import;
mod keys;
mod lenient;
pub mod objects;
mod quantities;
mod times;

pub use keys::{KeyError, PrivateKey, SIGNATURE_DIGITS, SignatureError, hash, recover};
pub use lenient::normalize_json;
pub use quantities::{QuantityError, cpu_millis, cpu_text, memory_bytes, memory_text};
pub use times::{ZERO_TIME, format_time, parse_time_nanos};
