//! Fuzzing entry points that run the pure parts of the etcd v2 API on arbitrary bytes.

use http::Method;

use super::form::Form;
use super::peer::ClusterSettings;
use super::{Dialect, params};

/// Parses a request's parameters into an operation. Returns `true` if they are valid.
#[must_use]
pub fn parameters(dialect: Dialect, method: &Method, body: &[u8], query: &[u8]) -> bool {
    let mut form = Form::default();
    form.read(body)
        .and_then(|()| form.read(query))
        .and_then(|()| params::parse_request(dialect, method, &form))
        .is_ok()
}

/// Applies JSON to the default cluster settings, and returns `true` if it is accepted. Asserts that the
/// result round-trips through JSON.
#[must_use]
pub fn cluster_settings(json: &[u8]) -> bool {
    let Ok(changed) = ClusterSettings::default().merged_with(json) else { return false };
    let round_tripped = ClusterSettings::default().merged_with(changed.json().as_bytes());
    assert_eq!(round_tripped, Ok(changed), "the settings do not round-trip through JSON");
    true
}
