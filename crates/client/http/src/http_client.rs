//! Requests by URL, with TLS, proxies, redirects, a timeout and a limit on the size of the response.

use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper::header::{CONTENT_LENGTH, CONTENT_TYPE, HOST, LOCATION};
use hyper::{Method, Request, StatusCode, Uri};
use hyper_util::rt::TokioIo;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use quorate_tls::{MaybeTlsStream, PortKind, TlsConnector, TlsError, TlsSettings};
use tokio::net::TcpStream;

use crate::connection::{BodyError, read_body, send};

/// The timeout for a complete request, including redirects.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const RESPONSE_BYTES_MAX: usize = 1 << 20;
const REDIRECTS_MAX: usize = 5;
/// The characters that are escaped in a form value: all but the unreserved ones of RFC 3986.
const FORM_ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');

/// The usual locations of the system's trusted CA certificates.
const SYSTEM_CA_PATHS: [&str; 3] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/cert.pem"];

/// Returns the path of the system's trusted CA certificates, which `SSL_CERT_FILE` overrides.
///
/// # Errors
/// Returns [`TlsError::Setup`] if none of the usual files exists. Install the system's CA bundle or configure
/// a CA file explicitly.
pub fn system_cas() -> Result<PathBuf, TlsError> {
    if let Some(file) = std::env::var_os("SSL_CERT_FILE").filter(|file| !file.is_empty()) {
        return Ok(file.into());
    }
    let existing = SYSTEM_CA_PATHS.iter().map(PathBuf::from).find(|path| path.exists());
    existing.ok_or_else(|| {
        let paths = SYSTEM_CA_PATHS.join(", ");
        TlsError::Setup(format!(
            "https:// requires the system's CA certificates, but none were found at {paths}"
        ))
    })
}

/// Returns a connector that trusts the system's CAs, for services with publicly trusted certificates.
pub fn system_connector() -> Result<TlsConnector, TlsError> {
    let settings = TlsSettings { trusted_ca_file: Some(system_cas()?), ..TlsSettings::default() };
    TlsConnector::new(PortKind::Client, &settings, None, &[])
}

/// The status and body of an HTTP response.
#[derive(Clone, Debug)]
pub struct HttpResponse {
    pub status: u16,
    pub body: Bytes,
}

impl HttpResponse {
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).trim().to_owned()
    }
}

/// An HTTP request that failed without a usable response.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{url}: {reason}")]
pub struct HttpError {
    /// The URL that was originally requested.
    pub url: String,
    /// A description of the failure.
    pub reason: String,
}

/// An outgoing HTTP request.
#[derive(Clone, Debug, Default)]
pub struct HttpRequest {
    pub method: Method,
    pub url: String,
    pub content_type: &'static str,
    pub body: Bytes,
    /// The `host:port` of an HTTP proxy, or an empty string for a direct connection.
    pub proxy: String,
    /// The name for which the server's certificate must be valid, if it differs from the URL's host.
    pub tls_server_name: Option<String>,
}

impl HttpRequest {
    pub fn get(url: impl Into<String>) -> Self {
        Self { method: Method::GET, url: url.into(), ..Self::default() }
    }

    /// Builds a `PUT` request with a single form field.
    pub fn put_form(url: impl Into<String>, name: &str, value: &str) -> Self {
        let body = format!("{name}={}", utf8_percent_encode(value, FORM_ESCAPED)).into();
        let content_type = "application/x-www-form-urlencoded";
        Self { method: Method::PUT, content_type, body, ..Self::get(url) }
    }

    pub fn put_json(url: impl Into<String>, body: String) -> Self {
        let (content_type, body) = ("application/json", body.into());
        Self { method: Method::PUT, content_type, body, ..Self::get(url) }
    }

    /// Routes the request through an HTTP proxy, given as a URL or as `host:port`. An empty string means no
    /// proxy.
    pub fn via_proxy(self, proxy: &str) -> Self {
        let proxy = proxy.split_once("://").map_or(proxy, |(_, rest)| rest).trim_end_matches('/');
        Self { proxy: proxy.to_owned(), ..self }
    }

    /// Sends the request and follows redirects. `tls` is used for `https://` URLs.
    pub async fn send(mut self, tls: Option<&TlsConnector>) -> Result<HttpResponse, HttpError> {
        let original_url = self.url.clone();
        let to_error = |reason: String| HttpError { url: original_url.clone(), reason };
        let follow_redirects = async {
            for _ in 0..=REDIRECTS_MAX {
                match self.send_once(tls).await.map_err(|reason| to_error(reason.to_string()))? {
                    AttemptResult::Response(response) => return Ok(response),
                    AttemptResult::Redirect(url) => self.url = url,
                }
            }
            Err(to_error(format!("more than {REDIRECTS_MAX} redirects")))
        };
        let result = tokio::time::timeout(REQUEST_TIMEOUT, follow_redirects).await;
        result.map_err(|_| to_error(format!("no response within {} s", REQUEST_TIMEOUT.as_secs())))?
    }

