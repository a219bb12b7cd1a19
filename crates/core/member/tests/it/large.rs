//! Tests of commands that are too large for one log entry.

use quorate_models::staged::STAGED;
use quorate_replica::MembershipRequest;
use quorate_replica::envelope::COMMAND_BYTES_MAX as ENTRY_BYTES_MAX;

use super::*;

const REQUEST_BYTES_MAX: usize = 3 * ENTRY_BYTES_MAX;

/// Returns a value in which a missing or misplaced chunk is detectable.
fn value(bytes: usize) -> String {
    (0..).flat_map(|number: u64| format!("{number} ").into_bytes()).take(bytes).map(char::from).collect()
}

fn start_single() -> quorate_member::RunningMember {
    let mut config = Config::new("a");
    config.request_bytes_max = REQUEST_BYTES_MAX;
    start(config).expect("the in-memory member starts")
}

#[test]
fn a_command_of_several_entries_takes_effect_as_one() {
    let member = start_single();
    run(async {
        let handle = member.handle();
        let first = write_with_retry(&handle, "k", "v").await;
        for bytes in [ENTRY_BYTES_MAX - 64, ENTRY_BYTES_MAX, REQUEST_BYTES_MAX - 64] {
            write_with_retry(&handle, "k", &value(bytes)).await;
            assert!(read(&handle, "k").await == Some(value(bytes)), "{bytes} bytes");
        }
        assert_eq!(write_with_retry(&handle, "k", "v").await, first + 4, "each command created one revision");
        assert_eq!(handle.store().read().len(STAGED), 0, "no staged chunks remain");
    });
    member.stop();
}

#[test]
fn oversized_request_is_rejected_immediately() {
    let member = start_single();
    run(async {
        let handle = member.handle();
        let result = write(&handle, "k", &value(REQUEST_BYTES_MAX)).await;
        assert!(matches!(result, Err(RequestError::TooLarge { bytes_max: REQUEST_BYTES_MAX, .. })));
        // Membership changes are not split into staged chunks.
        let peer_urls = vec!["x".repeat(ENTRY_BYTES_MAX)];
        let update = MembershipRequest::Update { id: handle.identity().member, peer_urls };
        let result = handle.change_membership(update).await;
        assert!(
            matches!(
                result,
                Err(RequestError::Rejected { reason: quorate_replica::MembershipRejection::UrlsTooLong })
            ),
            "{result:?}"
        );
    });
    member.stop();
}

#[test]
fn large_commands_interleave_with_small_ones_and_survive_restart() {
    let dir = tempfile::tempdir().expect("a temporary directory can be created");
    let ports = [("a", free_port()), ("b", free_port()), ("c", free_port())];
    let start_member = |name: &str| {
        let mut config = config(name, &ports, Some(dir.path()));
        config.request_bytes_max = REQUEST_BYTES_MAX;
        start(config).expect("the member starts")
    };
    let members = ports.map(|(name, _)| start_member(name));
    let large = value(2 * ENTRY_BYTES_MAX);
    run(async {
        for (number, member) in members.iter().enumerate() {
            let (handle, key) = (member.handle(), format!("k{number}"));
            write_with_retry(&handle, "small", "v").await;
            let small = async {
                for _ in 0..20 {
                    write_with_retry(&handle, "small", "w").await;
                }
            };
            tokio::join!(write_with_retry(&handle, &key, &large), small);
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
    let members = ports.map(|(name, _)| start_member(name));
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
fn abandoned_command_releases_its_staged_chunks() {
    let member = start_single();
    run(async {
        let (handle, large) = (member.handle(), value(REQUEST_BYTES_MAX - 64));
        write_with_retry(&handle, "k", "v").await;
        let mut visible = handle.visible();
        tokio::select! {
        _ = write(&handle, "k", &large) => panic!("the write completed before its staged chunks were observed"),
        () = async { while handle.store().read().len(STAGED) < 2 { visible.changed().await.expect("the member is running"); } } => {}
        }
        write_with_retry(&handle, "later", "v").await;
        assert_eq!(handle.store().read().len(STAGED), 0);
        assert_eq!(read(&handle, "k").await.as_deref(), Some("v"));
    });
    member.stop();
}

#[test]
fn final_command_of_largest_upload_can_itself_be_chunked() {
    let member = start_single();
    run(async {
        let handle = member.handle();
        write_with_retry(&handle, "k", "v").await;
        let mut permit = handle
            .acquire_chunk_permit(quorate_models::staged::COMMAND_BYTES_MAX)
            .await
            .expect("a permit is granted");
        permit.release();
        write(&handle, "k", &value(ENTRY_BYTES_MAX))
            .await
            .expect("the write does not wait for the permit that its upload holds");
        permit.finish();
    });
    member.stop();
}
