//! `quorate restore`: creates a data directory from a backup, a snapshot, or the data directory of a stopped
//! etcd 3.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context as _;
use clap::{Args, Parser};
use quorate_api_etcd3::migrate::{
    MigrateError, NewMember, RestoreStats, RevisionOptions, etcd3, restore, restore_backup, restore_in_place,
};
use quorate_command::output::JsonArgs;
use quorate_command::progress::Progress;
use quorate_command::{ErrorCode, command_line, process};
use quorate_config::{Config, Sources};
use quorate_server::data_dir::{DataDirContents, detect_contents};
use quorate_server::initial_cluster;
use serde::Serialize;

use crate::file::{BackupDescription, Input, is_standard_stream};
use crate::start_command::{Mode, RestoredCluster};
use crate::summary::{BackedUpMember, BackupSummary};

const NAME_DEFAULT: &str = "default";
const PEER_URL_DEFAULT: &str = "http://localhost:2380";

/// Create a data directory from a backup, a snapshot, or the data directory of a stopped etcd 3.
///
/// Restoring works the same way for every server command: stop all members, restore the same file on each
/// machine, and start the members with their usual command. They bootstrap a new cluster with the restored
/// data. Its members, names and addresses come from their settings, and may differ from the old ones.
///
/// A file written by 'quorate backup' restores everything: keys, tree, jobs, streams, persistent
/// subscriptions, users. A file written by 'etcdctl snapshot save', or the data directory of a stopped etcd 3,
/// restores keys with their revisions, leases and history, as well as users and roles.
///
/// The target directory must be empty or absent, unless it is the stopped etcd's own directory. In that case
/// the new data is written next to etcd's files, which are not modified.
#[derive(Debug, Parser)]
#[command(name = "quorate-restore", bin_name = "quorate restore")]
#[command(after_help = "Examples:\n  quorate restore all.backup --data-dir /var/lib/quorate/data\n  \
    ssh vault cat all.backup | quorate restore - --data-dir data --bump-revision 1000000000")]
pub struct RestoreCommand {
    #[command(flatten)]
    args: RestoreArgs,
    #[command(flatten)]
    output: JsonArgs,
}

/// The arguments that `quorate restore` shares with `quorate ctl snapshot restore`.
#[derive(Debug, Args)]
pub struct RestoreArgs {
    /// Backup file, snapshot file, data directory of the stopped etcd, or - for standard input
    from: PathBuf,
    /// Data directory to create [default: the one in --config, or else NAME.etcd]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Configuration file with which 'quorate start' runs this member
    #[arg(long, value_name = "FILE", conflicts_with = "mode")]
    config: Option<PathBuf>,
    /// Increase the etcd revision, the etcd v2 index and the position in $all by N, so that clients never see
    /// them decrease; choose more than the number of writes since the backup. Implies --mark-compacted
    #[arg(long, value_name = "N", default_value = "0")]
    bump_revision: u64,
    /// Mark all revisions before the new cluster's revision as compacted, so that watchers resynchronize
    #[arg(long)]
    mark_compacted: bool,
    /// Print the start command for this server command [default: the one that was backed up]
    #[arg(long = "for", value_name = "COMMAND")]
    mode: Option<Mode>,
    /// The member to print the start command for
    #[arg(long, value_name = "TEXT")]
    name: Option<String>,
    /// That member's peer URLs [default: those that it had]
    #[arg(long, value_name = "URLS")]
    initial_advertise_peer_urls: Option<String>,
    /// Fix the members of the new cluster now, as NAME=URL,NAME=URL, instead of at the first start
    #[arg(long, value_name = "TEXT")]
    initial_cluster: Option<String>,
    /// Token that distinguishes clusters restored from the same file; must be the same for all members
    #[arg(long, value_name = "TEXT", default_value = quorate_member::CLUSTER_TOKEN_DEFAULT)]
    initial_cluster_token: String,
    /// WAL directory of the stopped etcd, if it used a separate one
    #[arg(long, value_name = "DIR")]
    wal_dir: Option<PathBuf>,
    /// Accept a snapshot without a checksum, such as a copy of member/snap/db
    #[arg(long)]
    skip_hash_check: bool,
}

