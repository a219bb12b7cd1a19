//! The kinds of alarms that a member can raise.

/// The numbers that identify the alarms in the log.
pub const ALARM_NO_SPACE: u8 = 1;
pub const ALARM_CORRUPT: u8 = 2;

/// The name under which an alarm is reported.
pub fn alarm_name(alarm: u8) -> &'static str {
    match alarm {
        ALARM_NO_SPACE => "NOSPACE",
        ALARM_CORRUPT => "CORRUPT",
        _ => "UNKNOWN",
    }
}
