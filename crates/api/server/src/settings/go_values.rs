//! Parses values in the notation of Go's `flag` package, so that command lines written for etcd have the same
//! meaning here.

/// Parses `true`, `false` or one of their short forms.
pub fn bool(text: &str) -> Result<bool, String> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(false),
        _ => Err("must be true or false".to_owned()),
    }
}

/// Parses a signed integer: decimal, `0x`, `0o`, `0b`, or octal with a leading zero. Digits may be separated
/// by `_`.
pub fn int(text: &str) -> Result<i64, String> {
    let (negative, digits) = match text.strip_prefix('-') {
        Some(rest) => (true, rest),
        None => (false, text.strip_prefix('+').unwrap_or(text)),
    };
    let magnitude = i128::from(uint(digits)?);
    i64::try_from(if negative { -magnitude } else { magnitude })
        .map_err(|_| "the number is out of range".to_owned())
}

/// Parses an unsigned integer in the notation of [`int`].
pub fn uint(text: &str) -> Result<u64, String> {
    let lower = text.to_ascii_lowercase();
    let (radix, body) = match lower.get(..2) {
        Some("0x") => (16, &lower[2..]),
        Some("0o") => (8, &lower[2..]),
        Some("0b") => (2, &lower[2..]),
        _ if lower.len() > 1 && lower.starts_with('0') => (8, &lower[1..]),
        _ => (10, lower.as_str()),
    };
    let digits = body.replace('_', "");
    if digits.is_empty() || !digits.chars().all(|c| c.is_digit(radix)) {
        return Err("must be an integer".to_owned());
    }
    u64::from_str_radix(&digits, radix).map_err(|_| "the number is out of range".to_owned())
}

const UNIT_NANOS: [(&str, f64); 8] = [
    ("ns", 1.0),
    ("us", 1e3),
    ("\u{b5}s", 1e3),
    ("\u{3bc}s", 1e3),
    ("ms", 1e6),
    ("s", 1e9),
    ("m", 60e9),
    ("h", 3600e9),
];

/// Parses an unsigned Go duration into nanoseconds. Returns `None` if it is malformed.
#[must_use]
pub fn go_nanoseconds(mut rest: &str) -> Option<f64> {
    let mut nanos = 0.0;
    loop {
        let (number, after) = rest.split_at(rest.find(|c: char| !c.is_ascii_digit() && c != '.')?);
        let end = after.find(|c: char| c.is_ascii_digit() || c == '.').unwrap_or(after.len());
        let (_, unit) = UNIT_NANOS.iter().find(|(name, _)| *name == &after[..end])?;
        nanos += number.parse::<f64>().ok()? * unit;
        rest = &after[end..];
        if rest.is_empty() {
            return Some(nanos);
        }
    }
}

/// Parses a number of days such as `7d`, or a [`duration`] that is not negative.
#[must_use]
pub fn duration_or_days(text: &str) -> Option<std::time::Duration> {
    match text.strip_suffix('d') {
        Some(days) => Some(std::time::Duration::from_secs(u64::from(days.parse::<u16>().ok()?) * 86_400)),
        None => duration(text).ok()?.try_into().ok().map(std::time::Duration::from_nanos),
    }
}

/// Parses a duration such as `300ms`, `1.5h` or `2h45m` into nanoseconds.
pub fn duration(text: &str) -> Result<i64, String> {
    let (sign, rest) = match text.strip_prefix('-') {
        Some(rest) => (-1.0, rest),
        None => (1.0, text.strip_prefix('+').unwrap_or(text)),
    };
    if rest == "0" {
        return Ok(0);
    }
    let total = go_nanoseconds(rest).ok_or("must be a duration such as 300ms, 1.5h or 2h45m")?;
    if total > i64::MAX as f64 {
        return Err("the duration is out of range".to_owned());
    }
    Ok((sign * total).round() as i64)
}

/// Parses a non-negative duration in Go's notation.
pub fn non_negative_duration(text: &str) -> Result<std::time::Duration, String> {
    let nanos = u64::try_from(duration(text)?).map_err(|_| "must not be negative".to_owned())?;
    Ok(std::time::Duration::from_nanos(nanos))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers_parse_in_all_go_notations() {
        assert_eq!(int("42"), Ok(42));
        assert_eq!(int("-0x10"), Ok(-16));
        assert_eq!(int("010"), Ok(8));
        assert_eq!(int("0b101"), Ok(5));
        assert_eq!(uint("1_500_000"), Ok(1_500_000));
        assert_eq!(int("-9223372036854775808"), Ok(i64::MIN));
        for bad in ["", "-", "1.5", "ten", "0x", "08", "99999999999999999999", "9223372036854775808"] {
            assert!(int(bad).is_err(), "{bad:?}");
        }
        assert!(uint("-1").is_err());
    }

    #[test]
    fn durations_parse_in_go_notation() {
        assert_eq!(duration("100ms"), Ok(100_000_000));
        assert_eq!(duration("1h30m"), Ok(5_400_000_000_000));
        assert_eq!(duration("1.5s"), Ok(1_500_000_000));
        assert_eq!(duration("-2us"), Ok(-2_000));
        assert_eq!(duration("0"), Ok(0));
        for bad in ["", "5", "s", "1x", "1 s", "ms5", "1..5s", "400000000h"] {
            assert!(duration(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn booleans_parse_in_go_notation() {
        for yes in ["1", "t", "true", "TRUE"] {
            assert_eq!(bool(yes), Ok(true));
        }
        for no in ["0", "f", "false", "False"] {
            assert_eq!(bool(no), Ok(false));
        }
        assert!(bool("yes").is_err());
    }
}
