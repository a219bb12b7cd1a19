//! Tests of how options are read, merged and rejected.

use std::time::Duration;

use super::*;
use crate::server::GossipSeeds;

fn run(line: &str, variables: &[(&str, &str)], file: Option<&str>) -> Result<Command, String> {
    let arguments: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
    let variables = variables.iter().map(|(name, value)| (name.to_string(), value.to_string()));
    read(&arguments, variables, &Installation::default(), &|path| {
        Ok(file.filter(|_| path == "f").map(str::to_owned))
    })
}

fn started(line: &str, variables: &[(&str, &str)], file: Option<&str>) -> EventStoreStartup {
    match run(line, variables, file) {
        Ok(Command::Start(start)) => *start,
        other => panic!("{line}: {other:?}"),
    }
}

#[test]
fn legacy_command_line_is_accepted_unchanged() {
    let start = started(
        "--mem-db --log .\\logs\\log1 --int-ip 127.0.0.1 --ext-ip 127.0.0.1 --int-tcp-port=1111 --ext-tcp-port=1112 \
         --int-http-port=1113 --ext-http-port=1114 --cluster-size=3 --discover-via-dns=false \
         --gossip-seed=127.0.0.1:2113,127.0.0.1:3113",
        &[],
        None,
    );
    let settings = &start.settings;
    assert_eq!((settings.data_dir.as_deref(), settings.peer_port, settings.http_port), (None, 1111, 1114));
    assert_eq!((settings.internal_http_port, settings.cluster_size), (Some(1113), 3));
    let seeds = ["127.0.0.1:2113", "127.0.0.1:3113"].map(str::to_owned).to_vec();
    assert_eq!(settings.seeds, Some(GossipSeeds::Listed(seeds)));
    assert!(settings.check().is_ok());
    assert_eq!(settings.tcp_port, Some(1112));
}

#[test]
fn newer_names_variables_and_files_are_equivalent() {
    let file = "---\nNodePort: 7\nNodePriority: -2\nClusterSize: 3\nGossipSeed: ['a:1', 'b:2']\nReplicationIp: 10.0.0.1\n";
    let variables = [("KURRENTDB_NODE_PORT", "8"), ("EVENTSTORE_INSECURE", "true"), ("EVENTSTORE_X__Y", "z")];
    let start = started("--config f --replication-port 5 --mem-db true", &variables, Some(file));
    let settings = &start.settings;
    assert_eq!((settings.http_port, settings.peer_port), (8, 5));
    assert_eq!(settings.priority, -2);
    assert_eq!(settings.internal.ip, "10.0.0.1");
    assert_eq!(settings.seeds, Some(GossipSeeds::Listed(vec!["a:1".to_owned(), "b:2".to_owned()])));
    let texts: Vec<&str> = start.notices.iter().map(|notice| notice.text.as_str()).collect();
    assert_eq!(texts, ["the variable EVENTSTORE_X__Y has no effect: Quorate has no such plugin"]);
    let dns = started("--cluster-size=3 --cluster-dns nodes.example --cluster-gossip-port=9", &[], None);
    assert_eq!(dns.settings.seeds, Some(GossipSeeds::Domain { name: "nodes.example".to_owned(), port: 9 }));
}

#[test]
fn scavenge_options_are_read() {
    let scavenge = |line: &str, variables: &[(&str, &str)]| {
        started(&format!("--insecure {line}"), variables, None).settings.scavenge
    };
    assert_eq!(scavenge("", &[]), crate::ScavengeConfig::default());
    let changed = scavenge("--scavenge-grace-period 1h --scavenge-history-max-age 1", &[]);
    assert_eq!(
        (changed.grace_period, changed.history_max_age.as_secs()),
        (Some(Duration::from_secs(3600)), 86_400)
    );
    assert_eq!(scavenge("--auto-scavenge=false", &[]).grace_period, None);
    assert_eq!(scavenge("--insecure", &[("KURRENTDB_AUTO_SCAVENGE__ENABLED", "false")]).grace_period, None);
}

#[test]
fn invalid_option_error_names_the_option() {
    for (line, expected) in [
        ("--fly", "unknown options: --fly"),
        ("--scavenge-grace-period 0", "--scavenge-grace-period: \"0\" is not a duration"),
        ("--ext-http-port x", "--ext-http-port: \"x\" is not a number"),
        ("--ext-http-port 70000", "--ext-http-port: 70000 is too large"),
        ("--cluster-size 3", "a cluster of 3 nodes needs --gossip-seed"),
        ("--cluster-size 3 --gossip-seed a", "--gossip-seed: \"a\" must have the form HOST:PORT"),
        ("--config g", "--config: the file g does not exist"),
        ("node", "\"node\" is not an option"),
        ("--gossip-seed a:1,b:1", "--gossip-seed needs --cluster-size"),
        ("--node-port x", "--node-port: \"x\" is not a number"),
        ("--log-level loud", "--log-level: \"loud\" is not Verbose"),
        ("--what-if --cluster-size 0", "--cluster-size: must be at least 1"),
    ] {
        let error = run(line, &[], None).expect_err(line);
        assert!(error.starts_with(expected), "{line}: {error}");
    }
    assert!(run("--fly away --allow-unknown-options", &[], None).is_ok());
}

