//! Parses etcd's two auto-compaction flags.

use std::time::Duration;

use quorate_server::settings::go_values;

use crate::AutoCompaction;

/// An invalid auto-compaction retention.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("--auto-compaction-retention: {retention:?} in --auto-compaction-mode={mode}: {reason}")]
pub struct RetentionError {
    mode: String,
    retention: String,
    reason: String,
}

/// Parses the retention for `mode`. A plain number means hours in periodic mode and revisions in revision
/// mode. A duration such as `30m` is allowed only in periodic mode. 0 disables auto-compaction.
pub(super) fn parse_rule(mode: &str, retention: &str) -> Result<AutoCompaction, RetentionError> {
    const SECONDS_PER_HOUR: u64 = 3600;
    let by_revision = mode == "revision";
    let invalid = |reason: &str| RetentionError {
        mode: mode.to_owned(),
        retention: retention.to_owned(),
        reason: reason.to_owned(),
    };
    if let Ok(number) = retention.parse::<u64>() {
        return Ok(match number {
            0 => AutoCompaction::Off,
            revisions if by_revision => AutoCompaction::KeepRevisions(revisions),
            hours => {
                let seconds = hours.checked_mul(SECONDS_PER_HOUR).ok_or_else(|| invalid("is too long"))?;
                AutoCompaction::OlderThan(Duration::from_secs(seconds))
            }
        });
    }
    if by_revision {
        return Err(invalid("must be a number of revisions"));
    }
    match go_values::non_negative_duration(retention).map_err(|reason| invalid(&reason))? {
        Duration::ZERO => Ok(AutoCompaction::Off),
        age => Ok(AutoCompaction::OlderThan(age)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retention_is_parsed_as_in_etcd() {
        let minutes = |number: u64| AutoCompaction::OlderThan(Duration::from_secs(number * 60));
        for (mode, retention, expected) in [
            ("periodic", "0", AutoCompaction::Off),
            ("revision", "0", AutoCompaction::Off),
            ("periodic", "1", minutes(60)),
            ("periodic", "5m", minutes(5)),
            ("periodic", "1h30m", minutes(90)),
            ("revision", "1000", AutoCompaction::KeepRevisions(1000)),
        ] {
            assert_eq!(
                parse_rule(mode, retention).expect("the retention is valid"),
                expected,
                "{mode} {retention}"
            );
        }
        for (mode, retention) in
            [("revision", "5m"), ("periodic", "soon"), ("periodic", "-5m"), ("periodic", "")]
        {
            let error = parse_rule(mode, retention).expect_err("the retention is rejected").to_string();
            assert!(error.starts_with("--auto-compaction-retention: "), "{error}");
        }
    }
}
