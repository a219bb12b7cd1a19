//! Computes a cron's next run, from a fixed interval or from a six-field cron expression in a time zone.
//!
//! Only the leader and the API layer evaluate schedules, and they put the result in the command. Members with
//! different versions of the time zone database therefore still agree.

use croner::Cron;
use croner::parser::{CronParser, Seconds, Year};
use jiff::civil::DateTime;
use jiff::tz::{AmbiguousOffset, TimeZone};
use jiff::{Timestamp, ZonedDateTime};
use quorate_ids::WallTime;
use serde::{Deserialize, Serialize};

use super::process::NANOS_PER_SECOND;
use super::rows::Name;

/// The schedule of a cron.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Schedule {
    /// The interval between runs. 0 means that the expression applies.
    pub interval_secs: u32,
    /// Whether to run at a random time within each interval.
    pub random: bool,
    /// Second, minute, hour, day of the month, month, day of the week.
    pub expression: Name,
    /// A name from the time zone database. Empty means UTC.
    pub timezone: Name,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ScheduleError {
    #[error("the cron expression '{expression}' is not valid: {reason}")]
    Expression { expression: Name, reason: String },
    #[error("unknown time zone '{0}'")]
    Timezone(Name),
    #[error("the cron expression '{0}' matches no future time")]
    Never(Name),
}

impl Schedule {
    /// Returns the time of the first run after `time`.
    pub fn next_after(&self, time: WallTime) -> Result<WallTime, ScheduleError> {
        if self.interval_secs > 0 {
            let secs = u64::from(self.interval_secs);
            let secs = if self.random { 1 + splitmix64(time.0) % secs } else { secs };
            return Ok(WallTime(time.0.saturating_add(secs * NANOS_PER_SECOND)));
        }
        let (timezone, expression) = self.zone_and_expression();
        if let Some(period) = expression.strip_prefix("@every ") {
            let period: jiff::SignedDuration = period.parse().map_err(|error| self.invalid(&error))?;
            let second = (time.0 / NANOS_PER_SECOND).saturating_add(period.as_secs().max(1).unsigned_abs());
            return Ok(WallTime(second.saturating_mul(NANOS_PER_SECOND)));
        }
        let timezone = match timezone {
            "" => TimeZone::UTC,
            name => TimeZone::get(name).map_err(|_| ScheduleError::Timezone(self.timezone.clone()))?,
        };
        let never = || ScheduleError::Never(self.expression.clone());
        let time =
            Timestamp::from_nanosecond(i128::from(time.0)).map_err(|_| never())?.to_zoned_datetime(timezone);
        let cron = self.parse_expression(expression)?;
        first_valid_occurrence(&cron, &time).ok_or_else(never)?;
        let next = cron.find_next_occurrence(&time, false).map_err(|_| never())?;
        u64::try_from(next.timestamp().as_nanosecond()).map(WallTime).map_err(|_| never())
    }

    /// Returns the time zone and the expression. The expression may override the zone with a prefix:
    /// `CRON_TZ=Europe/Stockholm 0 0 8 * * *`.
    fn zone_and_expression(&self) -> (&str, &str) {
        let expression = self.expression.as_str().trim();
        let zoned = expression.strip_prefix("CRON_TZ=").or_else(|| expression.strip_prefix("TZ="));
        zoned.and_then(|zoned| zoned.split_once(' ')).unwrap_or((self.timezone.as_str(), expression))
    }

    fn parse_expression(&self, expression: &str) -> Result<Cron, ScheduleError> {
        let parser = CronParser::builder()
            .seconds(Seconds::Required)
            .year(Year::Disallowed)
            .sloppy_ranges(true)
            .build();
        parser
            .parse(if expression == "@midnight" { "@daily" } else { expression })
            .map_err(|error| self.invalid(&error))
    }

    fn invalid(&self, error: &dyn std::error::Error) -> ScheduleError {
        ScheduleError::Expression { expression: self.expression.clone(), reason: error.to_string() }
    }
}

/// Returns the first occurrence that does not fall into a daylight saving gap. The library tries every
/// skipped second in each of thousands of years, so it must not be given an expression that matches only gaps
/// for several years.
fn first_valid_occurrence(cron: &Cron, after: &ZonedDateTime) -> Option<DateTime> {
    const GAPS_MAX: usize = 4;
    let (zone, mut after) = (after.time_zone(), after.datetime());
    for _ in 0..GAPS_MAX {
        let next =
            cron.find_next_occurrence(&after.to_zoned_datetime(TimeZone::UTC).ok()?, false).ok()?.datetime();
        let in_zone = zone.to_ambiguous_timestamp(next);
        if !matches!(in_zone.offset(), AmbiguousOffset::Gap { .. }) {
            return Some(next);
        }
        let jump = zone.following(in_zone.earlier().ok()?).next()?;
        after = jump.offset().to_datetime(jump.timestamp() - jiff::SignedDuration::from_secs(1));
    }
    None
}

