//! Tests of command lines that exit immediately: help, versions and usage errors.

use std::process::Output;

use super::{quorate, scratch};

/// Asserts the exit status and that standard output is empty, and returns standard error.
fn error_of(output: &Output, status: i32) -> String {
    assert_eq!(output.status.code(), Some(status), "{output:?}");
    assert!(output.stdout.is_empty(), "{output:?}");
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[test]
fn help_and_version_go_to_standard_output() {
    for arguments in [
        &["help"][..],
        &["--help"],
        &["help", "server"],
        &["server", "--help"],
        &["server", "-h"],
        &["dev", "--help"],
    ] {
        let output = quorate(arguments, &[]);
        assert!(output.status.success(), "{arguments:?}");
        assert!(String::from_utf8_lossy(&output.stdout).contains("Usage:"), "{arguments:?}");
    }
    for arguments in [&["version"][..], &["--version"], &["server", "--version"]] {
        let output = quorate(arguments, &[]);
        assert!(output.status.success() && output.stdout.starts_with(b"etcd Version: 3.7.1\n"), "{output:?}");
    }
}

#[test]
fn closed_stdout_is_not_a_failure() {
    for arguments in [
        &["help"][..],
        &["help", "server"],
        &["server", "--help"],
        &["server", "--version"],
        &["etcd2", "-help"],
        &["etcd2", "-version"],
        &["balsa", "--help"],
        &["balsa", "--version"],
        &["dev", "--help"],
        &["version"],
        &["ctl", "--help"],
        &["ctl", "get", "--help"],
        &["cluster", "--help"],
        &["completions", "bash"],
        &["man"],
    ] {
        let (reader, writer) = std::io::pipe().expect("create a pipe");
        drop(reader);
        let mut command = std::process::Command::new(super::binary());
        let output = command.args(arguments).stdout(writer).output().expect("the command runs");
        assert!(output.status.success(), "{arguments:?}: {output:?}");
        assert!(output.stderr.is_empty(), "{arguments:?}: {output:?}");
    }
}

#[test]
fn invalid_command_line_prints_usage_and_exits_with_2() {
    for (arguments, expected) in [
        (&[][..], "Usage: quorate COMMAND"),
        (&["fly"], "unknown command \"fly\""),
        (&["help", "fly"], "unknown help topic \"fly\""),
        (&["server", "--no-such-flag"], "flag provided but not defined: -no-such-flag"),
        (&["server", "---name=a"], "bad flag syntax: ---name=a"),
        (&["server", "--name"], "flag needs an argument: -name"),
        (&["server", "--heartbeat-interval=often"], "invalid value \"often\" for flag -heartbeat-interval"),
        (&["server", "--feature-gates=NoSuchGate=true"], "unrecognized feature gate: NoSuchGate"),
        (&["dev", "--port-base=0"], "--port-base"),
        (&["dev", "--nodes=5"], "flag provided but not defined: -nodes"),
    ] {
        let error = error_of(&quorate(arguments, &[]), 2);
        assert!(error.contains(expected), "{arguments:?}: {error}");
    }
}

#[test]
fn invalid_settings_are_rejected_before_anything_is_opened() {
    for (arguments, expected) in [
        (&["extra"][..], "\"extra\" is not a valid flag"),
        (&["--proxy=on"], "--proxy is not supported: etcd's v2 proxy has been removed"),
        (
            &["--cipher-suites=X"],
            "cipher-suites: \"X\" is not a supported cipher suite; the supported suites are: TLS_",
        ),
        (
            &["--listen-peer-urls=127.0.0.1:1"],
            "listen-peer-urls: \"127.0.0.1:1\" is not a valid URL: it must start with",
        ),
        (&["--listen-peer-urls=http://127.0.0.1:99999"], "the port must be a number between 0 and 65535"),
        (&["--listen-peer-urls="], "listen-peer-urls: at least one URL is required"),
        (
            &[
                "--listen-client-urls=http://example.invalid:1",
                "--advertise-client-urls=http://example.invalid:1",
            ],
            "must use an IP address or localhost",
        ),
        (&["--listen-client-urls=http://127.0.0.1:1"], "advertise-client-urls is required"),
        (&["--initial-cluster=default"], "initial-cluster: \"default\" must have the form name=url"),
        (&["--initial-cluster=a=http://127.0.0.1:1"], "there is no member named \"default\""),
        (&["--initial-cluster=default=http://127.0.0.1:1"], "they must match"),
        (
            &["--initial-cluster=default=http://localhost:2380,b=http://localhost:2380"],
            "is listed more than once",
        ),
        (&["--election-timeout=499"], "should be at least five times"),
        (&["--election-timeout=50001"], "is too long"),
        (&["--max-request-bytes=0"], "max-request-bytes: must be between 1 and"),
        (&["--max-request-bytes=268435457"], "the largest request that can be stored"),
        (&["--enable-log-rotation"], "log-outputs must include the path of exactly one file"),
        (&["--client-cert-auth"], "client-cert-auth is set, but listen-client-urls has no https:// URL"),
        (&["--config-file=/no/such/file"], "cannot read the configuration file /no/such/file"),
    ] {
        let (_guard, dir) = scratch();
        let data_dir = format!("--data-dir={}", dir.join("data").display());
        let mut command_line = vec!["server", &data_dir];
        command_line.extend(arguments);
        let error = error_of(&quorate(&command_line, &[]), 1);
        assert!(error.contains(expected), "{arguments:?}: {error}");
        assert!(!dir.join("data").exists(), "{arguments:?} created a data directory");
    }
}

#[test]
fn variables_and_files_are_checked_like_flags() {
    let error = error_of(&quorate(&["server"], &[("ETCD_ELECTION_TIMEOUT", "x")]), 1);
    assert!(error.contains("invalid value \"x\" for ETCD_ELECTION_TIMEOUT"), "{error}");
    let (_guard, dir) = scratch();
    let file = dir.join("q.yaml");
    std::fs::write(&file, "name: a\npre-vote: perhaps\n").expect("the file can be written");
    let path = file.display().to_string();
    for (arguments, variables) in [
        (vec!["server", "--config-file", &path], vec![]),
        (vec!["server"], vec![("ETCD_CONFIG_FILE", path.as_str())]),
    ] {
        let error = error_of(&quorate(&arguments, &variables), 1);
        assert!(error.contains("invalid value for \"pre-vote\""), "{error}");
    }
}

#[test]
fn invalid_config_files_are_reported_with_the_location() {
    let (_guard, dir) = scratch();
    for (text, expected) in [
        ("name: 'a\n", "q.yaml is not valid YAML: "),
        ("{", "q.yaml is not valid YAML: "),
        ("- a\n- b\n", "q.yaml is not valid YAML: "),
        ("a: &a [*a]\n", "q.yaml is not valid YAML: "),
        ("name: \"\\xff\n", "q.yaml is not valid YAML: "),
        ("heartbeat-interval: soon\n", "invalid value for \"heartbeat-interval\" in the configuration file"),
        ("heartbeat-interval: -1\n", "invalid value for \"heartbeat-interval\" in the configuration file"),
        ("election-timeout: 10\n", "should be at least five times"),
        ("client-transport-security: yes please\n", "must be a section"),
        ("initial-cluster-state: old\n", "must be one of: new, existing"),
        ("feature-gates: {NoSuchGate: true}\n", "unrecognized feature gate: NoSuchGate"),
    ] {
        let file = dir.join("q.yaml");
        std::fs::write(&file, text).expect("the file can be written");
        let error = error_of(&quorate(&["server", "--config-file", &file.display().to_string()], &[]), 1);
        assert!(error.contains(expected), "{text:?}: {error}");
    }
    let file = dir.join("bytes.yaml");
    std::fs::write(&file, b"name: \xff\xfe\n").expect("the file can be written");
    let error = error_of(&quorate(&["server", "--config-file", &file.display().to_string()], &[]), 1);
    assert!(error.contains("cannot read the configuration file"), "{error}");
}

#[test]
fn inconsistent_initial_cluster_is_rejected_before_anything_is_opened() {
    let advertise = "--initial-advertise-peer-urls=http://127.0.0.1:1";
    let listen = "--listen-peer-urls=http://127.0.0.1:1";
    for (initial_cluster, state, expected) in [
        // As in etcd, a name that appears twice denotes one member with two URLs.
        ("a=http://127.0.0.1:1,a=http://127.0.0.1:2", "new", "they must match"),
        ("a=http://127.0.0.1:1,a=http://127.0.0.1:2", "existing", "they must match"),
        ("a=http://127.0.0.1:1,b=http://127.0.0.1:1", "new", "is listed more than once"),
        ("b=http://127.0.0.1:1,c=http://127.0.0.1:2", "new", "there is no member named \"a\""),
    ] {
        let (_guard, dir) = scratch();
        let data_dir = format!("--data-dir={}", dir.join("data").display());
        let initial_cluster = format!("--initial-cluster={initial_cluster}");
        let state = format!("--initial-cluster-state={state}");
        let error = error_of(
            &quorate(&["server", "--name=a", &data_dir, advertise, listen, &initial_cluster, &state], &[]),
            1,
        );
        assert!(error.contains(expected), "{initial_cluster}: {error}");
        assert!(!dir.join("data").exists(), "{initial_cluster} created a data directory");
    }
}
