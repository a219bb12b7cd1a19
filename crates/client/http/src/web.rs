//! Requests by URL, with TLS, proxies, redirects, a timeout and a limit on the size of the response.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper::header::{CONTENT_LENGTH, CONTENT_TYPE, HOST, LOCATION};
use hyper::{Method, Request, StatusCode, Uri};
use hyper_util::rt::TokioIo;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use quorate_tls::{TlsConnector, PortKind, TlsSettings, MaybeTlsStream, TlsError};
use tokio::net::TcpStream;

use crate::connection::{BodyError, read_body, send};

/// A whole request, redirects included.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const ANSWER_BYTES_MAX: usize = 1 << 20;
const REDIRECTS_MAX: usize = 5;
/// The characters that are escaped in a form value: all but the unreserved ones of RFC 3986.
const FORM_ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');

/// Where systems keep the CA certificates that they trust.
const SYSTEM_CAS: [&str; 3] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/cert.pem"];

/// The file of CA certificates that this system trusts.
pub fn system_cas() -> Result<&'static Path, TlsError> {
    let found = SYSTEM_CAS.iter().map(Path::new).find(|path| path.exists());
    found.ok_or_else(|| {
        let places = SYSTEM_CAS.join(", ");
        TlsError::Setup(format!(
            "https:// needs the system's CA certificates, and there are none at {places}"
        ))
    })
}

/// For services that prove themselves to everybody.
pub fn system_connector() -> Result<TlsConnector, TlsError> {
    let settings = TlsSettings { trusted_ca_file: Some(system_cas()?.into()), ..TlsSettings::default() };
    TlsConnector::new(PortKind::Client, &settings, None, &[])
}

/// What a request came to.
#[derive(Clone, Debug)]
pub struct Answer {
    pub status: u16,
    pub body: Bytes,
}

impl Answer {
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).trim().to_owned()
    }
}

/// Why a request has no answer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{url}: {reason}")]
pub struct WebError {
    pub url: String,
    pub reason: String,
}

/// What is asked.
#[derive(Clone, Debug, Default)]
pub struct Ask {
    pub method: Method,
    pub url: String,
    pub content_type: &'static str,
    pub body: Bytes,
    /// `host:port` of an HTTP proxy; empty: none.
    pub proxy: String,
    /// The name that the other side's certificate has to be for, if not the host of the URL.
    pub proven_name: Option<String>,
}

impl Ask {
    pub fn get(url: impl Into<String>) -> Self {
        Self { method: Method::GET, url: url.into(), ..Self::default() }
    }

    /// Puts one field of a form.
    pub fn put_form(url: impl Into<String>, name: &str, value: &str) -> Self {
        let body = format!("{name}={}", utf8_percent_encode(value, FORM_ESCAPED)).into();
        let content_type = "application/x-www-form-urlencoded";
        Self { method: Method::PUT, content_type, body, ..Self::get(url) }
    }

    pub fn put_json(url: impl Into<String>, body: String) -> Self {
        let (content_type, body) = ("application/json", body.into());
        Self { method: Method::PUT, content_type, body, ..Self::get(url) }
    }

    /// The same by way of an HTTP proxy, named by its URL or by host and port; empty: directly.
    pub fn through(self, proxy: &str) -> Self {
        let proxy = proxy.split_once("://").map_or(proxy, |(_, rest)| rest).trim_end_matches('/');
        Self { proxy: proxy.to_owned(), ..self }
    }

    /// Asks, and follows redirects. `tls` is for `https://` URLs.
    pub async fn send(mut self, tls: Option<&TlsConnector>) -> Result<Answer, WebError> {
        let first = self.url.clone();
        let failed = |reason: String| WebError { url: first.clone(), reason };
        let all = async {
            for _ in 0..=REDIRECTS_MAX {
                match self.once(tls).await.map_err(|reason| failed(reason.to_string()))? {
                    Once::Answer(answer) => return Ok(answer),
                    Once::Elsewhere(url) => self.url = url,
                }
            }
            Err(failed(format!("more than {REDIRECTS_MAX} redirects")))
        };
        let outcome = tokio::time::timeout(REQUEST_TIMEOUT, all).await;
        outcome.map_err(|_| failed(format!("no answer within {} s", REQUEST_TIMEOUT.as_secs())))?
    }

