//! The items needed to serve a protocol of your own on a member.
//!
//! Implement [`Face`] and [`ThreadFace`], and register the implementation with a [`FacePort`](crate::FacePort). The handler reads and
//! writes through the member's [`Handle`](crate::Handle). `examples/counter` in the repository is a complete example.

pub use quorate_net::HttpStatus;
pub use quorate_net::listener::{
    ResponseFuture, Body, BodyBudget, BodyError, Api, JSON, BodySender, RequestBody, ShutdownSignal, TEXT, ApiHandler,
    not_allowed, not_found, body_channel, reply,
};
