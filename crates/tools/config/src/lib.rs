//! The native configuration of a member, which `quorate start` reads (see `docs/configuration.md`).
//!
//! To add a setting, declare it in [`settings`] and use it in the `build` module. The declaration gives it a
//! key in the file, a variable, a flag, help text and a place in the printed configuration.
//!
//! Invariants:
//!
//! - Reading and checking a configuration writes nothing, and reports all problems at once.
//! - No secret appears in a problem, in a printed configuration or in `Debug` output.

#![forbid(unsafe_code)]

mod addresses;
mod build;
mod check;
mod launch;
mod print;
pub mod settings;
mod sources;
#[cfg(test)]
mod tests;
pub mod translate;
mod value;

pub use addresses::host_and_port;
pub use launch::{launch, ready};
pub use print::{SettingHelp, all_settings};
pub use quorate_server::config::Mode;
pub use settings::Config;
pub use sources::{Problems, Sources};
pub use value::{ByteSize, Secret};