#[test]
fn ignored_option_is_reported_under_the_given_name() {
    let start = started("--insecure --disable-http-caching --log here --disable-log-file", &[], None);
    let [notice] = &start.notices[..] else { panic!("{:?}", start.notices) };
    assert!(notice.text.starts_with("--disable-http-caching has no effect"), "{notice:?}");
    assert_eq!(start.log_dir, None);
}

#[test]
fn names_are_unique_and_help_lists_only_supported_options() {
    let names: Vec<String> =
        all_options().flat_map(|row| row.names).map(|name| normalize_name(name)).collect();
    let distinct: std::collections::BTreeSet<&String> = names.iter().collect();
    assert_eq!(names.len(), distinct.len());
    assert!(page().contains("--int-http-port N") && !page().contains("--cached-chunks"));
    let Ok(Command::WhatIf(text)) = run("--what-if --mem-db", &[], None) else {
        panic!("expected the --what-if output")
    };
    assert!(text.contains("ExtHttpPort             2113  (default)\n"), "{text}");
}

/// The file lists the options of every release of Event Store and KurrentDB from 5.0 to 26.1.
#[test]
fn every_option_of_every_version_is_known() {
    let names = include_str!("option_names.txt").split_whitespace();
    assert_eq!(names.filter(|name| find_option(name).is_none()).collect::<Vec<_>>(), [""; 0]);
}

#[test]
fn node_does_not_start_without_the_security_that_was_requested() {
    for (line, variable, file, expected) in [
        ("--insecure --transform aes-gcm", "", "", "does not encrypt"),
        ("--insecure", "KurrentDB__EncryptionAtRest__Enabled", "", "does not encrypt"),
        ("--insecure", "EventStore__Plugins__EncryptionAtRest__Enabled", "", "does not encrypt"),
        ("--insecure", "", "EncryptionAtRest: {Encryption: {AesGcm: {Enabled: true}}}", "does not encrypt"),
        ("--dev", "", "Authorization: {DefaultPolicyType: streampolicy}", "built-in users"),
        ("--dev --authentication-type ldaps", "", "", "built-in users"),
        ("--dev --certificate-thumbprint 01", "", "", "no certificate store"),
        ("--node-port 1", "", "", "TLS needs a certificate"),
        ("--insecure=false", "", "", "TLS needs a certificate"),
        ("--certificate-private-key-file k", "", "", "--certificate-file is missing"),
        ("--ext-secure-tcp-port 1115", "", "", "--certificate-file is missing"),
        ("--disable-insecure-tcp", "", "", "needs --ext-secure-tcp-port"),
        ("--insecure --default-admin-password secret", "", "", "would protect nothing"),
        ("--disable-tls --cluster-secret s --cluster-size 3 --gossip-seed a:1", "", "", "with a secret"),
    ] {
        let error = run(&format!("{line} --config f"), &[(variable, "true")], Some(file)).expect_err(line);
        assert!(error.contains(expected), "{line}: {error}");
    }
    let overridden = [("KURRENTDB__ENCRYPTION_AT_REST__ENABLED", "false")];
    started("--insecure --config f", &overridden, Some("EncryptionAtRest: {Enabled: true}"));
}

#[test]
fn plugin_files_and_container_defaults_apply_below_all_other_sources() {
    let installation = Installation {
        data_dir: Some("/volume".into()),
        plugin_files: vec!["tcp.json".into()],
        is_container: true,
        ..Installation::default()
    };
    let settings = |main_file: Option<&str>| {
        let plugin = r#"{ "EventStore": { "TcpPlugin": { "EnableExternalTcp": true, "NodeTcpPort": 7 } } }"#;
        let read_file =
            |path: &str| Ok(if path == "tcp.json" { Some(plugin) } else { main_file }.map(str::to_owned));
        match read(&["--insecure+".to_owned()], [], &installation, &read_file) {
            Ok(Command::Start(start)) => start.settings,
            other => panic!("{other:?}"),
        }
    };
    let bare = settings(None);
    assert_eq!((bare.tcp_port, bare.data_dir), (Some(7), Some("/volume".into())));
    assert_eq!((bare.external.ip.as_str(), bare.external.host.as_deref()), ("0.0.0.0", Some("127.0.0.1")));
    let configured = settings(Some("TcpPlugin:\n  NodeTcpPort: 8\nLog:\n"));
    assert_eq!((configured.tcp_port, configured.external.ip.as_str()), (Some(8), "127.0.0.1"));
}

#[test]
fn tcp_port_and_keep_alive_follow_their_options() {
    for (line, port) in [
        ("--insecure", None),
        ("--insecure --enable-external-tcp", Some(1113)),
        ("--insecure --ext-tcp-port 5 --enable-external-tcp false", None),
        ("--insecure --ext-tcp-port 2113", None),
        ("--ext-http-port 1", Some(1113)),
    ] {
        assert_eq!(started(line, &[], None).settings.tcp_port, port, "{line}");
    }
    let interval = |line| started(line, &[], None).settings.clients.grpc_keepalive.interval;
    assert_eq!(interval("--insecure"), Duration::from_secs(10));
    assert_eq!(interval("--insecure --keep-alive-interval -1"), Duration::ZERO);
}