/// The result of a restore. The field names are those of the `--json` output.
#[derive(Debug, Default, Serialize)]
struct RestoreReport {
    data_dir: PathBuf,
    /// The origin, if the source was a backup.
    #[serde(skip_serializing_if = "Option::is_none")]
    backup: Option<BackupSummary>,
    /// The etcd revision, if the source was etcd's or the revision was increased.
    #[serde(skip_serializing_if = "Option::is_none")]
    revision: Option<u64>,
    /// The command for this member, or one for each member if it is not known which this is.
    start: Vec<StartCommand>,
    notes: Vec<String>,
    /// The lines that describe what was written.
    #[serde(skip)]
    written: String,
}

#[derive(Debug, Serialize)]
struct StartCommand {
    member: String,
    command: String,
}

/// Runs the command.
pub fn main(arguments: &[String]) -> ExitCode {
    command_line::parse_and_run("quorate restore", arguments, |RestoreCommand { args, output }| {
        run(&args, output)
    })
}

/// Creates the data directory and prints how to start a member with it.
pub fn run(args: &RestoreArgs, output: JsonArgs) -> anyhow::Result<ExitCode> {
    process::raise_open_file_limit();
    let report = args.restore().map_err(with_error_code)?;
    output.print(&report, || report.to_text())?;
    Ok(ExitCode::SUCCESS)
}

/// Returns whether `path` has the header of a backup that this version can restore.
#[must_use]
pub fn is_restorable_backup(path: &Path) -> bool {
    Input::open(path).is_ok_and(|input| input.into_backup(None).is_ok())
}

fn with_error_code(error: anyhow::Error) -> anyhow::Error {
    let code = match error.downcast_ref() {
        Some(MigrateError::NotEmpty(_) | MigrateError::InProgress(_)) => ErrorCode::AlreadyExists,
        Some(
            MigrateError::Name(_)
            | MigrateError::PeerUrl { .. }
            | MigrateError::Cluster(_)
            | MigrateError::NotInCluster { .. },
        ) => ErrorCode::InvalidArgument,
        _ => return error,
    };
    code.error(quorate_command::print::error_chain(&error)).into()
}

fn invalid(message: impl Into<String>) -> anyhow::Error {
    ErrorCode::InvalidArgument.error(message).into()
}

impl RestoreArgs {
    fn restore(&self) -> anyhow::Result<RestoreReport> {
        let target = self.target()?;
        let mut description = BackupDescription::default();
        let mut report = if self.from.is_dir() && !is_standard_stream(&self.from) {
            self.restore_etcd_dir(&target)?
        } else if self.wal_dir.is_some() {
            return Err(invalid(
                "--wal-dir applies only to the data directory of an etcd; a restored member creates its WAL when it starts",
            ));
        } else {
            target.check()?;
            match Input::open(&self.from)? {
                input if input.is_backup() => self.restore_backup(input, &target, &mut description)?,
                input => self.restore_snapshot(input, &target)?,
            }
        };
        report.data_dir = target.data_dir;
        self.add_instructions(&mut report, &description)?;
        Ok(report)
    }

    fn listed_members(&self) -> anyhow::Result<Vec<BackedUpMember>> {
        let Some(text) = &self.initial_cluster else { return Ok(Vec::new()) };
        let listed = initial_cluster::parse(text).map_err(MigrateError::from)?.into_iter();
        Ok(listed
            .map(|member| {
                BackedUpMember::new(member.name, member.peer_urls.iter().map(ToString::to_string).collect())
            })
            .collect())
    }

    fn target(&self) -> anyhow::Result<NewMember> {
        let listed = self.listed_members()?;
        let listed = listed.iter().find(|member| self.is_this(member)).or(listed.first());
        let name =
            self.name.as_ref().or(listed.map(|member| &member.name)).map_or(NAME_DEFAULT, String::as_str);
        let peer_url =
            self.initial_advertise_peer_urls.clone().or(listed.map(|member| member.peer_urls.join(",")));
        let data_dir = match (&self.data_dir, &self.config) {
            (Some(dir), _) => dir.clone(),
            (None, Some(file)) => configured_data_dir(file)?,
            (None, None) => format!("{name}.etcd").into(),
        };
        Ok(NewMember {
            data_dir,
            name: name.to_owned(),
            peer_url: peer_url.unwrap_or_else(|| PEER_URL_DEFAULT.to_owned()),
            initial_cluster: self.initial_cluster.clone(),
            initial_cluster_token: self.initial_cluster_token.clone(),
        })
    }

