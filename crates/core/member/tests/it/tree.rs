//! Tests of the tree model on real members: alongside the keys model, across restarts, and with expiring
//! nodes.

use quorate_ids::TreeIndex;
use quorate_models::tree::{self, Command, GetQuery, NodeWrite, TreeAction, Value};

use super::*;

fn file(path: &str, value: &str) -> NodeWrite {
    let path = tree::Path::clean(path.as_bytes()).expect("the path is valid");
    NodeWrite::file(path, Bytes::copy_from_slice(value.as_bytes()))
}

/// Writes a node, retrying until the write succeeds, for example while there is no leader.
async fn write_node(handle: &MemberHandle, write: NodeWrite) -> TreeIndex {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let command = tree::encode(&Command::Set(write.clone()));
        match handle.propose::<quorate_models::tree::Tree>(command).await {
            Ok(applied) => match applied.reply {
                tree::TreeResult::Changed(event) => return event.index,
                other => panic!("a set returned {other:?}"),
            },
            Err(error) => assert!(Instant::now() < deadline, "no write succeeded: {error}"),
        }
    }
}

/// Waits for the first event for `path` at or after index `from` in the member's change feed.
async fn wait_for(handle: &MemberHandle, path: &str, from: TreeIndex) -> tree::TreeEvent {
    let mut visible = handle.visible();
    let mut next = from;
    let search = async {
        loop {
            visible.borrow_and_update();
            for entry in handle.tree_feed().since(next, 100).expect("the feed still has these events") {
                next = entry.event.index.next();
                if entry.event.node.path.to_string() == path {
                    return tree::TreeEvent::clone(&entry.event);
                }
            }
            visible.changed().await.expect("the member is running");
        }
    };
    tokio::time::timeout(TIMEOUT, search).await.expect("an event arrives in time")
}

#[test]
fn tree_and_keys_share_a_log_but_have_separate_indexes() {
    let ports = [("a", free_port())];
    let member = start(config("a", &ports, None)).expect("the member starts");
    run(async {
        let handle = member.handle();
        for round in 1..=3 {
            assert_eq!(write_with_retry(&handle, "k", "v").await, round + 1);
            assert_eq!(write_node(&handle, file("/foo", "bar")).await, TreeIndex(round));
        }
    });
    member.stop();
}

#[test]
fn node_expires_on_every_member_and_produces_an_event() {
    let (_, members) = start_three(None);
    run(async {
        let short = NodeWrite { ttl_seconds: Some(1), ..file("/short", "bar") };
        let set = write_node(&members[0].handle(), short).await;
        for member in &members {
            let event = wait_for(&member.handle(), "/short", set.next()).await;
            assert_eq!((event.action, event.index), (TreeAction::Expire, set.next()));
            assert!(
                event.wall_time.0
                    >= event
                        .previous
                        .expect("the event has the previous node")
                        .expiration
                        .expect("the node had a TTL")
                        .0
            );
        }
    });
    members.into_iter().for_each(RunningMember::stop);
}

#[test]
fn a_restart_keeps_the_tree_its_index_and_its_history() {
    let dir = tempfile::tempdir().expect("a temporary directory can be created");
    let ports = [("a", free_port())];
    let start_member = || start(config("a", &ports, Some(dir.path()))).expect("the member starts");
    let member = start_member();
    run(async {
        write_node(&member.handle(), file("/dir/one", "1")).await;
        write_node(&member.handle(), file("/dir/two", "2")).await;
    });
    member.stop();
    let member = start_member();
    run(async {
        let handle = member.handle();
        let third = write_node(&handle, file("/dir/three", "3")).await;
        assert_eq!(third, TreeIndex(3), "a restart does not consume an index");
        handle.read_index().await.expect("the read index request succeeds");
        let path = tree::Path::clean(b"/dir").expect("the path is valid");
        let reply = tree::get(handle.store(), &GetQuery { path, recursive: false, bytes_max: 1 << 20 });
        let names: Vec<_> = reply
            .expect("the directory exists")
            .descendants
            .iter()
            .map(|node| node.path.to_string())
            .collect();
        assert_eq!(names, ["/dir/one", "/dir/three", "/dir/two"]);
        let first = tree::event(&handle.store().read(), TreeIndex(1)).expect("the history is retained");
        let first = tree::load_event(handle.store(), &first).expect("the value can be loaded");
        assert_eq!(first.node.value, Value::Inline("1".into()));
    });
    member.stop();
}
