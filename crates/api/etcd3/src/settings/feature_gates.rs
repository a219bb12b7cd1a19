//! etcd's feature gates: a comma-separated list of `Name=true` or `Name=false`.
//!
//! Invariant: every gate that etcd 3.6 or 3.7 knows is accepted, and a non-default value produces a log line
//! that explains Quorate's behavior. Any other gate is rejected.

use quorate_server::settings::go_values;

/// One of etcd's feature gates. Quorate accepts it, but its value has no effect.
struct FeatureGate {
    name: &'static str,
    /// The gate's default in etcd.
    default: bool,
    /// A description of how Quorate behaves, regardless of the gate.
    behavior: &'static str,
}

const fn gate(name: &'static str, default: bool, behavior: &'static str) -> FeatureGate {
    FeatureGate { name, default, behavior }
}

const ALWAYS_COMPARED: &str =
    "every record is verified when it is read, and members compare their hashes continuously";
const FULL_TTL: &str = "a new leader resets every lease to its full TTL, so no lease expires early";

const GATES: &[FeatureGate] = &[
    gate("AllAlpha", false, "Quorate has no alpha features"),
    gate("AllBeta", false, "Quorate has no beta features"),
    gate("CompactHashCheck", false, ALWAYS_COMPARED),
    gate("FastLeaseKeepAlive", true, "keep-alives never wait for commands to be applied"),
    gate("InitialCorruptCheck", false, ALWAYS_COMPARED),
    gate("LeaseCheckpoint", false, FULL_TTL),
    gate("LeaseCheckpointPersist", false, FULL_TTL),
    gate("PriorityRequest", false, "keep-alives and peer messages do not queue behind client requests"),
    gate("SetMemberLocalAddr", false, "the operating system chooses the source address of peer connections"),
    gate("StopGRPCServiceOnDefrag", false, "Quorate never needs defragmentation"),
    gate("TxnModeWriteWithSharedBuffer", true, "transactions do not copy a read buffer"),
];

fn names() -> String {
    GATES.iter().map(|gate| gate.name).collect::<Vec<_>>().join(", ")
}

/// Parses the gates in `text`. Errors use etcd's wording.
fn parse_gates(text: &str) -> Result<Vec<(&'static FeatureGate, bool)>, String> {
    let pairs = text.split(',').map(str::trim).filter(|pair| !pair.is_empty());
    let gate = |pair: &str| {
        let (name, value) = pair.split_once('=').ok_or_else(|| format!("missing bool value for {pair}"))?;
        let (name, value) = (name.trim(), value.trim());
        let gate = GATES.iter().find(|gate| gate.name == name);
        let gate =
            gate.ok_or_else(|| format!("unrecognized feature gate: {name}; the gates are: {}", names()))?;
        let enabled =
            go_values::bool(value).map_err(|reason| format!("invalid value of {name}={value}: {reason}"))?;
        Ok((gate, enabled))
    };
    pairs.map(gate).collect()
}

/// Validates the gates in `text`.
pub(super) fn check(text: &str) -> Result<(), String> {
    parse_gates(text).map(drop)
}

/// Returns a warning for each gate in `text` that has a non-default value. `text` must have been validated.
pub(super) fn warnings(text: &str) -> Vec<String> {
    let non_default =
        parse_gates(text).unwrap_or_default().into_iter().filter(|(gate, enabled)| *enabled != gate.default);
    non_default
        .map(|(gate, enabled)| {
            format!("the feature gate {}={enabled} has no effect: {}", gate.name, gate.behavior)
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_gates_are_accepted_with_a_warning() {
        let text = "InitialCorruptCheck=true,CompactHashCheck=true, LeaseCheckpoint=false,";
        assert_eq!((check(text), check("")), (Ok(()), Ok(())));
        let warnings = warnings(text);
        assert_eq!(warnings.len(), 2);
        assert!(
            warnings[0].starts_with("the feature gate InitialCorruptCheck=true has no effect: "),
            "{warnings:?}"
        );
    }

    #[test]
    fn unknown_or_malformed_gates_are_rejected_by_name() {
        for (text, expected) in [
            (
                "InitialCorruptChek=true",
                "unrecognized feature gate: InitialCorruptChek; the gates are: AllAlpha, ",
            ),
            ("InitialCorruptCheck", "missing bool value for InitialCorruptCheck"),
            ("InitialCorruptCheck=on", "invalid value of InitialCorruptCheck=on: must be true or false"),
        ] {
            let error = check(text).expect_err(text);
            assert!(error.contains(expected), "{error}");
        }
    }
}
