//! A raw connection for requests outside the etcd API: other gRPC services and HTTP endpoints.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use http::header::AUTHORIZATION;
use http::{HeaderValue, Request, Response, Uri};
use hyper::body::Incoming;
use tonic::body::Body;
use tonic::codegen::{Service, StdError};

use crate::connection::Connection;
use crate::endpoint::Endpoint;
use crate::{ClientTls, Error};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// One HTTP/2 connection to one server, usable as the transport of a generated gRPC client. Clones share the
/// connection. Requests are never retried.
#[derive(Clone, Debug)]
pub struct Channel {
    connection: Connection,
    authorization: Option<HeaderValue>,
}

impl Channel {
    /// Connects to an `http://` or `https://` endpoint, with a timeout of 5 s. If `authorization` is set,
    /// it is the `Authorization` header of every request that has none.
    ///
    /// # Errors
    /// - `Config`: the endpoint or the TLS files are invalid; correct them.
    /// - `Unreachable`: the connection or the TLS handshake failed; it is safe to retry.
    pub async fn open(
        endpoint: &str,
        tls: &ClientTls,
        authorization: Option<HeaderValue>,
    ) -> Result<Self, Error> {
        Self::open_within(endpoint, tls, authorization, CONNECT_TIMEOUT).await
    }

    /// Like [`Channel::open`], with the given timeout.
    ///
    /// # Errors
    /// The same as for [`Channel::open`].
    pub async fn open_within(
        endpoint: &str,
        tls: &ClientTls,
        authorization: Option<HeaderValue>,
        timeout: Duration,
    ) -> Result<Self, Error> {
        let connection = Connection::open(&Endpoint::parse(endpoint, false)?, tls, timeout).await?;
        Ok(Self { connection, authorization })
    }

    /// Sends a POST request without a body, and returns the response regardless of its status.
    ///
    /// # Errors
    /// Fails if `path` is invalid or the connection is lost. The server may have processed the request; open
    /// a new channel before sending another.
    pub async fn post(&mut self, path: &str) -> Result<Response<Incoming>, StdError> {
        self.call(Request::post(path).body(Body::empty())?).await
    }
}

impl Service<Request<Body>> for Channel {
    type Response = Response<Incoming>;
    type Error = StdError;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, StdError>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), StdError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let Self { mut connection, authorization } = self.clone();
        Box::pin(async move {
            let mut uri = connection.origin.clone().into_parts();
            uri.path_and_query = request.uri().path_and_query().cloned();
            *request.uri_mut() = Uri::from_parts(uri)?;
            if let Some(value) = authorization {
                request.headers_mut().entry(AUTHORIZATION).or_insert(value);
            }
            Ok(connection.call(request).await?)
        })
    }
}
