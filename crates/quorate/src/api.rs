//! The items needed to serve a protocol of your own on a member.
//!
//! Implement [`Api`] and [`ApiHandler`], and register the implementation with an [`ApiPort`](crate::ApiPort).
//! The handler reads and writes through the member's [`MemberHandle`](crate::MemberHandle).
//! `examples/counter` in the repository is a complete example.

pub use quorate_net::HttpStatus;
pub use quorate_net::listener::{
    Api, ApiHandler, Body, BodyBudget, BodyError, BodySender, JSON, RequestBody, ResponseFuture,
    ShutdownSignal, TEXT, body_channel, not_allowed, not_found, reply,
};
