//! Parses the parts of a URL that a peer connection needs.

use std::path::PathBuf;

/// The network address in a peer URL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerAddress {
    /// A TCP address, as `host:port`.
    Tcp(String),
    Unix(PathBuf),
}

impl PeerAddress {
    /// Parses `http://host:port[/]`, `https://host:port[/]`, `unix://path` or `unixs://path`. Returns `None`
    /// for anything else.
    #[must_use]
    pub fn parse(url: &str) -> Option<Self> {
        if let Some(path) = url.strip_prefix("unix://").or_else(|| url.strip_prefix("unixs://")) {
            return (!path.is_empty()).then(|| Self::Unix(path.into()));
        }
        let rest = url.strip_prefix("http://").or_else(|| url.strip_prefix("https://"))?;
        let authority = rest.strip_suffix('/').unwrap_or(rest);
        let (host, port) = authority.rsplit_once(':')?;
        let is_valid = !host.is_empty() && !authority.contains('/') && port.parse::<u16>().is_ok();
        is_valid.then(|| Self::Tcp(authority.to_owned()))
    }

    /// Returns the host name that the peer's certificate must match, without the brackets of an IPv6 address.
    #[must_use]
    pub fn host(&self) -> &str {
        let Self::Tcp(address) = self else { return "localhost" };
        let host = address.rsplit_once(':').map_or(address.as_str(), |(host, _)| host);
        host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host)
    }
}

/// Returns whether the URL's scheme uses TLS.
#[must_use]
pub fn is_tls(url: &str) -> bool {
    url.starts_with("https://") || url.starts_with("unixs://")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_host_with_port_or_socket_path() {
        let tcp = |text: &str| Some(PeerAddress::Tcp(text.to_owned()));
        assert_eq!(PeerAddress::parse("http://127.0.0.1:2380"), tcp("127.0.0.1:2380"));
        assert_eq!(PeerAddress::parse("http://[::1]:2380/"), tcp("[::1]:2380"));
        assert_eq!(PeerAddress::parse("unix:///run/a.sock"), Some(PeerAddress::Unix("/run/a.sock".into())));
        assert_eq!(
            PeerAddress::parse("unixs://localhost:2380"),
            Some(PeerAddress::Unix("localhost:2380".into()))
        );
        let invalid =
            ["127.0.0.1:2380", "http://host", "http://:2380", "http://a:b", "http://a:1/path", "unix://", ""];
        for invalid in invalid {
            assert_eq!(PeerAddress::parse(invalid), None, "{invalid}");
        }
    }

    #[test]
    fn host_is_the_name_checked_against_the_certificate() {
        let host = |url: &str| PeerAddress::parse(url).expect("the URL is valid").host().to_owned();
        assert_eq!(host("https://127.0.0.1:2380"), "127.0.0.1");
        assert_eq!(host("https://[::1]:2380"), "::1");
        assert_eq!(host("https://db.example:2380"), "db.example");
        assert_eq!(host("unixs:///run/a.sock"), "localhost");
        assert!(
            is_tls("https://a:1") && is_tls("unixs:///a") && !is_tls("http://a:1") && !is_tls("unix:///a")
        );
    }
}
