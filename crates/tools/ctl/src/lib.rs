//! `quorate ctl`: a command-line client for keys, leases, locks, membership and maintenance.
//!
//! Command names, options and the `--output simple` format match etcdctl wherever it has an equivalent, so
//! that existing scripts continue to work.
//!
//! Invariant: a command that does not support the requested output format fails before it has any effect.

#![forbid(unsafe_code)]

mod concurrency;
mod endpoint;
mod fields;
mod json;
mod keys;
mod lease;
mod locks;
mod maintenance;
mod member;
mod printer;
mod snapshot;
mod txn;
mod users;
mod watch;

use std::process::ExitCode;

use clap::{Parser, Subcommand};

pub use endpoint::{format_bytes, query_concurrently};
pub use printer::{OutputArgs, OutputFormat, Printer};
use quorate_command::command_line::{is_broken_pipe, parse_and_run, report_error};
pub use quorate_command::connection::{ConnectionArgs, ConnectionSettings, environment};
use quorate_command::print::write;
use quorate_command::process;
use quorate_command::version::ETCD_VERSION;

/// Read and write keys, hold leases and locks, and manage the members of a cluster.
///
/// This command uses the etcd v3 API, and works with Quorate and any other server that implements it.
#[derive(Debug, Parser)]
#[command(name = "quorate-ctl", bin_name = "quorate ctl", disable_help_subcommand = true)]
#[command(
    after_help = "Options can also be set in the environment: QUORATE_ENDPOINTS or ETCDCTL_ENDPOINTS and so on, \
         QUORATE_OUTPUT or ETCDCTL_WRITE_OUT. A flag takes precedence over QUORATE_..., which takes \
         precedence over ETCDCTL_.... 'quorate context' saves the connection options under a name."
)]
pub struct CtlArgs {
    #[command(flatten)]
    connection: ConnectionArgs,
    #[command(flatten)]
    output_args: OutputArgs,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Read a key or a range of keys.
    Get(keys::GetArgs),
    /// Write a key.
    Put(keys::PutArgs),
    /// Delete a key or a range of keys.
    Del(keys::DelArgs),
    /// Execute a transaction read from standard input.
    Txn(txn::TxnArgs),
    /// Watch a key or a range of keys, and print changes as they happen.
    Watch(watch::WatchArgs),
    /// Compact the history before a revision.
    #[command(visible_alias = "compact")]
    Compaction(keys::CompactionArgs),
    /// Grant, renew, inspect and revoke leases.
    #[command(subcommand)]
    Lease(lease::LeaseCommand),
    /// Hold a lock while a command runs or until interrupted; also list or forcibly release locks.
    Lock(concurrency::LockArgs),
    /// Campaign in an election and lead until interrupted, or observe the leader.
    Elect(concurrency::ElectArgs),
    /// List and change the members of the cluster.
    #[command(subcommand)]
    Member(member::MemberCommand),
    /// Transfer leadership to another member.
    MoveLeader(member::MoveLeaderArgs),
    /// Check the status and health of endpoints.
    #[command(subcommand)]
    Endpoint(endpoint::EndpointCommand),
    /// List and disarm alarms.
    #[command(subcommand)]
    Alarm(maintenance::AlarmCommand),
    /// Save all keys to a snapshot file, or inspect such a file.
    #[command(subcommand)]
    Snapshot(snapshot::SnapshotCommand),
    /// Enable or disable authentication.
    #[command(subcommand)]
    Auth(users::AuthCommand),
    /// Manage users, their passwords and their roles.
    #[command(subcommand)]
    User(users::UserCommand),
    /// Manage roles and their permissions.
    #[command(subcommand)]
    Role(users::RoleCommand),
    /// Erase compacted values from the disks of the members.
    Defrag(maintenance::DefragArgs),
    /// Print the emulated etcdctl and API versions, and the Quorate version.
    Version,
}