/// Hashes a seed to a pseudorandom number (splitmix64).
fn splitmix64(seed: u64) -> u64 {
    let mut state = seed.wrapping_add(0x9e37_79b9_7f4a_7c15);
    state = (state ^ (state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    state = (state ^ (state >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    state ^ (state >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn next(expression: &str, timezone: &str, after: &str) -> Result<String, ScheduleError> {
        let schedule = Schedule {
            expression: expression.try_into().expect("the expression is within the length limit"),
            timezone: timezone.try_into().expect("the time zone name is within the length limit"),
            ..Schedule::default()
        };
        let after: Timestamp = after.parse().expect("the timestamp is valid");
        let next = schedule.next_after(WallTime(
            u64::try_from(after.as_nanosecond()).expect("the timestamp is after 1970"),
        ))?;
        Ok(Timestamp::from_nanosecond(i128::from(next.0)).expect("the timestamp is valid").to_string())
    }

    /// The expected times are those of the robfig/cron parser, from which the Colonies parser is derived.
    #[test]
    fn cron_expressions_have_six_fields_and_a_time_zone() {
        let after = "2026-12-21T11:59:30.5Z";
        for (expression, timezone, expected) in [
            ("* * * * * *", "", "2026-12-21T11:59:31Z"),
            ("*/10 * * * * *", "", "2026-12-21T11:59:40Z"),
            ("0 0 0 24 12 ?", "Europe/Stockholm", "2026-12-23T23:00:00Z"),
            ("CRON_TZ=Asia/Tokyo 0 30 8 * * MON-FRI", "Europe/Stockholm", "2026-12-21T23:30:00Z"),
            // If both the day of the month and the day of the week are given, either one matches.
            ("0 0 12 1 * 1", "", "2026-12-21T12:00:00Z"),
            ("0 0 12 * * 0", "", "2026-12-27T12:00:00Z"),
            ("0/1 * * * * *", "", "2026-12-21T11:59:31Z"),
            ("5/20 * * * * *", "", "2026-12-21T11:59:45Z"),
            ("@every 1h30m", "", "2026-12-21T13:29:30Z"),
            ("@midnight", "", "2026-12-22T00:00:00Z"),
            ("@daily", "", "2026-12-22T00:00:00Z"),
        ] {
            assert_eq!(next(expression, timezone, after).as_deref(), Ok(expected), "{expression}");
        }
    }

    #[test]
    fn invalid_expressions_are_rejected() {
        for expression in ["", "* * * * *", "61 * * * * *", "a b c d e f", "* * * * * * 2026"] {
            let result = next(expression, "", "2026-12-21T12:00:00Z");
            assert!(matches!(result, Err(ScheduleError::Expression { .. })), "{expression}: {result:?}");
        }
        assert!(matches!(
            next("* * * * * *", "Nowhere", "2026-12-21T12:00:00Z"),
            Err(ScheduleError::Timezone(_))
        ));
        assert!(matches!(next("0 0 0 31 2 *", "", "2026-12-21T12:00:00Z"), Err(ScheduleError::Never(_))));
    }

    #[test]
    fn expression_matching_only_dst_gaps_never_fires() {
        let after = "2027-03-27T12:00:00Z";
        assert!(matches!(next("0 30 2 25-31 3 +0", "Europe/Berlin", after), Err(ScheduleError::Never(_))));
        assert!(matches!(next("* * 2 25-31 3 +0", "Europe/Berlin", after), Err(ScheduleError::Never(_))));
        assert_eq!(next("* * 2 * * *", "Europe/Berlin", after).as_deref(), Ok("2027-03-29T00:00:00Z"));
        assert_eq!(next("0 30 2 * * *", "Europe/Berlin", after).as_deref(), Ok("2027-03-28T01:00:00Z"));
    }

    #[test]
    fn intervals_are_measured_from_the_previous_time() {
        let every = |random| Schedule { interval_secs: 10, random, ..Schedule::default() };
        assert_eq!(every(false).next_after(WallTime(5)), Ok(WallTime(10 * NANOS_PER_SECOND + 5)));
        for from in 0..100 {
            let next =
                every(true).next_after(WallTime(from)).expect("an interval schedule always has a next run");
            assert!((NANOS_PER_SECOND..=10 * NANOS_PER_SECOND).contains(&(next.0 - from)));
        }
    }
}
