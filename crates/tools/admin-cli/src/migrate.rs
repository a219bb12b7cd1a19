//! `quorate migrate`: converts the data directory of a stopped etcd into a Quorate data directory.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context as _;
use clap::{Parser, Subcommand, ValueEnum};
use quorate_api_etcd3::migrate::{
    EtcdVersion, ImportForm, ImportedTree, MigrationStats, MigrationTarget, NewMember, TargetCommand,
    migrate, read,
};
use quorate_command::{command_line, print};

/// Convert the data directory of a stopped etcd into a Quorate data directory.
///
/// From etcd 0.4 this imports the entire tree; from etcd 2.x and 3.x it imports the data written through the
/// v2 API: keys with their created and modified indexes, the index of the last change, and TTLs. To import v3
/// keys, use 'quorate restore'.
///
/// The new directory belongs to a single-member cluster. Start that member, then join the other members with
/// empty directories. The etcd directory is not modified, and the target directory must be empty or absent.
///
/// To migrate a cluster, stop every member and use the directory with the most recent log. --dry-run shows
/// where each log ends; choose the highest term, then the highest index.
#[derive(Debug, Parser)]
#[command(
    name = "quorate-migrate",
    bin_name = "quorate migrate",
    args_conflicts_with_subcommands = true,
    subcommand_negates_reqs = true,
    after_help = "Example: a single etcd 0.4 machine\n  quorate migrate --from machines/machine1 --data-dir \
         moved/machine1 --name machine1\n  quorate etcd2 -data-dir moved/machine1 -name \
         machine1\n\nExample: etcd 2.3, or 3.4 with --enable-v2\n  quorate migrate --from \
         /var/lib/etcd/default --data-dir /var/lib/quorate --name m1 --peer-url http://10.0.0.1:2380\n  \
         quorate server --data-dir /var/lib/quorate --name m1 --enable-v2 --initial-advertise-peer-urls \
         http://10.0.0.1:2380 \\\n    --listen-peer-urls http://10.0.0.1:2380"
)]
pub struct MigrateArgs {
    #[command(subcommand)]
    system: Option<SourceSystem>,
    /// Data directory of the stopped etcd
    #[arg(long, value_name = "DIR", required = true)]
    from: Option<PathBuf>,
    /// WAL directory of the stopped etcd, if it used a separate one
    #[arg(long, value_name = "DIR")]
    wal_dir: Option<PathBuf>,
    /// Data directory to create
    #[arg(long, value_name = "DIR", required_unless_present = "dry_run")]
    data_dir: Option<PathBuf>,
    /// Member name; defaults to the host name for etcd2 and to 'default' for server
    #[arg(long, value_name = "TEXT")]
    name: Option<String>,
    /// Command that will run the member; defaults to etcd2 for etcd 0.4 data, otherwise to server
    #[arg(long = "for", value_name = "COMMAND")]
    command: Option<CommandName>,
    /// Advertised peer URL; defaults to http://127.0.0.1:7001 for etcd2 and to http://localhost:2380 for
    /// server
    #[arg(long, value_name = "URL")]
    peer_url: Option<String>,
    /// API for which the tree is imported: as a v2 tree, as v3 keys, or both
    #[arg(long, value_name = "API", default_value = "v2")]
    to: TargetApi,
    /// Prefix prepended to each path to form its v3 key
    #[arg(long, value_name = "TEXT", default_value = "")]
    prefix: String,
    /// Read and summarize the source without writing anything
    #[arg(long)]
    dry_run: bool,
}

