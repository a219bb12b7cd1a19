//! `quorate backup`: saves all data of a running cluster or of a stopped member to a single file.

use std::fs::{File, OpenOptions};
use std::io::{IsTerminal as _, Read, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context as _;
use clap::{Parser, Subcommand};
use quorate_command::connection::{ConnectionArgs, ConnectionSettings, environment};
use quorate_command::output::JsonArgs;
use quorate_command::progress::{Progress, format_bytes};
use quorate_command::remote::RemoteCluster;
use quorate_command::{ErrorCode, command_line, process};
use quorate_store::Backup;
use serde::Serialize;

use crate::download::download;
use crate::file::{BackupDescription, Input, copy_verified, is_standard_stream};
use crate::offline::{self, OfflineSource};
use crate::summary::BackupSummary;
use crate::verify::VerifyArgs;

/// Back up a running cluster to a file: keys, tree, jobs, streams, persistent subscriptions, users.
///
/// The backup contains every write that was acknowledged before the command started. The cluster continues to
/// serve requests. The file is verified and compressed with zstd. Use 'quorate restore' to create a data
/// directory from it, and protect it as you would a member's data directory.
///
/// With --data-dir, the backup is taken from the directory of a stopped member, which is not modified. It
/// contains that member's last checkpoint and every later entry of its log, committed or not. It lacks the
/// writes that the member had not received.
#[derive(Debug, Parser)]
#[command(name = "quorate-backup", bin_name = "quorate backup")]
#[command(
    args_conflicts_with_subcommands = true,
    subcommand_negates_reqs = true,
    disable_help_subcommand = true
)]
pub struct BackupArgs {
    #[command(subcommand)]
    command: Option<BackupCommand>,
    /// The file to write, or - for standard output; an earlier backup of the same cluster is replaced once the
    /// new one is complete
    #[arg(required = true)]
    file: Option<PathBuf>,
    /// Replace the file even if it is not an earlier backup of the same cluster
    #[arg(long)]
    overwrite: bool,
    /// Do not compress the backup
    #[arg(long)]
    no_compress: bool,
    /// A connection string in place of the connection flags, such as esdb://admin:secret@host:2113?tlsCaFile=ca.pem
    #[arg(long, value_name = "URL", conflicts_with_all = ["endpoints", "context"])]
    from: Option<String>,
    /// Back up the stopped member with this data directory, instead of a running cluster
    #[arg(long, value_name = "DIR", conflicts_with_all = ["from", "endpoints", "context"])]
    data_dir: Option<PathBuf>,
    /// The stopped member's WAL directory, if it has a separate one
    #[arg(long, value_name = "DIR", requires = "data_dir", conflicts_with = "from")]
    wal_dir: Option<PathBuf>,
    /// Leave out the log entry with this index and all later ones; see 'quorate dump-log'
    #[arg(long, value_name = "INDEX", requires = "data_dir", conflicts_with = "from")]
    before_index: Option<u64>,
    #[command(flatten)]
    output: JsonArgs,
    #[command(flatten)]
    connection: ConnectionArgs,
}

#[derive(Debug, Subcommand)]
enum BackupCommand {
    /// Check every checksum of a backup or an etcd snapshot, and show where it came from.
    Verify(VerifyArgs),
}

/// An uncompressed backup that is ready to be read.
pub(crate) struct BackupSource {
    /// The endpoint or the data directory, for messages.
    pub name: String,
    pub reader: Box<dyn Read>,
    pub len: Option<u64>,
    pub description: BackupDescription,
    /// What the operator should know about its contents.
    pub notes: Vec<String>,
}

/// The result of a backup. The field names are those of the `--json` output.
#[derive(Serialize)]
struct BackupReport<'a> {
    file: &'a Path,
    /// The size of the file, unless it went to standard output.
    bytes: Option<u64>,
    uncompressed_bytes: Option<u64>,
    #[serde(flatten)]
    summary: BackupSummary,
    notes: Vec<String>,
}

/// Runs the command.
pub fn main(arguments: &[String]) -> ExitCode {
    command_line::parse_and_run("quorate backup", arguments, |args: BackupArgs| {
        match (&args.command, &args.file) {
            (Some(BackupCommand::Verify(verify)), _) => verify.run(args.output)?,
            (None, Some(file)) if is_standard_stream(file) => args.write_to_stdout(file)?,
            (None, Some(file)) => args.write_to_file(file)?,
            (None, None) => unreachable!("the file is required without a subcommand"),
        }
        Ok(ExitCode::SUCCESS)
    })
}

impl BackupArgs {
    fn connection_settings(&self) -> anyhow::Result<ConnectionSettings> {
        let flags = self.connection.resolve(&environment)?;
        let Some(url) = &self.from else { return Ok(flags) };
        let remote = RemoteCluster::parse(url)
            .map_err(|error| ErrorCode::InvalidArgument.error(format!("--from: {error:#}")))?;
        let ConnectionSettings { endpoints, tls, user, .. } = remote.settings();
        // A saved context belongs to another cluster, so none of its credentials may be sent.
        let (token, server_key) = (environment("QUORATE_TOKEN"), environment("COLONIES_SERVER_PRVKEY"));
        Ok(ConnectionSettings { endpoints, tls, user, token, server_key, ..flags })
    }

