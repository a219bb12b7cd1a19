//! A command that panics, on real threads and sockets.

use std::sync::Arc;

use quorate_replica::pipeline::containment::{FaultHook, Task};
use quorate_replica::{LogIndex, MembershipRejection};

use super::*;

const NAMES: [&str; 3] = ["a", "b", "c"];

/// A binary in which putting this key panics.
#[derive(Debug)]
struct PanicsOnKey(&'static str);

impl FaultHook for PanicsOnKey {
    fn on_task(&self, task: Task, entry: &[u8]) {
        assert!(task != Task::Command || !entry.ends_with(&put(self.0, "v")), "planted panic");
    }
}

struct Cluster {
    dir: tempfile::TempDir,
    ports: [(&'static str, u16); 3],
}

impl Cluster {
    fn new() -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory can be created");
        Self { dir, ports: NAMES.map(|name| (name, free_port())) }
    }

    fn start(&self, name: &str, poisoned_key: Option<&'static str>) -> RunningMember {
        let mut config = config(name, &self.ports, Some(self.dir.path()));
        config.reserve_bytes = 0;
        config.fault_hook = poisoned_key.map(|key| Arc::new(PanicsOnKey(key)) as Arc<dyn FaultHook>);
        start(config).expect("the member starts")
    }
}

async fn wait_for<T>(description: &str, mut poll: impl AsyncFnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + 3 * TIMEOUT;
    loop {
        if let Some(value) = poll().await {
            return value;
        }
        assert!(Instant::now() < deadline, "timed out waiting until {description}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

fn command_panics(handle: &MemberHandle) -> u64 {
    handle.metrics().panics_contained.with_label_values(&[Task::Command.name()]).get()
}

/// Sends the poisoned put until it has reached the log and panicked on this member.
async fn send_poison(handle: &MemberHandle) {
    wait_for("the command has panicked", async || {
        assert!(write(handle, "poison", "v").await.is_err(), "a command that panics must not succeed");
        (command_panics(handle) > 0).then_some(())
    })
    .await;
}

async fn wait_until_paused(handle: &MemberHandle) -> LogIndex {
    wait_for("apply is paused", async || Some(handle.status().paused?.index)).await
}

async fn check_poison(members: &[RunningMember], expected: Option<&str>) {
    for member in members {
        assert_eq!(read(&member.handle(), "poison").await.as_deref(), expected);
        assert_eq!(read(&member.handle(), "before").await.as_deref(), Some("v"));
    }
}

#[test]
fn entry_that_panics_everywhere_is_skipped_and_stays_skipped_with_a_fixed_binary() {
    let cluster = Cluster::new();
    run(async {
        let members = NAMES.map(|name| cluster.start(name, Some("poison")));
        write_with_retry(&members[0].handle(), "before", "v").await;
        check_poison(&members, None).await;
        send_poison(&members[0].handle()).await;
        check_poison(&members, None).await;
        drop(members);
        check_poison(&NAMES.map(|name| cluster.start(name, None)), None).await;
    });
}

#[test]
fn member_that_panics_alone_is_repaired_by_snapshot() {
    let cluster = Cluster::new();
    run(async {
        let members = NAMES.map(|name| cluster.start(name, (name == "a").then_some("poison")));
        let (faulty, healthy) = (members[0].handle(), members[1].handle());
        write_with_retry(&faulty, "before", "v").await;
        write_with_retry(&healthy, "poison", "v").await;
        check_poison(&members, Some("v")).await;
        assert!(command_panics(&faulty) > 0);
        write_with_retry(&faulty, "after", "v").await;
    });
}

#[test]
fn operator_skips_entry_while_a_member_is_down() {
    let cluster = Cluster::new();
    run(async {
        let members = NAMES.map(|name| cluster.start(name, Some("poison")));
        write_with_retry(&members[0].handle(), "before", "v").await;
        check_poison(&members, None).await;
        let [a, b, c] = members;
        c.stop();
        let handle = a.handle();
        send_poison(&handle).await;
        let index = wait_until_paused(&handle).await;
        assert_eq!(handle.metrics().apply_paused_index.get(), index.0.cast_signed());
        let paused = Err(RequestError::ApplyPaused { index });
        wait_for("reads fail", async || (handle.read_index().await == paused).then_some(())).await;
        wait_for("a checkpoint for a backup is durable", async || {
            handle.checkpoint().await.ok().filter(|durable| durable.next() == index)
        })
        .await;

        let refused = Err(RequestError::Rejected { reason: MembershipRejection::EntryWasApplied });
        let earlier = LogIndex(index.0 - 1);
        wait_for("skipping is refused", async || (handle.skip_entry(earlier).await == refused).then_some(()))
            .await;
        // A put that was sent twice pauses the members twice.
        wait_for("writes succeed again", async || {
            if let Some(entry) = handle.status().paused {
                let _ = handle.skip_entry(entry.index).await;
            }
            write(&handle, "after", "v").await.ok()
        })
        .await;
        check_poison(&[a, b, cluster.start("c", None)], None).await;
    });
}
