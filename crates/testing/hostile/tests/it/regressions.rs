//! The shortest forms of failures that random sequences have found.

use quorate_hostile::{Applied, Clock, Machine, Proposal, Storage};
use quorate_models::accounts::{self, FULL_NAME_BYTES_MAX, User, UsersChange};
use quorate_models::streams::tables::EVENTS_CHUNKS;
use quorate_models::streams::{self, EventChunk, UploadCommand};
use quorate_models::{AuthRevision, Command, keys};

fn apply(machine: &mut Machine, command: &Command) -> Applied {
    machine.apply(&Proposal::new(command), Clock::default())
}

#[test]
fn longest_full_name_is_stored() {
    let mut machine = Machine::new(Storage::Warm);
    let user = User { name: "ann".to_owned(), full_name: "n".repeat(FULL_NAME_BYTES_MAX), ..User::default() };
    let change = UsersChange::PutUser(user.clone());
    apply(
        &mut machine,
        &Command::Keys(keys::Command::ChangeUsers { auth_revision: AuthRevision(1), change }),
    );
    assert_eq!(accounts::user(&machine.store().read(), "ann"), Some(user));
}

#[test]
fn aborting_a_complete_upload_loads_its_chunks_before_it_changes_anything() {
    let mut machine = Machine::new(Storage::Cold);
    let (upload, command) = (machine.next_index(), |step| Command::Streams(streams::Command::Upload(step)));
    let chunks = vec![EventChunk { event: 0, number: 0, bytes: "chunk".into() }];
    apply(&mut machine, &command(UploadCommand::Begin { bytes: 5 }));
    apply(&mut machine, &command(UploadCommand::Chunks { upload, chunks }));
    machine.restart();
    assert_eq!(machine.store().read().len(EVENTS_CHUNKS), 1);
    apply(&mut machine, &command(UploadCommand::abort(upload)));
    assert_eq!(machine.store().read().len(EVENTS_CHUNKS), 0);
}
