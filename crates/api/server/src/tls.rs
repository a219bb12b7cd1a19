//! Derives the TLS configuration of a member's client and peer ports from its URLs and settings.
//!
//! Invariant: a port serves plaintext only if it has an `http://` URL, and TLS only if it has an `https://`
//! URL. A client port may have both.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_member::{ListenAddress, PeerTls};
use quorate_net::listener::ALPN;
use quorate_tls::{PortKind, TlsAcceptor, TlsConnector, TlsError, TlsIdentity};

use crate::url::Url;
use crate::validation::{ConfigError, ValidatedConfig};

pub use quorate_tls::{FilePassword, TlsSettings};

/// The subdirectory of the data directory that holds auto-generated certificates, as in etcd.
pub const GENERATED_CERTS_DIR: &str = "fixtures";

/// Listen addresses, each with a flag that says whether it uses TLS.
pub type ListenAddresses = Vec<(ListenAddress, bool)>;

/// The listen addresses and TLS settings of a port.
#[derive(Clone, Debug, Default)]
pub struct PortConfig {
    pub addresses: ListenAddresses,
    pub settings: TlsSettings,
}

impl PortConfig {
    /// Validates a port's URLs against its TLS settings.
    pub fn check(
        port: PortKind,
        setting: &'static str,
        urls: &[Url],
        settings: &TlsSettings,
    ) -> Result<Self, ConfigError> {
        let addresses = listen_addresses(port, setting, urls, settings)?;
        if port == PortKind::Peer
            && let Some((address, _)) =
                addresses.iter().find(|(address, _)| has_both_schemes(&addresses, address))
        {
            return Err(ConfigError::PeerPortWithBothSchemes { address: address.to_string() });
        }
        // A plaintext client port ignores its TLS settings. Peer settings are always checked, because
        // outgoing connections may use them.
        if port == PortKind::Peer || has_tls(&addresses) {
            settings.check(port)?;
        }
        Ok(Self { addresses, settings: settings.clone() })
    }

    pub fn has_tls(&self) -> bool {
        has_tls(&self.addresses)
    }

    /// Returns the addresses that use TLS, or those that do not.
    pub fn addresses_with_tls(&self, tls: bool) -> Vec<ListenAddress> {
        let matching = self.addresses.iter().filter(|(_, has_tls)| *has_tls == tls);
        matching.map(|(address, _)| address.clone()).collect()
    }

    /// Warns about TLS settings that have no effect or give less protection than they appear to.
    fn warn_about_settings(&self, port: PortKind) {
        let (cert, auto) = (port.setting("cert-file"), port.setting("auto-tls"));
        let unused = [
            (self.settings.has_certificate(), format!("{cert} and {auto} are")),
            (self.settings.client_cert_auth, format!("{} is", port.client_cert_auth_setting())),
            (self.settings.crl_file.is_some(), format!("{} is", port.crl_setting())),
            (!self.settings.cipher_suites.is_empty(), "cipher-suites is".to_owned()),
        ];
        for address in self.addresses_with_tls(false) {
            for (_, subject) in unused.iter().filter(|(is_set, _)| *is_set) {
                tracing::warn!(%address, "this port is plaintext (http://), so {subject} ignored on it");
            }
        }
        let skipped = quorate_tls::unavailable_cipher_suites(&self.settings.cipher_suites);
        if !skipped.is_empty() && self.has_tls() {
            tracing::warn!(
                suites = skipped.join(","),
                "cipher-suites lists obsolete suites, which are not offered; clients must support one of the \
                 others"
            );
        }
        if self.settings.auto_tls && !self.settings.is_self_signed() {
            tracing::warn!("{auto} is ignored because {cert} is set");
        }
        if self.settings.is_self_signed() && port == PortKind::Peer && self.has_tls() {
            tracing::warn!(
                "{auto} encrypts peer traffic but does not authenticate peers: anyone who can reach the \
                 peer port is treated as a peer"
            );
        }
    }
}

/// Checks that peers with `https://` URLs can be verified, which is required to connect to them.
pub fn check_peers_verifiable(settings: &TlsSettings, peer_urls: &[&Url]) -> Result<(), ConfigError> {
    match peer_urls.iter().find(|url| url.is_tls()) {
        Some(url) if settings.server_cas().is_none() && !settings.is_self_signed() => {
            Err(ConfigError::NoPeerCa { url: url.to_string() })
        }
        _ => Ok(()),
    }
}

pub fn has_tls(addresses: &[(ListenAddress, bool)]) -> bool {
    addresses.iter().any(|(_, has_tls)| *has_tls)
}

/// Returns whether `address` is listed both with and without TLS. Port 0 stands for a different port each time.
pub fn has_both_schemes(addresses: &[(ListenAddress, bool)], address: &ListenAddress) -> bool {
    address.addr().is_none_or(|addr| addr.port() != 0)
        && [false, true].into_iter().all(|has_tls| addresses.contains(&(address.clone(), has_tls)))
}