impl Command {
    /// Returns whether the command supports `--output table`.
    fn supports_table(&self) -> bool {
        match self {
            Self::Get(_) | Self::Endpoint(_) | Self::Snapshot(snapshot::SnapshotCommand::Status { .. }) => {
                true
            }
            Self::Member(member::MemberCommand::List) | Self::Lease(lease::LeaseCommand::List) => true,
            Self::Alarm(maintenance::AlarmCommand::List) => true,
            Self::Lock(command) => command.supports_table(),
            _ => false,
        }
    }

    /// Returns whether the command supports `--output fields`, which it does wherever etcdctl does.
    fn supports_fields(&self) -> bool {
        match self {
            Self::Get(_) | Self::Put(_) | Self::Del(_) | Self::Txn(_) | Self::Watch(_) => true,
            Self::Compaction(_) | Self::Lease(_) | Self::Endpoint(_) | Self::Alarm(_) | Self::Role(_) => true,
            Self::Member(member::MemberCommand::List) => true,
            Self::User(user) => {
                !matches!(user, users::UserCommand::Get { detail: false, .. } | users::UserCommand::List)
            }
            _ => false,
        }
    }
}

/// Runs the command.
pub fn main(arguments: &[String]) -> ExitCode {
    parse_and_run("quorate ctl", arguments, |ctl: CtlArgs| {
        let as_json = ctl.output_args.json;
        run(ctl).or_else(|error| {
            if is_broken_pipe(&error) {
                return Ok(ExitCode::SUCCESS);
            }
            // Scripts written for etcdctl expect status 1, whatever the error's code.
            report_error(&error, as_json);
            Ok(ExitCode::FAILURE)
        })
    })
}

/// Returns etcdctl's version lines, which scripts parse, followed by the Quorate version.
fn version() -> String {
    let api = ETCD_VERSION.rsplit_once('.').map_or(ETCD_VERSION, |(api, _)| api);
    format!(
        "etcdctl version: {ETCD_VERSION}\nAPI version: {api}\n{}\n",
        quorate_command::version::quorate_line()
    )
}

fn run(ctl: CtlArgs) -> anyhow::Result<ExitCode> {
    let CtlArgs { connection, output_args, command } = ctl;
    if matches!(command, Command::Version) {
        write(version().as_bytes())?;
        return Ok(ExitCode::SUCCESS);
    }
    let settings = connection.resolve(&environment)?;
    let out = output_args.printer(&environment, OutputFormat::Simple)?;
    if out.output() == OutputFormat::Table && !command.supports_table() {
        anyhow::bail!("this command does not support table output; use --output simple or --output json");
    }
    if out.output() == OutputFormat::Fields && !command.supports_fields() {
        anyhow::bail!("this command does not support fields output; use --output simple or --output json");
    }
    process::runtime()?.block_on(async {
        let is_health_check = matches!(command, Command::Endpoint(endpoint::EndpointCommand::Health(_)));
        match execute(command, &settings, out).await {
            Err(error) if is_health_check => {
                let diagnoses =
                    query_concurrently(&settings.endpoints, |endpoint| settings.diagnose(endpoint));
                Err(match diagnoses.await.into_iter().flatten().next() {
                    Some(cause) => anyhow::Error::from(cause).context(error.to_string()),
                    None => with_cause(error, &settings).await,
                })
            }
            Err(error) => Err(with_cause(error, &settings).await),
            succeeded => succeeded,
        }
    })
}

/// Replaces an error of the client by its explanation, if there is one.
async fn with_cause(error: anyhow::Error, settings: &ConnectionSettings) -> anyhow::Error {
    let Some(cause) = error.downcast_ref::<quorate::client::Error>() else { return error };
    let Some(explained) = settings.explain(cause).await else { return error };
    let contexts = error.chain().take_while(|context| !context.is::<quorate::client::Error>());
    let contexts: Vec<String> = contexts.map(ToString::to_string).collect();
    contexts.into_iter().rev().fold(explained.into(), anyhow::Error::context)
}

