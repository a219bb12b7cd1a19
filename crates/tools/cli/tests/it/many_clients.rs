//! Tests of a member at its limits: thousands of clients, exhausted file descriptors, and sustained large
//! writes.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::TcpStream;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use quorate::Client;
use quorate::client::WatchOptions;
use quorate_interop::{Cluster, Member, MemberPlacement, free_port, http_get, wait_until};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::{binary, scratch};

/// The HTTP/2 client preface followed by an empty SETTINGS frame.
const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
const SETTINGS_FRAME_TYPE: u8 = 4;
const TIMEOUT: Duration = Duration::from_secs(60);

/// Opens an HTTP/2 connection that completes the handshake and stays idle. Returns `None` if the member
/// closes it.
fn open_idle(addr: &str) -> Option<TcpStream> {
    await_settings(send_preface(addr)?)
}

/// Opens a connection and sends the HTTP/2 preface.
fn send_preface(addr: &str) -> Option<TcpStream> {
    let mut stream = TcpStream::connect(addr).expect("the port accepts connections");
    stream.set_read_timeout(Some(TIMEOUT)).expect("set the read timeout");
    stream.write_all(HTTP2_PREFACE).ok()?;
    Some(stream)
}

/// Waits for the member's SETTINGS frame. Returns `None` if the member closes the connection.
fn await_settings(mut stream: TcpStream) -> Option<TcpStream> {
    let mut head = [0; 9];
    match stream.read_exact(&mut head) {
        Ok(()) => assert_eq!(head[3], SETTINGS_FRAME_TYPE, "{head:?}"),
        Err(error) => {
            assert_ne!(
                error.kind(),
                ErrorKind::WouldBlock,
                "the member neither responded nor closed the connection"
            );
            return None;
        }
    }
    Some(stream)
}

fn is_open(stream: &TcpStream) -> bool {
    stream.set_nonblocking(true).expect("make the socket non-blocking");
    match stream.peek(&mut [0; 1]) {
        Ok(bytes) => bytes > 0,
        Err(error) => error.kind() == ErrorKind::WouldBlock,
    }
}

fn is_healthy(member: &Member) -> bool {
    matches!(http_get(&member.client, "/health"), Ok((200, _)))
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("create a runtime")
}

fn client(member: &Member) -> Client {
    Client::builder([format!("http://{}", member.client)])
        .request_timeout(TIMEOUT)
        .build()
        .expect("create a client")
}

/// Returns the number of open file descriptors of the member's process.
fn open_files(member: &Member) -> usize {
    let pid = member.pid().expect("the member is running");
    std::fs::read_dir(format!("/proc/{pid}/fd")).expect("the process exists").count()
}

#[test]
fn low_open_file_limit_restricts_clients_but_not_peers_or_storage() {
    const OPEN_FILES_MAX: usize = 160;
    let (_guard, dir) = scratch();
    let limited = ["sh", "-c", &format!("ulimit -n {OPEN_FILES_MAX}; exec \"$0\" \"$@\"")].map(str::to_owned);
    let placements: Vec<MemberPlacement> = (0..3)
        .map(|number| {
            let placement = MemberPlacement::on_free_ports(dir.join(format!("data{number}")));
            MemberPlacement { launcher: limited.to_vec(), ..placement }
        })
        .collect();
    let mut cluster = Cluster::configure_at(binary(), &dir, &placements, &[]).expect("plan the cluster");
    cluster.start_all().expect("the three members start");
    let runtime = runtime();
    let (existing_client, other) = (client(&cluster.members[0]), client(&cluster.members[1]));
    let mut watch = runtime
        .block_on(async {
            existing_client.put("earlier", "1").await?;
            existing_client.watch("through another", WatchOptions::new()).await
        })
        .expect("the put and the watch succeed");

    let full = &cluster.members[0];
    let connections: Vec<TcpStream> = (0..OPEN_FILES_MAX).filter_map(|_| open_idle(&full.client)).collect();
    assert!(!connections.is_empty() && connections.len() <= OPEN_FILES_MAX / 2, "{}", connections.len());
    assert!(!is_healthy(full), "an additional connection is closed");
    assert!(full.read_log().contains("the connection limit is reached"), "{}", full.read_log());

    runtime
        .block_on(async {
            other.put("through another", "2").await?;
            watch.next().await.expect("the watch continues")?;
            existing_client.put("through the full one", "3").await
        })
        .expect("existing clients are still served");

    // Restart one member and kill another. The member at its limit is then needed for a quorum, and must
    // connect to the restarted one.
    cluster.members[2].kill();
    cluster.members[2].start().expect("the process starts");
    cluster.members[2].wait_ready().expect("the member becomes ready");
    cluster.members[2].wait_healthy().expect("the member becomes healthy");
    cluster.members[1].kill();
    wait_until("the member at its limit commits a write with the restarted member", || {
        runtime.block_on(existing_client.put("of two", "4")).is_ok()
    })
    .expect("a quorum is available");
    assert!(connections.iter().all(is_open), "accepted connections stay open");

    drop(connections);
    wait_until("new clients are served again", || is_healthy(&cluster.members[0]))
        .expect("the member recovers");
    cluster.members[1].start().expect("the process starts");
    cluster.members[1].wait_ready().expect("the member becomes ready");
    cluster.terminate().expect("shutdown is clean");
}