/// Migration sources other than etcd.
#[derive(Debug, Subcommand)]
enum SourceSystem {
    Colonies(quorate_colonies_postgres::ColoniesMigrateArgs),
    Eventstore(crate::eventstore::EventStoreMigrateArgs),
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum CommandName {
    Etcd2,
    Server,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum TargetApi {
    V2,
    V3,
    Both,
}

/// Runs the command.
pub fn main(arguments: &[String]) -> ExitCode {
    command_line::parse_and_run("quorate migrate", arguments, |migrate: MigrateArgs| match &migrate.system {
        Some(SourceSystem::Colonies(colonies)) => colonies.run(),
        Some(SourceSystem::Eventstore(eventstore)) => eventstore.run(),
        None => run(&migrate),
    })
}

fn run(args: &MigrateArgs) -> anyhow::Result<ExitCode> {
    let from = args.from.as_deref().context("--from is required")?;
    let source = read(from, args.wal_dir.as_deref())?;
    print::write(describe_source(&source, from).as_bytes())?;
    if let Some(data_dir) = args.data_dir.clone().filter(|_| !args.dry_run) {
        let target = args.target(data_dir, source.version)?;
        let written = migrate(&source, &target)?;
        print::write(describe_result(&source, &target, written).as_bytes())?;
    }
    Ok(ExitCode::SUCCESS)
}

impl MigrateArgs {
    fn target(&self, data_dir: PathBuf, source_version: EtcdVersion) -> anyhow::Result<MigrationTarget> {
        let command = match (self.command, source_version) {
            (Some(CommandName::Etcd2), _) | (None, EtcdVersion::V04) => TargetCommand::Etcd2,
            (Some(CommandName::Server), _) | (None, EtcdVersion::V2) => TargetCommand::Server,
        };
        let name = match (&self.name, command) {
            (Some(name), _) => name.clone(),
            (None, TargetCommand::Server) => "default".to_owned(),
            (None, TargetCommand::Etcd2) => quorate_api_etcd2::settings::host_name()
                .context("cannot determine the host name; set --name")?,
        };
        let default_peer_url =
            if command == TargetCommand::Etcd2 { "http://127.0.0.1:7001" } else { "http://localhost:2380" };
        let peer_url = self.peer_url.clone().unwrap_or_else(|| default_peer_url.to_owned());
        let prefix = self.prefix.clone();
        let form = match self.to {
            TargetApi::V2 => ImportForm::Tree,
            TargetApi::V3 => ImportForm::Keys { prefix },
            TargetApi::Both => ImportForm::Both { prefix },
        };
        Ok(MigrationTarget { member: NewMember::single_member(data_dir, name, peer_url), command, form })
    }
}

fn describe_source(source: &ImportedTree, from: &Path) -> String {
    let log = source.log;
    let mut text = format!(
        "read     {} ({}): {} nodes, last change at index {}\n         the log ends at entry {} of term \
         {}; a snapshot covers {}, {} entries are recorded as committed\n",
        from.display(),
        source.version,
        source.nodes.len(),
        source.index,
        log.index,
        log.term,
        if log.snapshot == 0 { "no entries".to_owned() } else { format!("entries up to {}", log.snapshot) },
        log.committed
    );
    for note in &source.notes {
        text += &format!("note     {note}\n");
    }
    text
}

fn describe_result(source: &ImportedTree, target: &MigrationTarget, written: MigrationStats) -> String {
    let dir = target.member.data_dir.display();
    let mut text = String::new();
    if !matches!(target.form, ImportForm::Keys { .. }) {
        text += &format!(
            "wrote    {} nodes with their indexes into {dir}; history starts after index {}\n",
            written.nodes, source.index
        );
    }
    if !matches!(target.form, ImportForm::Tree) {
        text += &format!(
            "wrote    {} v3 keys into {dir}; skipped {} expired keys and {} directories\n",
            written.keys, written.expired, written.directories
        );
    }
    let name = &target.member.name;
    text += &match target.command {
        TargetCommand::Etcd2 => format!("start it quorate etcd2 -data-dir {dir} -name {name}\n"),
        TargetCommand::Server => format!(
            "start it quorate server --data-dir {dir} --name {name} --initial-advertise-peer-urls {}{}\n",
            target.member.peer_url,
            if matches!(target.form, ImportForm::Keys { .. }) { "" } else { " --enable-v2" }
        ),
    };
    text
}