    fn restore_backup(
        &self,
        input: Input,
        target: &NewMember,
        description: &mut BackupDescription,
    ) -> anyhow::Result<RestoreReport> {
        if self.skip_hash_check || (self.mark_compacted && self.bump_revision == 0) {
            return Err(invalid(
                "--skip-hash-check, and --mark-compacted without --bump-revision, apply only to etcd's files",
            ));
        }
        let progress = input.progress("restoring");
        let file = input.into_backup(Some(&progress)).with_context(|| self.from.display().to_string())?;
        let summary = BackupSummary::new(&file.backup, &file.description)?;
        *description = file.description;
        let bumped = restore_backup(file.backup, target, self.bump_revision)?;
        let dir = target.data_dir.display();
        let mut written =
            format!("wrote    the cluster's state at log index {} into {dir}\n", summary.log_index);
        written += &summary.to_text();
        if let Some(counters) = bumped {
            let all = [
                ("revision", counters.revision),
                ("v2 index", counters.tree_index),
                ("$all position", counters.position),
            ];
            let used: Vec<_> = all
                .iter()
                .filter(|(_, value)| *value > 0)
                .map(|(name, value)| format!("{name} {value}"))
                .collect();
            written += &format!("bumped   to {}\n", used.join(", "));
        }
        let revision = bumped.map(|counters| counters.revision);
        Ok(RestoreReport { backup: Some(summary), revision, written, ..RestoreReport::default() })
    }

    fn revision_options(&self) -> RevisionOptions {
        RevisionOptions {
            bump: self.bump_revision,
            mark_compacted: self.mark_compacted || self.bump_revision > 0,
        }
    }

    fn restore_snapshot(&self, input: Input, target: &NewMember) -> anyhow::Result<RestoreReport> {
        let _progress = Progress::spinner("restoring");
        // A snapshot is a database, which cannot be read in one pass.
        let mut copy = None;
        let path = if input.is_regular_file() {
            &self.from
        } else {
            let file = copy.insert(
                tempfile::NamedTempFile::new().context("cannot create a temporary file; check TMPDIR")?,
            );
            std::io::copy(&mut input.into_reader(), file)
                .context("cannot copy the snapshot to a temporary file")?;
            file.path()
        };
        let keys = etcd3::snapshot(path, !self.skip_hash_check).with_context(|| {
            format!("{} is neither a Quorate backup nor a valid etcd snapshot", self.from.display())
        })?;
        let notes = keys.notes.clone();
        Ok(RestoreReport::of_keys(restore(keys, target, self.revision_options())?, target, notes))
    }

    fn restore_etcd_dir(&self, target: &NewMember) -> anyhow::Result<RestoreReport> {
        let (from, wal_dir) = (&self.from, self.wal_dir.as_deref());
        if detect_contents(from)? == DataDirContents::Quorate && !from.join("member").is_dir() {
            return Err(invalid(format!(
                "{0} is the data directory of a Quorate member; start the member on it, or run 'quorate backup FILE \
                 --data-dir {0}' and restore that file",
                from.display()
            )));
        }
        let is_in_place = from.canonicalize().ok() == target.data_dir.canonicalize().ok();
        if !is_in_place {
            target.check()?;
        }
        let _progress = Progress::spinner("restoring");
        let keys = etcd3::open_data_dir(from, wal_dir)?;
        let notes = keys.notes.clone();
        let stats = match is_in_place {
            true => restore_in_place(keys, target, wal_dir, self.revision_options())?,
            false => restore(keys, target, self.revision_options())?,
        };
        Ok(RestoreReport::of_keys(stats, target, notes))
    }

    /// Returns whether the flags name `member`, or at least do not contradict it.
    fn is_this(&self, member: &BackedUpMember) -> bool {
        let has_url =
            |urls: &String| urls.split(',').any(|url| member.peer_urls.iter().any(|own| own == url));
        self.name.as_ref().is_none_or(|name| *name == member.name)
            && self.initial_advertise_peer_urls.as_ref().is_none_or(has_url)
    }

    /// Returns the members of the new cluster: the listed ones, or else the backed-up voters if this member was one
    /// of them, or else this member alone.
    fn new_members(&self, backed_up: &[BackedUpMember]) -> anyhow::Result<Vec<BackedUpMember>> {
        let mut listed = self.listed_members()?;
        for member in &mut listed {
            let former = backed_up.iter().find(|former| former.peer_urls == member.peer_urls);
            member.client_urls = former.map(|former| former.client_urls.clone()).unwrap_or_default();
        }
        if !listed.is_empty() {
            return Ok(listed);
        }
        let voters: Vec<_> = backed_up.iter().filter(|member| !member.is_learner).cloned().collect();
        if voters.iter().any(|member| self.is_this(member)) {
            return Ok(voters);
        }
        let urls = self.initial_advertise_peer_urls.as_deref().unwrap_or(PEER_URL_DEFAULT).split(',');
        let name = self.name.clone().unwrap_or_else(|| NAME_DEFAULT.to_owned());
        Ok(vec![BackedUpMember::new(name, urls.map(|url| url.trim().to_owned()).collect())])
    }