    async fn once(&self, tls: Option<&TlsConnector>) -> Result<Once, Failure> {
        let uri: Uri = self.url.parse().map_err(|_| Failure::Url)?;
        let host = uri.host().ok_or(Failure::Url)?;
        let secure = match uri.scheme_str() {
            Some("http") => false,
            Some("https") => true,
            _ => return Err(Failure::Url),
        };
        let port = uri.port_u16().unwrap_or(if secure { 443 } else { 80 });
        let bare = host.trim_start_matches('[').trim_end_matches(']');
        let stream = match self.proxy.as_str() {
            "" => TcpStream::connect((bare, port)).await?,
            proxy if secure => tunnel(proxy, host, port).await?,
            proxy => TcpStream::connect(proxy).await?,
        };
        let stream: MaybeTlsStream<TcpStream> = match (secure, tls) {
            (false, _) => MaybeTlsStream::Plain(stream),
            (true, Some(tls)) => {
                let name = self.proven_name.as_deref().unwrap_or(bare);
                tls.connect(name, stream, REQUEST_TIMEOUT).await?.into()
            }
            (true, None) => return Err(Failure::NoTls),
        };
        let path = match uri.path_and_query().map_or("/", |path| path.as_str()) {
            // A proxy has to be told where the request goes.
            _ if !secure && !self.proxy.is_empty() => self.url.as_str(),
            path => path,
        };
        let mut request = Request::builder().method(&self.method).uri(path);
        request = request.header(HOST, uri.authority().map_or(host, |authority| authority.as_str()));
        if !self.body.is_empty() {
            request = request.header(CONTENT_TYPE, self.content_type).header(CONTENT_LENGTH, self.body.len());
        }
        let request = request.body(Full::new(self.body.clone())).map_err(|_| Failure::Url)?;
        let response = send(stream, request).await?;
        let status = response.status();
        if status.is_redirection()
            && let Some(place) = response.headers().get(LOCATION).and_then(|place| place.to_str().ok())
        {
            return Ok(Once::Elsewhere(resolved(&uri, place)));
        }
        let body = read_body(response.into_body(), ANSWER_BYTES_MAX).await?;
        Ok(Once::Answer(Answer { status: status.as_u16(), body }))
    }
}

/// A connection through a proxy that does not see what is said on it.
async fn tunnel(proxy: &str, host: &str, port: u16) -> Result<TcpStream, Failure> {
    let target = format!("{host}:{port}");
    let request =
        Request::connect(&target).header(HOST, &target).body(Full::default()).map_err(|_| Failure::Url)?;
    let response = send(TcpStream::connect(proxy).await?, request).await?;
    if response.status() != StatusCode::OK {
        return Err(Failure::Proxy(format!("{:?} {}", response.version(), response.status())));
    }
    // The client speaks first in TLS, so hyper has read nothing beyond the proxy's response.
    let upgraded = hyper::upgrade::on(response).await?.downcast::<TokioIo<TcpStream>>();
    Ok(upgraded.expect("the request was sent on a TcpStream").io.into_inner())
}

enum Once {
    Answer(Answer),
    Elsewhere(String),
}

#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error("it is no http:// or https:// URL")]
    Url,
    #[error("it has TLS, and there is no CA to check its certificate with")]
    NoTls,
    #[error("the proxy refuses: {0}")]
    Proxy(String),
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error(transparent)]
    Tls(#[from] quorate_tls::HandshakeError),
    #[error(transparent)]
    Http(#[from] hyper::Error),
    #[error("its answer can't be read: {0}")]
    Body(#[from] BodyError),
}

/// Where a redirect leads.
fn resolved(from: &Uri, place: &str) -> String {
    match (place.starts_with('/'), from.scheme_str(), from.authority()) {
        (true, Some(scheme), Some(authority)) => format!("{scheme}://{authority}{place}"),
        _ => place.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    /// Starts a proxy that answers one `CONNECT` request with `status` and then echoes what it receives. Returns its address.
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
    fn redirects_lead_elsewhere_or_to_another_path() {
        let from: Uri = "http://a:1/x?y".parse().expect("a URL");
        assert_eq!(resolved(&from, "/z"), "http://a:1/z");
        assert_eq!(resolved(&from, "http://b:2/z"), "http://b:2/z");
    }
}
