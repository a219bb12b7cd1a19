//! The complete command line as a clap tree, used for completions and man pages. The flags of `server` are
//! defined in their own table and have their own parser; this module only describes them.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context as _;
use clap::builder::{PossibleValuesParser, TypedValueParser as _};
use clap::{Arg, ArgAction, Command, CommandFactory, Parser};
use clap_complete::Shell;
use quorate_admin_cli::{audit, cluster, doctor, erase, member, migrate, status, users};
use quorate_api_etcd2::settings as etcd2;
use quorate_api_etcd3::settings::{self as flags, ValueKind};
use quorate_backup::{backup, dump_log, restore};
use quorate_colonies_cli as colonies;
use quorate_command::connection::contexts;
use quorate_command::{command_line, print};
use quorate_ctl as ctl;
use quorate_servers::{balsa, dev, gateway, init, start};
use quorate_streams_cli::{projection, stream, subscription};

const ABOUT: &str = "A replicated store that speaks the protocols of the systems people already run";

/// Print a shell completion script for quorate.
#[derive(Debug, Parser)]
#[command(name = "quorate-completions", bin_name = "quorate completions")]
#[command(
    after_help = "bash: quorate completions bash > ~/.local/share/bash-completion/completions/quorate\n\
    zsh:  quorate completions zsh > ~/.zfunc/_quorate, with ~/.zfunc in $fpath\n\
    fish: quorate completions fish > ~/.config/fish/completions/quorate.fish"
)]
pub struct CompletionsArgs {
    #[arg(value_parser = PossibleValuesParser::new(["bash", "zsh", "fish"]).try_map(|name| name.parse::<Shell>()))]
    shell: Shell,
}

/// Print the manual page of a command, or write the pages of all commands.
#[derive(Debug, Parser)]
#[command(name = "quorate-man", bin_name = "quorate man")]
pub struct ManArgs {
    /// The command, such as 'server' or 'ctl get'; omit it for the top-level page.
    #[arg(conflicts_with = "dir")]
    command: Vec<String>,
    /// Write all pages to this directory, creating it if necessary.
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
}

/// Runs `quorate completions`.
pub fn completions(arguments: &[String]) -> ExitCode {
    command_line::parse_and_run("quorate completions", arguments, |CompletionsArgs { shell }| {
        let mut script = Vec::new();
        clap_complete::generate(shell, &mut tree(), "quorate", &mut script);
        print::write(&script).map(|()| ExitCode::SUCCESS)
    })
}

/// Runs `quorate man`.
pub fn man(arguments: &[String]) -> ExitCode {
    command_line::parse_and_run("quorate man", arguments, |ManArgs { command, dir }| {
        let result = match dir {
            Some(dir) => write_pages(&dir),
            None => page(&command).and_then(|page| print::write(&page)),
        };
        result.map(|()| ExitCode::SUCCESS)
    })
}

fn write_pages(dir: &Path) -> anyhow::Result<()> {
    std::fs::create_dir_all(dir).with_context(|| format!("cannot create the directory {}", dir.display()))?;
    clap_mangen::generate_to(tree(), dir)
        .with_context(|| format!("cannot write the manual pages to {}", dir.display()))
}

fn page(path: &[String]) -> anyhow::Result<Vec<u8>> {
    let mut tree = tree();
    tree.build();
    let mut command = &tree;
    let mut name = command.get_name().to_owned();
    for part in path.iter().flat_map(|part| part.split(' ')) {
        command = command.find_subcommand(part).with_context(|| format!("unknown command: {name} {part}"))?;
        name = format!("{name} {part}");
    }
    let mut page = Vec::new();
    clap_mangen::Man::new(command.clone()).title(name.replace(' ', "-")).render(&mut page)?;
    Ok(page)
}

