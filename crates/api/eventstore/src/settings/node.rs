//! Converts the option values to the settings of a node.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use quorate_server::settings::go_values;
use tracing::level_filters::LevelFilter;

use super::security::SecurityMode;
use super::values::OptionValues;
use super::{EventStoreStartup, flag_name, normalize_name};
use crate::server::{ClientOptions, GossipSeeds, KeepAlive, NetworkAddress, Settings};
use crate::{ProjectionsConfig, ScavengeConfig};

const TCP_PORT_DEFAULT: u16 = 1113;
/// The port on which the nodes of a version 5 cluster gossip by default.
const INTERNAL_HTTP_PORT_DEFAULT: u16 = 2112;
/// The default of `--cluster-dns` in Event Store, which appears in generated files.
const NO_CLUSTER_DNS: &str = "fake.dns";

/// Returns this host's first address that other hosts can reach, preferably of the same family as `wildcard`.
fn first_routable_address(wildcard: IpAddr) -> Option<IpAddr> {
    let interfaces = if_addrs::get_if_addrs().unwrap_or_default();
    let usable = interfaces.iter().filter(|interface| !interface.is_loopback() && !interface.is_link_local());
    let addresses = usable.map(if_addrs::Interface::ip).filter(|ip| ip.is_ipv4() || wildcard.is_ipv6());
    addresses.min_by_key(|ip| ip.is_ipv6() != wildcard.is_ipv6())
}

impl OptionValues {
    fn projections(&self) -> Result<Option<ProjectionsConfig>, String> {
        let positive = |name| {
            let number = self.number::<u32>(name)?.filter(|number| *number > 0);
            number.map(u64::from).ok_or_else(|| format!("{} must be at least 1", flag_name(name)))
        };
        match normalize_name(self.text("RunProjections")).as_str() {
            "none" | "system" | "false" | "0" | "1" => Ok(None),
            "all" | "true" | "2" => Ok(Some(ProjectionsConfig {
                compilation_time: Duration::from_millis(positive("ProjectionCompilationTimeout")?),
                execution_time: Duration::from_millis(positive("ProjectionExecutionTimeout")?),
                concurrency: u8::try_from(positive("ProjectionThreads")?).unwrap_or(u8::MAX),
                query_expiry: Duration::from_secs(60 * positive("ProjectionsQueryExpiry")?),
                ..ProjectionsConfig::with_current_exe()
            })),
            other => Err(format!("--run-projections: {other:?} is not All, System or None")),
        }
    }

    fn scavenge(&self) -> Result<ScavengeConfig, String> {
        let text = self.text("ScavengeGracePeriod");
        let period =
            go_values::duration_or_days(text).filter(|period| !period.is_zero()).ok_or_else(|| {
                format!(
                    "--scavenge-grace-period: {text:?} is not a duration above zero, such as 7d or 12h; \
                 --auto-scavenge=false turns automatic scavenges off"
                )
            })?;
        let days = self.number::<u16>("ScavengeHistoryMaxAge")?.filter(|days| *days > 0);
        let days = days.ok_or("--scavenge-history-max-age must be at least 1")?;
        Ok(ScavengeConfig {
            grace_period: self.bool("AutoScavenge").then_some(period),
            history_max_age: Duration::from_secs(u64::from(days) * 86_400),
        })
    }

    fn log_level(&self) -> Result<LevelFilter, String> {
        match normalize_name(self.text("LogLevel")).as_str() {
            "verbose" => Ok(LevelFilter::TRACE),
            "debug" => Ok(LevelFilter::DEBUG),
            "information" | "default" => Ok(LevelFilter::INFO),
            "warning" => Ok(LevelFilter::WARN),
            "error" | "fatal" => Ok(LevelFilter::ERROR),
            other => Err(format!(
                "--log-level: {other:?} is not Verbose, Debug, Information, Warning, Error or Fatal"
            )),
        }
    }

    /// Returns the address on the network `side`, which is `Ext` or `Int`. In place of a wildcard address, a
    /// single node advertises loopback, and a node of a cluster its first other address, as KurrentDB does.
    fn network(&self, side: &str, port: &str, is_cluster: bool) -> Result<NetworkAddress, String> {
        let (ip, host_option) = (self.text(&format!("{side}Ip")), format!("{side}HostAdvertiseAs"));
        let wildcard = ip.parse::<IpAddr>().ok().filter(IpAddr::is_unspecified);
        let host = match (self.explicit(&host_option), wildcard) {
            (None, Some(_)) if !is_cluster => Some("127.0.0.1".to_owned()),
            (None, Some(wildcard)) => {
                let address = first_routable_address(wildcard).ok_or_else(|| {
                    let flag = flag_name(&host_option);
                    format!("this host has no address to advertise in place of {ip}; set {flag}")
                })?;
                Some(address.to_string())
            }
            (host, _) => host,
        };
        Ok(NetworkAddress { ip: ip.to_owned(), host, port: self.port(port)? })
    }

