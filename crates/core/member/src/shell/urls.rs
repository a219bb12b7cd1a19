//! The parts of a URL that a peer connection needs.

use std::path::PathBuf;

/// Where the peer at a URL is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Address {
    /// `host:port`
    Tcp(String),
    Unix(PathBuf),
}

impl Address {
    /// The address in `http://host:port[/]`, `https://host:port[/]`, `unix://path` or `unixs://path`; `None` for anything else.
    #[must_use]
    pub fn of(url: &str) -> Option<Self> {
        if let Some(path) = url.strip_prefix("unix://").or_else(|| url.strip_prefix("unixs://")) {
            return (!path.is_empty()).then(|| Self::Unix(path.into()));
        }
        let rest = url.strip_prefix("http://").or_else(|| url.strip_prefix("https://"))?;
        let authority = rest.strip_suffix('/').unwrap_or(rest);
        let (host, port) = authority.rsplit_once(':')?;
        let plain = !host.is_empty() && !authority.contains('/') && port.parse::<u16>().is_ok();
        plain.then(|| Self::Tcp(authority.to_owned()))
    }

    /// What a certificate of the peer is for: the host, without the brackets of an IPv6 address.
    #[must_use]
    pub fn host(&self) -> &str {
        let Self::Tcp(address) = self else { return "localhost" };
        let host = address.rsplit_once(':').map_or(address.as_str(), |(host, _)| host);
        host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host)
    }
}

/// Whether the peer at this URL has TLS.
#[must_use]
pub fn is_tls(url: &str) -> bool {
    url.starts_with("https://") || url.starts_with("unixs://")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_with_a_port_is_taken_or_the_path_of_a_socket() {
        let tcp = |text: &str| Some(Address::Tcp(text.to_owned()));
        assert_eq!(Address::of("http://127.0.0.1:2380"), tcp("127.0.0.1:2380"));
        assert_eq!(Address::of("http://[::1]:2380/"), tcp("[::1]:2380"));
        assert_eq!(Address::of("unix:///run/a.sock"), Some(Address::Unix("/run/a.sock".into())));
        assert_eq!(Address::of("unixs://localhost:2380"), Some(Address::Unix("localhost:2380".into())));
        let wrong =
            ["127.0.0.1:2380", "http://host", "http://:2380", "http://a:b", "http://a:1/path", "unix://", ""];
        for wrong in wrong {
            assert_eq!(Address::of(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn the_host_is_what_a_certificate_names() {
        let host = |url: &str| Address::of(url).expect("an address").host().to_owned();
        assert_eq!(host("https://127.0.0.1:2380"), "127.0.0.1");
        assert_eq!(host("https://[::1]:2380"), "::1");
        assert_eq!(host("https://db.example:2380"), "db.example");
        assert_eq!(host("unixs:///run/a.sock"), "localhost");
        assert!(
            is_tls("https://a:1") && is_tls("unixs:///a") && !is_tls("http://a:1") && !is_tls("unix:///a")
        );
    }
}
