//! Tests of reading, checking and printing a configuration.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use crate::settings::Api;
use crate::{ByteSize, Config, Problems, Sources, all_settings};

pub(crate) fn owned(words: &[&str]) -> Vec<String> {
    words.iter().map(|&word| word.to_owned()).collect()
}

pub(crate) fn load(text: &str, variables: &[(&str, &str)], flags: &[&str]) -> Result<Config, Problems> {
    let variables = variables.iter().map(|&(name, value)| (name.to_owned(), value.to_owned()));
    let mut sources = Sources::new(Config::default(), variables);
    sources.read_text(Path::new("/etc/q/q.toml"), text);
    sources.read_variables();
    sources.read_flags(&owned(flags));
    sources.finish()
}

fn problems(text: &str, flags: &[&str]) -> Vec<String> {
    load(text, &[], flags).expect_err("the configuration is rejected").0
}

#[test]
fn flags_override_variables_and_variables_override_the_file() {
    let text = "data_dir = 'data'\nname = 'file'\n[raft]\nelection_timeout = '2s'\nheartbeat_interval = '50ms'\n\
         [etcd3]\nquota = '8GiB'";
    let variables = [("QUORATE_NAME", "variable"), ("QUORATE_RAFT_ELECTION_TIMEOUT", "3s")];
    let flags =
        ["--name", "flag", "--apis=etcd3,balsa", "--raft-pre-vote=false", "--cluster-promote-learners"];
    let config = load(text, &variables, &flags).expect("the configuration is valid");
    assert_eq!((config.name.as_str(), &config.apis[..]), ("flag", &[Api::Etcd3, Api::Balsa][..]));
    assert_eq!(config.data_dir.as_deref(), Some(Path::new("/etc/q/data")));
    let times = (config.raft.election_timeout, config.raft.heartbeat_interval);
    assert_eq!(times, (Duration::from_secs(3), Duration::from_millis(50)));
    assert_eq!(config.etcd3.quota, ByteSize(8 << 30));
    assert!(!config.raft.pre_vote && config.cluster.promote_learners);
    assert_eq!(load(&config.to_file_text(), &[], &[]), Ok(config));
}

#[test]
fn all_problems_are_reported_at_once_with_their_place() {
    let text = "data-dir = 'd'\ncert_file = 'c'\nconsole = true\n[raft]\nelection_timout = '1s'\npre_vote = 'yes'\n\
         heartbeat_interval = '1s'\n[etcd3]\ncompact_after = '1h'\ncompact_after_revisions = 5\n[balsa]\n\
         key_prefix = ''\n[loging]\nlevel = 'info'";
    let variables =
        [("QUORATE_LOG_LEVL", "debug"), ("QUORATE_PORT", "tcp://10.0.0.1:1"), ("QUORATE_CERT", "c")];
    let found = load(text, &variables, &["--data-dir=d", "--cluster-member", "a", "--etcd3-quota=2 pints"]);
    assert_eq!(
        found.expect_err("the configuration is rejected").0,
        [
            "/etc/q/q.toml:1: unknown key data-dir; did you mean data_dir?",
            "/etc/q/q.toml:2: unknown key cert_file; did you mean tls.cert_file?",
            "/etc/q/q.toml:3: console is a section, not a setting; did you mean console.listen?",
            "/etc/q/q.toml:5: unknown key raft.election_timout; did you mean raft.election_timeout?",
            "/etc/q/q.toml:6: raft.pre_vote: expected true or false, found the string \"yes\"",
            "/etc/q/q.toml:7: raft.election_timeout must be at least five times raft.heartbeat_interval",
            "/etc/q/q.toml:10: etcd3.compact_after_revisions conflicts with etcd3.compact_after; keep only one of \
             them (etcd3.compact_after is set at /etc/q/q.toml:9)",
            "/etc/q/q.toml:12: balsa.key_prefix has no effect; add \"balsa\" to apis",
            "/etc/q/q.toml:13: unknown section [loging]; did you mean [log]?",
            "QUORATE_LOG_LEVL: unknown variable; did you mean QUORATE_LOG_LEVEL?",
            "--cluster-member: unknown flag; did you mean --cluster-members?",
            "--etcd3-quota: etcd3.quota: expected a whole number of bytes, or a size such as \"512KiB\" or \"2GiB\", \
             found \"2 pints\"",
        ]
    );
}

