//! TLS on a member's two ports: what its URLs and settings come to.
//!
//! Invariant: a port whose URL starts with `https://` never serves plain text, and one with `http://` never TLS.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_member::{PeerTls, ListenAddress};
use quorate_net::listener::ALPN;
use quorate_tls::{TlsAcceptor, TlsConnector, TlsIdentity, PortKind, TlsError};

use crate::plan::{ConfigError, Plan};
use crate::url::Url;

pub use quorate_tls::TlsSettings;

/// The folder of certificates made at start, in the data folder, as in etcd.
pub const MADE_FOLDER: &str = "fixtures";

/// Where a member listens, and whether with TLS.
pub type Places = Vec<(ListenAddress, bool)>;

/// Where a port listens.
#[derive(Clone, Debug, Default)]
pub struct Listen {
    pub places: Places,
    pub settings: TlsSettings,
}

impl Listen {
    /// Checks that the URLs of a port have what they need.
    pub fn check(
        port: PortKind,
        setting: &'static str,
        urls: &[Url],
        settings: &TlsSettings,
    ) -> Result<Self, ConfigError> {
        let places = places(port, setting, urls, settings)?;
        // What an http:// port is given and does not use is not looked at; peers may be dialled with it all the same.
        if port == PortKind::Peer || has_tls(&places) {
            settings.check(port)?;
        }
        Ok(Self { places, settings: settings.clone() })
    }

    pub fn has_tls(&self) -> bool {
        has_tls(&self.places)
    }

    /// The places with TLS, or those without.
    pub fn places_with(&self, tls: bool) -> Vec<ListenAddress> {
        let those = self.places.iter().filter(|(_, has_tls)| *has_tls == tls);
        those.map(|(place, _)| place.clone()).collect()
    }

    /// Logs what of the settings has no effect, and what has less than it may seem.
    fn notice(&self, port: PortKind) {
        let (cert, auto) = (port.setting("cert-file"), port.setting("auto-tls"));
        let unused = [
            (self.settings.has_certificate(), format!("{cert} and {auto} are")),
            (self.settings.client_cert_auth, format!("{} is", port.client_cert_auth_setting())),
            (self.settings.crl_file.is_some(), format!("{} is", port.crl_setting())),
            (!self.settings.cipher_suites.is_empty(), "cipher-suites is".to_owned()),
        ];
        for place in self.places_with(false) {
            for (_, what) in unused.iter().filter(|(is_given, _)| *is_given) {
                tracing::warn!(%place, "this port is plain text (http://): {what} not used on it");
            }
        }
        if self.settings.auto_tls && !self.settings.is_self_signed() {
            tracing::warn!("{auto} is ignored, because {cert} is given");
        }
        if self.settings.is_self_signed() && port == PortKind::Peer && self.has_tls() {
            tracing::warn!(
                "{auto} encrypts what peers say and checks nobody: whoever reaches the peer port is taken for a peer"
            );
        }
    }
}

/// Peers at `https://` URLs can only be dialled by who can check them.
pub fn check_dialling(settings: &TlsSettings, peers: &[&Url]) -> Result<(), ConfigError> {
    match peers.iter().find(|url| url.is_tls()) {
        Some(url) if settings.trusted_ca_file.is_none() && !settings.is_self_signed() => {
            Err(ConfigError::NoPeerCa { url: url.to_string() })
        }
        _ => Ok(()),
    }
}

pub fn has_tls(places: &[(ListenAddress, bool)]) -> bool {
    places.iter().any(|(_, has_tls)| *has_tls)
}

/// The places that URLs name; those with TLS need a certificate.
pub fn places(
    port: PortKind,
    setting: &'static str,
    urls: &[Url],
    settings: &TlsSettings,
) -> Result<Places, ConfigError> {
    if let Some(url) = urls.iter().find(|url| url.is_tls()).filter(|_| !settings.has_certificate()) {
        return Err(ConfigError::NoCertificate {
            setting,
            url: url.to_string(),
            cert: port.setting("cert-file"),
            key: port.setting("key-file"),
            auto: port.setting("auto-tls"),
        });
    }
    let place = |url: &Url| match url.place() {
        Ok(place) => Ok((place, url.is_tls())),
        Err(reason) => Err(ConfigError::Url { setting, text: url.to_string(), reason }),
    };
    urls.iter().map(place).collect()
}

