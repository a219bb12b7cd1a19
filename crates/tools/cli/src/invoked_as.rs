//! Selects a command when the binary is invoked under another program's name, through a link or a copy. As
//! `etcd`, it emulates the etcd version that the data directory or the flags belong to.
//!
//! The choice depends only on the name, arguments, environment and data directory. It is logged together with
//! the command that selects the mode explicitly.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use quorate_api_etcd2::settings::{host_name, table};
use quorate_api_etcd3::settings as flags;
use quorate_server::marker::ProtocolMarker;
use quorate_server::settings::Notice;

/// A command selected by the binary's name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SelectedCommand {
    pub command: &'static str,
    /// The explanation to log once logging is initialized.
    pub notice: Notice,
}

/// Returns the command that `program` is an alias for, or `None` if the name is not an alias, such as
/// `quorate`.
pub fn select_command(
    program: Option<&OsStr>,
    arguments: &[String],
    variables: &BTreeMap<String, String>,
) -> Option<SelectedCommand> {
    let name = Path::new(program?).file_name()?.to_str().filter(|name| *name == "etcd")?;
    let (command, reason) = detect_etcd_version(arguments, variables);
    let text = format!(
        "invoked as '{name}': running 'quorate {command}', because {reason}. To choose explicitly, run \
         'quorate server' (etcd 3) or 'quorate etcd2' (etcd 0.4)"
    );
    Some(SelectedCommand { command, notice: Notice::info(text) })
}

/// Returns whether etcd 0.4 has this flag and etcd 3 does not.
fn is_etcd04_only_flag(name: &str) -> bool {
    table::find(name).is_some() && !matches!(name, "h" | "help") && flags::find(name).is_none()
}

fn detect_etcd_version(arguments: &[String], variables: &BTreeMap<String, String>) -> (&'static str, String) {
    for dir in candidate_data_dirs(arguments, variables) {
        if let Some(command) = command_for_data_dir(&dir) {
            return (command, format!("the data directory {} belongs to that mode", dir.display()));
        }
    }
    if let Some((name, _)) = parse_flags(arguments).find(|(name, _)| is_etcd04_only_flag(name)) {
        return ("etcd2", format!("-{name} is a flag that only etcd 0.4 has"));
    }
    if let Some(variable) = variables.keys().find(|variable| is_etcd04_only_variable(variable)) {
        return ("etcd2", format!("{variable} is a variable that only etcd 0.4 reads"));
    }
    ("server", "no flag or data directory indicates etcd 0.4".to_owned())
}

/// Returns the command whose data is stored in `dir`.
fn command_for_data_dir(dir: &Path) -> Option<&'static str> {
    match ProtocolMarker::read(dir) {
        Ok(Some(marker)) if marker.protocol == "etcd2" => Some("etcd2"),
        // The directory belongs to another protocol; the member reports that when it opens it.
        Ok(Some(_)) | Err(_) => Some("server"),
        Ok(None) if dir.join("conf").is_file() && dir.join("log").is_file() => Some("etcd2"),
        Ok(None) => dir.join("wal").is_dir().then_some("server"),
    }
}

/// Returns the name of each flag in `arguments` with the text that would be its value if it takes one.
fn parse_flags(arguments: &[String]) -> impl Iterator<Item = (&str, Option<&str>)> {
    arguments.iter().enumerate().filter_map(|(index, argument)| {
        let body = argument.strip_prefix("--").or_else(|| argument.strip_prefix('-'))?;
        let next = arguments.get(index + 1).map(String::as_str);
        Some(body.split_once('=').map_or((body, next), |(name, value)| (name, Some(value))))
    })
}

fn is_etcd04_only_variable(variable: &str) -> bool {
    table::FLAGS.iter().any(|flag| flag.variables().iter().any(|known| known == variable))
        && !flags::all().any(|flag| flag.variable() == variable)
}

