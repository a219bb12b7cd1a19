//! `quorate dump-log`: prints the log entries in the data directory of a stopped member.

use std::io::{BufWriter, Write};
use std::path::PathBuf;
use std::process::ExitCode;

use clap::Parser;
use quorate_command::command_line;
use quorate_member::StoppedMember;
use quorate_replica::EntrySummary;
use quorate_replica::opening::StoredLog;
use serde_json::json;

/// Print the log entries in the data directory of a stopped member.
///
/// For each entry it prints the index, the term, the time at which the leader proposed it, the model, the
/// kind of command and the size in bytes. The directory is not modified. The log holds the entries since
/// the last checkpoint, and often some earlier ones.
#[derive(Debug, Parser)]
#[command(name = "quorate-dump-log", bin_name = "quorate dump-log")]
pub struct DumpLogArgs {
    /// The member's data directory
    data_dir: PathBuf,
    /// The member's WAL directory, if it has a separate one
    #[arg(long, value_name = "DIR")]
    wal_dir: Option<PathBuf>,
    /// The index of the first entry to print
    #[arg(long, value_name = "INDEX")]
    from: Option<u64>,
    /// The index of the last entry to print
    #[arg(long, value_name = "INDEX")]
    to: Option<u64>,
    /// Also print the commands, INCLUDING keys, values, password hashes and other secrets
    #[arg(long)]
    decode: bool,
    /// Print one JSON object per entry, and no heading
    #[arg(long)]
    json: bool,
}

/// Runs the command.
pub fn main(arguments: &[String]) -> ExitCode {
    command_line::parse_and_run("quorate dump-log", arguments, |args: DumpLogArgs| run(&args))
}

fn run(args: &DumpLogArgs) -> anyhow::Result<ExitCode> {
    let log = StoppedMember::open(&args.data_dir, args.wal_dir.as_deref())?.log()?;
    let mut out = BufWriter::new(std::io::stdout().lock());
    if !args.json {
        write_heading(&mut out, &log)?;
    }
    let selected = args.from.unwrap_or(0)..=args.to.unwrap_or(u64::MAX);
    for entry in log.entries.iter().filter(|entry| selected.contains(&entry.index.0)) {
        let summary = EntrySummary::new(entry);
        let (index, term, bytes) = (entry.index.0, entry.term.0, entry.data.len());
        let (model, kind) = (summary.model(), summary.kind());
        let time = summary.wall_time.and_then(|time| jiff::Timestamp::from_nanosecond(time.0.into()).ok());
        let time = time.map(|time| format!("{time:.3}"));
        let command = args.decode.then(|| summary.command());
        if args.json {
            let mut line = json!({
                "index": index, "term": term, "time": time, "model": model, "kind": kind, "bytes": bytes,
                "committed": entry.index <= log.committed,
            });
            if let Some(command) = command {
                line["command"] = command.into();
            }
            writeln!(out, "{line}")?;
        } else {
            let time = time.as_deref().unwrap_or("-");
            writeln!(out, "{index:>10} {term:>6}  {time:<24}  {model:<8} {bytes:>8}  {kind}")?;
            if let Some(command) = command {
                writeln!(out, "{:19}{command}", "")?;
            }
        }
    }
    out.flush()?;
    Ok(ExitCode::SUCCESS)
}

fn write_heading(out: &mut impl Write, log: &StoredLog) -> std::io::Result<()> {
    let checkpoint = log.checkpoint.map_or_else(|| "unreadable".to_owned(), |index| index.to_string());
    writeln!(out, "member {} of cluster {}", log.identity.member, log.identity.cluster)?;
    writeln!(out, "checkpoint {checkpoint}, known to be committed {}, last {}\n", log.committed, log.last)?;
    writeln!(out, "{:>10} {:>6}  {:<24}  {:<8} {:>8}  KIND", "INDEX", "TERM", "TIME", "MODEL", "BYTES")
}
