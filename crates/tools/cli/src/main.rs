//! The `quorate` binary.
//!
//! The exit status is 0 on success, 1 on failure, and 2 for an invalid command line. The administrative commands
//! have further ones, which `docs/admin-cli.md` lists.

#![deny(unsafe_code)]

mod command_tree;
mod invoked_as;
#[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
#[allow(unsafe_code, reason = "configures name resolution in the C library")]
mod resolver;

use std::ffi::{OsStr, OsString};
use std::path::Path;
use std::process::ExitCode;

use quorate_admin_cli::{audit, cluster, doctor, erase, member, migrate, status, users};
use quorate_backup::{backup, dump_log, restore};
use quorate_colonies_cli as colonies;
use quorate_command::connection::contexts;
use quorate_command::{print, process, version};
use quorate_ctl as ctl;
use quorate_servers::{balsa, dev, etcd2, eventstore, gateway, init, server, start};
use quorate_streams_cli::{projection, stream, subscription};

const USAGE: &str = "Quorate: a replicated store that speaks the protocols of the systems people already run.

Usage: quorate COMMAND [flags]

Commands:
  init         generate the certificates and configuration files of a cluster
  start        run one member of a cluster, with any set of APIs
  server       run one member of a cluster; accepts etcd's flags
  etcd2        run one machine of an etcd 0.4 cluster; accepts etcd 0.4's flags
  balsa        run one node of a balsa cluster; reads balsa's environment variables
  colonies     run or manage a Colonies server; accepts the Colonies CLI's commands
  eventstore   run one node for Event Store and KurrentDB clients; accepts their server options
  dev          run a three-member cluster in this process, for experiments
  status       show the quorum, the leader and the state of each member
  member       list, add, remove, promote and replace members
  user         manage users and their passwords
  role         manage roles and their permissions
  auth         enable or disable authentication
  audit        show who changed members, users and settings, and who deleted what
  erase        erase removed data from the files of all members
  ctl          read and write keys, hold leases and locks; accepts etcdctl's commands
  context      save the endpoints and credentials of a cluster under a name
  stream       list, append to, read, tail and delete event streams
  subscription create, inspect, consume and replay persistent subscriptions
  projection   create, inspect, stop and reset projections
  doctor       diagnose a host or a running cluster, and suggest fixes
  gateway      forward TCP connections to the members of a cluster; accepts etcd's flags
  cluster      show an overview of a cluster: quorate cluster info
  migrate      convert the data directory of a stopped etcd 0.4, 2.x or 3.x (v2 API)
  backup       back up a running cluster or a stopped member, or verify a backup
  restore      create a data directory from a backup, a snapshot, or a stopped etcd 3's data
  dump-log     print the log entries in a stopped member's data directory
  completions  print a completion script for bash, zsh or fish
  man          print a manual page, or write all of them: quorate man --dir DIR
  version      print the version
  help         print this page, or the help for a command: quorate help server

Run 'quorate COMMAND --help' for a command's flags.
";

fn main() -> ExitCode {
    #[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
    resolver::disable_nss_modules();
    let mut arguments = std::env::args_os();
    let program = arguments.next();
    let arguments: Vec<String> = match arguments.map(OsString::into_string).collect() {
        Ok(arguments) => arguments,
        Err(bad) => return usage_error(&format!("the argument {bad:?} is not valid UTF-8")),
    };
    if arguments == [quorate::eventstore::ProjectionsConfig::ARGUMENT] {
        return quorate_projection_runtime::serve();
    }
    // The binary may be invoked under another program's name, through a link or a copy.
    match program.as_deref().map(Path::new).and_then(Path::file_name).and_then(OsStr::to_str) {
        Some("balsa") => return balsa::main(&arguments),
        Some("colonies") => return colonies::main(&arguments),
        Some(name) if eventstore::NAMES.contains(&name) => return eventstore::main(&arguments),
        // These etcd subcommands do not run a member.
        Some("etcd") if matches!(arguments.first().map(String::as_str), Some("gateway" | "grpc-proxy")) => {
            return run(&arguments[0], &arguments[1..]);
        }
        _ => {}
    }
    if let Some(selected) =
        invoked_as::select_command(program.as_deref(), &arguments, &process::variables().collect())
    {
        return match selected.command {
            "etcd2" => etcd2::main(&arguments, Some(selected.notice)),
            _ => server::main(&arguments, Some(selected.notice)),
        };
    }
    let Some((command, rest)) = arguments.split_first() else {
        eprint!("{USAGE}");
        return ExitCode::from(2);
    };
    run(command, rest)
}

fn run(command: &str, rest: &[String]) -> ExitCode {
    match command {
        "init" => init::main(rest),
        "start" => start::main(rest),
        "server" => server::main(rest, None),
        "etcd2" => etcd2::main(rest, None),
        "balsa" => balsa::main(rest),
        "colonies" => colonies::main(rest),
        "eventstore" => eventstore::main(rest),
        "dev" => dev::main(rest),
        "status" => status::main(rest),
        "member" => member::main(rest),
        "user" => users::user_main(rest),
        "role" => users::role_main(rest),
        "auth" => users::auth_main(rest),
        "erase" => erase::main(rest),
        "audit" => audit::main(rest),
        "ctl" => ctl::main(rest),
        "context" => contexts::main(rest),
        "doctor" => doctor::main(rest),
        "gateway" => gateway::main(rest),
        "grpc-proxy" => {
            eprintln!("quorate: {}", gateway::NO_GRPC_PROXY);
            ExitCode::FAILURE
        }
        "cluster" => cluster::main(rest),
        "migrate" => migrate::main(rest),
        "stream" => stream::main(rest),
        "subscription" => subscription::main(rest),
        "projection" => projection::main(rest),
        "backup" => backup::main(rest),
        "restore" => restore::main(rest),
        "dump-log" => dump_log::main(rest),
        "completions" => command_tree::completions(rest),
        "man" => command_tree::man(rest),
        "version" | "--version" | "-version" => print::line(&version::text()),
        "help" | "--help" | "-help" | "-h" => help(rest),
        other => usage_error(&format!("unknown command {other:?}")),
    }
}

fn help(topics: &[String]) -> ExitCode {
    match topics.first().map(String::as_str) {
        None => print::text(USAGE),
        Some("server") => print::text(&quorate_api_etcd3::settings::page()),
        Some("etcd2") => print::text(&quorate_api_etcd2::settings::page()),
        Some("balsa") => print::text(balsa::USAGE),
        Some("eventstore") => print::text(&quorate_api_eventstore::settings::page()),
        Some("dev") => print::text(dev::USAGE),
        Some(command @ ("status" | "member" | "user" | "role" | "auth" | "audit" | "erase")) => {
            run(command, &[&topics[1..], &["--help".to_owned()]].concat())
        }
        Some(
            command @ ("init" | "start" | "colonies" | "context" | "ctl" | "doctor" | "gateway" | "cluster"
            | "migrate" | "backup" | "restore" | "stream" | "subscription" | "projection"
            | "dump-log" | "completions" | "man"),
        ) => {
            // 'help ctl get' is equivalent to 'ctl get --help'.
            run(command, &[&topics[1..], &["--help".to_owned()]].concat())
        }
        Some(other) => usage_error(&format!("unknown help topic {other:?}")),
    }
}

fn usage_error(message: &str) -> ExitCode {
    eprintln!("quorate: {message}\n");
    eprint!("{USAGE}");
    ExitCode::from(2)
}
