//! Converts the flag values of `quorate server` to a member configuration and log settings.

use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_logging::{self as logging, Format, LogRotation, RotationError};
use quorate_member::InitialState;
use quorate_net::listener::WebRules;
use quorate_server::settings::Notice;
use quorate_server::traces::TraceSettings;
use quorate_server::url::Url;
use quorate_server::validation::ConfigError;
use quorate_tls::{TlsError, TlsSettings, TlsVersion, TlsVersionRange as TlsVersions};
use tracing::level_filters::LevelFilter;

use super::addresses::{self, listen_urls};
use super::auth_token::{self, AuthTokenError};
use super::auto_compaction::{self, RetentionError};
use super::config_file::{self, ConfigFileError};
use super::discovery::{self, DiscoverySettingsError};
use super::environment::{self, EnvVariableError};
use super::feature_gates;
use super::values::{FlagValues, UnsupportedFlagError, ValueSource};
use crate::discovery::Discovery;
use crate::server::{ClientLimits, Config};

/// The variable that names a configuration file if `--config-file` is not given.
const FILE_VARIABLE: &str = "ETCD_CONFIG_FILE";

/// The reason why the settings do not describe a valid member.
#[derive(Debug, thiserror::Error)]
pub enum SettingsError {
    #[error(transparent)]
    Variable(#[from] EnvVariableError),
    #[error(transparent)]
    File(#[from] ConfigFileError),
    #[error(transparent)]
    NotSupported(#[from] UnsupportedFlagError),
    #[error(transparent)]
    Discovery(#[from] DiscoverySettingsError),
    #[error("advertise-client-urls is required when listen-client-urls is set explicitly")]
    NotAdvertised,
    #[error(
        "{flag} is set, but {urls_flag} has no https:// URL, so no certificate would be checked; use \
         https://, or remove {flag}"
    )]
    CertAuthWithoutTls { flag: &'static str, urls_flag: &'static str },
    #[error(transparent)]
    Token(#[from] AuthTokenError),
    #[error(transparent)]
    Retention(#[from] RetentionError),
    #[error(transparent)]
    Rotation(#[from] RotationError),
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error(transparent)]
    Config(#[from] ConfigError),
}

/// All settings of a `quorate server` process.
#[derive(Debug)]
pub struct Settings {
    pub config: Config,
    /// The discovery method that fills in the initial members of `config` before the start.
    pub discovery: Option<Discovery>,
    pub log: logging::Settings,
    /// Whether to lock the process's memory so that it is never swapped out.
    pub lock_memory: bool,
    pub notices: Vec<Notice>,
}

impl Settings {
    /// Merges the flags with the environment, or replaces both with the configuration file if one is named,
    /// and validates the result.
    pub fn gather(
        mut values: FlagValues,
        variables: impl IntoIterator<Item = (String, String)>,
    ) -> Result<Self, SettingsError> {
        let variables: Vec<(String, String)> = variables.into_iter().collect();
        let file_from_env =
            variables.iter().find(|(name, _)| name == FILE_VARIABLE).map(|(_, path)| path.clone());
        let Some(file) =
            values.non_empty_text("config-file").or(file_from_env).filter(|file| !file.is_empty())
        else {
            environment::apply(&mut values, variables)?;
            return Self::from_values(&values);
        };
        let mut settings = Self::from_values(&config_file::read(Path::new(&file))?)?;
        let text = format!("using the configuration file {file}; other flags and variables are ignored");
        settings.notices.push(Notice::info(text));
        Ok(settings)
    }

    /// Builds the settings from the text of a configuration file. `path` identifies it in error messages.
    pub fn from_file_text(text: &str, path: &Path) -> Result<Self, SettingsError> {
        Self::from_values(&config_file::parse(text, path)?)
    }

    fn from_values(values: &FlagValues) -> Result<Self, SettingsError> {
        let mut notices = values.check_support()?;
        if values.is_set("log-rotation-config-json") && !values.bool("enable-log-rotation") {
            notices.push(Notice::warning(
                "--log-rotation-config-json has no effect without --enable-log-rotation",
            ));
        }
        if values.bool("enable-log-rotation") {
            let ignored = LogRotation::ignored_options(&values.text("log-rotation-config-json"));
            notices.extend(ignored.into_iter().map(Notice::warning));
        }
        notices
            .extend(feature_gates::warnings(&values.text("feature-gates")).into_iter().map(Notice::warning));
        let config = config(values)?;
        config.check()?;
        check_cert_auth(values)?;
        let (discovery, lock_memory) = (discovery::from_values(values)?, values.bool("memory-mlock"));
        Ok(Self { config, discovery, log: log_settings(values)?, lock_memory, notices })
    }
}

/// Rejects a request to authenticate by certificate that no port would enforce. etcd only warns about it.
fn check_cert_auth(values: &FlagValues) -> Result<(), SettingsError> {
    for (flag, urls_flag) in
        [("client-cert-auth", "listen-client-urls"), ("peer-client-cert-auth", "listen-peer-urls")]
    {
        let has_tls = values.list(urls_flag).iter().any(|url| Url::parse(url).is_ok_and(|url| url.is_tls()));
        // A single member often keeps the default peer URL, which other hosts cannot reach.
        let is_unused = urls_flag == "listen-peer-urls" && !values.is_set(urls_flag);
        if values.bool(flag) && !has_tls && !is_unused {
            return Err(SettingsError::CertAuthWithoutTls { flag, urls_flag });
        }
    }
    Ok(())
}

fn config(values: &FlagValues) -> Result<Config, SettingsError> {
    let size = |name: &str| usize::try_from(values.uint(name)).unwrap_or(usize::MAX);
    let mut config = Config::new(values.text("name"))
        .listen_client_urls(listen_urls(values, "listen-client-urls"))
        .listen_client_http_urls(listen_urls(values, "listen-client-http-urls"))
        .listen_metrics_urls(listen_urls(values, "listen-metrics-urls"))
        .console(values.text("console"))
        .listen_peer_urls(listen_urls(values, "listen-peer-urls"))
        .advertise_peer_urls(addresses::advertised_peer_urls(values))
        .initial_cluster(addresses::initial_members(values))
        .initial_cluster_token(values.text("initial-cluster-token"))
        .heartbeat_interval(Duration::from_millis(values.uint("heartbeat-interval")))
        .election_timeout(Duration::from_millis(values.uint("election-timeout")))
        .pre_vote(values.bool("pre-vote"))
        .request_bytes_max(size("max-request-bytes"))
        .txn_ops_max(size("max-txn-ops"))
        .strict_reconfig_check(values.bool("strict-reconfig-check"))
        .learners_max(usize::try_from(values.int("max-learners")).unwrap_or(0))
        .checkpoint_entries(values.uint("snapshot-count"))
        .auto_compaction(auto_compaction::parse_rule(
            &values.text("auto-compaction-mode"),
            &values.text("auto-compaction-retention"),
        )?)
        .metrics_extensive(values.text("metrics") == "extensive")
        .enable_v2(values.bool("enable-v2"))
        .v2_history_events(values.uint("v2-history-window"))
        .client_limits(client_limits(values)?)
        .client_tls(tls_settings(values, "")?)
        .peer_tls(tls_settings(values, "peer-")?)
        .promote_learners(values.bool("promote-learners"))
        .slow_apply(non_zero(values.duration("warning-apply-duration")))
        .unsafe_no_sync(values.bool("unsafe-no-fsync"))
        .discard_data(values.bool("discard-data"))
        .force_new_cluster(values.bool("force-new-cluster"));
    // 0 selects etcd's default, which a new `Config` already has. A negative value means unlimited.
    let quota = values.int("quota-backend-bytes");
    if quota != 0 {
        config = config.quota_bytes(u64::try_from(quota).ok());
    }
    // As in etcd, explicit listen URLs require explicit advertised URLs, because the two often differ. etcd
    // does not check this in a configuration file.
    if values.source("listen-client-urls") > Some(ValueSource::File)
        && !values.is_set("advertise-client-urls")
    {
        return Err(SettingsError::NotAdvertised);
    }
    config = config.advertise_client_urls(values.list("advertise-client-urls"));
    // Installers such as Talos and Kolla pass the flags that begin with `initial-` only on the first start.
    config.base.member.keeps_stored_peer_urls = !values.is_set("initial-advertise-peer-urls");
    if values.text("initial-cluster-state") == "existing" {
        config = config.initial_state(InitialState::Existing);
    }
    if values.bool("enable-distributed-tracing") {
        config = config.traces(TraceSettings {
            address: values.text("distributed-tracing-address"),
            service_name: values.text("distributed-tracing-service-name"),
            instance_id: values.text("distributed-tracing-instance-id"),
            // Validation rejects any value outside 0 to 1,000,000.
            sampled_per_million: u32::try_from(values.int("distributed-tracing-sampling-rate"))
                .unwrap_or(u32::MAX),
        });
    }
    if let Some(data_dir) = values.non_empty_text("data-dir") {
        config = config.data_dir(data_dir);
    }
    if let Some(wal_dir) = values.non_empty_text("wal-dir") {
        config = config.wal_dir(wal_dir);
    }
    Ok(config)
}

/// Converts a zero duration to `None`.
fn non_zero(duration: Duration) -> Option<Duration> {
    (!duration.is_zero()).then_some(duration)
}

fn client_limits(values: &FlagValues) -> Result<ClientLimits, AuthTokenError> {
    let streams = values.uint("max-concurrent-streams");
    Ok(ClientLimits {
        watch_progress_interval: values.duration("watch-progress-notify-interval"),
        keepalive_interval: values.duration("grpc-keepalive-interval"),
        keepalive_timeout: values.duration("grpc-keepalive-timeout"),
        // etcd's default means unlimited, in which case the listener's own limit applies.
        streams_max: u32::try_from(streams).ok().filter(|&streams| streams != u32::MAX),
        reuse_port: values.bool("socket-reuse-port"),
        json_gateway: values.bool("enable-grpc-gateway"),
        web: WebRules { origins: values.list("cors"), hosts: values.list("host-whitelist") },
        slow_request: non_zero(values.duration("warning-unary-request-duration")),
        token_time_to_live: Duration::from_secs(values.uint("auth-token-ttl")),
        bcrypt_cost: u32::try_from(values.uint("bcrypt-cost")).unwrap_or(u32::MAX),
        jwt: auth_token::parse(&values.text("auth-token"))?,
    })
}

/// Returns the TLS settings of the port whose flags start with `prefix`.
fn tls_settings(values: &FlagValues, prefix: &str) -> Result<TlsSettings, TlsError> {
    let is_peer = !prefix.is_empty();
    let path = |name: &str| values.non_empty_text(&format!("{prefix}{name}")).map(PathBuf::from);
    let version = |name, default| {
        values.non_empty_text(name).map_or(Ok(default), |text| TlsVersion::parse(name, &text))
    };
    Ok(TlsSettings {
        cert_file: path("cert-file"),
        key_file: path("key-file"),
        client_cert_file: path("client-cert-file").filter(|_| is_peer),
        client_key_file: path("client-key-file").filter(|_| is_peer),
        trusted_ca_file: path("trusted-ca-file"),
        // Without a CA of its own, etcd verifies the peers that it connects to against the system's.
        server_ca_file: quorate_http::system_cas()
            .ok()
            .filter(|_| is_peer && path("cert-file").is_some() && path("trusted-ca-file").is_none()),
        client_cert_auth: values.bool(&format!("{prefix}client-cert-auth")),
        auto_tls: values.bool(&format!("{prefix}auto-tls")),
        allowed_common_names: if is_peer { values.list("peer-cert-allowed-cn") } else { Vec::new() },
        allowed_hostnames: values
            .list(&format!("{}-cert-allowed-hostname", if is_peer { "peer" } else { "client" })),
        check_addresses: is_peer && !values.bool("peer-skip-client-san-verification"),
        crl_file: path(if is_peer { "crl-file" } else { "client-crl-file" }),
        cipher_suites: values.list("cipher-suites"),
        versions: TlsVersions {
            min: version("tls-min-version", TlsVersion::Tls12)?,
            max: version("tls-max-version", TlsVersion::Tls13)?,
        },
        self_signed_years: u32::try_from(values.uint("self-signed-cert-validity")).unwrap_or(u32::MAX),
        ..TlsSettings::default()
    })
}

fn log_settings(values: &FlagValues) -> Result<logging::Settings, RotationError> {
    let level = match values.text("log-level").as_str() {
        _ if values.bool("debug") => LevelFilter::DEBUG,
        "debug" => LevelFilter::DEBUG,
        "warn" => LevelFilter::WARN,
        "error" | "dpanic" | "panic" | "fatal" => LevelFilter::ERROR,
        _ => LevelFilter::INFO,
    };
    let format = if values.text("log-format") == "console" { Format::Console } else { Format::Json };
    let outputs = values.list("log-outputs");
    let rotation = match values.bool("enable-log-rotation") {
        true => Some(LogRotation::parse(&values.text("log-rotation-config-json"), &outputs)?),
        false => None,
    };
    Ok(logging::Settings { level, format, outputs, rotation })
}
