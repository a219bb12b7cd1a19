//! The cluster settings that `/v2/admin/config` returns and accepts.

use serde_json::Value;

const ACTIVE_SIZE_MIN: u64 = 3;
const PROMOTE_DELAY_SECONDS_MIN: f64 = 2.0;
const SYNC_INTERVAL_SECONDS_MIN: f64 = 1.0;
/// Ten years. A larger value would overflow time arithmetic.
const SECONDS_MAX: f64 = 315_360_000.0;

/// The settings of an etcd 0.4 cluster: how many machines vote, and how long they may be unresponsive.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ClusterSettings {
    /// The number of voting machines. The others are standbys.
    pub active_size: u64,
    /// The time, in seconds, after which an unresponsive voter is replaced if a standby is available.
    pub promote_delay_seconds: f64,
    /// The interval, in seconds, at which an etcd 0.4 standby polls the cluster. Quorate's standbys receive
    /// changes immediately, so the value is only stored for clients.
    pub sync_interval_seconds: f64,
}

impl Default for ClusterSettings {
    fn default() -> Self {
        Self { active_size: 9, promote_delay_seconds: 1800.0, sync_interval_seconds: 5.0 }
    }
}

/// The reason why cluster settings are invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ClusterSettingsError {
    #[error("a JSON object is expected")]
    NotAnObject,
    #[error("{0} must be a non-negative number")]
    NotANumber(&'static str),
}

impl ClusterSettings {
    /// Returns the settings with each value clamped to its allowed range.
    #[must_use]
    pub fn clamped(self) -> Self {
        Self {
            active_size: self.active_size.max(ACTIVE_SIZE_MIN),
            promote_delay_seconds: self.promote_delay_seconds.clamp(PROMOTE_DELAY_SECONDS_MIN, SECONDS_MAX),
            sync_interval_seconds: self.sync_interval_seconds.clamp(SYNC_INTERVAL_SECONDS_MIN, SECONDS_MAX),
        }
    }

    /// Returns the settings with the fields of a JSON object applied. `removeDelay` is etcd 0.4.9's name for
    /// `promoteDelay`.
    pub fn merged_with(self, json: &[u8]) -> Result<Self, ClusterSettingsError> {
        let fields: Value = serde_json::from_slice(json).map_err(|_| ClusterSettingsError::NotAnObject)?;
        let fields = fields.as_object().ok_or(ClusterSettingsError::NotAnObject)?;
        let seconds = |name: &'static str| match fields.get(name) {
            None | Some(Value::Null) => Ok(None),
            Some(value) => match value.as_f64() {
                Some(seconds) if seconds >= 0.0 => Ok(Some(seconds)),
                _ => Err(ClusterSettingsError::NotANumber(name)),
            },
        };
        let mut changed = self;
        match fields.get("activeSize") {
            None | Some(Value::Null) => {}
            Some(size) => {
                changed.active_size = size.as_u64().ok_or(ClusterSettingsError::NotANumber("activeSize"))?;
            }
        }
        for name in ["promoteDelay", "removeDelay"] {
            if let Some(delay) = seconds(name)?.filter(|delay| *delay != self.promote_delay_seconds) {
                changed.promote_delay_seconds = delay;
            }
        }
        if let Some(interval) = seconds("syncInterval")? {
            changed.sync_interval_seconds = interval;
        }
        Ok(changed.clamped())
    }

    /// Returns the settings as a JSON object.
    #[must_use]
    pub fn json(&self) -> String {
        format!(
            "{{\"activeSize\":{},\"promoteDelay\":{},\"removeDelay\":{},\"syncInterval\":{}}}",
            self.active_size,
            self.promote_delay_seconds,
            self.promote_delay_seconds,
            self.sync_interval_seconds
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partial_updates_are_merged_and_clamped() {
        let start = ClusterSettings::default();
        assert_eq!(
            start.json(),
            "{\"activeSize\":9,\"promoteDelay\":1800,\"removeDelay\":1800,\"syncInterval\":5}"
        );
        assert_eq!(start.merged_with(b"{}"), Ok(start));
        assert_eq!(start.merged_with(start.json().as_bytes()), Ok(start));
        let changed = start
            .merged_with(b"{\"activeSize\":1,\"removeDelay\":0.5,\"syncInterval\":0}")
            .expect("the settings are valid");
        assert_eq!(
            changed.json(),
            "{\"activeSize\":3,\"promoteDelay\":2,\"removeDelay\":2,\"syncInterval\":1}"
        );
        // Either name works, including when a client sends back both with only one changed.
        let one_changed = br#"{"activeSize":5,"promoteDelay":60,"removeDelay":1800,"syncInterval":5}"#;
        assert!(
            (start.merged_with(one_changed).expect("the settings are valid").promote_delay_seconds - 60.0)
                .abs()
                < f64::EPSILON
        );
    }

    /// Most of these numbers need all 17 digits, so a parser that rounds would lose the last bit of some.
    #[test]
    fn floats_round_trip_exactly() {
        let mut state = 0x2545_F491_4F6C_DD1D_u64;
        for _ in 0..10_000 {
            state ^= state << 13;
            state ^= state >> 7;
            state ^= state << 17;
            let fraction = (state >> 11) as f64 / (1_u64 << 53) as f64;
            let settings = ClusterSettings {
                promote_delay_seconds: PROMOTE_DELAY_SECONDS_MIN + fraction * 1e6,
                sync_interval_seconds: SYNC_INTERVAL_SECONDS_MIN + fraction,
                ..ClusterSettings::default()
            };
            let read = ClusterSettings::default().merged_with(settings.json().as_bytes());
            assert_eq!(read, Ok(settings), "{}", settings.json());
        }
    }

    #[test]
    fn invalid_settings_are_rejected() {
        let start = ClusterSettings::default();
        for (json, expected) in [
            (&b""[..], ClusterSettingsError::NotAnObject),
            (b"[]", ClusterSettingsError::NotAnObject),
            (b"{\"activeSize\":\"9\"}", ClusterSettingsError::NotANumber("activeSize")),
            (b"{\"activeSize\":-1}", ClusterSettingsError::NotANumber("activeSize")),
            (b"{\"promoteDelay\":-1}", ClusterSettingsError::NotANumber("promoteDelay")),
            (b"{\"syncInterval\":true}", ClusterSettingsError::NotANumber("syncInterval")),
        ] {
            assert_eq!(start.merged_with(json), Err(expected));
        }
    }
}