    fn open_source(&self) -> anyhow::Result<BackupSource> {
        let created = Some(format!("{:.0}", jiff::Timestamp::now()));
        let mut source = match &self.data_dir {
            Some(data_dir) => {
                process::raise_open_file_limit();
                let _progress = Progress::spinner("replaying the log");
                let source = OfflineSource {
                    data_dir,
                    wal_dir: self.wal_dir.as_deref(),
                    before_index: self.before_index,
                };
                offline::open(&source).with_context(|| format!("cannot back up {}", data_dir.display()))?
            }
            None => {
                let settings = self.connection_settings()?;
                let _progress = Progress::spinner("waiting for a checkpoint");
                download(settings).context("cannot take a backup")?
            }
        };
        source.description.created = created;
        Ok(source)
    }

    /// Copies the backup to `out`, which is `file`.
    fn copy<'a>(
        &self,
        file: &'a Path,
        out: impl std::io::Write + 'static,
    ) -> anyhow::Result<BackupReport<'a>> {
        let BackupSource { name, reader, len, description, notes } = self.open_source()?;
        let progress = Progress::bytes("backing up", len);
        let compression = Some(&description).filter(|_| !self.no_compress);
        let summary = copy_verified(progress.count_reads(reader), out, compression, |backup| {
            self.check_replaceable(file, backup)?;
            Ok(BackupSummary::new(backup, &description)?)
        });
        let summary = summary.with_context(|| format!("cannot back up {name}"))?;
        Ok(BackupReport { file, bytes: None, uncompressed_bytes: len, summary, notes })
    }

    /// Protects a file that may be the only copy of another cluster's data, such as the one that was lost.
    fn check_replaceable(&self, file: &Path, new: &Backup) -> anyhow::Result<()> {
        if self.overwrite
            || is_standard_stream(file)
            || !file.metadata().is_ok_and(|existing| existing.len() > 0)
        {
            return Ok(());
        }
        let contents = match Input::open(file)?.into_backup(None).map(|old| old.backup) {
            Ok(old) if old.source().cluster != new.source().cluster => {
                format!("is a backup of another cluster, {}", old.source().cluster)
            }
            // A cluster that was lost and bootstrapped again with the same settings has the same ID.
            Ok(old) if old.meta().applied_index > new.meta().applied_index => {
                format!("has more log entries than this backup, up to index {}", old.meta().applied_index)
            }
            Ok(_) => return Ok(()),
            Err(_) => "exists and is not a backup that this version can read".to_owned(),
        };
        let message = format!("{} {contents}; choose another name, or add --overwrite", file.display());
        Err(ErrorCode::AlreadyExists.error(message).into())
    }

    fn write_to_stdout(&self, file: &Path) -> anyhow::Result<()> {
        if std::io::stdout().is_terminal() {
            return Err(ErrorCode::InvalidArgument
                .error("standard output is a terminal; redirect it, or name a file")
                .into());
        }
        let report = self.copy(file, std::io::stdout())?;
        let text = if self.output.json { serde_json::to_string(&report)? + "\n" } else { report.to_text() };
        let _ = std::io::stderr().write_all(text.as_bytes());
        Ok(())
    }

    fn write_to_file(&self, file: &Path) -> anyhow::Result<()> {
        if file.metadata().is_ok_and(|existing| !existing.is_file()) {
            let message = format!(
                "{} is not a regular file; name a file, or write to - and redirect it",
                file.display()
            );
            return Err(ErrorCode::InvalidArgument.error(message).into());
        }
        let mut temp_path = file.as_os_str().to_owned();
        temp_path.push(".part");
        let temp_path = Path::new(&temp_path);
        let out = create_private_file(temp_path)
            .with_context(|| format!("cannot create {}", temp_path.display()))?;
        let saved = self.copy(file, out.try_clone()?).and_then(|report| {
            out.sync_all().with_context(|| format!("cannot write {}", temp_path.display()))?;
            std::fs::rename(temp_path, file)
                .with_context(|| format!("cannot rename the backup to {}", file.display()))?;
            Ok(BackupReport { bytes: Some(out.metadata()?.len()), ..report })
        });
        let report = saved.inspect_err(|_| drop(std::fs::remove_file(temp_path)))?;
        File::open(file.with_file_name("."))?.sync_all()?;
        self.output.print(&report, || report.to_text())
    }
}

impl BackupReport<'_> {
    fn to_text(&self) -> String {
        let target = match self.bytes {
            Some(bytes) => format!("{}: {}", self.file.display(), format_bytes(bytes)),
            None => "the backup to standard output".to_owned(),
        };
        let mut text = format!(
            "wrote    {target}, up to log index {}\n{}",
            self.summary.log_index,
            self.summary.to_text()
        );
        text.extend(self.notes.iter().map(|note| format!("note     {note}\n")));
        text
    }
}

/// Creates a file that only its owner can read, because a snapshot contains all values and the password
/// hashes.
pub fn create_private_file(path: &Path) -> std::io::Result<File> {
    // A file left by an earlier attempt may have wider permissions.
    if let Err(error) = std::fs::remove_file(path)
        && error.kind() != std::io::ErrorKind::NotFound
    {
        return Err(error);
    }
    OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)
}