#[test]
fn a_secret_appears_in_no_problem_and_no_printed_form() {
    for (text, flags) in [
        ("[auth]\nroot_password = hunter2", &[][..]),
        ("[auth]\nroot_password = \"hunter2", &[]),
        ("[auth]\nroot_pasword = 'hunter2'", &[]),
        ("[auth]\nroot_password = ['hunter2']", &[]),
        ("[auth]\nroot_password = 'hunter2'\nroot_password_file = 'f'", &[]),
        ("", &["--auth-root-password", "hunter2"]),
        ("", &["--auth-root-password=hunter2"]),
        ("", &["--root-password", "hunter2"]),
        ("", &["hunter2"]),
    ] {
        let found = problems(&format!("data_dir = 'd'\n{text}"), flags);
        assert!(found.len() == 1 && !found[0].contains("hunter2"), "{text} {flags:?}: {found:?}");
    }
    let variables = [("QUORATE_BALSA_TOKEN", "hunter2")];
    let config = load("data_dir = 'd'\napis = 'balsa'\nauth.root_password = 'hunter2'", &variables, &[]);
    let config = config.expect("the configuration is valid");
    let printed = config.to_file_text();
    assert!(!format!("{printed}{config:?}").contains("hunter2"));
    // The printed file must not start an open member.
    assert_eq!(problems(&printed, &[]).len(), 2, "{printed}");
}

#[test]
fn a_secret_file_is_read_without_its_line_break() {
    let dir = tempfile::tempdir().expect("a temporary directory can be created");
    let path = dir.path().join("password");
    std::fs::write(&path, "hunter2\n").expect("the file can be written");
    let config = load("data_dir = 'd'", &[], &[&format!("--auth-root-password-file={}", path.display())]);
    let password = config.expect("the configuration is valid").auth.root_password;
    assert_eq!(password.map(|secret| secret.reveal()).as_deref(), Some("hunter2"));
}

#[test]
fn an_address_beyond_loopback_needs_tls_and_authentication_or_an_exception() {
    let exposed = "data_dir = 'd'\nhost = 'a'\nbind = '0.0.0.0'";
    let found = problems(exposed, &[]);
    assert!(found[0].contains("q.toml:3") && found[0].contains("insecure.allow_plaintext"), "{found:?}");
    assert!(found[1].contains("insecure.allow_unauthenticated"), "{found:?}");
    assert_eq!(problems(&format!("{exposed}\nauth.root_password = 'p'"), &[]).len(), 1);
    // A self-signed certificate does not authenticate peers.
    let found = problems(&format!("{exposed}\nauth.root_password = 'p'\ntls.self_signed = true"), &[]);
    assert!(
        found.len() == 1 && found[0].contains("https://0.0.0.0:2380 without authentication"),
        "{found:?}"
    );
    for key in ["etcd3.listen", "etcd3.listen_http", "peer.listen", "eventstore.tcp_listen", "balsa.listen"] {
        let text = format!("data_dir = 'd'\napis = ['etcd3', 'eventstore', 'balsa']\n{key} = '10.0.0.1:9'");
        assert!(problems(&text, &[])[0].contains("http://10.0.0.1:9 without TLS"), "{key}");
    }
    let accepted = load(exposed, &[], &["--insecure-allow-plaintext", "--insecure-allow-unauthenticated"]);
    assert_eq!(accepted.expect("the risks are accepted").warnings().len(), 2);
}

#[test]
fn conflicts_name_the_settings_involved() {
    for (text, expected) in [
        ("apis = ['console']", "at least one API"),
        ("cluster.members = ['a=localhost']", "no member named \"default\""),
        ("cluster.members = ['default=10.0.0.1', 'b=10.0.0.2']", "listens only on loopback"),
        ("cluster.state = 'existing'", "requires cluster.members"),
        ("auth.required = true", "requires auth.root_password"),
        ("etcd3.listen = '2380'", "etcd3.listen and peer.listen both use"),
        ("etcd3.listen = 'https://127.0.0.1:1'", "requires tls.cert_file"),
        ("tls.cert_file = 'c'", "tls.cert_file is set without tls.key_file"),
        ("tls = { cert_file = 'c', key_file = 'k' }", "tls.cert_file: cannot read /etc/q/c"),
        ("apis = ['colonies']", "colonies.server_id"),
        ("apis = ['etcd3', 'eventstore']\neventstore.gossip.seeds = 'a:1'", "together with the etcd3 API"),
        ("tracing.sampling_rate = 5", "no effect without tracing.address"),
    ] {
        let found = problems(&format!("data_dir = 'd'\n{text}"), &[]);
        assert!(found.len() == 1 && found[0].contains(expected), "{text}: {found:?}");
        assert!(found[0].starts_with("/etc/q/q.toml:") || expected == "colonies.server_id", "{found:?}");
    }
}

#[test]
fn every_setting_has_unique_names_and_is_documented() {
    let (page, mut variables) = (include_str!("../../../../docs/configuration.md"), BTreeSet::new());
    for setting in all_settings() {
        assert!(variables.insert(setting.variable()), "{} shares its variable", setting.key);
        assert!(!setting.help.is_empty(), "{} has no help text", setting.key);
        // The sections with TLS settings share one table.
        let key = setting.key.find("tls.").map_or(&*setting.key, |start| &setting.key[start..]);
        let default = setting.default.map(|text| format!("`{text}` ")).unwrap_or_default();
        let row = format!("| `{key}` | {default}| {} |", setting.help);
        assert!(page.contains(&row), "docs/configuration.md lacks this row:\n{row}");
    }
}
