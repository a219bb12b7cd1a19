//! Allocates ports for test processes.
//!
//! Invariants:
//!
//! - A test process hands out each port only once.
//! - All ports are below the ephemeral range, so an outgoing connection cannot take the port of a member that
//!   is restarting.

use std::net::TcpListener;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, Ordering};

const FIRST_PORT: u32 = 10_000;
const PORT_COUNT: u32 = 20_000;

/// Returns a port that is currently free.
///
/// # Panics
/// Panics if no port is free.
#[must_use]
pub fn free_port() -> u16 {
    free_ports(1)
}

/// Returns the first of `count` consecutive ports that are currently free.
///
/// # Panics
/// Panics if there is no such range.
#[must_use]
pub fn free_ports(count: u16) -> u16 {
    static NEXT: OnceLock<AtomicU32> = OnceLock::new();
    // Concurrent test processes start at different offsets.
    const STRIDE: u32 = 211;
    let next = NEXT.get_or_init(|| AtomicU32::new(std::process::id().wrapping_mul(STRIDE) % PORT_COUNT));
    for _ in 0..PORT_COUNT {
        let start = next.fetch_add(u32::from(count), Ordering::Relaxed) % PORT_COUNT;
        if start + u32::from(count) > PORT_COUNT {
            continue;
        }
        let first = u16::try_from(FIRST_PORT + start).expect("the port number is below 65,536");
        if (first..first + count).all(|port| TcpListener::bind(("127.0.0.1", port)).is_ok()) {
            return first;
        }
    }
    panic!("cannot find {count} consecutive free ports");
}
