//! Runs third-party clients against three real `quorate server` processes.
//!
//! Usage: `quorate-interop --binary quorate --dir scratch [--etcdctl PATH] [--etcd PATH] [--python PATH]
//! [--go PATH] [--other-go PATH]... [--jetcd DIR] [--etcdctl-distro PATH] [--aetcd PATH] [--gateway PATH]
//! [--colonies PATH] [--eventstore PATH] [--node DIR] [--rust PATH] [--h2spec PATH] [--only NAME] [--bulk N]
//! [--contention-minutes N] [--sizes 1,2,3]`.
//!
//! A scenario whose client is not given is reported as skipped. The last line of the output has the totals.
//! `--kubernetes DIR` runs only the Kubernetes scenario, `--postgresql DIR` only the Patroni scenario, and
//! `--colonies-go DIR [--colonies-rust PATH] [--s3 PATH] [--postgresql
//! DIR]` only the slow Colonies scenarios. See `chaos/mod.rs` for `quorate-interop chaos`.

#![forbid(unsafe_code)]

mod chaos;
mod scenarios;
mod storage;
mod tools;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use scenarios::{KUBERNETES, PATRONI, SCENARIOS};
use tools::Tools;

fn main() -> ExitCode {
    let mut arguments = std::env::args().skip(1).peekable();
    let is_chaos = arguments.next_if(|first| first == "chaos").is_some();
    let result = options(arguments)
        .and_then(|options| if is_chaos { chaos::run(&options.into_chaos_options()) } else { run(options) });
    match result {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("quorate-interop: {error:#}");
            ExitCode::from(2)
        }
    }
}

struct Options {
    tools: Tools,
    dir: PathBuf,
    only: Option<String>,
    seconds: u64,
    seed: Option<u64>,
    members: Option<usize>,
    network: String,
    secured: bool,
}

impl Options {
    fn into_chaos_options(self) -> chaos::Options {
        let Self { tools, dir, only: _, seconds, seed, members, network, secured } = self;
        chaos::Options { tools, dir, seconds, seed, members, network, secured }
    }
}

fn options(mut arguments: impl Iterator<Item = String>) -> anyhow::Result<Options> {
    const CHAOS_SECONDS: u64 = 60;
    let mut tools = Tools::default();
    let (mut dir, mut only) = (None, None);
    let (mut seconds, mut seed, mut members, mut network) = (CHAOS_SECONDS, None, None, "auto".to_owned());
    let mut secured = false;
    while let Some(flag) = arguments.next() {
        let value = arguments.next().ok_or_else(|| anyhow::anyhow!("{flag} requires a value"))?;
        match flag.as_str() {
            "--binary" => tools.binary = value.into(),
            "--dir" => dir = Some(PathBuf::from(value)),
            "--etcdctl" => tools.etcdctl = Some(value.into()),
            "--etcd" => tools.etcd = Some(value.into()),
            "--colonies-go" => tools.colonies_go = Some(value.into()),
            "--colonies-rust" => tools.colonies_rust = Some(value.into()),
            "--s3" => tools.s3 = Some(value.into()),
            "--colonies" => tools.colonies = Some(value.into()),
            "--eventstore" => tools.eventstore = Some(value.into()),
            "--python" => tools.python = Some(value.into()),
            "--go" => tools.go = Some(value.into()),
            "--other-go" => tools.other_go.push(value.into()),
            "--jetcd" => tools.jetcd = Some(value.into()),
            "--etcdctl-distro" => tools.etcdctl_distro = Some(value.into()),
            "--aetcd" => tools.aetcd = Some(value.into()),
            "--gateway" => tools.gateway = Some(value.into()),
            "--node" => tools.node = Some(value.into()),
            "--rust" => tools.rust = Some(value.into()),
            "--contention-minutes" => {
                tools.contention = Duration::try_from_secs_f64(value.parse::<f64>()? * 60.0)?;
            }
            "--sizes" => {
                let sizes = value.split(',').map(str::parse);
                tools.sizes = sizes.collect::<Result<_, _>>()?;
                anyhow::ensure!(
                    tools.sizes.iter().all(|size| *size > 0),
                    "--sizes: each cluster size must be at least 1"
                );
            }
            "--h2spec" => tools.h2spec = Some(value.into()),
            "--kubernetes" => tools.kubernetes = Some(value.into()),
            "--postgresql" => tools.postgresql = Some(value.into()),
            "--compare" => tools.compare = Some(value.into()),
            "--promtool" => tools.promtool = Some(value.into()),
            "--faketime" => tools.faketime = Some(value.into()),
            "--other-binary" => tools.other_binary = Some(value.into()),
            "--seconds" => seconds = value.parse()?,
            "--seed" => seed = Some(value.parse()?),
            "--members" => members = Some(value.parse()?),
            "--network" => network = value,
            "--access" => {
                anyhow::ensure!(matches!(&*value, "open" | "secured"), "--access must be open or secured");
                secured = value == "secured";
            }
            "--only" => only = Some(value),
            "--bulk" => tools.bulk_puts = value.parse()?,
            _ => anyhow::bail!("unknown flag {flag}"),
        }
    }
    let dir = dir.ok_or_else(|| anyhow::anyhow!("--dir is required"))?;
    anyhow::ensure!(tools.binary.is_file(), "--binary {} is not a file", tools.binary.display());
    if let Some(other) = &tools.other_binary {
        anyhow::ensure!(other.is_file(), "--other-binary {} is not a file", other.display());
    }
    Ok(Options { tools, dir, only, seconds, seed, members, network, secured })
}

fn run(options: Options) -> anyhow::Result<bool> {
    let Options { tools, dir, only, .. } = options;
    let (mut passed, mut failed, mut skipped) = (0, 0, 0);
    let scenarios = if tools.kubernetes.is_some() {
        &[KUBERNETES]
    } else if tools.colonies_go.is_some() {
        scenarios::colonies::SLOW
    } else if tools.postgresql.is_some() {
        &[PATRONI]
    } else {
        SCENARIOS
    };
    for scenario in scenarios {
        if only.as_ref().is_some_and(|only| !scenario.name.contains(only.as_str())) {
            continue;
        }
        if !(scenario.is_available)(&tools) {
            println!("skipped  {} (its client is not available)", scenario.name);
            skipped += 1;
            continue;
        }
        let scratch = dir.join(scenario.name.replace(' ', "-"));
        if scratch.exists() {
            std::fs::remove_dir_all(&scratch)?;
        }
        std::fs::create_dir_all(&scratch)?;
        let start = Instant::now();
        match (scenario.run)(&tools, &scratch) {
            Ok(()) => {
                println!("passed   {} ({:.1} s)", scenario.name, start.elapsed().as_secs_f64());
                passed += 1;
                // The scenarios write gigabytes in total. Only a failed scenario keeps its directory, for
                // debugging.
                if let Err(error) = std::fs::remove_dir_all(&scratch) {
                    println!("         cannot remove {}: {error}", scratch.display());
                }
            }
            Err(error) => {
                println!("FAILED   {} ({:.1} s): {error:#}", scenario.name, start.elapsed().as_secs_f64());
                println!("         logs: {}", scratch.display());
                failed += 1;
            }
        }
    }
    println!("{passed} passed, {failed} failed, {skipped} skipped");
    Ok(failed == 0 && passed + skipped > 0)
}