/// TLS of the ports that clients use; `None` where none has it.
pub fn client(plan: &Plan) -> Result<Option<Arc<TlsAcceptor>>, TlsError> {
    let listen = &plan.listen_client;
    listen.notice(PortKind::Client);
    let all = [&listen.places, &plan.listen_http, &plan.listen_metrics];
    let sharing =
        plan.config.face_ports.iter().zip(&plan.listen_faces).filter(|(port, _)| port.tls.is_none());
    let mut all = all.into_iter().chain(sharing.map(|(_, places)| places));
    if !all.any(|places| has_tls(places)) {
        return Ok(None);
    }
    acceptor(plan, listen).map(Some)
}

/// TLS of a port for clients.
pub fn acceptor(plan: &Plan, listen: &Listen) -> Result<Arc<TlsAcceptor>, TlsError> {
    let identity = identity(plan, PortKind::Client, listen, plan.advertise_client.as_deref())?;
    let identity = identity.ok_or_else(|| missing(PortKind::Client))?;
    Ok(Arc::new(TlsAcceptor::new(PortKind::Client, &listen.settings, &identity, &ALPN)?))
}

/// TLS between this member and its peers, in both directions.
pub fn peers(plan: &Plan) -> Result<PeerTls, TlsError> {
    let listen = &plan.listen_peer;
    listen.notice(PortKind::Peer);
    let settings = &listen.settings;
    let listens = listen.has_tls();
    let identity = match settings.cert_file.is_some() || listens {
        true => identity(plan, PortKind::Peer, listen, plan.advertise_peer.as_deref())?,
        false => None,
    };
    let acceptor = match (&identity, listens) {
        (Some(identity), true) => Some(Arc::new(TlsAcceptor::new(PortKind::Peer, settings, identity, &[])?)),
        (None, true) => return Err(missing(PortKind::Peer)),
        (_, false) => None,
    };
    let can_check = settings.trusted_ca_file.is_some() || settings.is_self_signed();
    let connector = match can_check {
        true => Some(Arc::new(TlsConnector::new(PortKind::Peer, settings, identity.as_ref(), &[])?)),
        false => None,
    };
    Ok(PeerTls { listen: listen.places_with(true), acceptor, connector })
}

fn missing(port: PortKind) -> TlsError {
    TlsError::Setup(format!("{} is missing", port.setting("cert-file")))
}

fn identity(
    plan: &Plan,
    port: PortKind,
    listen: &Listen,
    advertised: Option<&[Url]>,
) -> Result<Option<TlsIdentity>, TlsError> {
    let own = if port == PortKind::Peer { "peer" } else { "client" };
    let folder = plan.config.member.data_dir.as_ref().map(|data_dir| data_dir.join(MADE_FOLDER).join(own));
    // A certificate made at start is for every name under which the member may be called.
    let mut hosts: BTreeSet<String> = ["localhost".to_owned(), "127.0.0.1".to_owned()].into();
    let ips = listen.places_with(true).into_iter().filter_map(|place| Some(place.addr()?.ip()));
    hosts.extend(ips.filter(|ip| !ip.is_unspecified()).map(|ip| ip.to_string()));
    hosts.extend(advertised.unwrap_or_default().iter().filter_map(|url| url.host().map(str::to_owned)));
    let hosts: Vec<String> = hosts.into_iter().collect();
    listen.settings.identity(port, folder.as_deref(), &hosts)
}

/// The URLs of places that were bound; `listened` says which have TLS.
pub fn urls(bound: &[ListenAddress], listened: &[(ListenAddress, bool)]) -> Vec<String> {
    let url = |(place, (_, has_tls)): (&ListenAddress, &(ListenAddress, bool))| match (place, has_tls) {
        (ListenAddress::Tcp(addr), true) => format!("https://{addr}"),
        (ListenAddress::Tcp(addr), false) => format!("http://{addr}"),
        (ListenAddress::Unix(path), true) => format!("unixs://{}", path.display()),
        (ListenAddress::Unix(path), false) => format!("unix://{}", path.display()),
    };
    bound.iter().zip(listened).map(url).collect()
}
