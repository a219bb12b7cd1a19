//! Endpoints in the format of the daemon's configuration.

use quorate_client::Client;

use super::document::Diagnostics;

/// Validates the endpoints and adds missing schemes. As in the daemon, if any endpoint uses `https://`, those
/// without a scheme use TLS too.
pub(super) fn normalize(field: &str, endpoints: &[String], diagnostics: &mut Diagnostics) -> Vec<String> {
    let tls = endpoints.iter().any(|endpoint| endpoint.to_lowercase().starts_with("https://"));
    let mut normalized = Vec::with_capacity(endpoints.len());
    for endpoint in endpoints {
        let with_scheme = match endpoint.split_once("://") {
            Some((scheme, rest)) => format!("{}://{rest}", scheme.to_lowercase()),
            None if tls => format!("https://{endpoint}"),
            None => format!("http://{endpoint}"),
        };
        // Let the client library decide which endpoints are valid.
        match Client::new([&with_scheme]) {
            Ok(_) if normalized.contains(&with_scheme) => {
                diagnostics.notices.push(format!("{field}: {endpoint} is listed more than once"));
            }
            Ok(_) => normalized.push(with_scheme),
            Err(error) => diagnostics.problem(field, error.to_string()),
        }
    }
    normalized
}
