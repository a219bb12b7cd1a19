//! Checks certificates and passwords, and that no port is exposed without them.

use quorate::JoinPolicy;
use quorate_net::passwords::PASSWORD_BYTES_MAX;
use quorate_tls::{PortKind, TlsSettings};

use super::addresses::{ListenUrl, PortRole};
use super::{Checker, Conflict};
use crate::settings::{Api, ClientCertificates, Config, Tls};

/// The names by which the TLS library refers to the settings of a section, without the prefix of their port.
const TLS_NAMES: [(&str, &str); 14] = [
    ("client-cert-file", "outgoing_cert_file"),
    ("client-key-file", "outgoing_key_file"),
    ("client-crl-file", "crl_file"),
    ("crl-file", "crl_file"),
    ("cert-file", "cert_file"),
    ("key-file", "key_file"),
    ("trusted-ca-file", "ca_file"),
    ("client-cert-auth", "certificate_users"),
    ("cert-allowed-cn", "allowed_common_names"),
    ("cert-allowed-hostname", "allowed_hostnames"),
    ("tls-min-version", "min_version"),
    ("tls-max-version", "max_version"),
    ("cipher-suites", "cipher_suites"),
    ("self-signed-cert-validity", "self_signed_years"),
];

impl Config {
    /// Returns the risks that the `insecure` section has accepted.
    #[must_use]
    pub fn warnings(&self) -> Vec<String> {
        let risks = [(self.plaintext_ports(), "TLS"), (self.unauthenticated_ports(), "authentication")];
        let describe = |(ports, missing): (Vec<ListenUrl>, &str)| {
            let urls: Vec<String> = ports.into_iter().map(|port| port.url).collect();
            (!urls.is_empty())
                .then(|| format!("other machines can reach {} without {missing}", urls.join(", ")))
        };
        risks.into_iter().filter_map(describe).collect()
    }

    /// Returns the ports that other machines can reach without TLS.
    pub(crate) fn plaintext_ports(&self) -> Vec<ListenUrl> {
        self.all_listen_urls().into_iter().filter(|port| port.is_exposed() && !port.has_tls()).collect()
    }

    /// Returns the ports that other machines can use without credentials. A peer port without TLS is not
    /// listed again.
    pub(crate) fn unauthenticated_ports(&self) -> Vec<ListenUrl> {
        let has_users = self.requires_authentication() || self.eventstore.admin_password.is_some();
        let is_certified = |port: &ListenUrl, tls: &Tls| {
            port.has_tls()
                && tls.cert_file.is_some()
                && tls.client_certificates == Some(ClientCertificates::Required)
        };
        let is_protected = |port: &ListenUrl| match port.role {
            PortRole::Peer => !port.has_tls() || self.peer_tls().requires_client_certs(),
            // The console is a client of the other ports, and can listen only where they do.
            PortRole::Metrics | PortRole::Clients(Api::Console) => true,
            // Every request to this port must be signed, or have the password of a user.
            PortRole::Clients(Api::Colonies) => true,
            PortRole::Clients(Api::Balsa) if self.balsa.token.is_some() && !self.balsa.serve_etcd3 => true,
            PortRole::Clients(api) => has_users || is_certified(port, self.tls_of(api).1),
            PortRole::Admin => has_users || is_certified(port, &self.tls),
        };
        self.all_listen_urls().into_iter().filter(|port| port.is_exposed() && !is_protected(port)).collect()
    }
}

