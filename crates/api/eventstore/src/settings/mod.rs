//! Builds the settings of an Event Store or KurrentDB node from the options of all server versions, given as
//! flags, environment variables, a YAML file or the JSON files of plugins.
//!
//! Invariants:
//!
//! - All spellings of a name are equivalent: `--int-ip`, `-IntIp`, `EVENTSTORE_INT_IP`, `IntIp:`.
//! - The environment overrides the files, and flags override both.
//! - An option takes effect, is rejected, or is harmless and produces a warning.

mod installation;
mod node;
mod security;
mod sources;
mod table;
#[cfg(test)]
mod tests;
mod values;

use std::path::PathBuf;

use quorate_server::settings::Notice;
use tracing::level_filters::LevelFilter;

use self::sources::GivenValue;
use self::table::{OptionSpec, OptionSupport, ValueKind, all_options};
use self::values::OptionValues;
use crate::server::Settings;

pub use self::installation::Installation;

/// The configuration files that are tried when `--config` is not given. The first one that exists is read.
pub const SYSTEM_FILES: [&str; 2] = ["/etc/kurrentdb/kurrentdb.conf", "/etc/eventstore/eventstore.conf"];

/// Returns the text of a file, or `None` if it does not exist.
pub type ReadFile<'a> = &'a dyn Fn(&str) -> Result<Option<String>, String>;

/// Normalizes a name for comparison, so that `--int-ip`, `IntIp` and `INT_IP` are equal. Version 24 had the
/// sections of plugins below `Plugins`.
fn normalize_name(name: &str) -> String {
    let name: String = name.chars().filter(|char| char.is_ascii_alphanumeric() || *char == ':').collect();
    let name = name.to_ascii_lowercase();
    let sections = ["eventstore:", "kurrentdb:", "plugins:"];
    sections
        .into_iter()
        .fold(name.as_str(), |rest, section| rest.strip_prefix(section).unwrap_or(rest))
        .to_owned()
}

fn find_option(name: &str) -> Option<&'static OptionSpec> {
    let name = normalize_name(name);
    all_options().find(|row| row.names.iter().any(|alias| normalize_name(alias) == name))
}

/// Converts an option name to its flag, for example `IntIp` to `--int-ip`.
fn flag_name(name: &str) -> String {
    let mut out = String::from("-");
    for char in name.chars() {
        if char.is_ascii_uppercase() && !out.ends_with(':') {
            out.push('-');
        }
        out.push(char.to_ascii_lowercase());
    }
    out
}

/// The action that a command line requests.
#[derive(Clone, Debug)]
pub enum Command {
    Help,
    Version,
    /// Print this description of the effective settings instead of starting.
    WhatIf(String),
    /// Check whether the node is live. It has one of these URLs, of which the likelier comes first.
    HealthCheck([String; 2]),
    Start(Box<EventStoreStartup>),
}

/// The settings, log options and startup notices of a node.
#[derive(Clone, Debug)]
pub struct EventStoreStartup {
    pub settings: Settings,
    pub log_level: LevelFilter,
    pub log_dir: Option<PathBuf>,
    /// Whether to log JSON instead of text.
    pub logs_json: bool,
    /// The size at which the log file is rotated.
    pub log_file_bytes_max: u64,
    /// The number of rotated log files to retain.
    pub log_files_max: usize,
    pub notices: Vec<Notice>,
}