async fn execute(
    command: Command,
    settings: &ConnectionSettings,
    mut out: Printer,
) -> anyhow::Result<ExitCode> {
    let client = settings.client()?;
    let result = match command {
        Command::Get(get) => get.run(&client, &mut out).await,
        Command::Put(put) => put.run(&client, &mut out).await,
        Command::Del(del) => del.run(&client, &mut out).await,
        Command::Txn(txn) => txn.run(&client, &mut out).await,
        Command::Watch(watch) => watch.run(&client, &mut out).await,
        Command::Compaction(compaction) => compaction.run(&client, &mut out).await,
        Command::Lease(lease) => lease.run(&client, &mut out).await,
        Command::Lock(lock) => return lock.run(&client, &mut out).await,
        Command::Elect(elect) => return elect.run(&client, &mut out).await,
        Command::Member(member) => member.run(&client, &mut out).await,
        Command::MoveLeader(move_leader) => move_leader.run(&client, &mut out).await,
        Command::Endpoint(endpoint) => endpoint.run(&client, &mut out).await,
        Command::Alarm(alarm) => alarm.run(&client, &mut out).await,
        Command::Snapshot(snapshot) => snapshot.run(&client, &mut out).await,
        Command::Auth(auth) => auth.run(&client, &mut out).await,
        Command::User(user) => user.run(&client, &mut out).await,
        Command::Role(role) => role.run(&client, &mut out).await,
        Command::Defrag(defrag) => defrag.run(&client, &mut out).await,
        Command::Version => Ok(()),
    };
    result.map(|()| ExitCode::SUCCESS)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;
    use quorate_command::command_line::parse_with_go_booleans;

    use super::*;

    #[test]
    fn clap_definition_is_valid() {
        CtlArgs::command().debug_assert();
    }

    fn read(line: &str) -> Result<CtlArgs, clap::Error> {
        parse_with_go_booleans(line.split(' ').collect())
    }

    #[test]
    fn boolean_flags_accept_explicit_values() {
        let parsed = |line| format!("{:?}", read(line).expect(line));
        assert_eq!(parsed("ctl get k --prefix=true --keys-only=false"), parsed("ctl get k --prefix"));
        assert!(parsed("ctl put k -- --prev-kv=true").contains("--prev-kv=true"));
        assert!(read("ctl get k --prefix=perhaps").is_err());
    }

    #[test]
    fn etcdctl_command_lines_are_accepted() {
        for line in [
            "ctl --endpoints=a:1,b:1 get k",
            "ctl get k --endpoints a:1 --prefix -w json",
            "ctl get k z --order=descend --sort-by=MODIFY --limit 3 --consistency=s",
            "ctl put k -- -v",
            "ctl put k v --lease=1a2b --prev-kv",
            "ctl del k --from-key",
            "ctl watch k --rev 3 --prefix -- sh -c true",
            "ctl lease keep-alive 1a2b --once",
            "ctl lease timetolive 1a2b --keys",
            "ctl lock l --ttl 5 sh -c true",
            "ctl lock l ls -la",
            "ctl lock ls",
            "ctl lock ls net/ -w table",
            "ctl lock unlock l --lease 1a2b",
            "ctl elect e -l",
            "ctl member add n --peer-urls=http://h:1,http://h:2 --learner",
            "ctl endpoint status --cluster --write-out=table",
            "ctl compaction 7 --physical",
            "ctl move-leader 8211f1d0f64f3269",
            "ctl alarm disarm",
            "ctl version",
            "ctl get k --count-only --write-out=fields",
            "ctl user get u --detail",
            "ctl snapshot save f.db",
            "ctl snapshot status f.db -w table",
            "ctl --user root:pw auth enable",
            "ctl user add u:pw --user root --password x",
            "ctl user add u --interactive=false",
            "ctl get k --min-mod-rev 3 --max-create-rev 9",
            "ctl user grant-role u r",
            "ctl role grant-permission r readwrite k/ --prefix",
            "ctl role revoke-permission r a b",
        ] {
            assert!(read(line).is_ok(), "{line}: {}", read(line).expect_err("parsing failed"));
        }
        for line in [
            "ctl get k --prefix --from-key",
            "ctl get k z --prefix",
            "ctl put k v --lease zz",
            "ctl fly",
            "ctl lock",
        ] {
            assert_eq!(read(line).expect_err(line).exit_code(), 2, "{line}");
        }
    }
}
