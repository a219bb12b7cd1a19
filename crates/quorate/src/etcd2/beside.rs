//! Ports for etcd 0.4's clients on a member that serves others on its own.

use quorate_api_etcd2::{Config, Dialect, Etcd2};

use crate::ports::FacePort;

/// Such ports at `urls`. Writes are passed on to the leader: clients can't be told to go there, because the member list has
/// the members' other ports.
pub fn port_beside(name: &str, urls: impl IntoIterator<Item = impl Into<String>>) -> FacePort {
    let config = Config { forward: true, ..Config::new(Dialect::V04, name) };
    FacePort::new("listen-etcd2-urls", urls, move |handle, bodies| {
        Etcd2::new(handle.clone(), Config { bodies: bodies.clone(), ..config.clone() })
    })
}
