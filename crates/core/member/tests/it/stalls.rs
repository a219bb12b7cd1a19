//! Tests of members whose disk, tables or network thread hang.

use quorate_member::{Component, MemoryDisk};

use super::*;

/// A saturated machine delays the watchdog up to tenfold.
const STALL_DEADLINE: Duration = Duration::from_secs(180);

async fn wait_until(description: &str, mut condition: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + STALL_DEADLINE;
    while !condition().await {
        assert!(Instant::now() < deadline, "timed out waiting until {description}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

fn is_stalled(handle: &MemberHandle, component: Component) -> bool {
    handle.check_progress().is_err_and(|stall| stall.components.contains(&component))
        && handle
            .metrics()
            .text()
            .contains(&format!("quorate_stalled{{component=\"{}\"}} 1", component.label()))
}

/// Makes the leader of three members hang until the result of `hang` is dropped, and checks that it gives way
/// and later recovers.
fn leader_gives_way_and_recovers<G>(
    component: Component,
    hang: impl FnOnce(&MemberHandle, &MemoryDisk) -> G,
) {
    let ports = [("a", free_port()), ("b", free_port()), ("c", free_port())];
    let disks = ports.map(|_| MemoryDisk::new());
    let start_member = |index: usize| {
        let memory_disk = Some(disks[index].clone());
        let config = config(ports[index].0, &ports, None);
        start(Config { memory_disk, reserve_bytes: 0, checkpoint_entries: 5, ..config })
            .expect("the member starts")
    };
    let members = [0, 1, 2].map(start_member);
    let handles = members.each_ref().map(RunningMember::handle);
    run(async {
        let mut leader = None;
        wait_until("a leader is elected", async || {
            leader = handles.iter().position(|handle| handle.status().is_leader);
            leader.is_some()
        })
        .await;
        let leader = leader.expect("a leader was elected");
        let (stuck, healthy) = (&handles[leader], &handles[(leader + 1) % 3]);
        let hanging = hang(stuck, &disks[leader]);
        wait_until("the stall is detected", async || {
            // This write may time out and still take effect later, so it has its own key.
            let _ = write(healthy, "during", "v").await;
            is_stalled(stuck, component)
        })
        .await;
        let is_replaced = async || healthy.status().leader.is_some_and(|id| id != stuck.identity().member);
        wait_until("another member leads", is_replaced).await;
        write_with_retry(healthy, "k", "after").await;
        drop(hanging);
        wait_until("the member recovers", async || stuck.check_progress().is_ok()).await;
        assert_eq!(read(stuck, "k").await.as_deref(), Some("after"));
    });
}

#[test]
fn leader_whose_wal_hangs_gives_way() {
    leader_gives_way_and_recovers(Component::Wal, |_, disk| disk.block_syncs("wal"));
}

#[test]
fn leader_whose_checkpoint_hangs_gives_way() {
    leader_gives_way_and_recovers(Component::StoreWrite, |_, disk| disk.block_syncs("store-"));
}

#[test]
fn leader_whose_tables_stay_locked_gives_way() {
    leader_gives_way_and_recovers(Component::Apply, |handle, _| {
        let store = handle.store().clone();
        let (release, released) = std::sync::mpsc::channel::<()>();
        std::thread::spawn(move || {
            let _tables = store.write();
            let _ = released.recv();
        });
        release
    });
}