    fn add_instructions(
        &self,
        report: &mut RestoreReport,
        description: &BackupDescription,
    ) -> anyhow::Result<()> {
        let members = self.new_members(report.backup.as_ref().map_or(&[], |backup| &backup.members))?;
        let recorded = report.backup.as_ref().and_then(BackupSummary::known_mode);
        let mode =
            self.config.as_ref().map(|_| Mode::Start).or(self.mode).or(recorded).unwrap_or(Mode::Server);
        let cluster = RestoredCluster {
            mode,
            data_dir: &report.data_dir,
            members: &members,
            config_file: self.config.as_deref(),
            description,
        };
        let command = |member: &BackedUpMember| StartCommand {
            member: member.name.clone(),
            command: cluster.start_command(member),
        };
        report.start = members.iter().filter(|member| self.is_this(member)).map(command).collect();
        report.start.dedup_by(|a, b| a.command == b.command);
        let is_secure = members
            .iter()
            .flat_map(|member| member.peer_urls.iter().chain(&member.client_urls))
            .any(|url| url.starts_with("https"));
        let first = &members[0].name;
        let notes = [
            (members.len() > 1, "restore the same file with the same options for the other members, before any of them starts".to_owned()),
            (members.len() > 1 && cluster.others_join(), format!("start {first} first; the others join it")),
            (
                members.len() == 1 && mode != Mode::Start,
                "this starts a cluster of one. For several members, restore on each machine, and start them with settings that name each other".to_owned(),
            ),
            (
                mode != Mode::Start,
                format!(
                    "a backup records no settings: add {} that the members had, or use their usual command",
                    match mode {
                        Mode::Colonies if description.is_colonies_insecure => "the COLONIES_... variables and any other options",
                        Mode::Colonies => "the COLONIES_... variables, the TLS options and any others",
                        _ if is_secure => "the TLS options and any others",
                        _ => "any other options",
                    }
                ),
            ),
            (
                report.backup.is_some() && self.mode.is_none() && self.config.is_none() && recorded.is_none(),
                "any other server command can start on this directory too; --for prints its command".to_owned(),
            ),
        ];
        report.notes.extend(notes.into_iter().filter_map(|(applies, note)| applies.then_some(note)));
        Ok(())
    }
}

/// Returns the data directory that a configuration file of `quorate start` names.
fn configured_data_dir(file: &Path) -> anyhow::Result<PathBuf> {
    let mut sources = Sources::new(Config::default(), process::variables());
    sources.read_file(file);
    sources.read_variables();
    let config = sources.finish().map_err(|problems| invalid(problems.to_string()))?;
    config
        .data_dir
        .ok_or_else(|| invalid(format!("{} names no data directory; add --data-dir", file.display())))
}

impl RestoreReport {
    fn of_keys(stats: RestoreStats, target: &NewMember, notes: Vec<String>) -> Self {
        let RestoreStats { changes, leases, revision, compacted, users, roles, auth_enabled } = stats;
        let mut written = format!(
            "wrote    {changes} key changes and {leases} leases into {}; it is at revision {revision}, compacted at {compacted}\n",
            target.data_dir.display()
        );
        if users + roles > 0 {
            let state = if auth_enabled { "enabled" } else { "disabled" };
            written += &format!("         and {users} users and {roles} roles; authentication is {state}\n");
        }
        Self { revision: Some(revision), notes, written, ..Self::default() }
    }

    fn to_text(&self) -> String {
        let mut text = self.written.clone();
        text.extend(self.notes.iter().map(|note| format!("note     {note}\n")));
        if let [StartCommand { command, .. }] = &self.start[..] {
            return text + &format!("start it {command}\n");
        }
        text += "start it with the command of the member that this directory is for:\n";
        text.extend(
            self.start.iter().map(|StartCommand { member, command }| format!("  # {member}\n  {command}\n")),
        );
        text
    }
}
