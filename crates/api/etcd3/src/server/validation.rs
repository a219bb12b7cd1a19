//! Validation of a [`Config`].

use std::sync::Arc;

use quorate_models::tree::HISTORY_EVENTS_MAX;
use quorate_server::validation::{self, ConfigError, first_error};

use super::config::Config;
use crate::Jwt;

/// A [`Config`] that passed validation.
#[derive(Clone, Debug)]
pub struct ValidatedConfig {
    pub(crate) config: Config,
    /// The validated protocol-independent settings.
    pub(crate) server: validation::ValidatedConfig,
    pub(super) jwt: Option<Arc<Jwt>>,
}

impl Config {
    /// Validates the configuration. Reads certificates and keys, but does not open a socket or change a file.
    ///
    /// The list of initial members is checked only while the member has no data; after that, the log records
    /// the membership.
    ///
    /// # Errors
    /// Returns the first invalid setting, identified by the name of its command-line flag.
    pub fn check(&self) -> Result<ValidatedConfig, ConfigError> {
        let clients = &self.clients;
        first_error([
            (self.etcd3.txn_ops_max == 0, ConfigError::TxnOps),
            (clients.watch_progress_interval.is_zero(), ConfigError::WatchProgress),
            (!(4..=31).contains(&clients.bcrypt_cost), ConfigError::BcryptCost),
            (clients.token_time_to_live.is_zero(), ConfigError::TokenTimeToLive),
            (self.v2_history_events > Some(HISTORY_EVENTS_MAX), ConfigError::HistoryWindow),
        ])?;
        let server_config = self.base.check()?;
        let jwt = self.clients.jwt.as_ref().map(Jwt::new).transpose();
        let jwt = jwt.map_err(|error| ConfigError::Token(error.to_string()))?;
        Ok(ValidatedConfig { config: self.clone(), server: server_config, jwt: jwt.map(Arc::new) })
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::time::Duration;

    use super::*;

    fn three_member_config() -> Config {
        Config::new("m1")
            .listen_peer_urls(["http://127.0.0.1:2380"])
            .initial_cluster("m1=http://127.0.0.1:2380,m2=http://127.0.0.1:2480,m3=http://127.0.0.1:2580")
    }

    fn error(config: Config) -> String {
        config.check().expect_err("the configuration is rejected").to_string()
    }

    #[test]
    fn defaults_and_a_cluster_of_three_pass() {
        let single = Config::new("default").check().expect("the defaults are valid");
        assert!(single.server.cluster.is_none());
        assert_eq!(single.server.config.member.data_dir.as_deref(), Some(Path::new("default.etcd")));
        let validated = three_member_config().check().expect("the configuration is valid");
        assert_eq!(validated.server.cluster.map(|initial_members| initial_members.len()), Some(3));
    }

    #[test]
    fn member_missing_from_initial_cluster_is_rejected() {
        let mut other = three_member_config();
        other.base.member.name = "m4".to_owned();
        assert_eq!(
            error(other),
            "initial-cluster: there is no member named \"m4\"; the names are: m1, m2, m3"
        );
        let moved = three_member_config().advertise_peer_urls(["http://10.0.0.1:2380"]);
        assert_eq!(
            error(moved),
            "initial-cluster lists the peer URLs of \"m1\" as http://127.0.0.1:2380, but \
             initial-advertise-peer-urls is http://10.0.0.1:2380; they must match"
        );
    }

    #[test]
    fn initial_cluster_is_ignored_once_the_member_has_data() {
        let dir = tempfile::tempdir().expect("a temporary directory can be created");
        let moved = three_member_config().data_dir(dir.path()).advertise_peer_urls(["http://10.0.0.1:2380"]);
        assert!(matches!(moved.check(), Err(ConfigError::UrlMismatch { .. })));
        std::fs::write(dir.path().join("member"), b"data").expect("the file can be written");
        assert!(moved.check().is_ok());
    }

    #[test]
    fn invalid_url_error_names_the_setting() {
        for (config, expected) in [
            (
                Config::new("a").listen_client_urls(["127.0.0.1:1"]),
                "listen-client-urls: \"127.0.0.1:1\" is not a valid URL",
            ),
            (
                Config::new("a").listen_peer_urls(["http://example:1"]),
                "listen-peer-urls: \"http://example:1\" is not a valid",
            ),
            (
                Config::new("a").listen_peer_urls(Vec::<String>::new()),
                "listen-peer-urls: at least one URL is required",
            ),
            (
                Config::new("a").listen_client_urls(["https://127.0.0.1:1"]),
                "listen-client-urls: https://127.0.0.1:1 needs a certificate: set cert-file and \
                 key-file, or auto-tls",
            ),
            (
                Config::new("a").listen_peer_urls(["https://127.0.0.1:1"]),
                "listen-peer-urls: https://127.0.0.1:1 needs a certificate: set peer-cert-file and \
                 peer-key-file, or peer-auto-tls",
            ),
            (
                three_member_config().initial_cluster("m1=http://127.0.0.1:2380,m2=https://127.0.0.1:2480"),
                "initial-cluster: https://127.0.0.1:2480 uses TLS, but no CA is configured to verify its \
                 certificate",
            ),
            (
                Config::new("a").listen_metrics_urls(["https://127.0.0.1:1"]),
                "listen-metrics-urls: https://127.0.0.1:1 needs a certificate",
            ),
            (
                Config::new("a").listen_client_http_urls(["http://example:1"]),
                "listen-client-http-urls: \"http://example:1\" is not a valid URL",
            ),
            (
                Config::new("a").advertise_client_urls(["http://:1"]),
                "advertise-client-urls: \"http://:1\" is not a valid URL",
            ),
            (
                Config::new("a").listen_client_urls(["http://127.0.0.1:1", "http://127.0.0.1:1/"]),
                "listen-client-urls: \"http://127.0.0.1:1/\" is listed more than once",
            ),
        ] {
            let error = error(config);
            assert!(error.starts_with(expected), "{error}");
        }
    }

    #[test]
    fn election_timeout_has_the_same_limits_as_etcd() {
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
    fn peer_port_zero_is_rejected_in_a_multi_member_cluster() {
        let config = Config::new("m1")
            .listen_peer_urls(["http://127.0.0.1:0"])
            .initial_cluster("m1=http://127.0.0.1:0,m2=http://127.0.0.1:2480");
        assert!(error(config).contains("port 0 is not allowed"));
    }
}
