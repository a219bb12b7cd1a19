//! Timestamps in nanoseconds since the Unix epoch.
//!
//! Go's zero time, in the year 1, means "never".

use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// Parses a timestamp in Go's JSON format. Returns `None` for the zero time.
pub(crate) fn parse(text: &str) -> Result<Option<u64>, String> {
    let time_value = OffsetDateTime::parse(text, &Rfc3339).map_err(|error| format!("{text:?}: {error}"))?;
    if time_value.year() <= 1 {
        return Ok(None);
    }
    let nanos = time_value.unix_timestamp_nanos().max(0);
    Ok(Some(u64::try_from(nanos).unwrap_or(u64::MAX)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn go_timestamps_are_parsed() {
        assert_eq!(parse("0001-01-01T00:00:00Z"), Ok(None));
        assert_eq!(parse("1970-01-01T01:00:00.5+01:00"), Ok(Some(500_000_000)));
        assert_eq!(parse("2014-04-17T17:24:04.000000001-07:00"), Ok(Some(1_397_780_644_000_000_001)));
        assert_eq!(parse("9999-12-31T23:59:59Z"), Ok(Some(u64::MAX)), "late timestamps saturate");
        assert!(parse("yesterday").is_err());
    }
}
