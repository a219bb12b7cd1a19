//! Addresses in the format of etcd 0.4's flags: `HOST:PORT`, without a scheme.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, ToSocketAddrs as _};

use quorate_server::url::Url;

/// An invalid address. Messages refer to settings by their command-line flag names.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AddressError {
    /// The address does not have the form `HOST:PORT`.
    #[error("-{setting}: {text:?} must have the form HOST:PORT, without http:// and without a path")]
    Malformed { setting: &'static str, text: String },
    /// The port is not a number between 1 and 65535.
    #[error("-{setting}: {text:?}: the port must be a number between 1 and 65535")]
    Port { setting: &'static str, text: String },
    /// A listen address has a port but no host.
    #[error("-{setting}: {text:?}: IP required can't use a port only")]
    PortOnly { setting: &'static str, text: String },
    /// An advertised address has no host.
    #[error("-{setting}: {text:?}: the address must include a host that others can reach")]
    NoHost { setting: &'static str, text: String },
    /// The host name cannot be resolved.
    #[error("-{setting}: cannot resolve the host of {text:?}: {reason}")]
    UnknownHost { setting: &'static str, text: String, reason: String },
    /// A peer's scheme does not match the TLS setting of this machine's peer port.
    #[error(
        "-{setting}: {text} uses {actual}, but this machine's peer port uses {expected}; all machines \
         must use the same"
    )]
    Scheme { setting: &'static str, text: String, actual: &'static str, expected: &'static str },
}

/// A host and a port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct HostPort {
    pub host: String,
    pub port: u16,
}

impl HostPort {
    /// Parses an advertised address, which requires both a host and a port.
    pub fn advertised(setting: &'static str, text: &str) -> Result<Self, AddressError> {
        let (host, port) = split(setting, text)?;
        let port = port.ok_or_else(|| AddressError::Malformed { setting, text: text.to_owned() })?;
        if host.is_empty() {
            return Err(AddressError::NoHost { setting, text: text.to_owned() });
        }
        Ok(Self { host, port })
    }

    /// Parses a listen address. Without `text`, it is the advertised address if that is a loopback address,
    /// and otherwise the wildcard address. The port defaults to the advertised port.
    pub fn listen(
        setting: &'static str,
        text: Option<&str>,
        advertised: &Self,
    ) -> Result<SocketAddr, AddressError> {
        let Some(text) = text else {
            let ip = match advertised.host.parse::<IpAddr>() {
                Ok(ip) if ip.is_loopback() => ip,
                _ if advertised.host == "localhost" => Ipv4Addr::LOCALHOST.into(),
                _ => Ipv4Addr::UNSPECIFIED.into(),
            };
            return Ok(SocketAddr::new(ip, advertised.port));
        };
        let (host, port) = split(setting, text)?;
        if host.is_empty() {
            return Err(AddressError::PortOnly { setting, text: text.to_owned() });
        }
        let port = port.unwrap_or(advertised.port);
        if let Ok(ip) = host.parse::<IpAddr>() {
            return Ok(SocketAddr::new(ip, port));
        }
        let unknown = |reason: String| AddressError::UnknownHost { setting, text: text.to_owned(), reason };
        let mut resolved =
            (host.as_str(), port).to_socket_addrs().map_err(|error| unknown(error.to_string()))?;
        resolved.next().ok_or_else(|| unknown("it has no address".to_owned()))
    }

    pub fn url(&self, tls: bool) -> String {
        Url::Tcp { tls, host: self.host.clone(), port: self.port }.to_string()
    }
}

/// Returns the URL of a peer listed in `setting`. The address may have a scheme if it matches this machine's
/// peer port.
pub(crate) fn peer_url(setting: &'static str, text: &str, tls: bool) -> Result<String, AddressError> {
    let (expected, other) = if tls { ("https://", "http://") } else { ("http://", "https://") };
    if text.starts_with(other) {
        let (actual, expected) = if tls { ("plaintext", "TLS") } else { ("TLS", "plaintext") };
        return Err(AddressError::Scheme { setting, text: text.to_owned(), actual, expected });
    }
    let bare = text.strip_prefix(expected).unwrap_or(text);
    Ok(HostPort::advertised(setting, bare.strip_suffix('/').unwrap_or(bare))?.url(tls))
}

/// Splits an address into its host, without brackets, and its optional port.
fn split(setting: &'static str, text: &str) -> Result<(String, Option<u16>), AddressError> {
    let malformed = || AddressError::Malformed { setting, text: text.to_owned() };
    let text_trimmed = text.trim();
    if text_trimmed.is_empty() || text_trimmed.contains(['/', '?', '#', '@', ' ', ',']) {
        return Err(malformed());
    }
    let (host, port) = if let Some(rest) = text_trimmed.strip_prefix('[') {
        let (host, rest) = rest.split_once(']').ok_or_else(malformed)?;
        if !matches!(host.parse(), Ok(IpAddr::V6(_))) {
            return Err(malformed());
        }
        match rest.strip_prefix(':') {
            Some(port) => (host, Some(port)),
            None if rest.is_empty() => (host, None),
            None => return Err(malformed()),
        }
    } else if matches!(text_trimmed.parse(), Ok(IpAddr::V6(_))) {
        (text_trimmed, None)
    } else {
        match text_trimmed.split_once(':') {
            Some((_, port)) if port.contains(':') => return Err(malformed()),
            Some((host, port)) => (host, Some(port)),
            None => (text_trimmed, None),
        }
    };
    let parse_port = |digits: &str| {
        let port = digits.parse().ok().filter(|port| *port != 0 && !digits.starts_with('+'));
        port.ok_or_else(|| AddressError::Port { setting, text: text.to_owned() })
    };
    Ok((host.to_ascii_lowercase(), port.map(parse_port).transpose()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn advertised(text: &str) -> Result<String, String> {
        HostPort::advertised("addr", text).map(|a| a.url(false)).map_err(|error| error.to_string())
    }

    fn listen(text: Option<&str>) -> Result<String, String> {
        let addr = HostPort { host: "10.0.0.1".to_owned(), port: 4001 };
        HostPort::listen("bind-addr", text, &addr).map(|a| a.to_string()).map_err(|error| error.to_string())
    }

    #[test]
    fn advertised_address_requires_host_and_port() {
        assert_eq!(advertised("127.0.0.1:4001"), Ok("http://127.0.0.1:4001".to_owned()));
        assert_eq!(advertised("Node1.example:80"), Ok("http://node1.example:80".to_owned()));
        assert_eq!(advertised("[::1]:4001"), Ok("http://[::1]:4001".to_owned()));
        for (text, expected) in [
            (
                "http://h:1",
                "-addr: \"http://h:1\" must have the form HOST:PORT, without http:// and without a path",
            ),
            ("h", "-addr: \"h\" must have the form HOST:PORT, without http:// and without a path"),
            (":4001", "-addr: \":4001\": the address must include a host that others can reach"),
            ("h:0", "-addr: \"h:0\": the port must be a number between 1 and 65535"),
            ("h:70000", "-addr: \"h:70000\": the port must be a number between 1 and 65535"),
            ("h:+1", "-addr: \"h:+1\": the port must be a number between 1 and 65535"),
            ("a:1:2", "-addr: \"a:1:2\" must have the form HOST:PORT, without http:// and without a path"),
        ] {
            assert_eq!(advertised(text), Err(expected.to_owned()));
        }
    }

    #[test]
    fn listen_address_defaults_to_the_advertised_port() {
        assert_eq!(listen(None), Ok("0.0.0.0:4001".to_owned()));
        assert_eq!(
            listen(Some("0.0.0.0")),
            Ok("0.0.0.0:4001".to_owned()),
            "a host without a port uses the port of -addr"
        );
        assert_eq!(listen(Some("127.0.0.1:9")), Ok("127.0.0.1:9".to_owned()));
        assert_eq!(listen(Some("::1")), Ok("[::1]:4001".to_owned()));
        assert_eq!(
            listen(Some(":4010")),
            Err("-bind-addr: \":4010\": IP required can't use a port only".to_owned())
        );
    }

    #[test]
    fn peer_address_may_have_a_matching_scheme() {
        assert_eq!(peer_url("peers", "h:1", true), Ok("https://h:1".to_owned()));
        assert_eq!(peer_url("peers", "http://h:1/", false), Ok("http://h:1".to_owned()));
        assert_eq!(
            peer_url("peers", "https://h:1", false)
                .expect_err("the mismatched scheme is rejected")
                .to_string(),
            "-peers: https://h:1 uses TLS, but this machine's peer port uses plaintext; all machines \
             must use the same"
        );
        assert!(peer_url("peers", "h", false).is_err());
    }

    #[test]
    fn machine_that_advertises_a_loopback_address_listens_only_there() {
        for (addr, expected) in
            [("127.0.0.1:1", "127.0.0.1:1"), ("LocalHost:1", "127.0.0.1:1"), ("[::1]:1", "[::1]:1")]
        {
            let addr = HostPort::advertised("addr", addr).expect("the address is valid");
            let listen = HostPort::listen("bind-addr", None, &addr).expect("the default is valid");
            assert_eq!(listen.to_string(), expected);
        }
    }
}
