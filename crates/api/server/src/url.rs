//! URLs as written in flags and member lists: `http://host:port`, `https://host:port` or `unix://path`.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use quorate_member::ListenAddress;

/// A parsed member or client URL.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Url {
    /// An `http://` or `https://` URL.
    Tcp {
        /// Whether the scheme is `https`.
        tls: bool,
        /// A host name or IP address, without brackets. An empty string means all addresses.
        host: String,
        /// The TCP port.
        port: u16,
    },
    /// A `unix://` or `unixs://` URL.
    Unix {
        /// Whether the scheme is `unixs`.
        tls: bool,
        /// The path of the socket.
        path: String,
    },
}

/// The reason why a URL is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UrlError {
    /// The scheme is missing or unsupported.
    #[error("it must start with http://, https://, unix:// or unixs://")]
    Scheme,
    /// The host and port, or the socket path, are missing or malformed.
    #[error("it must have the form scheme://host:port")]
    HostPort,
    /// The port is not a number between 0 and 65535.
    #[error("the port must be a number between 0 and 65535")]
    Port,
    /// The URL has a path, query, fragment or user name.
    #[error("it must not have a path, a query or a user name")]
    Path,
    /// An advertised URL has no host.
    #[error("it must include a host that others can reach")]
    NoHost,
    /// A listen URL has a host that is neither an IP address nor `localhost`.
    #[error("a listen URL must use an IP address or localhost")]
    NotAnIp,
}

impl Url {
    /// Parses a URL. A single trailing slash is allowed.
    ///
    /// # Errors
    /// Returns a [`UrlError`] that says which part of the URL must be corrected.
    pub fn parse(text: &str) -> Result<Self, UrlError> {
        let text = text.trim();
        // A Unix socket URL may omit the `//`, as in `unix:/path`.
        let omits_slashes =
            ["unix:/", "unixs:/"].iter().any(|scheme| text.starts_with(scheme)) && !text.contains("://");
        let (scheme, rest) =
            text.split_once(if omits_slashes { ":" } else { "://" }).ok_or(UrlError::Scheme)?;
        let tls = match scheme.to_ascii_lowercase().as_str() {
            "http" => false,
            "https" => true,
            "unix" | "unixs" if rest.is_empty() => return Err(UrlError::HostPort),
            "unix" => return Ok(Self::Unix { tls: false, path: rest.to_owned() }),
            "unixs" => return Ok(Self::Unix { tls: true, path: rest.to_owned() }),
            _ => return Err(UrlError::Scheme),
        };
        let authority = rest.strip_suffix('/').unwrap_or(rest);
        if authority.contains(['/', '?', '#', '@']) {
            return Err(UrlError::Path);
        }
        let (host, port) = authority.rsplit_once(':').ok_or(UrlError::HostPort)?;
        let host = match host.strip_prefix('[') {
            Some(inner) => inner
                .strip_suffix(']')
                .filter(|inner| matches!(inner.parse::<IpAddr>(), Ok(IpAddr::V6(_))))
                .ok_or(UrlError::HostPort)?,
            None if host.contains([':', ' ', '[', ']']) => return Err(UrlError::HostPort),
            None => host,
        };
        if port.is_empty() || !port.bytes().all(|byte| byte.is_ascii_digit()) {
            return Err(UrlError::Port);
        }
        let port = port.parse().map_err(|_| UrlError::Port)?;
        Ok(Self::Tcp { tls, host: host.to_ascii_lowercase(), port })
    }

    /// Returns the address to listen on. `localhost` means 127.0.0.1.
    ///
    /// # Errors
    /// Returns [`UrlError::NotAnIp`] if the host is neither an IP address nor `localhost`. Host names are not
    /// resolved; use an IP address.
    pub fn listen_address(&self) -> Result<ListenAddress, UrlError> {
        match self {
            Self::Unix { path, .. } => Ok(ListenAddress::Unix(path.into())),
            Self::Tcp { host, port, .. } if host == "localhost" => {
                Ok(ListenAddress::Tcp(SocketAddr::new(Ipv4Addr::LOCALHOST.into(), *port)))
            }
            Self::Tcp { host, port, .. } => {
                let ip: IpAddr = host.parse().map_err(|_| UrlError::NotAnIp)?;
                Ok(ListenAddress::Tcp(SocketAddr::new(ip, *port)))
            }
        }
    }