#[test]
fn too_low_open_file_limit_fails_startup_with_the_reason() {
    let (_guard, dir) = scratch();
    let (client, peer) =
        (format!("http://127.0.0.1:{}", free_port()), format!("http://127.0.0.1:{}", free_port()));
    let data_dir = dir.join("data");
    let output = Command::new("sh")
        .args(["-c", "ulimit -n 16; exec \"$0\" \"$@\""])
        .arg(binary())
        .args(["server", "--name", "m1", "--data-dir", data_dir.to_str().expect("the path is valid UTF-8")])
        .args(["--listen-client-urls", &client, "--advertise-client-urls", &client])
        .args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer])
        .args(["--initial-cluster", &format!("m1={peer}")])
        .output()
        .expect("the command runs");
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(stderr.contains("the member is stopping") && stderr.contains("Too many open files"), "{stderr}");
}

/// Raises this process's open file limit to the hard limit, and returns it.
fn raise_open_files() -> u64 {
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit { current: limit.maximum, maximum: limit.maximum };
    setrlimit(Resource::Nofile, raised).expect("raise the limit to the hard limit");
    limit.maximum.unwrap_or(u64::MAX)
}

#[test]
fn thousands_of_idle_connections_and_watches_are_served_and_released() {
    const THREADS: usize = 8;
    const WATCHES: usize = 1500;
    /// The member's memory budget per connection or watch.
    const KIB_EACH_MAX: u64 = 48;
    // A host with a lower open file limit gets fewer connections, but still hundreds.
    let connections_max = usize::try_from(raise_open_files() / 4).unwrap_or(usize::MAX).min(5000);
    let (_guard, dir) = scratch();
    let mut cluster = Cluster::start(binary(), &dir, 1).expect("the member starts");
    let runtime = runtime();
    let client = client(&cluster.members[0]);
    runtime.block_on(client.put("key", "0")).expect("the put succeeds");
    let files_before = open_files(&cluster.members[0]);
    let memory_before = cluster.members[0].process().memory_kib().expect("read the memory usage");

    let addr = cluster.members[0].client.clone();
    // Each thread opens all its connections before reading any response, which exceeds the port's listen
    // backlog.
    let burst = || {
        let opened: Option<Vec<_>> = (0..connections_max / THREADS).map(|_| send_preface(&addr)).collect();
        opened?.into_iter().map(await_settings).collect::<Option<Vec<_>>>()
    };
    let connections: Vec<TcpStream> = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..THREADS).map(|_| scope.spawn(burst)).collect();
        let per_thread = threads.into_iter().map(|thread| thread.join().expect("the thread does not panic"));
        per_thread
            .collect::<Option<Vec<_>>>()
            .expect("no connection is closed")
            .into_iter()
            .flatten()
            .collect()
    });
    let mut watches = runtime.block_on(async {
        let mut watches = Vec::new();
        for number in 0..WATCHES {
            watches.push(
                client
                    .watch(format!("watched/{number}"), WatchOptions::new())
                    .await
                    .expect("the watch is created"),
            );
        }
        watches
    });
    runtime.block_on(async {
        for number in (0..WATCHES).step_by(97) {
            let key = format!("watched/{number}");
            client.put(&key, "1").await.expect("the put succeeds");
            let response =
                watches[number].next().await.expect("the watch continues").expect("an event arrives");
            assert_eq!(
                response.events.iter().map(|event| &event.kv.key[..]).collect::<Vec<_>>(),
                [key.as_bytes()]
            );
        }
    });
    let memory = cluster.members[0].process().memory_kib().expect("read the memory usage");
    let limit = memory_before + (connections.len() + WATCHES) as u64 * KIB_EACH_MAX;
    assert!(
        memory <= limit,
        "memory grew from {memory_before} KiB to {memory} KiB with {} connections",
        connections.len()
    );
    assert!(connections.iter().all(is_open), "all connections are still open");

    drop((connections, watches));
    wait_until("the file descriptors are released", || open_files(&cluster.members[0]) <= files_before + 8)
        .expect("nothing stays open");
    runtime.block_on(client.put("key", "2")).expect("the put succeeds");
    cluster.terminate().expect("shutdown is clean");
}

