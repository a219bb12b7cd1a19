//! Tests the threads that an embedded member uses in its host process.

use std::collections::BTreeMap;
use std::process::Command;

use quorate::client::WatchOptions;
use quorate::{Config, Server};
use quorate_interop::wait_until;

/// The environment variable that marks the child process that hosts the member.
const HOST_VAR: &str = "QUORATE_TEST_HOST";
const TEST_NAME: &str = "threads::member_uses_few_named_threads_and_joins_them_on_shutdown";
/// The thread limit, in addition to one thread per core.
const THREADS_MAX: usize = 12;

/// Returns the names of this process's threads, by thread ID.
fn threads() -> BTreeMap<String, String> {
    let tasks = std::fs::read_dir("/proc/self/task").expect("the process's threads can be listed").flatten();
    let named = tasks.filter_map(|task| {
        let name = std::fs::read_to_string(task.path().join("comm")).ok()?;
        Some((task.file_name().to_string_lossy().into_owned(), name.trim_end().to_owned()))
    });
    named.collect()
}

#[test]
fn member_uses_few_named_threads_and_joins_them_on_shutdown() {
    if std::env::var_os(HOST_VAR).is_none() {
        // Run in a separate process, because other tests run members in this one.
        let mut host = Command::new(std::env::current_exe().expect("the test binary's path is known"));
        let output = host
            .args(["--exact", TEST_NAME, "--nocapture"])
            .env(HOST_VAR, "1")
            .output()
            .expect("the child process runs");
        assert!(output.status.success(), "{output:?}");
        return;
    }
    let before = threads();
    let new_threads = || {
        let mut now = threads();
        now.retain(|id, _| !before.contains_key(id));
        now
    };
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime can be built");
    runtime.block_on(async {
        let config = Config::new("guest")
            .memory_only()
            .listen_client_urls(["http://127.0.0.1:0"])
            .listen_peer_urls(["http://127.0.0.1:0"]);
        let server = Server::start(config).expect("the member starts");
        server.ready().await.expect("the member becomes ready");
        let mut watches = Vec::new();
        for number in 0..50 {
            let client = server.client();
            watches.push(
                client.watch(format!("k/{number}"), WatchOptions::new()).await.expect("the watch is created"),
            );
            client.put(format!("k/{number}"), "v").await.expect("the put succeeds");
        }
        let running = new_threads();
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        assert!(running.len() <= THREADS_MAX + cores, "{running:?}");
        assert!(running.values().all(|name| name.starts_with("quorate-")), "{running:?}");
        server.shutdown().await;
    });
    wait_until("the member's threads have exited", || new_threads().is_empty())
        .expect("no thread outlives the shutdown");
}