/// Resolves URLs to listen addresses. TLS URLs require a certificate.
pub fn listen_addresses(
    port: PortKind,
    setting: &'static str,
    urls: &[Url],
    settings: &TlsSettings,
) -> Result<ListenAddresses, ConfigError> {
    if let Some(url) = urls.iter().find(|url| url.is_tls()).filter(|_| !settings.has_certificate()) {
        return Err(ConfigError::NoCertificate {
            setting,
            url: url.to_string(),
            cert: port.setting("cert-file"),
            key: port.setting("key-file"),
            auto: port.setting("auto-tls"),
        });
    }
    let address = |url: &Url| match url.listen_address() {
        Ok(address) => Ok((address, url.is_tls())),
        Err(reason) => Err(ConfigError::Url { setting, text: url.to_string(), reason }),
    };
    urls.iter().map(address).collect()
}

/// Returns the TLS acceptor shared by the client ports, or `None` if none of them uses TLS.
pub fn client_acceptor(validated: &ValidatedConfig) -> Result<Option<Arc<TlsAcceptor>>, TlsError> {
    let listen = &validated.listen_client;
    listen.warn_about_settings(PortKind::Client);
    let all = [&listen.addresses, &validated.listen_http, &validated.listen_metrics];
    if !all.into_iter().any(|addresses| has_tls(addresses)) {
        return Ok(None);
    }
    acceptor(validated, listen).map(Some)
}

/// Builds the TLS acceptor of a client port.
pub fn acceptor(validated: &ValidatedConfig, listen: &PortConfig) -> Result<Arc<TlsAcceptor>, TlsError> {
    let identity = identity(validated, PortKind::Client, listen, validated.advertise_client.as_deref())?;
    let identity = identity.ok_or_else(|| missing_certificate(PortKind::Client))?;
    Ok(Arc::new(TlsAcceptor::new(PortKind::Client, &listen.settings, &identity, &ALPN)?))
}

/// Builds the TLS configuration for incoming and outgoing peer connections.
pub fn peer_tls(validated: &ValidatedConfig) -> Result<PeerTls, TlsError> {
    let listen = &validated.listen_peer;
    listen.warn_about_settings(PortKind::Peer);
    let settings = &listen.settings;
    let listens = listen.has_tls();
    let identity = match settings.cert_file.is_some() || listens {
        true => identity(validated, PortKind::Peer, listen, validated.advertise_peer.as_deref())?,
        false => None,
    };
    let acceptor = match (&identity, listens) {
        (Some(identity), true) => Some(Arc::new(TlsAcceptor::new(PortKind::Peer, settings, identity, &[])?)),
        (None, true) => return Err(missing_certificate(PortKind::Peer)),
        (_, false) => None,
    };
    let can_verify = settings.server_cas().is_some() || settings.is_self_signed();
    let connector = match can_verify {
        true => Some(Arc::new(TlsConnector::new(PortKind::Peer, settings, identity.as_ref(), &[])?)),
        false => None,
    };
    Ok(PeerTls { listen: listen.addresses_with_tls(true), acceptor, connector })
}

fn missing_certificate(port: PortKind) -> TlsError {
    TlsError::Setup(format!("{} is missing", port.setting("cert-file")))
}

fn identity(
    validated: &ValidatedConfig,
    port: PortKind,
    listen: &PortConfig,
    advertised: Option<&[Url]>,
) -> Result<Option<TlsIdentity>, TlsError> {
    let subdir = if port == PortKind::Peer { "peer" } else { "client" };
    let dir = validated
        .config
        .member
        .data_dir
        .as_ref()
        .map(|data_dir| data_dir.join(GENERATED_CERTS_DIR).join(subdir));
    // An auto-generated certificate covers every name under which the member may be reached.
    let mut hosts: BTreeSet<String> = ["localhost".to_owned(), "127.0.0.1".to_owned()].into();
    let ips = listen.addresses_with_tls(true).into_iter().filter_map(|address| Some(address.addr()?.ip()));
    hosts.extend(ips.filter(|ip| !ip.is_unspecified()).map(|ip| ip.to_string()));
    hosts.extend(advertised.unwrap_or_default().iter().filter_map(|url| url.host().map(str::to_owned)));
    let hosts: Vec<String> = hosts.into_iter().collect();
    listen.settings.identity(port, dir.as_deref(), &hosts)
}

/// Returns one entry for each listening socket. An address with both schemes appears once, with TLS.
pub fn sockets(addresses: &[(ListenAddress, bool)]) -> ListenAddresses {
    let has_socket =
        |(address, has_tls): &&(ListenAddress, bool)| *has_tls || !has_both_schemes(addresses, address);
    addresses.iter().filter(has_socket).cloned().collect()
}

/// Returns the URLs of the `bound` addresses. `configured` says which of them use TLS.
pub fn urls(bound: &[ListenAddress], configured: &[(ListenAddress, bool)]) -> Vec<String> {
    let url = |(address, (_, has_tls)): (&ListenAddress, (ListenAddress, bool))| match (address, has_tls) {
        (ListenAddress::Tcp(addr), true) => format!("https://{addr}"),
        (ListenAddress::Tcp(addr), false) => format!("http://{addr}"),
        (ListenAddress::Unix(path), true) => format!("unixs://{}", path.display()),
        (ListenAddress::Unix(path), false) => format!("unix://{}", path.display()),
    };
    bound.iter().zip(sockets(configured)).map(url).collect()
}
