//! Times as RFC 3339 has them, to the microsecond: several clients can't read more.

use jiff::Timestamp;

/// What stands for no time at all.
pub const ZERO_TIME: &str = "0001-01-01T00:00:00Z";

/// The text of a time in nanoseconds since 1970; 0 is none.
#[must_use]
pub fn time(nanos: u64) -> String {
    let micros = i64::try_from(nanos / 1000).unwrap_or(i64::MAX);
    match Timestamp::from_microsecond(micros) {
        Ok(time) if nanos > 0 => time.to_string(),
        _ => ZERO_TIME.to_owned(),
    }
}

/// Nanoseconds since 1970; 0 for what is no time, or before.
#[must_use]
pub fn nanos(text: &str) -> u64 {
    text.parse::<Timestamp>().ok().and_then(|time| u64::try_from(time.as_nanosecond()).ok()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_written_short_and_read_back() {
        assert_eq!(time(0), ZERO_TIME);
        assert_eq!(time(1_700_000_000_500_000_999), "2023-11-14T22:13:20.5Z");
        assert_eq!(nanos("2023-11-14T23:13:20.5+01:00"), 1_700_000_000_500_000_000);
        assert_eq!((nanos(ZERO_TIME), nanos("")), (0, 0));
    }
}
