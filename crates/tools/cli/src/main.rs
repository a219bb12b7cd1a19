//! The `quorate` binary.
//!
//! Exit status: 0 after a clean end, 1 when the work can't be done, 2 when the command line is not understood.

#![deny(unsafe_code)]

mod command_tree;
mod invoked_as;
#[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
#[allow(unsafe_code, reason = "the C library is told where names come from")]
mod resolver;

use std::ffi::{OsStr, OsString};
use std::path::Path;
use std::process::ExitCode;

use quorate_admin_cli::{cluster, doctor, migrate};
use quorate_backup::{backup, restore};
use quorate_colonies_cli as colonies;
use quorate_command::{print, process, version};
use quorate_ctl as ctl;
use quorate_servers::{balsa, dev, etcd2, eventstore, gateway, server};

const USAGE: &str = "\
Quorate: a replicated store that speaks the protocols of the systems people already run.

Usage: quorate COMMAND [flags]

Commands:
  server       run one member of a cluster; takes etcd's flags
  etcd2        run one machine of a cluster; takes the flags of etcd 0.4
  balsa        run one node of a balsa cluster; takes its environment variables
  colonies     run a server of Colonies, and look after what it has; takes that system's commands
  eventstore   run one node for clients of Event Store and KurrentDB; takes the options of their servers
  dev          run a cluster of three in this process, to try things out
  ctl          read and write keys, hold leases and locks, look after members
  doctor       look at a machine or at a running cluster, and say what to do
  gateway      pass connections on to the members of a cluster; takes etcd's flags
  cluster      look at a cluster as a whole: quorate cluster info
  migrate      turn the data folder of a stopped etcd 0.4, 2.x or 3.x (v2 API) into one of Quorate's
  backup       write all that a running cluster has into a file: keys, tree, jobs, streams, users
  restore      make a data folder from a backup, a snapshot, or from that of a stopped etcd 3
  completions  print what makes bash, zsh or fish complete commands and flags
  man          print a manual page, or write all of them: quorate man --dir FOLDER
  version      print the version
  help         print this page, or that of a command: quorate help server

'quorate COMMAND --help' explains a command's flags.
";

fn main() -> ExitCode {
    #[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
    resolver::load_no_modules();
    let mut arguments = std::env::args_os();
    let program = arguments.next();
    let arguments: Vec<String> = match arguments.map(OsString::into_string).collect() {
        Ok(arguments) => arguments,
        Err(bad) => return misused(&format!("the argument {bad:?} is not valid UTF-8")),
    };
    if arguments == [quorate::eventstore::ProjectionsConfig::ARGUMENT] {
        return quorate_projection_runtime::serve();
    }
    // Called by another program's name, as a link or a copy.
    match program.as_deref().map(Path::new).and_then(Path::file_name).and_then(OsStr::to_str) {
        Some("balsa") => return balsa::main(&arguments),
        Some("colonies") => return colonies::main(&arguments),
        Some(name) if eventstore::NAMES.contains(&name) => return eventstore::main(&arguments),
        // The commands of etcd that run no member.
        Some("etcd") if matches!(arguments.first().map(String::as_str), Some("gateway" | "grpc-proxy")) => {
            return run(&arguments[0], &arguments[1..]);
        }
        _ => {}
    }
    if let Some(chosen) = invoked_as::chosen(program.as_deref(), &arguments, &process::variables().collect())
    {
        return match chosen.command {
            "etcd2" => etcd2::main(&arguments, Some(chosen.notice)),
            _ => server::main(&arguments, Some(chosen.notice)),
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
        "server" => server::main(rest, None),
        "etcd2" => etcd2::main(rest, None),
        "balsa" => balsa::main(rest),
        "colonies" => colonies::main(rest),
        "eventstore" => eventstore::main(rest),
        "dev" => dev::main(rest),
        "ctl" => ctl::main(rest),
        "doctor" => doctor::main(rest),
        "gateway" => gateway::main(rest),
        "grpc-proxy" => {
            eprintln!("quorate: {}", gateway::NO_GRPC_PROXY);
            ExitCode::FAILURE
        }
        "cluster" => cluster::main(rest),
        "migrate" => migrate::main(rest),
        "backup" => backup::main(rest),
        "restore" => restore::main(rest),
        "completions" => command_tree::completions(rest),
        "man" => command_tree::man(rest),
        "version" | "--version" | "-version" => print::line(&version::text()),
        "help" | "--help" | "-help" | "-h" => help(rest),
        other => misused(&format!("{other:?} is no command of quorate")),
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
        Some(
            command @ ("colonies" | "ctl" | "doctor" | "gateway" | "cluster" | "migrate" | "backup"
            | "restore" | "completions" | "man"),
        ) => {
            // The command line that answers 'help ctl get' is 'ctl get --help'.
            run(command, &[&topics[1..], &["--help".to_owned()]].concat())
        }
        Some(other) => misused(&format!("there is no help on {other:?}")),
    }
}

fn misused(what: &str) -> ExitCode {
    eprintln!("quorate: {what}\n");
    eprint!("{USAGE}");
    ExitCode::from(2)
}
