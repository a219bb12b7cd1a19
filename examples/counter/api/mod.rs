//! An HTTP API for counters: `POST /counters/NAME` issues the next number, and `GET` returns the last one. It
//! requires no authentication.

use std::sync::Arc;

use http::{Method, Request, Response, StatusCode};
use quorate::MemberHandle;
use quorate::api::{
    Api, ApiHandler, Body, HttpStatus as _, RequestBody, ResponseFuture, ShutdownSignal, TEXT, not_allowed,
    reply,
};
use quorate_models::counter::{self, Counter};

const PATH: &str = "/counters/";

/// The counter API. It has no per-thread state, so it serves as its own [`ApiHandler`].
#[derive(Clone)]
pub struct Counters(pub MemberHandle);

impl Api for Counters {
    fn thread_handler(&self, _: &ShutdownSignal) -> Arc<dyn ApiHandler> {
        Arc::new(self.clone())
    }
}

impl ApiHandler for Counters {
    fn handles_path(&self, path: &str) -> bool {
        path.starts_with(PATH)
    }

    fn call(&self, request: Request<RequestBody>) -> ResponseFuture {
        let name = request.uri().path().as_bytes()[PATH.len()..].to_vec();
        Box::pin(respond(self.0.clone(), request.method().clone(), name))
    }
}

async fn respond(handle: MemberHandle, method: Method, name: Vec<u8>) -> Response<Body> {
    let number = match (method, counter::next(&name)) {
        (_, Err(error)) => return reply(StatusCode::BAD_REQUEST, TEXT, error.to_string()),
        (Method::POST, Ok(next)) => handle.propose::<Counter>(next).await.map(|applied| applied.reply),
        (Method::GET, _) => handle.read_index().await.map(|_| counter::last(&handle.store().read(), &name)),
        _ => return not_allowed("GET, POST"),
    };
    match number {
        Ok(number) => reply(StatusCode::OK, TEXT, number.to_string()),
        Err(error) => reply(error.http_status(), TEXT, error.to_string()),
    }
}
