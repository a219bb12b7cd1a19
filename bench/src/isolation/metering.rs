//! Measures what the work budget and the undo log add to a put.

use std::time::Duration;

use bytes::Bytes;
use quorate::{Config, Server};
use quorate_hostile::{process_cpu_time, thread_cpu_time};
use quorate_ids::LogIndex;
use quorate_models::keys::{self, Keys, Put};
use quorate_models::{ApplyCursor, ChangeFeeds, Command, EntryTimestamps, Models};
use quorate_store::Store;

const SHARE_AIM_PERCENT: f64 = 5.0;
const KEYS: usize = 20_000;
const VALUE: &[u8] = &[b'v'; 256];
/// The two variants alternate, and the fastest round of each counts.
const ROUNDS: usize = 15;
const CLIENTS: usize = 64;

fn key(number: usize) -> String {
    format!("key/{:08}", number * 7919 % KEYS)
}

/// Returns the CPU time for applying `commands` to an empty store. Without metering, the model is called
/// directly, so no step is open and the tables neither count nor record anything.
fn time_to_apply(commands: &[Command], is_metered: bool) -> Duration {
    let store = Store::in_memory();
    let mut tables = store.write();
    let (mut models, mut keys) = (Models::open(&tables, ChangeFeeds::new(0)), Keys::open(&tables));
    let started = thread_cpu_time();
    for (index, command) in (1..).map(LogIndex).zip(commands) {
        let (timestamps, mut cursor) =
            (EntryTimestamps { index, ..EntryTimestamps::default() }, ApplyCursor::default());
        tables.begin_command(index);
        match command {
            Command::Keys(put) if !is_metered => drop(keys.apply(&mut tables, put, &timestamps, &mut cursor)),
            _ => drop(models.apply(&mut tables, command, &timestamps, &mut cursor)),
        }
    }
    thread_cpu_time() - started
}

/// Returns the CPU time of a put on an in-memory member, including its in-process client.
async fn whole_put_time(puts: usize) -> anyhow::Result<Duration> {
    let loopback = ["http://127.0.0.1:0"];
    let server = Server::start(
        Config::new("bench").memory_only().listen_client_urls(loopback).listen_peer_urls(loopback),
    )?;
    server.ready().await?;
    let (started, client, mut clients) = (process_cpu_time(), server.client(), tokio::task::JoinSet::new());
    for first in 0..CLIENTS {
        let client = client.clone();
        clients.spawn(async move {
            for number in (first..puts).step_by(CLIENTS) {
                client.put(key(number), Bytes::from_static(VALUE)).await?;
            }
            anyhow::Ok(())
        });
    }
    clients.join_all().await.into_iter().collect::<anyhow::Result<()>>()?;
    let cpu = process_cpu_time() - started;
    drop(client);
    server.shutdown().await;
    Ok(cpu / u32::try_from(puts)?)
}

/// Prints the cost of metering. The member serves `served_puts` puts.
pub(super) fn run(served_puts: usize) -> anyhow::Result<()> {
    let put = |number| Command::Keys(keys::Command::Put(Put::new(key(number).into(), VALUE.into(), 0)));
    let commands: Vec<Command> = (0..2 * KEYS).map(put).collect();
    let (mut plain, mut metered) = (Duration::MAX, Duration::MAX);
    for _ in 0..ROUNDS {
        plain = plain.min(time_to_apply(&commands, false));
        metered = metered.min(time_to_apply(&commands, true));
    }
    let [plain, metered] = [plain, metered].map(|time| time.as_nanos() as f64 / commands.len() as f64);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let whole = runtime.block_on(whole_put_time(served_puts))?.as_nanos() as f64;
    let added = metered - plain;
    println!("Applying a put takes {plain:.0} ns without metering and {metered:.0} ns with it.");
    println!(
        "Metering adds {:.1} % to that, and is {:.1} % of the {whole:.0} ns that a put takes on an in-memory \
         member with an in-process client. The aim for the latter is {SHARE_AIM_PERCENT} %.",
        100.0 * added / plain,
        100.0 * added / whole
    );
    Ok(())
}
