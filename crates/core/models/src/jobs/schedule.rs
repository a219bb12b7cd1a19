//! When a cron is due next: every so many seconds, or as a cron line of six fields says in a time zone.
//!
//! Only the leader and faces ask; what they find stands in the command. So members whose time zones differ by a version still do
//! the same.

use croner::Cron;
use croner::parser::{CronParser, Seconds, Year};
use jiff::civil::DateTime;
use jiff::tz::{AmbiguousOffset, TimeZone};
use jiff::{Timestamp, ZonedDateTime};
use quorate_ids::WallTime;
use serde::{Deserialize, Serialize};

use super::process::NANOS_PER_SECOND;
use super::rows::Name;

/// When a cron runs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Schedule {
    /// 0: by the expression.
    pub interval_secs: u32,
    /// At some time within each interval.
    pub random: bool,
    /// Second, minute, hour, day of the month, month, day of the week.
    pub expression: Name,
    /// A name of the time zone database; empty: UTC.
    pub timezone: Name,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ScheduleError {
    #[error("the cron expression '{expression}' is not valid: {reason}")]
    Expression { expression: Name, reason: String },
    #[error("there is no time zone '{0}'")]
    Timezone(Name),
    #[error("the cron expression '{0}' names no time that will ever come")]
    Never(Name),
}

impl Schedule {
    /// The first time after this one.
    pub fn after(&self, time: WallTime) -> Result<WallTime, ScheduleError> {
        if self.interval_secs > 0 {
            let secs = u64::from(self.interval_secs);
            let secs = if self.random { 1 + mixed(time.0) % secs } else { secs };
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
        let cron = self.parsed(expression)?;
        first_that_exists(&cron, &time).ok_or_else(never)?;
        let next = cron.find_next_occurrence(&time, false).map_err(|_| never())?;
        u64::try_from(next.timestamp().as_nanosecond()).map(WallTime).map_err(|_| never())
    }

    /// The expression may begin with a time zone of its own: `CRON_TZ=Europe/Stockholm 0 0 8 * * *`.
    fn zone_and_expression(&self) -> (&str, &str) {
        let expression = self.expression.as_str().trim();
        let zoned = expression.strip_prefix("CRON_TZ=").or_else(|| expression.strip_prefix("TZ="));
        zoned.and_then(|zoned| zoned.split_once(' ')).unwrap_or((self.timezone.as_str(), expression))
    }

    fn parsed(&self, expression: &str) -> Result<Cron, ScheduleError> {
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

/// The first time of a line that the clocks of a zone do not skip. The library tries each second that they skip, in each of
/// thousands of years, so a line that meets nothing else for some years is not given to it.
fn first_that_exists(cron: &Cron, after: &ZonedDateTime) -> Option<DateTime> {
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

/// A number that looks random, of one that does not (splitmix64).
fn mixed(seed: u64) -> u64 {
    let mut mixed = seed.wrapping_add(0x9e37_79b9_7f4a_7c15);
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn next(expression: &str, timezone: &str, after: &str) -> Result<String, ScheduleError> {
        let schedule = Schedule {
            expression: expression.try_into().expect("short"),
            timezone: timezone.try_into().expect("short"),
            ..Schedule::default()
        };
        let after: Timestamp = after.parse().expect("a time");
        let next = schedule.after(WallTime(u64::try_from(after.as_nanosecond()).expect("after 1970")))?;
        Ok(Timestamp::from_nanosecond(i128::from(next.0)).expect("a time").to_string())
    }

    /// As the parser of robfig/cron has them, which theirs is taken from.
    #[test]
    fn cron_lines_have_six_fields_and_a_time_zone() {
        let after = "2026-12-21T11:59:30.5Z";
        for (expression, timezone, expected) in [
            ("* * * * * *", "", "2026-12-21T11:59:31Z"),
            ("*/10 * * * * *", "", "2026-12-21T11:59:40Z"),
            ("0 0 0 24 12 ?", "Europe/Stockholm", "2026-12-23T23:00:00Z"),
            ("CRON_TZ=Asia/Tokyo 0 30 8 * * MON-FRI", "Europe/Stockholm", "2026-12-21T23:30:00Z"),
            // Days of the month and of the week: either of them.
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
    fn broken_lines_are_refused() {
        for expression in ["", "* * * * *", "61 * * * * *", "a b c d e f", "* * * * * * 2026"] {
            let refused = next(expression, "", "2026-12-21T12:00:00Z");
            assert!(matches!(refused, Err(ScheduleError::Expression { .. })), "{expression}: {refused:?}");
        }
        assert!(matches!(
            next("* * * * * *", "Nowhere", "2026-12-21T12:00:00Z"),
            Err(ScheduleError::Timezone(_))
        ));
        assert!(matches!(next("0 0 0 31 2 *", "", "2026-12-21T12:00:00Z"), Err(ScheduleError::Never(_))));
    }

    #[test]
    fn a_line_whose_times_the_clocks_always_skip_never_comes() {
        let after = "2027-03-27T12:00:00Z";
        assert!(matches!(next("0 30 2 25-31 3 +0", "Europe/Berlin", after), Err(ScheduleError::Never(_))));
        assert!(matches!(next("* * 2 25-31 3 +0", "Europe/Berlin", after), Err(ScheduleError::Never(_))));
        assert_eq!(next("* * 2 * * *", "Europe/Berlin", after).as_deref(), Ok("2027-03-29T00:00:00Z"));
        assert_eq!(next("0 30 2 * * *", "Europe/Berlin", after).as_deref(), Ok("2027-03-28T01:00:00Z"));
    }

    #[test]
    fn intervals_count_from_the_time_before() {
        let every = |random| Schedule { interval_secs: 10, random, ..Schedule::default() };
        assert_eq!(every(false).after(WallTime(5)), Ok(WallTime(10 * NANOS_PER_SECOND + 5)));
        for from in 0..100 {
            let next = every(true).after(WallTime(from)).expect("always");
            assert!((NANOS_PER_SECOND..=10 * NANOS_PER_SECOND).contains(&(next.0 - from)));
        }
    }
}
