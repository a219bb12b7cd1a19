//! Checks that a certificate is valid for the source address of its connection, as etcd does for incoming
//! peer connections.
//!
//! The check uses the subject alternative names. As in etcd, a certificate without any is accepted from every
//! address. Otherwise the address must be listed in the certificate, or one of the certificate's DNS names
//! must resolve to it. A wildcard name must match the reverse lookup of the address.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use rustls_pki_types::CertificateDer;
use x509_parser::extensions::GeneralName;

/// The timeout for all DNS lookups of one check.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

/// The error for a client certificate that is not valid for the client's source address.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("its certificate is valid for {names}, but it connected from {from}")]
pub struct AddressError {
    from: IpAddr,
    names: String,
}

/// The subject alternative names of a certificate.
#[derive(Debug, Default, PartialEq, Eq)]
struct SubjectAltNames {
    addresses: Vec<IpAddr>,
    names: Vec<String>,
}

impl SubjectAltNames {
    fn from_certificate(certificate: &CertificateDer<'_>) -> Self {
        let mut hosts = Self::default();
        let Ok((_, parsed)) = x509_parser::parse_x509_certificate(certificate) else { return hosts };
        let Ok(Some(alternative)) = parsed.subject_alternative_name() else { return hosts };
        for name in &alternative.value.general_names {
            match name {
                GeneralName::DNSName(name) => hosts.names.push((*name).to_ascii_lowercase()),
                GeneralName::IPAddress(bytes) => hosts.addresses.extend(address(bytes)),
                _ => {}
            }
        }
        hosts
    }

    fn is_empty(&self) -> bool {
        self.addresses.is_empty() && self.names.is_empty()
    }

    /// Returns all addresses and names as a comma-separated list, for error messages.
    fn to_list(&self) -> String {
        let addresses = self.addresses.iter().map(ToString::to_string);
        addresses.chain(self.names.iter().cloned()).collect::<Vec<_>>().join(", ")
    }
}

fn address(bytes: &[u8]) -> Option<IpAddr> {
    if let Ok(octets) = <[u8; 4]>::try_from(bytes) {
        return Some(Ipv4Addr::from(octets).into());
    }
    <[u8; 16]>::try_from(bytes).ok().map(|octets| Ipv6Addr::from(octets).to_canonical())
}

/// Checks the certificate of a client that connected from `from`.
pub(crate) async fn check(certificate: &CertificateDer<'_>, from: IpAddr) -> Result<(), AddressError> {
    let from = from.to_canonical();
    let hosts = SubjectAltNames::from_certificate(certificate);
    if hosts.is_empty() || hosts.addresses.contains(&from) {
        return Ok(());
    }
    if tokio::time::timeout(LOOKUP_TIMEOUT, any_resolves_to(&hosts.names, from)).await.unwrap_or(false) {
        return Ok(());
    }
    Err(AddressError { from, names: hosts.to_list() })
}

/// Returns whether one of `names` resolves to `from`, or is a wildcard that matches the reverse lookup of
/// `from`.
async fn any_resolves_to(names: &[String], from: IpAddr) -> bool {
    let (wildcards, plain): (Vec<&String>, Vec<&String>) =
        names.iter().partition(|name| name.starts_with("*."));
    for name in plain {
        // If this name does not resolve, another one may.
        let Ok(mut resolved) = tokio::net::lookup_host((name.as_str(), 0)).await else { continue };
        if resolved.any(|address| address.ip().to_canonical() == from) {
            return true;
        }
    }
    if wildcards.is_empty() {
        return false;
    }
    let reverse_lookup = tokio::task::spawn_blocking(move || dns_lookup::lookup_addr(&from)).await;
    let Ok(Ok(name)) = reverse_lookup else { return false };
    wildcards.into_iter().any(|pattern| matches_wildcard(pattern, &name))
}

/// Returns whether `name` matches the wildcard `pattern`. The `*` stands for exactly one label.
fn matches_wildcard(pattern: &str, name: &str) -> bool {
    let name = name.trim_end_matches('.').to_ascii_lowercase();
    let (Some(rest), Some((label, rest_of_name))) = (pattern.strip_prefix("*."), name.split_once('.')) else {
        return false;
    };
    !label.is_empty() && !rest.is_empty() && rest == rest_of_name
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair};

    use super::*;

    fn certificate(hosts: &[&str]) -> CertificateDer<'static> {
        let hosts = hosts.iter().map(|&host| host.to_owned()).collect::<Vec<_>>();
        let params = CertificateParams::new(hosts).expect("the host names are valid");
        params
            .self_signed(&KeyPair::generate().expect("a key can be generated"))
            .expect("the certificate can be signed")
            .der()
            .clone()
    }

    async fn check_hosts(hosts: &[&str], from: &str) -> Result<(), String> {
        let from = from.parse().expect("the address is valid");
        check(&certificate(hosts), from).await.map_err(|error| error.to_string())
    }

    #[tokio::test]
    async fn matching_addresses_and_names_pass_and_mismatches_are_reported() {
        assert_eq!(check_hosts(&["127.0.0.1"], "127.0.0.1").await, Ok(()));
        assert_eq!(
            check_hosts(&["127.0.0.1"], "::ffff:127.0.0.1").await,
            Ok(()),
            "an IPv4-mapped address matches"
        );
        assert_eq!(check_hosts(&["::1", "10.0.0.1"], "::1").await, Ok(()));
        assert_eq!(
            check_hosts(&["10.0.0.1", "localhost"], "127.0.0.1").await,
            Ok(()),
            "the name resolves to the address"
        );
        assert_eq!(
            check_hosts(&[], "192.0.2.1").await,
            Ok(()),
            "a certificate without alternative names is valid for any address"
        );
        assert_eq!(
            check_hosts(&["10.0.0.1", "no-such-host.invalid"], "127.0.0.1").await,
            Err("its certificate is valid for 10.0.0.1, no-such-host.invalid, but it connected from \
                 127.0.0.1"
                .to_owned())
        );
    }

    #[test]
    fn wildcard_matches_exactly_one_label() {
        assert!(matches_wildcard("*.example.org", "m1.Example.org."));
        for (pattern, name) in [
            ("*.example.org", "a.m1.example.org"),
            ("*.example.org", "example.org"),
            ("*.example.org", "m1.example.com"),
            ("*.", "m1."),
        ] {
            assert!(!matches_wildcard(pattern, name), "{pattern} {name}");
        }
    }
}
