//! What the binary does when it is called by another program's name, as a link or a copy: `etcd` starts a member as the
//! etcd that the data folder or the flags are of.
//!
//! Only the name and what is beside it decide; the choice is logged, with the command that makes it outright.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use quorate_api_etcd2::settings::{host_name, table};
use quorate_api_etcd3::settings as flags;
use quorate_server::marker::ProtocolMarker;
use quorate_server::settings::Notice;

/// A command chosen by the program's name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Chosen {
    pub command: &'static str,
    /// To be logged once logging runs.
    pub notice: Notice,
}

/// The command that `program` stands for; `None` for a name that stands for nothing, such as `quorate`.
pub fn chosen(
    program: Option<&OsStr>,
    arguments: &[String],
    variables: &BTreeMap<String, String>,
) -> Option<Chosen> {
    let name = Path::new(program?).file_name()?.to_str().filter(|name| *name == "etcd")?;
    let (command, why) = which_etcd(arguments, variables);
    let text = format!(
        "called as '{name}': running 'quorate {command}', because {why}. To choose yourself, call 'quorate server' \
         (etcd 3) or 'quorate etcd2' (etcd 0.4)"
    );
    Some(Chosen { command, notice: Notice::info(text) })
}

/// Whether etcd 0.4 has this flag and etcd 3 has not.
fn is_of_0_4_alone(name: &str) -> bool {
    table::find(name).is_some() && !matches!(name, "h" | "help") && flags::find(name).is_none()
}

fn which_etcd(arguments: &[String], variables: &BTreeMap<String, String>) -> (&'static str, String) {
    for folder in data_folders(arguments, variables) {
        if let Some(command) = command_of(&folder) {
            return (command, format!("the data folder {} is of it", folder.display()));
        }
    }
    if let Some((name, _)) = named(arguments).find(|(name, _)| is_of_0_4_alone(name)) {
        return ("etcd2", format!("-{name} is a flag of etcd 0.4 alone"));
    }
    if let Some(variable) = variables.keys().find(|variable| is_variable_of_0_4_alone(variable)) {
        return ("etcd2", format!("{variable} is a variable of etcd 0.4 alone"));
    }
    ("server", "no flag and no data folder is of etcd 0.4".to_owned())
}

/// The command whose data a folder holds.
fn command_of(folder: &Path) -> Option<&'static str> {
    match ProtocolMarker::read(folder) {
        Ok(Some(marker)) if marker.protocol == "etcd2" => Some("etcd2"),
        // Another system's: the member that opens it says so.
        Ok(Some(_)) | Err(_) => Some("server"),
        Ok(None) if folder.join("conf").is_file() && folder.join("log").is_file() => Some("etcd2"),
        Ok(None) => folder.join("wal").is_dir().then_some("server"),
    }
}

/// The flags that are named, each with what is its value if it takes one.
fn named(arguments: &[String]) -> impl Iterator<Item = (&str, Option<&str>)> {
    arguments.iter().enumerate().filter_map(|(place, argument)| {
        let body = argument.strip_prefix("--").or_else(|| argument.strip_prefix('-'))?;
        let next = arguments.get(place + 1).map(String::as_str);
        Some(body.split_once('=').map_or((body, next), |(name, value)| (name, Some(value))))
    })
}

fn is_variable_of_0_4_alone(variable: &str) -> bool {
    table::FLAGS.iter().any(|flag| flag.variables().iter().any(|known| known == variable))
        && !flags::all().any(|flag| flag.variable() == variable)
}

/// Where the data may be: where it is said, or else in the folder that either etcd takes by itself.
fn data_folders(arguments: &[String], variables: &BTreeMap<String, String>) -> Vec<PathBuf> {
    let given = |names: [&str; 2], variable: &str| {
        let last =
            named(arguments).filter(|(name, _)| names.contains(name)).last().and_then(|(_, value)| value);
        last.or(variables.get(variable).map(String::as_str)).filter(|text| !text.is_empty())
    };
    if let Some(folder) = given(["data-dir", "d"], "ETCD_DATA_DIR") {
        return vec![folder.into()];
    }
    let own = |name: &str| PathBuf::from(format!("{name}.etcd"));
    match given(["name", "n"], "ETCD_NAME") {
        Some(name) => vec![own(name)],
        None => std::iter::once("default".to_owned()).chain(host_name()).map(|name| own(&name)).collect(),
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
        chosen(Some(OsStr::new(program)), &arguments, &variables)
            .map(|chosen| (chosen.command, chosen.notice.text))
    }

    fn command(arguments: &[&str], variables: &[(&str, &str)]) -> &'static str {
        choose("/usr/bin/etcd", arguments, variables).expect("etcd stands for something").0
    }

    #[test]
    fn only_etcd_is_another_name() {
        assert_eq!(choose("quorate", &["server"], &[]), None);
        assert_eq!(choose("./target/debug/quorate", &[], &[]), None);
        let (command, text) = choose("./etcd", &["-peer-addr", "127.0.0.1:7001"], &[]).expect("chosen");
        assert_eq!(command, "etcd2");
        assert!(
            text.contains("-peer-addr is a flag of etcd 0.4 alone") && text.contains("'quorate server'"),
            "{text}"
        );
    }

    #[test]
    fn flags_and_variables_of_0_4_alone_decide() {
        let folder = tempfile::tempdir().expect("a folder");
        let none = folder.path().join("none").display().to_string();
        assert_eq!(
            command(&["--data-dir", &none, "--name=a", "--listen-client-urls", "http://h:1"], &[]),
            "server"
        );
        assert_eq!(command(&["-data-dir", &none, "-f"], &[]), "etcd2");
        assert_eq!(command(&["-d", &none], &[]), "etcd2", "an older name is of 0.4 alone, too");
        assert_eq!(command(&["-data-dir", &none], &[("ETCD_PEERS", "h:1")]), "etcd2");
        assert_eq!(command(&["-data-dir", &none], &[("ETCD_NAME", "a"), ("ETCD_DISCOVERY", "u")]), "server");
    }

    #[test]
    fn a_data_folder_decides_before_flags() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().display().to_string();
        std::fs::create_dir(folder.path().join("wal")).expect("made");
        assert_eq!(command(&["-data-dir", &path, "-peer-addr", "h:1"], &[]), "server");
        ProtocolMarker::new("etcd2").write(folder.path()).expect("written");
        assert_eq!(command(&["--data-dir", &path, "--listen-client-urls", "u"], &[]), "etcd2");
        assert_eq!(command(&[], &[("ETCD_DATA_DIR", &path)]), "etcd2");
        ProtocolMarker::new("balsa").write(folder.path()).expect("written");
        assert_eq!(command(&["-data-dir", &path], &[]), "server");
    }

    #[test]
    fn what_tells_the_two_etcds_apart() {
        for only in ["peer-addr", "addr", "peers", "f", "C", "bind-addr", "peer-ca-file", "graphite-host"] {
            assert!(is_of_0_4_alone(only), "-{only}");
        }
        for both in
            ["name", "data-dir", "discovery", "cert-file", "snapshot-count", "help", "version", "no-such"]
        {
            assert!(!is_of_0_4_alone(both), "-{both}");
        }
    }
}