/// Builds the tree of all commands.
fn tree() -> Command {
    Command::new("quorate")
        .about(ABOUT)
        .version(env!("CARGO_PKG_VERSION"))
        .subcommand_required(true)
        .disable_help_subcommand(true)
        .subcommands([
            as_subcommand(init::InitArgs::command(), "init"),
            start::command(),
            server(),
            etcd2(),
            Command::new("balsa")
                .about("Run one node of a balsa cluster; configured by environment variables")
                .after_help(balsa::USAGE),
            as_subcommand(colonies::ColoniesArgs::command(), "colonies"),
            Command::new("eventstore")
                .about("Run one node for Event Store and KurrentDB clients")
                .after_help(quorate_api_eventstore::settings::page()),
            Command::new("dev")
                .about("Run a three-member cluster in this process, for experiments")
                .args([
                    text("data-dir", "DIR", "Directory in which the members store their data")
                        .default_value("quorate-dev"),
                    text("port-base", "N", "First port in the port table").default_value("2379"),
                    text("log-level", "LEVEL", "debug, info, warn or error").default_value("warn"),
                ])
                .after_help(dev::USAGE),
            as_subcommand(status::StatusArgs::command(), "status"),
            as_subcommand(member::MemberArgs::command(), "member"),
            as_subcommand(users::UserArgs::command(), "user"),
            as_subcommand(users::RoleArgs::command(), "role"),
            as_subcommand(users::AuthArgs::command(), "auth"),
            as_subcommand(erase::EraseArgs::command(), "erase"),
            as_subcommand(audit::AuditArgs::command(), "audit"),
            as_subcommand(ctl::CtlArgs::command(), "ctl"),
            as_subcommand(contexts::ContextArgs::command(), "context"),
            as_subcommand(gateway::GatewayArgs::command(), "gateway"),
            as_subcommand(doctor::DoctorArgs::command(), "doctor"),
            as_subcommand(cluster::ClusterArgs::command(), "cluster"),
            as_subcommand(migrate::MigrateArgs::command(), "migrate"),
            as_subcommand(backup::BackupArgs::command(), "backup"),
            as_subcommand(restore::RestoreCommand::command(), "restore"),
            as_subcommand(stream::StreamArgs::command(), "stream"),
            as_subcommand(subscription::SubscriptionArgs::command(), "subscription"),
            as_subcommand(projection::ProjectionArgs::command(), "projection"),
            as_subcommand(dump_log::DumpLogArgs::command(), "dump-log"),
            as_subcommand(CompletionsArgs::command(), "completions"),
            as_subcommand(ManArgs::command(), "man"),
            Command::new("version").about("Print the version"),
            Command::new("help")
                .about("Print general help, or the help for a command")
                .arg(Arg::new("COMMAND")),
        ])
}

/// Renames `command` for use as a subcommand of `quorate`.
fn as_subcommand(command: Command, name: &'static str) -> Command {
    command.name(name).bin_name(format!("quorate {name}"))
}

fn text(name: &'static str, placeholder: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).value_name(placeholder).help(help)
}

fn server() -> Command {
    let flags = flags::all().map(|flag| {
        let arg =
            Arg::new(flag.name).long(flag.name).help(flags::flag_help(flag)).help_heading(flag.group.title());
        let arg = match flag.kind {
            ValueKind::Bool => arg.action(ArgAction::SetTrue),
            ValueKind::Choice(choices) => arg.value_parser(choices.to_vec()),
            kind => arg.value_name(kind.placeholder().trim_start()),
        };
        match flag.default {
            "" => arg,
            _ if flag.kind == ValueKind::Bool => arg,
            default => arg.default_value(default),
        }
    });
    Command::new("server")
        .about("Run one member of a cluster; accepts etcd's flags")
        .long_about(flags::INTRODUCTION)
        .override_usage("quorate server [flags]")
        .disable_version_flag(true)
        .args(flags)
}

/// Describes `quorate etcd2`. etcd 0.4 accepts every flag with one dash or two; they are listed here with
/// two.
fn etcd2() -> Command {
    let flags = etcd2::table::FLAGS.iter().filter(|flag| !matches!(flag.name, "h" | "help"));
    let flags = flags.map(|flag| {
        let arg = Arg::new(flag.name).long(flag.name).help(etcd2::flag_help(flag));
        match flag.kind {
            etcd2::table::ValueKind::Bool => arg.action(ArgAction::SetTrue),
            kind => arg.value_name(kind.placeholder().trim_start()),
        }
    });
    Command::new("etcd2")
        .about("Run one machine of an etcd 0.4 cluster; accepts etcd 0.4's flags")
        .long_about(etcd2::INTRODUCTION)
        .disable_version_flag(true)
        .args(flags)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_tree_is_valid_and_has_every_server_flag() {
        tree().debug_assert();
        let server = server();
        for flag in flags::all() {
            assert!(server.get_arguments().any(|arg| arg.get_long() == Some(flag.name)), "--{}", flag.name);
        }
    }

    #[test]
    fn pages_are_found_by_their_path() {
        let text = |path: &[&str]| {
            let path: Vec<String> = path.iter().map(|&part| part.to_owned()).collect();
            page(&path).map(|page| String::from_utf8(page).expect("the page is valid UTF-8"))
        };
        let top_level = text(&[]).expect("the page exists");
        assert!(top_level.starts_with(".ie") || top_level.contains(".TH quorate 1"), "{top_level}");
        assert!(text(&["server"]).expect("the page exists").contains("initial\\-cluster\\-token"));
        assert!(text(&["ctl", "lease", "keep-alive"]).expect("the page exists").contains("keep\\-alive"));
        assert!(text(&["ctl get"]).expect("the page exists").contains("\\-\\-prefix"));
        assert_eq!(
            text(&["fly"]).expect_err("the command does not exist").to_string(),
            "unknown command: quorate fly"
        );
    }

    #[test]
    fn each_shell_gets_a_script_with_the_commands() {
        for shell in [Shell::Bash, Shell::Zsh, Shell::Fish] {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut tree(), "quorate", &mut script);
            let script = String::from_utf8(script).expect("the script is valid UTF-8");
            for word in ["move-leader", "initial-cluster-state", "completions"] {
                assert!(script.contains(word), "{shell}: {word}");
            }
        }
    }
}
