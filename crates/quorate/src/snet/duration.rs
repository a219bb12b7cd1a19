//! Durations in Go's format: `5s`, `1m30s`, `1.5h`, `250ms`.

use std::time::Duration;

use quorate_server::settings::go_values::go_nanoseconds;

/// The hint for a string that is not a duration.
const FORMAT_HINT: &str = "use a number and a unit, such as 5s, 1m30s or 250ms";
/// The maximum of Go's `time.Duration`, about 292 years.
const NANOS_MAX: f64 = i64::MAX as f64;

pub(super) fn parse(text: &str) -> Result<Duration, &'static str> {
    let text = text.trim();
    if text == "0" {
        return Ok(Duration::ZERO);
    }
    if text.starts_with('-') {
        return Err("it must not be negative");
    }
    let nanos = go_nanoseconds(text.strip_prefix('+').unwrap_or(text)).ok_or(FORMAT_HINT)?;
    if nanos > NANOS_MAX { Err("it is too long") } else { Ok(Duration::from_nanos(nanos.round() as u64)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_valid_in_go_are_accepted() {
        for (text, millis) in [
            ("5s", 5000),
            ("0s", 0),
            ("0", 0),
            ("1m30s", 90_000),
            ("1.5h", 5_400_000),
            (".5s", 500),
            ("+250ms", 250),
        ] {
            assert_eq!(parse(text), Ok(Duration::from_millis(millis)), "{text}");
        }
        assert_eq!(parse("3\u{b5}s"), Ok(Duration::from_micros(3)));
    }

    #[test]
    fn invalid_durations_are_rejected() {
        for text in ["", "5", "s", "5 s", "5x", "-1s", "1e3s", "5s5", "..s", "9999999h", "five"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
