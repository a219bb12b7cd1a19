//! Runs real `quorate` processes for tests. Each process gets free ports and its own data directory, and can
//! be killed, stopped and restarted.
//!
//! Invariant: dropping a [`Process`] kills the child process and waits for it to exit.

#![forbid(unsafe_code)]

mod ca;
mod cluster;
mod delay_proxy;
mod http;
mod machine;
mod ports;
mod process;

pub use self::http::{
    exchange as http_exchange, get as http_get, get_within as http_get_within, send as http_send,
};
pub use ca::Ca;
pub use cluster::{Cluster, Member, MemberPlacement};
pub use delay_proxy::DelayProxy;
pub use machine::Machine;
pub use ports::{free_port, free_ports};
pub use process::{Process, WAIT_MAX, wait_until};
