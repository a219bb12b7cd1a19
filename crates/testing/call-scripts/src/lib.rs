//! Scripts of calls to every client API, and a client that runs them over the network.
//!
//! A script is text, so a fuzzer or [`with_extreme_values`] can change it and still reach the handlers: the
//! client adds the signatures, lengths and IDs that a random change would invalidate. Each line is one call:
//!
//! | Line | Call |
//! |---|---|
//! | `colonies SIGNER TYPE JSON` | A signed Colonies request. Each signer's name stands for a key. |
//! | `pubsub SIGNER TYPE JSON` | The same over a WebSocket, up to the first response. |
//! | `http PORT METHOD PATH [NAME:VALUE ...] [\| BODY]` | An HTTP/1 request to `etcd3`, `etcd2`, `colonies` or `eventstore`. |
//! | `grpc METHOD MESSAGE [\| MESSAGE ...]` | An Event Store gRPC call. |
//! | `tcp COMMAND ID MESSAGE` | A package of Event Store's TCP protocol. The command is in hexadecimal. |
//! | `tcp-bytes MESSAGE` | Bytes without framing, on the same connection. |
//!
//! A line that starts with `open` waits only for the start of the response, and leaves the call open until
//! the script ends. A line that starts with `try` may be rejected. A line that starts with `#` is a comment.
//!
//! A `MESSAGE` is protobuf, written with field numbers: `1:7` is an integer, `2:"text"` and `2:'text'` are
//! strings, and `3{...}` is a nested message. Any other byte except a space is sent as it is, and so
//! is the byte after a backslash.
//!
//! `${ns}` is replaced by the namespace of the run, `${ns64}` by the same in base64, and `${id:SIGNER}` by a
//! signer's identity. `${FIELD}` is the latest value of that top-level field in a Colonies response, and
//! `${transaction}` is the ID of the latest TCP transaction.

#![forbid(unsafe_code)]

mod colonies;
mod extremes;
mod grpc;
mod protobuf;
mod session;
mod tcp;
mod web;

pub use extremes::with_extreme_values;
pub use session::{Endpoints, Session};

/// A script whose calls all succeed in a new namespace, and never wait for another client.
#[derive(Clone, Copy, Debug)]
pub struct Script {
    /// The directory and file name in `scripts/`.
    pub name: &'static str,
    pub text: &'static str,
}

macro_rules! scripts {
    ($($name:literal)*) => {
        &[$(Script { name: $name, text: include_str!(concat!("../scripts/", $name, ".txt")) }),*]
    };
}

/// All built-in scripts.
pub const SCRIPTS: &[Script] = scripts![
    "colonies/blueprints" "colonies/envelope" "colonies/files" "colonies/import" "colonies/members"
    "colonies/processes" "colonies/recurring" "colonies/workflows"
    "eventstore/atom-streams" "eventstore/atom-subscriptions" "eventstore/grpc-admin"
    "eventstore/grpc-streams" "eventstore/grpc-subscriptions" "eventstore/projections"
    "eventstore/tcp-streams" "eventstore/tcp-subscriptions"
    "etcd/balsa" "etcd/v2" "etcd/v3"
];

/// Splits `text` at the first `separator`. The second part is empty if there is none.
fn split_at_first(text: &[u8], separator: u8) -> (&[u8], &[u8]) {
    match text.iter().position(|byte| *byte == separator) {
        Some(position) => (&text[..position], &text[position + 1..]),
        None => (text, &[]),
    }
}

/// Removes the first word from `text` and returns it.
fn take_word(text: &mut &[u8]) -> String {
    let (word, rest) = split_at_first(text, b' ');
    *text = rest;
    String::from_utf8_lossy(word).into_owned()
}
