//! The payment channel storage of snet-daemon, configured from the daemon's existing configuration format.
//!
//! [`Settings::read`] merges the daemon's JSON file, its environment variables and the organization's
//! metadata. The configuration overrides the metadata, which overrides the defaults. [`EmbeddedServer`] runs
//! the configured member inside the daemon, and [`Settings::open`] opens the storage.
//!
//! ```
//! use quorate::snet::{Settings, Sources};
//!
//! let file = r#"{"payment_channel_storage_server": {"client_port": 0, "peer_port": 0}}"#;
//! let settings = Settings::read(&Sources::json(file)).expect("the settings are valid");
//! assert!(settings.server.enabled, "the server is enabled by default if its section is present");
//! assert_eq!(settings.client.endpoints, ["http://127.0.0.1:2379"]);
//! ```

mod client;
mod document;
mod duration;
mod embedded;
mod endpoints;
mod open;
mod server;
mod settings;

pub use client::ClientSettings;
pub use document::{SettingProblem, SettingsError};
pub use embedded::{EmbeddedError, EmbeddedServer};
pub use open::{OpenError, OpenStorage};
pub use quorate_logging::LogError;
pub use server::{LogLevel, ServerSettings};
pub use settings::{Settings, Sources, StorageKind, TlsFiles};
