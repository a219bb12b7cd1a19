//! Commands that no entry of the log has room for.

use quorate_models::staged::STAGED;
use quorate_replica::MembershipRequest;
use quorate_replica::envelope::COMMAND_BYTES_MAX as ENTRY_BYTES_MAX;

use super::*;

const ALLOWED: usize = 3 * ENTRY_BYTES_MAX;

/// A value that shows where a piece is missing, or in another's place.
fn value(bytes: usize) -> String {
    (0..).flat_map(|number: u64| format!("{number} ").into_bytes()).take(bytes).map(char::from).collect()
}

fn alone() -> quorate_member::Running {
    let mut config = Config::new("a");
    config.request_bytes_max = ALLOWED;
    start(config).expect("a member in memory")
}

#[test]
fn a_command_of_several_entries_takes_effect_as_one() {
    let member = alone();
    run(async {
        let handle = member.handle();
        let first = write_soon(&handle, "k", "v").await;
        for bytes in [ENTRY_BYTES_MAX - 64, ENTRY_BYTES_MAX, ALLOWED - 64] {
            write_soon(&handle, "k", &value(bytes)).await;
            assert!(read(&handle, "k").await == Some(value(bytes)), "{bytes} bytes");
        }
        assert_eq!(write_soon(&handle, "k", "v").await, first + 4, "each was one change");
        assert_eq!(handle.store().read().len(STAGED), 0, "nothing is left of the pieces");
    });
    member.stop();
}

#[test]
fn what_is_longer_than_allowed_is_refused_at_once() {
    let member = alone();
    run(async {
        let handle = member.handle();
        let refused = write(&handle, "k", &value(ALLOWED)).await;
        assert!(matches!(refused, Err(RequestError::TooLarge { bytes_max: ALLOWED, .. })));
        // Requests that change members are not staged.
        let peer_urls = vec!["x".repeat(ENTRY_BYTES_MAX)];
        let update = MembershipRequest::Update { id: handle.identity().member, peer_urls };
        let refused = handle.change_membership(update).await;
        assert!(matches!(refused, Err(RequestError::TooLarge { .. })));
    });
    member.stop();
}

#[test]
fn any_member_takes_a_large_command_beside_small_ones_and_has_it_after_a_restart() {
    let folder = tempfile::tempdir().expect("a folder");
    let ports = [("a", free_port()), ("b", free_port()), ("c", free_port())];
    let allowing = |name: &str| {
        let mut config = config(name, &ports, Some(folder.path()));
        config.request_bytes_max = ALLOWED;
        start(config).expect("started")
    };
    let members = ports.map(|(name, _)| allowing(name));
    let large = value(2 * ENTRY_BYTES_MAX);
    run(async {
        for (number, member) in members.iter().enumerate() {
            let (handle, key) = (member.handle(), format!("k{number}"));
            write_soon(&handle, "small", "v").await;
            let small = async {
                for _ in 0..20 {
                    write_soon(&handle, "small", "w").await;
                }
            };
            tokio::join!(write_soon(&handle, &key, &large), small);
        }
        for member in &members {
            for key in ["k0", "k1", "k2"] {
                assert!(read(&member.handle(), key).await.as_ref() == Some(&large), "{key}");
            }
        }
    });
    members.into_iter().for_each(|member| {
        member.stop();
    });
    let members = ports.map(|(name, _)| allowing(name));
    run(async {
        for member in &members {
            assert!(read(&member.handle(), "k1").await.as_ref() == Some(&large));
        }
    });
    members.into_iter().for_each(|member| {
        member.stop();
    });
}

#[test]
fn commands_that_are_given_up_leave_their_room_to_others() {
    let member = alone();
    run(async {
        let (handle, large) = (member.handle(), value(ALLOWED - 64));
        write_soon(&handle, "k", "v").await;
        let mut visible = handle.visible();
        tokio::select! {
        _ = write(&handle, "k", &large) => panic!("its pieces were not seen"),
        () = async { while handle.store().read().len(STAGED) < 2 { visible.changed().await.expect("it runs"); } } => {}
        }
        write_soon(&handle, "later", "v").await;
        assert_eq!(handle.store().read().len(STAGED), 0);
        assert_eq!(read(&handle, "k").await.as_deref(), Some("v"));
    });
    member.stop();
}

#[test]
fn what_ends_the_largest_upload_may_come_in_pieces_itself() {
    let member = alone();
    run(async {
        let handle = member.handle();
        write_soon(&handle, "k", "v").await;
        let mut turn =
            handle.turn_for_pieces(quorate_models::staged::COMMAND_BYTES_MAX).await.expect("a turn");
        turn.pass_on();
        write(&handle, "k", &value(ENTRY_BYTES_MAX)).await.expect("it does not wait for its own turn");
        turn.finish();
    });
    member.stop();
}