/// Returns the candidate data directories: the configured one, or else the defaults of both etcd versions.
fn candidate_data_dirs(arguments: &[String], variables: &BTreeMap<String, String>) -> Vec<PathBuf> {
    let configured = |names: [&str; 2], variable: &str| {
        let last = parse_flags(arguments)
            .filter(|(name, _)| names.contains(name))
            .last()
            .and_then(|(_, value)| value);
        last.or(variables.get(variable).map(String::as_str)).filter(|text| !text.is_empty())
    };
    if let Some(dir) = configured(["data-dir", "d"], "ETCD_DATA_DIR") {
        return vec![dir.into()];
    }
    let default_dir = |name: &str| PathBuf::from(format!("{name}.etcd"));
    match configured(["name", "n"], "ETCD_NAME") {
        Some(name) => vec![default_dir(name)],
        None => {
            std::iter::once("default".to_owned()).chain(host_name()).map(|name| default_dir(&name)).collect()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn choose(
        program: &str,
        arguments: &[&str],
        variables: &[(&str, &str)],
    ) -> Option<(&'static str, String)> {
        let arguments: Vec<String> = arguments.iter().map(|&argument| argument.to_owned()).collect();
        let variables = variables.iter().map(|&(name, text)| (name.to_owned(), text.to_owned())).collect();
        select_command(Some(OsStr::new(program)), &arguments, &variables)
            .map(|selected| (selected.command, selected.notice.text))
    }

    fn command(arguments: &[&str], variables: &[(&str, &str)]) -> &'static str {
        choose("/usr/bin/etcd", arguments, variables).expect("etcd is an alias").0
    }

    #[test]
    fn only_etcd_is_an_alias() {
        assert_eq!(choose("quorate", &["server"], &[]), None);
        assert_eq!(choose("./target/debug/quorate", &[], &[]), None);
        let (command, text) =
            choose("./etcd", &["-peer-addr", "127.0.0.1:7001"], &[]).expect("etcd is an alias");
        assert_eq!(command, "etcd2");
        assert!(
            text.contains("-peer-addr is a flag that only etcd 0.4 has") && text.contains("'quorate server'"),
            "{text}"
        );
    }

    #[test]
    fn etcd04_only_flags_and_variables_select_etcd2() {
        let dir = tempfile::tempdir().expect("create a temporary directory");
        let missing_dir = dir.path().join("none").display().to_string();
        assert_eq!(
            command(&["--data-dir", &missing_dir, "--name=a", "--listen-client-urls", "http://h:1"], &[]),
            "server"
        );
        assert_eq!(command(&["-data-dir", &missing_dir, "-f"], &[]), "etcd2");
        assert_eq!(
            command(&["-d", &missing_dir], &[]),
            "etcd2",
            "a deprecated flag name also indicates etcd 0.4"
        );
        assert_eq!(command(&["-data-dir", &missing_dir], &[("ETCD_PEERS", "h:1")]), "etcd2");
        assert_eq!(
            command(&["-data-dir", &missing_dir], &[("ETCD_NAME", "a"), ("ETCD_DISCOVERY", "u")]),
            "server"
        );
    }

    #[test]
    fn data_dir_takes_precedence_over_flags() {
        let dir = tempfile::tempdir().expect("create a temporary directory");
        let path = dir.path().display().to_string();
        std::fs::create_dir(dir.path().join("wal")).expect("the directory can be created");
        assert_eq!(command(&["-data-dir", &path, "-peer-addr", "h:1"], &[]), "server");
        ProtocolMarker::new("etcd2").write(dir.path()).expect("the marker can be written");
        assert_eq!(command(&["--data-dir", &path, "--listen-client-urls", "u"], &[]), "etcd2");
        assert_eq!(command(&[], &[("ETCD_DATA_DIR", &path)]), "etcd2");
        ProtocolMarker::new("balsa").write(dir.path()).expect("the marker can be written");
        assert_eq!(command(&["-data-dir", &path], &[]), "server");
    }

    #[test]
    fn flags_specific_to_etcd_0_4_are_recognized() {
        for old_flag in ["peer-addr", "addr", "peers", "f", "C", "bind-addr", "peer-ca-file", "graphite-host"]
        {
            assert!(is_etcd04_only_flag(old_flag), "-{old_flag}");
        }
        for other_flag in
            ["name", "data-dir", "discovery", "cert-file", "snapshot-count", "help", "version", "no-such"]
        {
            assert!(!is_etcd04_only_flag(other_flag), "-{other_flag}");
        }
    }
}
