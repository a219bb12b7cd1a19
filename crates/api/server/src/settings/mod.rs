//! Building blocks for reading command lines, environment variables and configuration files.
//!
//! Each API crate has a `settings` module that uses them to read the settings of the system that it replaces.
//! Those modules do not open ports, log or print, and the only files they read are configuration files.
//!
//! Invariant: no setting is silently ignored. It takes effect, is rejected with an error that names it, or
//! produces a [`Notice`] that it has no effect.

pub mod go_flags;
pub mod go_values;
pub mod help;
mod notice;
pub mod traces;

pub use go_flags::FlagError;
pub use go_values::non_negative_duration as duration;
pub use notice::{Notice, Severity};

/// The help text of `--console`, shared by all subcommands.
pub const CONSOLE_HELP: &str = "Serve the web console at 127.0.0.1:2384, or at the given PORT or HOST:PORT. It uses the same TLS \
     settings and users as the client ports.";
