//! Converts the discovery flags to the method for finding the initial members.

use quorate_client::ClientTls;

use super::values::FlagValues;
use crate::discovery::{Discovery, DiscoveryService, Resolver, system_cas};

/// Inconsistent discovery flags.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DiscoverySettingsError {
    #[error("multiple discovery or bootstrap flags are set. Choose one of: {}", .0.join(", "))]
    MultipleMethods(Vec<&'static str>),
    #[error("both --discovery-token and --discovery-endpoints must be set")]
    IncompleteService,
    #[error("--discovery-cert and --discovery-key must both be set")]
    IncompleteKeyPair,
    #[error("--discovery-cacert: {0}")]
    NoCa(String),
}

/// The mutually exclusive flags that determine the initial members.
const BOOTSTRAP_FLAGS: [&str; 4] = ["initial-cluster", "discovery", "discovery-srv", "discovery-endpoints"];

/// Returns the discovery method, or `None` if the initial members are listed explicitly or this member
/// bootstraps alone.
pub(super) fn from_values(values: &FlagValues) -> Result<Option<Discovery>, DiscoverySettingsError> {
    let set_flags: Vec<&str> =
        BOOTSTRAP_FLAGS.into_iter().filter(|name| !values.text(name).is_empty()).collect();
    if set_flags.len() > 1 {
        return Err(DiscoverySettingsError::MultipleMethods(set_flags));
    }
    if values.text("discovery-token").is_empty() == values.text("discovery-endpoints").is_empty() {
        return Ok(match set_flags.first().copied() {
            Some("discovery") => {
                Some(Discovery::Url { url: values.text("discovery"), proxy: values.text("discovery-proxy") })
            }
            Some("discovery-srv") => Some(Discovery::Records {
                domain: values.text("discovery-srv"),
                suffix: values.text("discovery-srv-name"),
                resolver: Resolver::from_system(),
            }),
            Some("discovery-endpoints") => Some(Discovery::Service(service(values)?)),
            _ => None,
        });
    }
    Err(DiscoverySettingsError::IncompleteService)
}

fn service(values: &FlagValues) -> Result<DiscoveryService, DiscoverySettingsError> {
    let endpoints = values.list("discovery-endpoints");
    let needs_tls = !values.bool("discovery-insecure-transport")
        || endpoints.iter().any(|endpoint| endpoint.starts_with("https://"));
    let (name, password) = (values.text("discovery-user"), values.text("discovery-password"));
    let user = match name.split_once(':') {
        Some((name, inline)) if password.is_empty() => Some((name.to_owned(), inline.to_owned())),
        _ => (!name.is_empty()).then_some((name, password)),
    };
    Ok(DiscoveryService {
        endpoints,
        token: values.text("discovery-token"),
        connect_timeout: values.duration("discovery-dial-timeout"),
        request_timeout: values.duration("discovery-request-timeout"),
        tls: if needs_tls { Some(tls(values)?) } else { None },
        user,
    })
}

fn tls(values: &FlagValues) -> Result<ClientTls, DiscoverySettingsError> {
    let tls = match values.non_empty_text("discovery-cacert") {
        _ if values.bool("discovery-insecure-skip-tls-verify") => ClientTls::new().insecure_trust_anyone(),
        Some(file) => ClientTls::new().ca_file(file),
        None => ClientTls::new()
            .ca_file(system_cas().map_err(|error| DiscoverySettingsError::NoCa(error.to_string()))?),
    };
    match (values.non_empty_text("discovery-cert"), values.non_empty_text("discovery-key")) {
        (Some(certificate), Some(key)) => Ok(tls.certificate_files(certificate, key)),
        (None, None) => Ok(tls),
        _ => Err(DiscoverySettingsError::IncompleteKeyPair),
    }
}

#[cfg(test)]
mod tests {
    use super::super::{ParsedCommandLine, read};
    use super::*;

    fn discovery(arguments: &[&str]) -> Result<Option<Discovery>, DiscoverySettingsError> {
        let arguments: Vec<String> = arguments.iter().map(|&argument| argument.to_owned()).collect();
        let Ok(ParsedCommandLine::Values(values)) = read(&arguments) else { panic!("unreadable") };
        from_values(&values)
    }

    #[test]
    fn each_discovery_method_is_selected_by_its_flags() {
        assert!(matches!(discovery(&["--initial-cluster=a=http://h:1"]), Ok(None)));
        assert!(matches!(
            discovery(&["--discovery-srv=example.com", "--discovery-srv-name=blue"]),
            Ok(Some(Discovery::Records { domain, suffix, .. })) if domain == "example.com" && suffix == "blue"
        ));
        assert!(matches!(discovery(&["--discovery=http://h/t"]), Ok(Some(Discovery::Url { .. }))));
        let service =
            discovery(&["--discovery-endpoints=a:1,b:1", "--discovery-token=t", "--discovery-user=u:p"]);
        let Ok(Some(Discovery::Service(service))) = service else { panic!("{service:?}") };
        assert_eq!((service.endpoints.len(), service.user), (2, Some(("u".to_owned(), "p".to_owned()))));
        assert!(service.tls.is_none());
    }

    #[test]
    fn inconsistent_discovery_flags_are_rejected() {
        for (arguments, expected) in [
            (
                &["--discovery-srv=d", "--initial-cluster=a=http://h:1"][..],
                "Choose one of: initial-cluster, discovery-srv",
            ),
            (&["--discovery-token=t"], "both --discovery-token and --discovery-endpoints must be set"),
            (&["--discovery-endpoints=a:1"], "both --discovery-token and --discovery-endpoints must be set"),
            (
                &[
                    "--discovery-endpoints=https://a:1",
                    "--discovery-token=t",
                    "--discovery-cacert=c",
                    "--discovery-key=k",
                ],
                "--discovery-cert and --discovery-key must both be set",
            ),
        ] {
            let error = discovery(arguments).expect_err("the flags are rejected").to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
