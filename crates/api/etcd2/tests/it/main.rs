//! Tests of the etcd v2 API: in-memory members behind real ports.

mod etcd2;
mod etcd2_auth;
mod etcd2_stats;
