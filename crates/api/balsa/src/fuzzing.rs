//! Fuzzing entry points that run the pure parts of the balsa API on arbitrary bytes.

use super::parameters::Parameters;
use super::{members, snapshot};

/// Parses a request's parameters and reads them as the endpoints would. Returns `true` if they are
/// well-formed.
#[must_use]
pub fn parameters(form: &[u8], query: &[u8]) -> bool {
    let mut parameters = Parameters::default();
    if parameters.add(query).and_then(|()| parameters.add_form(form)).is_err() {
        return false;
    }
    for name in ["key", "ttl", "limit", "forward"] {
        let _ = parameters.required(name);
        let _ = parameters.text(name);
        let _ = parameters.flag(name, true);
        if let Ok(Some(number)) = parameters.number(name, 1, 1 << 40) {
            assert!((1..=1 << 40).contains(&number));
        }
    }
    let _ = (
        parameters.allow_only(&["key", "value"]),
        members::node_id(&parameters),
        members::address(&parameters),
    );
    true
}

/// Parses an uploaded snapshot. Returns `true` if it is valid.
#[must_use]
pub fn snapshot(body: &[u8]) -> bool {
    snapshot::parse(body).is_ok()
}
