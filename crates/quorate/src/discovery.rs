//! Finds the initial members of a cluster through DNS SRV records, an etcd v3 cluster, or an etcd v2
//! discovery service.

pub use quorate_api_etcd3::discovery::{Discovery, DiscoveryError, DiscoveryService, Resolver, SrvError};