    /// Checks that this URL can be advertised to other members or clients.
    ///
    /// # Errors
    /// Returns [`UrlError::NoHost`] if the host is empty. Use a host that others can reach.
    pub fn check_advertised(&self) -> Result<(), UrlError> {
        match self {
            Self::Tcp { host, .. } if host.is_empty() => Err(UrlError::NoHost),
            _ => Ok(()),
        }
    }

    /// Returns the host, if the URL has one.
    #[must_use]
    pub fn host(&self) -> Option<&str> {
        match self {
            Self::Tcp { host, .. } if !host.is_empty() => Some(host),
            _ => None,
        }
    }

    /// Returns whether the scheme uses TLS.
    #[must_use]
    pub const fn is_tls(&self) -> bool {
        match self {
            Self::Tcp { tls, .. } | Self::Unix { tls, .. } => *tls,
        }
    }
}

impl fmt::Display for Url {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp { tls, host, port } => {
                let scheme = if *tls { "https" } else { "http" };
                if host.contains(':') {
                    write!(out, "{scheme}://[{host}]:{port}")
                } else {
                    write!(out, "{scheme}://{host}:{port}")
                }
            }
            Self::Unix { tls, path } => write!(out, "{}://{path}", if *tls { "unixs" } else { "unix" }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_round_trip_through_parse_and_display() {
        for text in
            ["http://127.0.0.1:2379", "https://db.example:1", "http://[::1]:2380", "unix:///run/q.sock"]
        {
            assert_eq!(Url::parse(text).expect(text).to_string(), text);
        }
        assert_eq!(
            Url::parse("unix:/run/q.sock").expect("the URL is valid").to_string(),
            "unix:///run/q.sock"
        );
        assert_eq!(
            Url::parse("HTTP://LocalHost:2379/").expect("the URL is valid").to_string(),
            "http://localhost:2379"
        );
    }

    #[test]
    fn malformed_urls_return_the_matching_error() {
        for (text, expected) in [
            ("", UrlError::Scheme),
            ("127.0.0.1:2379", UrlError::Scheme),
            ("ftp://a:1", UrlError::Scheme),
            ("http://a", UrlError::HostPort),
            ("http://a:", UrlError::Port),
            ("http://a:http", UrlError::Port),
            ("http://a:65536", UrlError::Port),
            ("http://a:+1", UrlError::Port),
            ("http://::1:2379", UrlError::HostPort),
            ("http://[nonsense]:1", UrlError::HostPort),
            ("http://a:1/path", UrlError::Path),
            ("http://user@a:1", UrlError::Path),
            ("unix://", UrlError::HostPort),
        ] {
            assert_eq!(Url::parse(text), Err(expected), "{text:?}");
        }
    }

    #[test]
    fn listen_urls_require_an_ip_address_or_localhost() {
        let listen_address = |text: &str| Url::parse(text).expect(text).listen_address();
        let addr = |text: &str| Ok(ListenAddress::Tcp(text.parse().expect("the address is valid")));
        assert_eq!(listen_address("http://localhost:80"), addr("127.0.0.1:80"));
        assert_eq!(listen_address("http://[::]:80"), addr("[::]:80"));
        assert_eq!(listen_address("unix:///x"), Ok(ListenAddress::Unix("/x".into())));
        assert_eq!(listen_address("http://db.example:80"), Err(UrlError::NotAnIp));
        assert_eq!(listen_address("http://:80"), Err(UrlError::NotAnIp));
        assert_eq!(
            Url::parse("http://:80").expect("the URL is valid").check_advertised(),
            Err(UrlError::NoHost)
        );
    }
}
