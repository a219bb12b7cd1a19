//! RFC 3339 timestamps with microsecond precision. Several clients cannot parse more digits.

use jiff::Timestamp;

/// The timestamp that represents an unset time.
pub const ZERO_TIME: &str = "0001-01-01T00:00:00Z";

/// Formats a time in nanoseconds since the Unix epoch. 0 is formatted as [`ZERO_TIME`].
#[must_use]
pub fn format_time(nanos: u64) -> String {
    let micros = i64::try_from(nanos / 1000).unwrap_or(i64::MAX);
    match Timestamp::from_microsecond(micros) {
        Ok(timestamp) if nanos > 0 => timestamp.to_string(),
        _ => ZERO_TIME.to_owned(),
    }
}

/// Parses a timestamp into nanoseconds since the Unix epoch. Returns 0 if it is invalid or before the epoch.
#[must_use]
pub fn parse_time_nanos(text: &str) -> u64 {
    text.parse::<Timestamp>()
        .ok()
        .and_then(|timestamp| u64::try_from(timestamp.as_nanosecond()).ok())
        .unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_are_truncated_to_microseconds_and_parse() {
        assert_eq!(format_time(0), ZERO_TIME);
        assert_eq!(format_time(1_700_000_000_500_000_999), "2023-11-14T22:13:20.5Z");
        assert_eq!(parse_time_nanos("2023-11-14T23:13:20.5+01:00"), 1_700_000_000_500_000_000);
        assert_eq!((parse_time_nanos(ZERO_TIME), parse_time_nanos("")), (0, 0));
    }
}