    async fn send_once(&self, tls: Option<&TlsConnector>) -> Result<AttemptResult, AttemptError> {
        let uri: Uri = self.url.parse().map_err(|_| AttemptError::Url)?;
        let host = uri.host().ok_or(AttemptError::Url)?;
        let secure = match uri.scheme_str() {
            Some("http") => false,
            Some("https") => true,
            _ => return Err(AttemptError::Url),
        };
        let port = uri.port_u16().unwrap_or(if secure { 443 } else { 80 });
        let bare_host = host.trim_start_matches('[').trim_end_matches(']');
        let stream = match self.proxy.as_str() {
            "" => TcpStream::connect((bare_host, port)).await?,
            proxy if secure => tunnel(proxy, host, port).await?,
            proxy => TcpStream::connect(proxy).await?,
        };
        let stream: MaybeTlsStream<TcpStream> = match (secure, tls) {
            (false, _) => MaybeTlsStream::Plain(stream),
            (true, Some(tls)) => {
                let name = self.tls_server_name.as_deref().unwrap_or(bare_host);
                tls.connect(name, stream, REQUEST_TIMEOUT).await?.into()
            }
            (true, None) => return Err(AttemptError::NoTls),
        };
        let path = match uri.path_and_query().map_or("/", |path| path.as_str()) {
            // A plaintext request to a proxy carries the absolute URL.
            _ if !secure && !self.proxy.is_empty() => self.url.as_str(),
            path => path,
        };
        let mut request = Request::builder().method(&self.method).uri(path);
        request = request.header(HOST, uri.authority().map_or(host, |authority| authority.as_str()));
        if !self.body.is_empty() {
            request = request.header(CONTENT_TYPE, self.content_type).header(CONTENT_LENGTH, self.body.len());
        }
        let request = request.body(Full::new(self.body.clone())).map_err(|_| AttemptError::Url)?;
        let response = send(stream, request).await?;
        let status = response.status();
        if status.is_redirection()
            && let Some(location) =
                response.headers().get(LOCATION).and_then(|location| location.to_str().ok())
        {
            return Ok(AttemptResult::Redirect(resolve_redirect(&uri, location)));
        }
        let body = read_body(response.into_body(), RESPONSE_BYTES_MAX).await?;
        Ok(AttemptResult::Response(HttpResponse { status: status.as_u16(), body }))
    }
}

/// Opens a `CONNECT` tunnel through a proxy, so that the proxy cannot read the traffic.
async fn tunnel(proxy: &str, host: &str, port: u16) -> Result<TcpStream, AttemptError> {
    let target = format!("{host}:{port}");
    let request = Request::connect(&target)
        .header(HOST, &target)
        .body(Full::default())
        .map_err(|_| AttemptError::Url)?;
    let response = send(TcpStream::connect(proxy).await?, request).await?;
    if response.status() != StatusCode::OK {
        return Err(AttemptError::Proxy(format!("{:?} {}", response.version(), response.status())));
    }
    // The client speaks first in TLS, so hyper has read nothing beyond the proxy's response.
    let upgraded = hyper::upgrade::on(response).await?.downcast::<TokioIo<TcpStream>>();
    Ok(upgraded.expect("the request was sent on a TcpStream").io.into_inner())
}

/// The result of one request, before any redirect is followed.
enum AttemptResult {
    Response(HttpResponse),
    Redirect(String),
}

#[derive(Debug, thiserror::Error)]
enum AttemptError {
    #[error("not an http:// or https:// URL")]
    Url,
    #[error("the URL uses TLS, but no CA is configured to verify the certificate")]
    NoTls,
    #[error("the proxy did not open a tunnel: {0}")]
    Proxy(String),
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error(transparent)]
    Tls(#[from] quorate_tls::HandshakeError),
    #[error(transparent)]
    Http(#[from] hyper::Error),
    #[error("cannot read the response body: {0}")]
    Body(#[from] BodyError),
}

/// Resolves the `Location` of a redirect against the request's URI.
fn resolve_redirect(from: &Uri, location: &str) -> String {
    match (location.starts_with('/'), from.scheme_str(), from.authority()) {
        (true, Some(scheme), Some(authority)) => format!("{scheme}://{authority}{location}"),
        _ => location.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    /// Starts a proxy that answers one `CONNECT` request with `status` and then echoes what it receives.
    /// Returns its address.
    async fn echoing_proxy(status: &'static str) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut request = Vec::new();
            while !request.ends_with(b"\r\n\r\n") {
                request.push(stream.read_u8().await.unwrap());
            }
            assert!(request.starts_with(b"CONNECT example.org:443 HTTP/1.1\r\n"));
            stream.write_all(format!("HTTP/1.1 {status}\r\n\r\n").as_bytes()).await.unwrap();
            let (mut reader, mut writer) = stream.split();
            drop(tokio::io::copy(&mut reader, &mut writer).await);
        });
        address
    }

    #[tokio::test]
    async fn a_proxy_opens_a_tunnel_or_its_status_is_reported() {
        let mut stream = tunnel(&echoing_proxy("200 OK").await, "example.org", 443).await.unwrap();
        stream.write_u8(7).await.unwrap();
        assert_eq!(stream.read_u8().await.unwrap(), 7);
        let error = tunnel(&echoing_proxy("403 Forbidden").await, "example.org", 443).await.unwrap_err();
        assert!(error.to_string().ends_with("HTTP/1.1 403 Forbidden"), "{error}");
    }

    #[test]
    fn redirect_resolves_absolute_urls_and_paths() {
        let from: Uri = "http://a:1/x?y".parse().expect("the URL is valid");
        assert_eq!(resolve_redirect(&from, "/z"), "http://a:1/z");
        assert_eq!(resolve_redirect(&from, "http://b:2/z"), "http://b:2/z");
    }
}