impl Checker<'_> {
    pub(super) fn check_tls(&mut self) {
        let config = self.config;
        for (section, tls) in [("tls", &config.tls), ("colonies.tls", &config.colonies.tls)] {
            let key = |name: &str| format!("{section}.{name}");
            for name in [
                "check_addresses",
                "identify_by_common_name",
                "outgoing_ca_file",
                "outgoing_cert_file",
                "outgoing_key_file",
            ] {
                let is_set = self.first_changed(&key(name)).is_some();
                self.reject(is_set, &key(name), format!("this applies only to peers; set peer.tls.{name}"));
            }
            if tls.verifies_clients() && tls.ca_file.is_none() {
                let message = format!("{section}.client_certificates requires {section}.ca_file");
                self.report(&[&key("client_certificates"), &key("ca_file")], message);
                continue;
            }
            let dependents = [
                "certificate_users",
                "allowed_common_names",
                "allowed_hostnames",
                "accept_server_certificates",
            ]
            .map(key);
            match dependents.iter().find(|key| self.first_changed(key).is_some()) {
                Some(dependent) if !tls.verifies_clients() => {
                    let message = format!("{dependent} has no effect without {section}.client_certificates");
                    self.report(&[dependent, &key("client_certificates")], message);
                }
                _ => self.check_tls_files(section, &tls.for_clients()),
            }
        }
        if !config.tls.has_certificate()
            && config.tls.key_file.is_none()
            && let Some(key) = self.first_changed("tls")
        {
            self.report(&[&key, "tls.cert_file"], format!("{key} has no effect without tls.cert_file"));
        }
        self.check_peer_tls();
    }

    fn check_peer_tls(&mut self) {
        let (config, settings) = (self.config, self.config.peer_tls());
        let is_lenient =
            config.peer.tls.client_certificates.is_some_and(|mode| mode != ClientCertificates::Required);
        self.reject(is_lenient, "peer.tls.client_certificates", "peers must always present a certificate");
        let section = if config.peer_inherits_tls() { "tls" } else { "peer.tls" };
        let has_peers = config.cluster.members.len() > 1 || !self.bootstraps();
        if config.peer_inherits_tls()
            && settings.cert_file.is_some()
            && settings.server_cas().is_none()
            && has_peers
        {
            let message = "members verify each other's certificates, which requires tls.ca_file";
            self.report(&["tls.cert_file", "tls.ca_file", "peer.tls.ca_file"], message);
        }
        // An error in an inherited file has been reported already.
        if !config.peer_inherits_tls() || config.tls.for_clients().check(PortKind::Client).is_ok() {
            self.check_tls_files(section, &settings);
        }
        let is_restricted =
            !settings.allowed_common_names.is_empty() || !settings.allowed_hostnames.is_empty();
        if config.peer_inherits_tls()
            && config.tls.verifies_clients()
            && config.peer.tls.ca_file.is_none()
            && !is_restricted
        {
            let message = "any client certificate would also be accepted as a member's; set peer.tls.allowed_common_names \
                 to the names in the members' certificates, or give the members their own CA in peer.tls";
            self.report(&["tls.client_certificates", "peer.tls"], message);
        }
        if config.cluster.admit == JoinPolicy::Authenticated && !settings.requires_client_certs() {
            self.report(
                &["cluster.admit", section],
                "cluster.admit \"certified\" requires a CA for the peer port",
            );
        }
    }

    fn check_tls_files(&mut self, section: &str, settings: &TlsSettings) {
        let Err(error) = settings.check(PortKind::Client) else { return };
        let mut keys = Vec::new();
        let words = error.to_string();
        let words = words.split(' ').map(|word| {
            let name = word.trim_end_matches([':', ',', ';']);
            let is_named =
                |(flag, _): &&(&str, &str)| *flag == name || Some(*flag) == name.strip_prefix("client-");
            let Some((_, field)) = TLS_NAMES.iter().find(is_named) else { return word.to_owned() };
            keys.push(format!("{section}.{field}"));
            format!("{section}.{field}{}", &word[name.len()..])
        });
        let message = words.collect::<Vec<_>>().join(" ");
        if keys.is_empty() {
            keys.push(format!("{section}.key_file"));
        }
        if self.conflicts.iter().all(|conflict| conflict.message != message) {
            self.conflicts.push(Conflict { keys, message });
        }
    }

    pub(super) fn check_authentication(&mut self) {
        let Config { auth, eventstore, .. } = self.config;
        for (key, password) in [
            ("auth.root_password", &auth.root_password),
            ("eventstore.admin_password", &eventstore.admin_password),
            ("eventstore.ops_password", &eventstore.ops_password),
        ] {
            let is_wrong = |text: String| text.len() > PASSWORD_BYTES_MAX || text.contains('\0');
            let reason = format!("a password may have at most {PASSWORD_BYTES_MAX} bytes, and no NUL byte");
            self.reject(password.as_ref().is_some_and(|secret| is_wrong(secret.reveal())), key, reason);
        }
        let has_password = auth.root_password.is_some() || eventstore.admin_password.is_some();
        if auth.required && !has_password && self.bootstraps() {
            let message = "auth.required: a new cluster has no users, so it requires auth.root_password";
            self.report(&["auth.required", "auth.root_password"], message);
        }
        if eventstore.admin_password.is_some() && self.config.port_apis().len() > 1 {
            let message =
                "eventstore.admin_password does not protect the other APIs; use auth.root_password instead";
            self.report(&["eventstore.admin_password", "apis"], message);
        }
    }

    pub(super) fn check_exposure(&mut self) {
        let config = self.config;
        let rules = [
            (
                config.plaintext_ports(),
                config.insecure.allow_plaintext,
                "insecure.allow_plaintext",
                "tls.cert_file",
                "without TLS; set tls.cert_file, tls.key_file and tls.ca_file",
            ),
            (
                config.unauthenticated_ports(),
                config.insecure.allow_unauthenticated,
                "insecure.allow_unauthenticated",
                "auth.root_password",
                "without authentication; set auth.root_password_file for clients and tls.ca_file for members",
            ),
        ];
        for (ports, is_allowed, exception, remedy, problem) in rules {
            let Some(first) = ports.first().filter(|_| !is_allowed) else { continue };
            let urls: Vec<&str> = ports.iter().map(|port| port.url.as_str()).collect();
            let message = format!(
                "other machines could reach {} {problem} ('quorate init' generates them), or accept the risk with \
                 {exception} = true",
                urls.join(", ")
            );
            self.report(&[&first.key, "bind", remedy, exception], message);
        }
    }
}