    /// Returns the gossip seeds, or `None` if there are no other nodes.
    fn seeds(&mut self, cluster_size: usize) -> Result<Option<GossipSeeds>, String> {
        let is_read_only = self.bool("ReadOnlyReplica");
        if cluster_size == 0 {
            return Err("--cluster-size: must be at least 1".to_owned());
        }
        let listed: Vec<String> = self
            .text("GossipSeed")
            .split([',', ';'])
            .map(|seed| seed.trim().to_owned())
            .filter(|seed| !seed.is_empty())
            .collect();
        if let Some(bad) = listed.iter().find(|seed| {
            seed.rsplit_once(':').is_none_or(|(host, port)| host.is_empty() || port.parse::<u16>().is_err())
        }) {
            return Err(format!("--gossip-seed: {bad:?} must have the form HOST:PORT"));
        }
        let domain =
            self.explicit("ClusterDns").filter(|name| self.bool("DiscoverViaDns") && name != NO_CLUSTER_DNS);
        let seeds = match domain.clone() {
            _ if cluster_size == 1 && !is_read_only => {
                let has_seeds = !listed.is_empty() || domain.is_some();
                if listed.len() > 1 && !self.is_set("ClusterSize") {
                    return Err(
                        "--gossip-seed needs --cluster-size: without it this node would bootstrap its own cluster"
                            .to_owned(),
                    );
                }
                if has_seeds {
                    self.warn("--gossip-seed and --cluster-dns have no effect with --cluster-size 1");
                }
                None
            }
            _ if !listed.is_empty() => Some(GossipSeeds::Listed(listed)),
            Some(name) => Some(GossipSeeds::Domain {
                name,
                port: self.number("ClusterGossipPort")?.unwrap_or_default(),
            }),
            None => {
                return Err(format!(
                    "a cluster of {cluster_size} nodes needs --gossip-seed with the HTTP addresses of \
                     the other nodes, or --cluster-dns with a name that resolves to all of them"
                ));
            }
        };
        if let Some(GossipSeeds::Listed(listed)) = &seeds
            && listed.len() < cluster_size / 2
        {
            let text = format!(
                "--gossip-seed lists only {} nodes; bootstrapping a cluster of {cluster_size} requires a \
                 majority of nodes that list each other",
                listed.len()
            );
            self.warn(text);
        }
        Ok(seeds)
    }

    /// Returns the port of the legacy TCP protocol. Version 5 always serves it.
    fn tcp_port(&self, mode: SecurityMode) -> Result<Option<u16>, String> {
        let is_disabled = self.is_set("EnableExternalTcp") && !self.bool("EnableExternalTcp");
        if is_disabled || self.bool("DisableInsecureTcp") {
            return Ok(None);
        }
        let is_enabled = self.bool("EnableExternalTcp") || mode == SecurityMode::Version5;
        let port = self.number("ExtTcpPort")?.or(is_enabled.then_some(TCP_PORT_DEFAULT));
        // Later versions ignore the port unless the protocol is enabled, so it may have been set carelessly.
        let is_taken = [self.port("ExtHttpPort")?, self.port("IntTcpPort")?].contains(&port);
        Ok(port.filter(|_| is_enabled || !is_taken))
    }

    fn client_options(&self, mode: SecurityMode) -> Result<ClientOptions, String> {
        let has_admin = !self.bool("DisableAdminUi") && self.bool("AdminOnExt");
        let has_gossip = !self.bool("DisableGossipOnHttp") && self.bool("GossipOnExt");
        let pages = [
            ("/admin/", has_admin),
            ("/stats/", !self.bool("DisableStatsOnHttp") && self.bool("StatsOnExt")),
            // Nodes still need the page below it to find each other.
            ("/gossip", has_gossip),
            ("/streams/", self.bool("EnableAtomPubOverHttp")),
        ];
        let anonymous_statistics = self.bool("AllowAnonymousEndpointAccess");
        let ping_ms = self.number::<i32>("KeepAliveInterval")?.unwrap_or_default();
        let has_timeout = self.number::<i32>("KeepAliveTimeout")? > Some(0);
        let grpc_keepalive = match ping_ms > 0 && has_timeout {
            true => KeepAlive {
                interval: self.millis("KeepAliveInterval")?,
                timeout: self.millis("KeepAliveTimeout")?,
            },
            false => KeepAlive { interval: Duration::ZERO, timeout: Duration::ZERO },
        };
        Ok(ClientOptions {
            advertised_host: self.explicit("AdvertiseHostToClientAs"),
            advertised_port: self.port("AdvertiseNodePortToClientAs")?,
            advertised_tcp_port: self
                .port("AdvertiseTcpPortToClientAs")?
                .or(self.port("ExtTcpPortAdvertiseAs")?),
            secure_tcp_port: self.port("ExtSecureTcpPort")?.filter(|_| mode == SecurityMode::Version5),
            advertised_secure_tcp_port: self.port("ExtSecureTcpPortAdvertiseAs")?,
            unix_socket: self.bool("EnableUnixSocket"),
            grpc_keepalive,
            tcp_keepalive: KeepAlive {
                interval: self.millis("ExtTcpHeartbeatInterval")?,
                timeout: self.millis("ExtTcpHeartbeatTimeout")?,
            },
            serves_console: has_admin,
            hidden_pages: pages
                .iter()
                .filter(|(_, is_served)| !is_served)
                .map(|(page, _)| (*page).to_owned())
                .collect(),
            anonymous_statistics,
            anonymous_gossip: anonymous_statistics || self.bool("OverrideAnonymousEndpointAccessForGossip"),
            logs_requests: self.bool("LogHttpRequests"),
            logs_failed_logins: self.bool("LogFailedAuthenticationAttempts"),
        })
    }

