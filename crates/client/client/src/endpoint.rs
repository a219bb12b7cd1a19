//! Parses member addresses: `host:port`, `http://host:port`, `https://host:port` or `unix:///path`.

use std::fmt;
use std::io;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::Arc;

use http::Uri;
use tokio::io::DuplexStream;

use crate::error::Error;

/// The port used if an endpoint has none.
const PORT_DEFAULT: u16 = 2379;

/// The transport address at which a member is dialed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum EndpointAddress {
    Tcp {
        host: String,
        port: u16,
    },
    Unix(PathBuf),
    /// A member in this process.
    Local(LocalDialer),
}

/// A function that opens a connection to a member in this process.
#[derive(Clone)]
pub(crate) struct LocalDialer(pub Arc<dyn Fn() -> io::Result<DuplexStream> + Send + Sync>);

impl PartialEq for LocalDialer {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for LocalDialer {}

impl fmt::Debug for LocalDialer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("LocalDialer")
    }
}

/// A parsed endpoint. It is displayed as it was specified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Endpoint {
    pub text: String,
    pub address: EndpointAddress,
    pub tls: bool,
    /// The scheme and authority of requests.
    pub origin: Uri,
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl Endpoint {
    /// Returns the endpoint of a member in this process, displayed as `name`.
    pub fn local(name: String, dial: LocalDialer) -> Self {
        let origin = Uri::from_static("http://localhost");
        Self { text: name, address: EndpointAddress::Local(dial), tls: false, origin }
    }

    /// Parses an endpoint. An endpoint without a scheme uses TLS if `tls_default` is set.
    pub fn parse(text: &str, tls_default: bool) -> Result<Self, Error> {
        let invalid = |reason: &str| {
            Error::config(format!(
                "{text:?} is not a valid endpoint: {reason}; use host:port, http://host:port, \
                 https://host:port or unix:///path"
            ))
        };
        let text = text.trim();
        let (tls, rest) = match text.split_once("://") {
            None => (tls_default, text),
            Some(("http", rest)) => (false, rest),
            Some(("https", rest)) => (true, rest),
            Some((scheme @ ("unix" | "unixs"), path)) => {
                if path.is_empty() {
                    return Err(invalid("the socket path is missing"));
                }
                let tls = scheme == "unixs";
                let origin = Uri::from_static(if tls { "https://localhost" } else { "http://localhost" });
                return Ok(Self {
                    text: text.to_owned(),
                    address: EndpointAddress::Unix(path.into()),
                    tls,
                    origin,
                });
            }
            Some((scheme, _)) => return Err(invalid(&format!("unsupported scheme {scheme:?}"))),
        };
        let rest = rest.strip_suffix('/').unwrap_or(rest);
        if rest.contains(['/', '?', '#', '@']) {
            return Err(invalid("it contains more than a host and a port"));
        }
        let (host, port) =
            split_port(rest).ok_or_else(|| invalid("the port must be a number from 1 to 65535"))?;
        let bare = host.trim_start_matches('[').trim_end_matches(']');
        if bare.is_empty() {
            return Err(invalid("the host is missing"));
        }
        let scheme = if tls { "https" } else { "http" };
        let authority =
            if bare.contains(':') { format!("[{bare}]:{port}") } else { format!("{bare}:{port}") };
        let origin = Uri::from_str(&format!("{scheme}://{authority}"))
            .map_err(|_| invalid("the host name is invalid"))?;
        let address = EndpointAddress::Tcp { host: bare.to_owned(), port };
        Ok(Self { text: text.to_owned(), address, tls, origin })
    }
}

/// Splits `text` into host and port. Returns `None` if the port is invalid.
fn split_port(text: &str) -> Option<(&str, u16)> {
    let bracket = text.rfind(']');
    match text.rfind(':') {
        Some(colon) if bracket.is_none_or(|bracket| colon > bracket) => {
            let port = text[colon + 1..].parse().ok().filter(|port| *port != 0)?;
            Some((&text[..colon], port))
        }
        _ => Some((text, PORT_DEFAULT)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_endpoint_forms_are_parsed() {
        for (text, host, port, tls) in [
            ("127.0.0.1:2379", "127.0.0.1", 2379, false),
            ("http://h:1/", "h", 1, false),
            ("https://h", "h", 2379, true),
            ("[::1]:7", "::1", 7, false),
            ("https://[::1]", "::1", 2379, true),
        ] {
            let endpoint = Endpoint::parse(text, false).expect(text);
            assert_eq!(endpoint.address, EndpointAddress::Tcp { host: host.to_owned(), port }, "{text}");
            assert_eq!(endpoint.tls, tls, "{text}");
        }
        assert!(Endpoint::parse("h:1", true).expect("the endpoint is valid").tls);
        assert_eq!(
            Endpoint::parse("unix:///a/b", false).expect("the endpoint is valid").address,
            EndpointAddress::Unix("/a/b".into())
        );
    }

    #[test]
    fn invalid_endpoints_are_rejected() {
        for text in
            ["", ":1", "h:0", "h:x", "h:70000", "ftp://h:1", "http://h:1/path", "unix://", "http://a b:1"]
        {
            assert!(Endpoint::parse(text, false).is_err(), "{text}");
        }
    }
}
