//! The kinds of alarms that a member can raise.

use quorate_replica::ReplicaStatus;

/// The numbers that identify the alarms in the log.
pub const ALARM_NO_SPACE: u8 = 1;
pub const ALARM_CORRUPT: u8 = 2;
/// The name of the local alarm of a member that cannot apply an entry.
pub const APPLY_PAUSED: &str = "APPLY_PAUSED";
/// The name of the local alarm of a member whose checkpoints panic.
pub const CHECKPOINT_FAILING: &str = "CHECKPOINT_FAILING";

/// An alarm that only the affected member knows. Unlike the others it is not in the log, which that member
/// may be unable to apply, and it ends with its cause.
pub struct LocalAlarm {
    pub name: &'static str,
    pub description: String,
}

/// Returns the local alarms of a member with this status.
pub fn local_alarms(status: &ReplicaStatus) -> impl Iterator<Item = LocalAlarm> + use<> {
    let paused =
        status.paused.as_ref().map(|entry| LocalAlarm { name: APPLY_PAUSED, description: entry.to_string() });
    let checkpoint = status.is_checkpoint_failing.then(|| LocalAlarm {
        name: CHECKPOINT_FAILING,
        description: "the last attempt to take a checkpoint panicked".to_owned(),
    });
    paused.into_iter().chain(checkpoint)
}

/// The name under which an alarm is reported.
pub fn alarm_name(alarm: u8) -> &'static str {
    match alarm {
        ALARM_NO_SPACE => "NOSPACE",
        ALARM_CORRUPT => "CORRUPT",
        _ => "UNKNOWN",
    }
}
