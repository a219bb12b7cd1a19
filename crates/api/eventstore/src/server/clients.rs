//! How a node treats its clients: liveness checks, optional ports and the pages that it serves.

use std::time::Duration;

/// How a node detects a client that has gone silent without closing its connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeepAlive {
    /// The time between two pings. It must not be zero for the legacy TCP protocol; for gRPC, zero disables
    /// pings.
    pub interval: Duration,
    /// How long the node waits for the response before it closes the connection.
    pub timeout: Duration,
}

/// Options for a node's client ports. The default is that of KurrentDB, except that the console is off.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientOptions {
    /// The host in gossip responses to clients, if it differs from the node's advertised host.
    pub advertised_host: Option<String>,
    /// The HTTP port in gossip responses to clients, if it differs from the node's advertised port.
    pub advertised_port: Option<u16>,
    /// The legacy TCP port in gossip responses, if it differs from the listen port.
    pub advertised_tcp_port: Option<u16>,
    /// A port for the legacy TCP protocol that uses TLS even if the other ports do not.
    pub secure_tcp_port: Option<u16>,
    /// The secure TCP port in gossip responses, if it differs from the listen port.
    pub advertised_secure_tcp_port: Option<u16>,
    /// Whether to also serve the API, without TLS, on the Unix socket `kurrent.sock` in the data directory.
    pub unix_socket: bool,
    pub grpc_keepalive: KeepAlive,
    pub tcp_keepalive: KeepAlive,
    /// Whether the HTTP port serves the web console under `/ui/`.
    pub serves_console: bool,
    /// The pages that the external HTTP port does not serve, such as `/stats/`. An entry that ends with
    /// a slash also hides everything below it.
    pub hidden_pages: Vec<String>,
    /// Whether unauthenticated clients may read `/stats` and `/metrics`.
    pub anonymous_statistics: bool,
    /// Whether unauthenticated clients may read gossip.
    pub anonymous_gossip: bool,
    /// Whether to log each HTTP and gRPC request.
    pub logs_requests: bool,
    /// Whether to log failed authentication attempts, with rate limiting.
    pub logs_failed_logins: bool,
}

impl Default for ClientOptions {
    fn default() -> Self {
        Self {
            advertised_host: None,
            advertised_port: None,
            advertised_tcp_port: None,
            secure_tcp_port: None,
            advertised_secure_tcp_port: None,
            unix_socket: false,
            grpc_keepalive: KeepAlive { interval: Duration::from_secs(10), timeout: Duration::from_secs(10) },
            // Event Store waits only 1 s, which disconnects clients during a garbage collection.
            tcp_keepalive: KeepAlive { interval: Duration::from_secs(5), timeout: Duration::from_secs(25) },
            serves_console: false,
            hidden_pages: Vec::new(),
            anonymous_statistics: false,
            anonymous_gossip: true,
            logs_requests: false,
            logs_failed_logins: false,
        }
    }
}
