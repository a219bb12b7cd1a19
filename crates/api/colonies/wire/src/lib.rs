//! What Colonies' clients and servers say to each other: keys and signatures, the objects on the wire, and how their JSON is
//! read.

#![forbid(unsafe_code)]

pub mod import;
mod keys;
mod lenient;
pub mod objects;
mod quantities;
mod times;

pub use keys::{Key, KeyError, SIGNATURE_DIGITS, SignatureError, hash, recover};
pub use lenient::folded;
pub use quantities::{QuantityError, cpu_millis, cpu_text, memory_bytes, memory_text};
pub use times::{ZERO_TIME, nanos, time};
