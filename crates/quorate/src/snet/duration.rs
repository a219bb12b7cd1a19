//! Lengths of time as Go writes them: `5s`, `1m30s`, `1.5h`, `250ms`.

use std::time::Duration;

use quorate_server::settings::go_values::go_nanoseconds;

/// What is wrong with a text that is no length of time.
const FORM: &str = "write a number and a unit, such as 5s, 1m30s or 250ms";
/// What Go's type holds: 292 years.
const NANOS_MAX: f64 = i64::MAX as f64;

pub(super) fn parse(text: &str) -> Result<Duration, &'static str> {
    let text = text.trim();
    if text == "0" {
        return Ok(Duration::ZERO);
    }
    if text.starts_with('-') {
        return Err("it must not be negative");
    }
    let nanos = go_nanoseconds(text.strip_prefix('+').unwrap_or(text)).ok_or(FORM)?;
    if nanos > NANOS_MAX { Err("it is too long") } else { Ok(Duration::from_nanos(nanos.round() as u64)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_go_takes_is_taken() {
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
    fn what_go_refuses_is_refused() {
        for text in ["", "5", "s", "5 s", "5x", "-1s", "1e3s", "5s5", "..s", "9999999h", "five"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
