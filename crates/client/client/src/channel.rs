//! A connection for what is not etcd's API: other services of gRPC, and pages.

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

/// One HTTP/2 connection to one server, as generated clients of gRPC take it. Clones share it; nothing is tried again.
#[derive(Clone, Debug)]
pub struct Channel {
    connection: Connection,
    authorization: Option<HeaderValue>,
}

impl Channel {
    /// Connects to an `http://` or `https://` endpoint. Each request has `authorization` as the header of that name.
    pub async fn open(
        endpoint: &str,
        tls: &ClientTls,
        authorization: Option<HeaderValue>,
    ) -> Result<Self, Error> {
        let connection = Connection::open(&Endpoint::parse(endpoint, false)?, tls, CONNECT_TIMEOUT).await?;
        Ok(Self { connection, authorization })
    }

    /// A request without a body.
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
            request.headers_mut().extend(authorization.map(|value| (AUTHORIZATION, value)));
            Ok(connection.call(request).await?)
        })
    }
}