#[test]
fn sustained_large_writes_neither_starve_small_ones_nor_exhaust_memory() {
    const WRITERS: usize = 4;
    const WRITES_EACH: usize = 80;
    const VALUE_BYTES: usize = 512 << 10;
    /// The maximum volume of large writes that may complete during one small write and read.
    const LARGE_BYTES_BETWEEN_MAX: u64 = 64 << 20;
    /// The allowed memory growth: two memtables, the retained log, requests in flight, and caches.
    const MEMORY_KIB_MAX: u64 = 192 << 10;
    let (_guard, dir) = scratch();
    let mut cluster = Cluster::start(binary(), &dir, 1).expect("the member starts");
    let member = &mut cluster.members[0];
    let memory_before = member.process().memory_kib().expect("read the memory usage");
    let checkpoints = |member: &Member| {
        member.metric("etcd_disk_backend_commit_duration_seconds_count").expect("the metric exists")
    };
    let checkpoints_before = checkpoints(member);

    let written = AtomicU64::new(0);
    let is_finished = AtomicBool::new(false);
    let (mut max_bytes_between, mut peak_memory, mut rounds) = (0, 0, 0u64);
    std::thread::scope(|scope| {
        let writers: Vec<_> = (0..WRITERS)
            .map(|writer| {
                let (client, written) = (client(member), &written);
                scope.spawn(move || {
                    let value = vec![b'x'; VALUE_BYTES];
                    runtime().block_on(async {
                        for number in 0..WRITES_EACH {
                            let key = format!("large/{writer}/{}", number % 8);
                            // An overloaded member applies backpressure, so retry.
                            while let Err(error) = client.put(&key, &value).await {
                                assert!(error.to_string().contains("too many requests"), "{error}");
                                tokio::time::sleep(Duration::from_millis(20)).await;
                            }
                            written.fetch_add(VALUE_BYTES as u64, Ordering::Relaxed);
                        }
                    });
                })
            })
            .collect();
        let is_finished = &is_finished;
        scope.spawn(move || {
            let ended: Vec<_> = writers.into_iter().map(std::thread::ScopedJoinHandle::join).collect();
            is_finished.store(true, Ordering::Release);
            assert!(ended.iter().all(Result::is_ok), "a writer failed");
        });
        let (client, runtime) = (client(member), runtime());
        while !is_finished.load(Ordering::Acquire) {
            let before = written.load(Ordering::Relaxed);
            let value = rounds.to_string();
            let read = runtime.block_on(async {
                while let Err(error) = client.put("small", &value).await {
                    assert!(error.to_string().contains("too many requests"), "{error}");
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
                client.get("small").await.expect("reads continue")
            });
            assert_eq!(read.expect("the key exists").value, value.as_bytes());
            max_bytes_between = max_bytes_between.max(written.load(Ordering::Relaxed) - before);
            peak_memory = peak_memory.max(member.process().memory_kib().expect("read the memory usage"));
            rounds += 1;
        }
    });
    let checkpoint_count = checkpoints(member) - checkpoints_before;
    eprintln!(
        "{rounds} small writes and reads, {checkpoint_count} checkpoints, at most {max_bytes_between} \
         bytes between two, memory grew from {memory_before} KiB to {peak_memory} KiB"
    );
    assert!(checkpoint_count >= 3.0, "too few checkpoints during the test: {checkpoint_count}");
    assert!(
        max_bytes_between <= LARGE_BYTES_BETWEEN_MAX,
        "{max_bytes_between} bytes while one small write waited"
    );
    assert!(
        peak_memory <= memory_before + MEMORY_KIB_MAX,
        "memory grew from {memory_before} KiB to {peak_memory} KiB"
    );
    cluster.terminate().expect("shutdown is clean");
}
