//! Tests a member whose wall clock jumps: leases and TTLs must expire neither early nor late, and the cluster
//! must stay available.
//!
//! Each member preloads a small library that shifts only its wall clock, by the number of seconds stored in a
//! file. The library is built with the C compiler that the rest of the build needs anyway.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use quorate::Client;
use quorate::client::PutOptions;
use quorate_interop::{Cluster, http_get, http_send};

use super::{binary, scratch};

const CLOCK_LIBRARY_SOURCE: &str = r#"
#include <fcntl.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static volatile long *ahead = MAP_FAILED;

__attribute__((constructor)) static void begin(void) {
    int file = open(getenv("SECONDS_AHEAD"), O_RDONLY);
    ahead = mmap(NULL, sizeof *ahead, PROT_READ, MAP_SHARED, file, 0);
}

int clock_gettime(clockid_t clock, struct timespec *now) {
    long failed = syscall(SYS_clock_gettime, clock, now);
    if (!failed && clock == CLOCK_REALTIME && ahead != MAP_FAILED) now->tv_sec += *ahead;
    return failed;
}
"#;
const HOUR_SECS: i64 = 3600;
const TTL: Duration = Duration::from_secs(6);
const TIMEOUT: Duration = Duration::from_secs(60);

/// An adjustable wall clock for one member.
struct WallClock {
    file: PathBuf,
    variables: [(String, String); 2],
}

impl WallClock {
    fn new(library: &Path, file: PathBuf) -> Self {
        let variables = [("LD_PRELOAD", library), ("SECONDS_AHEAD", &file)]
            .map(|(name, path)| (name.to_owned(), path.display().to_string()));
        let clock = Self { file, variables };
        std::fs::write(&clock.file, 0_i64.to_ne_bytes()).expect("the file can be written");
        clock
    }

    /// Sets the clock `seconds` ahead of the host's clock.
    fn set(&self, seconds: i64) {
        // Overwrite in place, so that processes that have mapped the file see the change immediately.
        let mut file =
            std::fs::OpenOptions::new().write(true).open(&self.file).expect("the clock file exists");
        std::io::Write::write_all(&mut file, &seconds.to_ne_bytes()).expect("the file can be written");
        let observed = Command::new("date")
            .arg("+%s")
            .envs(self.variables.iter().cloned())
            .output()
            .expect("date is installed");
        let observed: i64 =
            String::from_utf8_lossy(&observed.stdout).trim().parse().expect("date prints a number");
        let actual =
            std::time::SystemTime::UNIX_EPOCH.elapsed().expect("the clock is after 1970").as_secs() as i64;
        assert!(
            (observed - actual - seconds).abs() < HOUR_SECS / 2,
            "a child process sees the time {observed}, but the real time is {actual}"
        );
    }
}

fn library(dir: &Path) -> PathBuf {
    let (source, library) = (dir.join("clock.c"), dir.join("clock.so"));
    std::fs::write(&source, CLOCK_LIBRARY_SOURCE).expect("the file can be written");
    let compiled = Command::new("cc").args(["-shared", "-fPIC", "-o"]).args([&library, &source]).output();
    let compiled = compiled.expect("a C compiler is installed");
    assert!(compiled.status.success(), "{compiled:?}");
    library
}

/// Returns whether the leased v3 key and the v2 key with a TTL still exist.
async fn keys_exist(client: &Client, leader: &str) -> [bool; 2] {
    let leased = client.get("leased").await.expect("the read succeeds").is_some();
    let (status, body) = http_get(leader, "/v2/keys/timed?quorum=true").expect("a response arrives");
    assert!(status == 200 || status == 404, "{status} {body}");
    [leased, status == 200]
}

#[test]
fn ttls_are_unaffected_by_jumps_of_the_leaders_wall_clock() {
    let (_guard, dir) = scratch();
    let library = library(&dir);
    let mut cluster = Cluster::configure(binary(), &dir, 3, &["--enable-v2"]).expect("plan the cluster");
    let mut clocks = Vec::new();
    for member in &mut cluster.members {
        let clock = WallClock::new(&library, dir.join(format!("{}.clock", member.name)));
        member.environment.extend(clock.variables.iter().cloned());
        clocks.push(clock);
    }
    cluster.start_all().expect("the three members start");
    let leader_index = cluster.leader().expect("a leader is elected");
    let leader = cluster.members[leader_index].client.clone();
    let client = Client::builder([format!("http://{leader}")]).request_timeout(TIMEOUT).build();
    let client = client.expect("create a client");
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().expect("create a runtime");
    runtime.block_on(async {
        // Jump once in each direction: forward and back, then backward and back.
        for jump in [HOUR_SECS, -HOUR_SECS] {
            let started = Instant::now();
            let lease = client.lease_grant(TTL.as_secs() as i64).await.expect("the lease is granted").id;
            client.put_with("leased", "", PutOptions::new().lease(lease)).await.expect("the put succeeds");
            let form = format!("value=v&ttl={}", TTL.as_secs());
            let (status, body) =
                http_send(&leader, "PUT", "/v2/keys/timed", &form).expect("a response arrives");
            assert!(status == 200 || status == 201, "{status} {body}");
            let mut jumps = [(TTL / 6, jump), (TTL / 3, 0)].into_iter().peekable();
            let mut puts = 0;
            loop {
                if let Some((_, seconds)) = jumps.next_if(|(after, _)| started.elapsed() >= *after) {
                    clocks[leader_index].set(seconds);
                }
                client.put("counted", puts.to_string()).await.expect("the cluster stays available");
                puts += 1;
                let keys_exist = keys_exist(&client, &leader).await;
                let elapsed = started.elapsed();
                assert!(
                    elapsed >= TTL || keys_exist == [true; 2],
                    "{jump}: {keys_exist:?} after {elapsed:?}"
                );
                if keys_exist == [false; 2] {
                    break;
                }
                assert!(elapsed < TIMEOUT, "{jump}: {keys_exist:?} after {elapsed:?}");
            }
            assert!(jumps.peek().is_none(), "both jumps happened before the keys expired");
        }
    });
    cluster.terminate().expect("all members stop cleanly");
}