/// Reads and merges all sources. On failure, returns a message that describes the first error.
pub fn read(
    arguments: &[String],
    variables: impl IntoIterator<Item = (String, String)>,
    installation: &Installation,
    read_file: ReadFile<'_>,
) -> Result<Command, String> {
    let flags = sources::from_arguments(arguments)?;
    for flag in &flags {
        match normalize_name(&flag.name).as_str() {
            "h" | "help" => return Ok(Command::Help),
            "version" => return Ok(Command::Version),
            _ => {}
        }
    }
    let overrides: Vec<GivenValue> = sources::from_variables(variables).into_iter().chain(flags).collect();
    let mut given = Vec::new();
    for file in &installation.plugin_files {
        let path = file.to_string_lossy();
        given.extend(read_file(&path)?.map_or(Ok(Vec::new()), |text| sources::from_json(&path, &text))?);
    }
    let main_file = read_main_file(&overrides, read_file)?;
    let listens_everywhere = installation.is_container && main_file.is_none();
    given.extend(main_file.into_iter().flatten().chain(overrides));
    let mut values = OptionValues::merge(&given)?;
    if values.bool("HealthCheck") {
        let ip =
            Some(values.text("ExtIp")).filter(|ip| !matches!(*ip, "0.0.0.0" | "::")).unwrap_or("127.0.0.1");
        let host = if ip.contains(':') { format!("[{ip}]") } else { ip.to_owned() };
        // The check does not see the node's flags. The node logs each attempt with the wrong scheme.
        let has_tls = !values.bool("Insecure") && (values.is_set("CertificateFile") || values.bool("Dev"));
        let schemes = if has_tls { ["https", "http"] } else { ["http", "https"] };
        let port = values.text("ExtHttpPort");
        return Ok(Command::HealthCheck(schemes.map(|scheme| format!("{scheme}://{host}:{port}"))));
    }
    for (name, dir) in [("Db", &installation.data_dir), ("Log", &installation.log_dir)] {
        dir.iter().for_each(|dir| values.set_default(name, dir.display()));
    }
    if listens_everywhere {
        values.set_default("ExtIp", "0.0.0.0");
        values.set_default("IntIp", "0.0.0.0");
    }
    let start = values.build_startup()?;
    Ok(if values.bool("WhatIf") {
        Command::WhatIf(values.what_if_page())
    } else {
        Command::Start(Box::new(start))
    })
}

/// Reads the file of `--config`, or else the system's. Returns `None` if there is none.
fn read_main_file(
    overrides: &[GivenValue],
    read_file: ReadFile<'_>,
) -> Result<Option<Vec<GivenValue>>, String> {
    if let Some(GivenValue { value: path, .. }) = overrides.iter().rfind(|given| given.is("Config")) {
        let text = read_file(path)?.ok_or_else(|| format!("--config: the file {path} does not exist"))?;
        return sources::from_yaml(path, &text).map(Some);
    }
    for path in SYSTEM_FILES {
        if let Some(text) = read_file(path)? {
            return sources::from_yaml(path, &text).map(Some);
        }
    }
    Ok(None)
}

fn parse_bool(text: &str) -> Option<bool> {
    match text.trim().to_ascii_lowercase().as_str() {
        "true" | "on" | "1" | "yes" => Some(true),
        "false" | "off" | "0" | "no" => Some(false),
        _ => None,
    }
}

/// Returns the `--help` page.
#[must_use]
pub fn page() -> String {
    let mut page = String::from(
        "Run one node for clients of Event Store and KurrentDB.\n\nUsage: quorate eventstore \
         [options]\n\nOptions can be flags, variables (EVENTSTORE_MEM_DB or KURRENTDB_MEM_DB) or YAML \
         keys (MemDb: true).\n--print-config prints the equivalent file for 'quorate start' instead of \
         starting.\n\n",
    );
    for row in all_options().filter(|row| row.support == OptionSupport::Supported) {
        let value = match row.kind {
            ValueKind::Bool => "",
            ValueKind::Number => " N",
            ValueKind::Text => " TEXT",
        };
        page.push_str(&format!("  {}{value}\n      {}", flag_name(row.names[0]), row.help));
        if !row.default.is_empty() && row.kind != ValueKind::Bool {
            page.push_str(&format!(" (default {})", row.default));
        }
        if let [_, others @ ..] = row.names
            && !others.is_empty()
        {
            let others: Vec<String> = others.iter().map(|name| flag_name(name)).collect();
            page.push_str(&format!("\n      Also {}", others.join(", ")));
        }
        page.push('\n');
    }
    page.push_str(
        "\nOptions that have no effect in Quorate are accepted, and the log explains why. --version \
         prints the version.\n",
    );
    page
}
