//! The network between the members. Each ordered pair of members has one link, which is open, cut or slow.
//!
//! There are two implementations. With *namespaces*, each member has its own network namespace and the links
//! are routes between them, so a cut link drops packets. With *proxies*, members listen on loopback and reach
//! each other through this process, so a cut link holds data back until the link reopens or the connection
//! closes.

use std::path::Path;
use std::time::Duration;

use quorate_interop::{Cluster, Member, MemberPlacement, free_port};

use super::namespaces::Namespaces;
use super::proxies::Proxies;

/// The state of the link from one member to another.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Link {
    #[default]
    Open,
    Cut,
    /// Each chunk of data is delayed by this duration.
    Slow(Duration),
}

const SLOW_LINK_DELAY: Duration = Duration::from_millis(60);

/// The implementation of the links that a chaos run uses.
#[derive(Debug)]
pub enum Network {
    Namespaces(Namespaces),
    Proxies(Proxies),
}

impl Network {
    pub fn name(&self) -> &'static str {
        match self {
            Self::Namespaces(_) => "network namespaces",
            Self::Proxies(_) => "proxies on loopback",
        }
    }

    /// Returns whether links can be slowed down.
    pub fn supports_slow_links(&self) -> bool {
        match self {
            Self::Namespaces(namespaces) => namespaces.supports_slow_links(),
            Self::Proxies(_) => true,
        }
    }

    /// Slows down all traffic between one member and the others, or restores its normal speed.
    pub fn set_slow(&mut self, index: usize, slow: bool) -> anyhow::Result<()> {
        match self {
            Self::Namespaces(namespaces) => namespaces.slow(index, slow),
            Self::Proxies(proxies) => {
                let link = if slow { Link::Slow(SLOW_LINK_DELAY) } else { Link::Open };
                proxies.set_member_links(index, link);
                Ok(())
            }
        }
    }

    /// Returns the addresses and data directory of each member. The data directories are under `dir`.
    pub fn placements(&self, dir: &Path, size: usize) -> Vec<MemberPlacement> {
        (0..size)
            .map(|index| {
                let data_dir = dir.join(format!("m{}/data", index + 1));
                match self {
                    Self::Namespaces(namespaces) => namespaces.placement(index, data_dir),
                    Self::Proxies(proxies) => MemberPlacement {
                        client: format!("127.0.0.1:{}", free_port()),
                        peer: proxies.proxy_address(index),
                        peer_listen: proxies.listen_address(index),
                        data_dir,
                        launcher: Vec::new(),
                    },
                }
            })
            .collect()
    }

    /// Sets the state of the link from `from` to `to`.
    pub fn set_link(&mut self, from: usize, to: usize, link: Link) -> anyhow::Result<()> {
        match self {
            Self::Namespaces(namespaces) => namespaces.set_link(from, to, link),
            Self::Proxies(proxies) => {
                proxies.set_link(from, to, link);
                Ok(())
            }
        }
    }

    /// Records the members' process IDs, which the proxies use to identify the source of a connection.
    pub fn record_pids(&self, cluster: &Cluster) {
        if let Self::Proxies(proxies) = self {
            proxies.record_pids(cluster.members.iter().map(Member::pid).collect());
        }
    }
}
