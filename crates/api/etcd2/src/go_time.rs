//! Formats times and durations as the clients of a Go server expect them.

/// Formats nanoseconds since the Unix epoch as RFC 3339, without trailing zeros in the fraction.
#[must_use]
pub fn rfc3339_nano(nanos: u64) -> String {
    jiff::Timestamp::from_nanosecond(nanos.into())
        .expect("a u64 of nanoseconds ends in the year 2554, which is in range")
        .to_string()
}

/// Formats a duration as Go does: `1h2m3.5s`, `150ms`, `0s`.
#[must_use]
pub fn duration(nanos: u128) -> String {
    const SECOND: u128 = 1_000_000_000;
    let decimal = |nanos: u128, unit: u128| {
        let digits = unit.ilog10() as usize;
        let text = format!("{}.{:0digits$}", nanos / unit, nanos % unit);
        text.trim_end_matches('0').trim_end_matches('.').to_owned()
    };
    match nanos {
        0 => "0s".to_owned(),
        1..1_000 => format!("{nanos}ns"),
        1_000..1_000_000 => decimal(nanos, 1_000) + "µs",
        1_000_000..SECOND => decimal(nanos, 1_000_000) + "ms",
        _ => {
            let seconds = decimal(nanos % (60 * SECOND), SECOND);
            match (nanos / (3600 * SECOND), nanos / (60 * SECOND) % 60) {
                (0, 0) => format!("{seconds}s"),
                (0, minutes) => format!("{minutes}m{seconds}s"),
                (hours, minutes) => format!("{hours}h{minutes}m{seconds}s"),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_omit_trailing_zeros() {
        for (nanos, text) in [
            (0, "1970-01-01T00:00:00Z"),
            (951_782_400_000_000_000, "2000-02-29T00:00:00Z"),
            (1_386_455_652_123_456_789, "2013-12-07T22:34:12.123456789Z"),
            (1_386_455_652_500_000_000, "2013-12-07T22:34:12.5Z"),
            (4_107_542_399_000_000_010, "2100-02-28T23:59:59.00000001Z"),
            (4_107_542_400_000_000_000, "2100-03-01T00:00:00Z"),
        ] {
            assert_eq!(rfc3339_nano(nanos), text);
        }
    }

    #[test]
    fn durations_match_go_format() {
        for (nanos, text) in [
            (0, "0s"),
            (1, "1ns"),
            (1_100, "1.1µs"),
            (2_200_000, "2.2ms"),
            (3_300_000_000, "3.3s"),
            (33_407_448_601, "33.407448601s"),
            (120_182_771_552, "2m0.182771552s"),
            (3_600_000_000_000, "1h0m0s"),
            (3_723_000_000_001, "1h2m3.000000001s"),
        ] {
            assert_eq!(duration(nanos), text);
        }
    }
}
