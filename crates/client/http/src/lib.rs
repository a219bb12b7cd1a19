//! The HTTP/1 client that Quorate's members, tools and tests use. It is built on hyper and has no knowledge
//! of any API.
//!
//! [`HttpRequest`] is a request by URL: it connects, follows redirects and reads the whole response. [`send`]
//! and [`HttpConnection`] work on a stream that the caller has opened, with or without TLS.

#![forbid(unsafe_code)]

mod connection;
mod http_client;

pub use connection::{BodyError, HttpConnection, read_body, send};
pub use http_client::{HttpError, HttpRequest, HttpResponse, system_cas, system_connector};