    /// Applies the defaults in which version 5 differs from later versions.
    fn use_version_5_defaults(&mut self, is_cluster: bool) {
        self.set_default("AllowAnonymousStreamAccess", true);
        self.set_default("AllowAnonymousEndpointAccess", true);
        if is_cluster {
            self.set_default("IntHttpPort", INTERNAL_HTTP_PORT_DEFAULT);
        }
    }

    pub fn build_startup(&mut self) -> Result<EventStoreStartup, String> {
        let cluster_size: usize = self.number("ClusterSize")?.unwrap_or(1);
        let seeds = self.seeds(cluster_size)?;
        let is_cluster = seeds.is_some();
        let mode = self.security_mode(is_cluster)?;
        if mode == SecurityMode::Version5 {
            self.use_version_5_defaults(is_cluster);
        }
        if self.bool("EnableUnixSocket") && self.bool("MemDb") {
            self.warn("--enable-unix-socket has no effect with --mem-db, because the socket is in --db");
        }
        let (peer_port, advertised_peer_port) =
            match self.bool("UseInternalSsl") && self.is_set("IntSecureTcpPort") {
                true => ("IntSecureTcpPort", "IntSecureTcpPortAdvertiseAs"),
                false => ("IntTcpPort", "IntTcpPortAdvertiseAs"),
            };
        let settings = Settings {
            data_dir: self.path("Db").filter(|_| !self.bool("MemDb")),
            external: self.network("Ext", "ExtHttpPortAdvertiseAs", is_cluster)?,
            http_port: self.number("ExtHttpPort")?.unwrap_or_default(),
            internal: self.network("Int", advertised_peer_port, is_cluster)?,
            peer_port: self.number(peer_port)?.unwrap_or_default(),
            internal_http_port: self.number("IntHttpPort")?,
            tcp_port: self.tcp_port(mode)?,
            clients: self.client_options(mode)?,
            cluster_size,
            standalone: cluster_size == 1 && !is_cluster && self.is_set("ClusterSize"),
            seeds,
            gossip_interval: Duration::from_millis(self.number("GossipIntervalMs")?.unwrap_or(500)),
            console: self.text("Console").to_owned(),
            hosts: self
                .text("HostWhitelist")
                .split_terminator(',')
                .map(|name| name.trim().to_owned())
                .collect(),
            read_only: self.bool("ReadOnlyReplica"),
            priority: self.number("NodePriority")?.unwrap_or(0),
            force_new_cluster: self.bool("ForceNewCluster"),
            event_bytes_max: self.number("MaxAppendEventSize")?.unwrap_or(usize::MAX),
            append_bytes_max: self.number("MaxAppendSize")?.unwrap_or(usize::MAX),
            certificates: self.certificates(mode, is_cluster)?,
            generates_certificate: mode == SecurityMode::Development,
            plaintext: self.plaintext_ports(mode),
            admits_any_node: mode == SecurityMode::Version5 && is_cluster,
            accounts: self.accounts(mode),
            anonymous_streams: self.bool("AllowAnonymousStreamAccess"),
            projections: self.projections()?,
            scavenge: self.scavenge()?,
            stop: Arc::default(),
            traces: None,
        };
        Ok(EventStoreStartup {
            settings,
            log_level: self.log_level()?,
            log_dir: self.path("Log").filter(|_| !self.bool("DisableLogFile")),
            logs_json: self.text("LogConsoleFormat").eq_ignore_ascii_case("json"),
            log_file_bytes_max: self.number("LogFileSize")?.unwrap_or(u64::MAX),
            log_files_max: self.number("LogFileRetentionCount")?.unwrap_or(usize::MAX),
            notices: self.notices.clone(),
        })
    }
}
