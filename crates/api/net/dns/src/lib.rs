//! A resolver for DNS SRV records, which the etcd v3 and Event Store APIs use to discover the members of a
//! cluster.

#![forbid(unsafe_code)]

mod srv;
#[cfg(any(test, feature = "test-server"))]
pub mod test_server;

pub use srv::{Resolver, SrvError, SrvRecord};
