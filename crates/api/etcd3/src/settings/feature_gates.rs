//! etcd's feature gates: `Name=true` or `Name=false`, separated by commas.
//!
//! Invariant: a gate that etcd 3.6 or 3.7 knows is accepted, and turned on it gets a line in the log that says what that
//! means here; any other one is refused.

use quorate_server::settings::go_values;

struct Gate {
    name: &'static str,
    /// What etcd has it at where nobody says.
    default: bool,
    /// What is so here, whatever the gate says.
    here: &'static str,
}

const fn gate(name: &'static str, default: bool, here: &'static str) -> Gate {
    Gate { name, default, here }
}

const ALWAYS_COMPARED: &str =
    "every record that is read is checked, and members compare their hashes all the time";
const WHOLE_TTL: &str = "a new leader grants every lease its whole TTL again, so none ends early";

const GATES: &[Gate] = &[
    gate("AllAlpha", false, "there are no features in trial"),
    gate("AllBeta", false, "there are no features in trial"),
    gate("CompactHashCheck", false, ALWAYS_COMPARED),
    gate("FastLeaseKeepAlive", true, "keep-alives never wait for what is being applied"),
    gate("InitialCorruptCheck", false, ALWAYS_COMPARED),
    gate("LeaseCheckpoint", false, WHOLE_TTL),
    gate("LeaseCheckpointPersist", false, WHOLE_TTL),
    gate(
        "PriorityRequest",
        false,
        "keep-alives and what members say to each other do not queue behind clients' requests",
    ),
    gate("SetMemberLocalAddr", false, "the system chooses the address from which a peer is dialled"),
    gate("StopGRPCServiceOnDefrag", false, "nothing is ever defragmented"),
    gate("TxnModeWriteWithSharedBuffer", true, "transactions copy no read buffer"),
];

fn names() -> String {
    GATES.iter().map(|gate| gate.name).collect::<Vec<_>>().join(", ")
}

/// What each gate of `text` is set to, in etcd's words where one can't be.
fn gates(text: &str) -> Result<Vec<(&'static Gate, bool)>, String> {
    let pairs = text.split(',').map(str::trim).filter(|pair| !pair.is_empty());
    let gate = |pair: &str| {
        let (name, value) = pair.split_once('=').ok_or_else(|| format!("missing bool value for {pair}"))?;
        let (name, value) = (name.trim(), value.trim());
        let gate = GATES.iter().find(|gate| gate.name == name);
        let gate =
            gate.ok_or_else(|| format!("unrecognized feature gate: {name}; the gates are: {}", names()))?;
        let on =
            go_values::bool(value).map_err(|reason| format!("invalid value of {name}={value}: {reason}"))?;
        Ok((gate, on))
    };
    pairs.map(gate).collect()
}

/// Checks that gates can be set as `text` says.
pub(super) fn check(text: &str) -> Result<(), String> {
    gates(text).map(drop)
}

/// What is to be logged of gates that were checked.
pub(super) fn said(text: &str) -> Vec<String> {
    let others = gates(text).unwrap_or_default().into_iter().filter(|(gate, on)| *on != gate.default);
    others
        .map(|(gate, on)| format!("the feature gate {}={on} changes nothing here: {}", gate.name, gate.here))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_gates_are_taken_and_said() {
        let text = "InitialCorruptCheck=true,CompactHashCheck=true, LeaseCheckpoint=false,";
        assert_eq!((check(text), check("")), (Ok(()), Ok(())));
        let said = said(text);
        assert_eq!(said.len(), 2);
        assert!(
            said[0].starts_with("the feature gate InitialCorruptCheck=true changes nothing here: "),
            "{said:?}"
        );
    }

    #[test]
    fn others_are_refused_by_name() {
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
