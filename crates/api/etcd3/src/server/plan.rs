//! Validation of a [`Config`].

use std::sync::Arc;

use quorate_models::tree::HISTORY_EVENTS_MAX;
use quorate_server::plan::{self, ConfigError, first_fault};

use super::config::Config;
use crate::Jwt;

/// A [`Config`] that passed validation.
#[derive(Clone, Debug)]
pub struct Plan {
    pub(crate) config: Config,
    /// The validated protocol-independent settings.
    pub(crate) server: plan::Plan,
    pub(super) jwt: Option<Arc<Jwt>>,
}

impl Config {
    /// Validates the configuration. Reads certificates and keys, but does not open a socket or change a file.
    ///
    /// The list of initial members is checked only while the member has no data; after that, the log records the membership.
    ///
    /// # Errors
    /// Returns the first invalid setting, identified by the name of its command-line flag.
    pub fn check(&self) -> Result<Plan, ConfigError> {
        let clients = &self.clients;
        first_fault([
            (self.etcd3.txn_ops_max == 0, ConfigError::TxnOps),
            (clients.watch_progress_interval.is_zero(), ConfigError::WatchProgress),
            (!(4..=31).contains(&clients.bcrypt_cost), ConfigError::BcryptCost),
            (clients.token_time_to_live.is_zero(), ConfigError::TokenTimeToLive),
            (self.v2_history_events > Some(HISTORY_EVENTS_MAX), ConfigError::HistoryWindow),
        ])?;
        let server = self.base.check()?;
        let jwt = self.clients.jwt.as_ref().map(Jwt::new).transpose();
        let jwt = jwt.map_err(|error| ConfigError::Token(error.to_string()))?;
        Ok(Plan { config: self.clone(), server, jwt: jwt.map(Arc::new) })
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::time::Duration;

    use super::*;

    fn three() -> Config {
        Config::new("m1")
            .listen_peer_urls(["http://127.0.0.1:2380"])
            .initial_cluster("m1=http://127.0.0.1:2380,m2=http://127.0.0.1:2480,m3=http://127.0.0.1:2580")
    }

    fn error(config: Config) -> String {
        config.check().expect_err("refused").to_string()
    }

    #[test]
    fn defaults_and_a_cluster_of_three_pass() {
        let alone = Config::new("default").check().expect("the defaults are fine");
        assert!(alone.server.cluster.is_none());
        assert_eq!(alone.server.config.member.data_dir.as_deref(), Some(Path::new("default.etcd")));
        let plan = three().check().expect("fine");
        assert_eq!(plan.server.cluster.map(|founders| founders.len()), Some(3));
    }

    #[test]
    fn a_member_that_its_cluster_does_not_know_is_refused() {
        let mut other = three();
        other.base.member.name = "m4".to_owned();
        assert_eq!(
            error(other),
            "initial-cluster: there is no member named \"m4\"; the names are: m1, m2, m3"
        );
        let moved = three().advertise_peer_urls(["http://10.0.0.1:2380"]);
        assert_eq!(
            error(moved),
            "initial-cluster gives \"m1\" the peer URLs http://127.0.0.1:2380, but initial-advertise-peer-urls are \
             http://10.0.0.1:2380; they have to be the same"
        );
    }

    #[test]
    fn founding_members_no_longer_count_once_there_is_data() {
        let folder = tempfile::tempdir().expect("a folder");
        let moved = three().data_dir(folder.path()).advertise_peer_urls(["http://10.0.0.1:2380"]);
        assert!(matches!(moved.check(), Err(ConfigError::UrlMismatch { .. })));
        std::fs::write(folder.path().join("member"), b"data").expect("written");
        assert!(moved.check().is_ok());
    }

    #[test]
    fn urls_that_cannot_work_are_refused_by_the_name_of_their_setting() {
        for (config, expected) in [
            (
                Config::new("a").listen_client_urls(["127.0.0.1:1"]),
                "listen-client-urls: \"127.0.0.1:1\" is no usable URL",
            ),
            (
                Config::new("a").listen_peer_urls(["http://example:1"]),
                "listen-peer-urls: \"http://example:1\" is no usable",
            ),
            (
                Config::new("a").listen_peer_urls(Vec::<String>::new()),
                "listen-peer-urls: at least one URL is needed",
            ),
            (
                Config::new("a").listen_client_urls(["https://127.0.0.1:1"]),
                "listen-client-urls: https://127.0.0.1:1 needs a certificate: give cert-file and key-file, or auto-tls",
            ),
            (
                Config::new("a").listen_peer_urls(["https://127.0.0.1:1"]),
                "listen-peer-urls: https://127.0.0.1:1 needs a certificate: give peer-cert-file and peer-key-file, or \
                 peer-auto-tls",
            ),
            (
                three().initial_cluster("m1=http://127.0.0.1:2380,m2=https://127.0.0.1:2480"),
                "initial-cluster: https://127.0.0.1:2480 has TLS, and nothing is there to check its certificate with",
            ),
            (
                Config::new("a").listen_metrics_urls(["https://127.0.0.1:1"]),
                "listen-metrics-urls: https://127.0.0.1:1 needs a certificate",
            ),
            (
                Config::new("a").listen_client_http_urls(["http://example:1"]),
                "listen-client-http-urls: \"http://example:1\" is no usable URL",
            ),
            (
                Config::new("a").advertise_client_urls(["http://:1"]),
                "advertise-client-urls: \"http://:1\" is no usable URL",
            ),
            (
                Config::new("a").listen_client_urls(["http://127.0.0.1:1", "http://127.0.0.1:1/"]),
                "listen-client-urls: \"http://127.0.0.1:1/\" is given twice",
            ),
        ] {
            let error = error(config);
            assert!(error.starts_with(expected), "{error}");
        }
    }

    #[test]
    fn election_timeout_has_etcds_bounds() {
        let with = |heartbeat, election| {
            Config::new("a")
                .heartbeat_interval(Duration::from_millis(heartbeat))
                .election_timeout(Duration::from_millis(election))
                .check()
        };
        assert!(with(100, 500).is_ok());
        assert!(with(100, 50_000).is_ok());
        assert_eq!(
            with(100, 499).err(),
            Some(ConfigError::ElectionTooShort { election_ms: 499, heartbeat_ms: 100 })
        );
        assert_eq!(with(100, 50_001).err(), Some(ConfigError::ElectionTooLong { election_ms: 50_001 }));
        assert_eq!(with(0, 1000).err(), Some(ConfigError::HeartbeatTooShort));
    }

    #[test]
    fn members_of_one_cluster_need_ports_that_the_others_can_know() {
        let config = Config::new("m1")
            .listen_peer_urls(["http://127.0.0.1:0"])
            .initial_cluster("m1=http://127.0.0.1:0,m2=http://127.0.0.1:2480");
        assert!(error(config).contains("a port other than 0 is needed"));
    }
}
