//! What the flags of discovery come to: where the founding members are found.

use quorate_client::ClientTls;

use super::values::Values;
use crate::discovery::{Discovery, Resolver, Service, system_cas};

/// Settings of discovery that make no sense together.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DiscoverySettingsError {
    #[error("multiple discovery or bootstrap flags are set. Choose one of: {}", .0.join(", "))]
    SeveralWays(Vec<&'static str>),
    #[error("both --discovery-token and --discovery-endpoints must be set")]
    HalfAService,
    #[error("--discovery-cert and --discovery-key must both be set")]
    HalfACertificate,
    #[error("--discovery-cacert: {0}")]
    NoCa(String),
}

/// The flags that each say who founds the cluster.
const WAYS: [&str; 4] = ["initial-cluster", "discovery", "discovery-srv", "discovery-endpoints"];

/// `None`: the settings name the founders, or this member founds alone.
pub(super) fn of(values: &Values) -> Result<Option<Discovery>, DiscoverySettingsError> {
    let given: Vec<&str> = WAYS.into_iter().filter(|name| !values.text(name).is_empty()).collect();
    if given.len() > 1 {
        return Err(DiscoverySettingsError::SeveralWays(given));
    }
    if values.text("discovery-token").is_empty() == values.text("discovery-endpoints").is_empty() {
        return Ok(match given.first().copied() {
            Some("discovery") => {
                Some(Discovery::Url { url: values.text("discovery"), proxy: values.text("discovery-proxy") })
            }
            Some("discovery-srv") => Some(Discovery::Records {
                domain: values.text("discovery-srv"),
                suffix: values.text("discovery-srv-name"),
                resolver: Resolver::of_system(),
            }),
            Some("discovery-endpoints") => Some(Discovery::Service(service(values)?)),
            _ => None,
        });
    }
    Err(DiscoverySettingsError::HalfAService)
}

fn service(values: &Values) -> Result<Service, DiscoverySettingsError> {
    let endpoints = values.list("discovery-endpoints");
    let needs_tls = !values.bool("discovery-insecure-transport")
        || endpoints.iter().any(|endpoint| endpoint.starts_with("https://"));
    let (name, password) = (values.text("discovery-user"), values.text("discovery-password"));
    let user = match name.split_once(':') {
        Some((name, inline)) if password.is_empty() => Some((name.to_owned(), inline.to_owned())),
        _ => (!name.is_empty()).then_some((name, password)),
    };
    Ok(Service {
        endpoints,
        token: values.text("discovery-token"),
        connect_timeout: values.duration("discovery-dial-timeout"),
        request_timeout: values.duration("discovery-request-timeout"),
        tls: if needs_tls { Some(tls(values)?) } else { None },
        user,
    })
}

fn tls(values: &Values) -> Result<ClientTls, DiscoverySettingsError> {
    let tls = match values.some_text("discovery-cacert") {
        _ if values.bool("discovery-insecure-skip-tls-verify") => ClientTls::new().insecure_trust_anyone(),
        Some(file) => ClientTls::new().ca_file(file),
        None => ClientTls::new()
            .ca_file(system_cas().map_err(|error| DiscoverySettingsError::NoCa(error.to_string()))?),
    };
    match (values.some_text("discovery-cert"), values.some_text("discovery-key")) {
        (Some(certificate), Some(key)) => Ok(tls.certificate_files(certificate, key)),
        (None, None) => Ok(tls),
        _ => Err(DiscoverySettingsError::HalfACertificate),
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Reading, read};
    use super::*;

    fn discovery(arguments: &[&str]) -> Result<Option<Discovery>, DiscoverySettingsError> {
        let arguments: Vec<String> = arguments.iter().map(|&argument| argument.to_owned()).collect();
        let Ok(Reading::Values(values)) = read(&arguments) else { panic!("unreadable") };
        of(&values)
    }

    #[test]
    fn one_way_to_find_the_founders_is_taken() {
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
    fn settings_that_contradict_each_other_are_refused() {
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
            let error = discovery(arguments).expect_err("refused").to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
