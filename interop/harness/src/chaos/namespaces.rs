//! One network namespace per member, with this process's namespace as the router between them.
//!
//! The harness re-executes itself in new network and mount namespaces (with `unshare`, as root or as a mapped
//! user where the system allows it), so it changes nothing on the host and leaves nothing behind. Each
//! member's namespace is kept alive by an idle process that exits when the harness closes its standard input.
//! Links are cut with routing rules, which drop packets silently. All traffic of a member, including client
//! traffic, can be delayed with `netem`, or rate-limited if the kernel lacks `netem`.

use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, bail};
use quorate_interop::{MemberPlacement, wait_until};

use super::network::Link;
use crate::tools::output;

const CLIENT_PORT: u16 = 2379;
const PEER_PORT: u16 = 2380;
/// The priority of the first routing rule, which precedes the system's default rules.
const FIRST_RULE_PRIORITY: usize = 1000;
const RULE_STRIDE: usize = 16;

/// The members' network namespaces and the links that are currently cut.
#[derive(Debug)]
pub struct Namespaces {
    /// The idle processes that keep the members' namespaces alive.
    holders: Vec<Child>,
    cut_links: Vec<(usize, usize)>,
    /// The `tc` queueing discipline that slows an interface down, or `None` if the kernel supports none.
    slow: Option<&'static str>,
}

/// The `tc` queueing disciplines that can slow an interface down, in order of preference.
const SLOW_QDISCS: [&str; 2] = ["netem delay 60ms 20ms", "tbf rate 400kbit burst 16kb latency 400ms"];

/// Returns the `unshare` command line that works for the current user, or `None` if namespaces are
/// unavailable.
pub fn unshare() -> Option<Vec<&'static str>> {
    const NEEDED: [&str; 4] = ["unshare", "nsenter", "ip", "mount"];
    let path = std::env::var_os("PATH").unwrap_or_default();
    let is_installed = |program: &&str| std::env::split_paths(&path).any(|dir| dir.join(program).is_file());
    if !NEEDED.iter().all(is_installed) {
        return None;
    }
    let candidates: [&[&str]; 2] =
        [&["unshare", "--net", "--mount"], &["unshare", "--map-root-user", "--net", "--mount"]];
    candidates.into_iter().map(<[&str]>::to_vec).find(|candidate| {
        // Probe the features that a run needs: a nested network namespace, a veth pair, a routing rule and a
        // tmpfs.
        let probe = "ip link set lo up && ip link add va type veth peer name vb \
                     && ip rule add pref 1000 from 10.77.1.2 blackhole && echo 1 > /proc/sys/net/ipv4/ip_forward \
                     && mount -t tmpfs none /mnt && unshare --net true && nsenter --net=/proc/self/ns/net true";
        output(Command::new(candidate[0]).args(&candidate[1..]).args(["sh", "-c", probe])).is_ok()
    })
}

fn ip(arguments: &str) -> anyhow::Result<()> {
    output(Command::new("ip").args(arguments.split(' '))).map(drop)
}

fn tc(arguments: &str) -> anyhow::Result<()> {
    output(Command::new("tc").args(arguments.split(' '))).map(drop)
}

impl Namespaces {
    /// Creates network namespaces for `size` members. The caller must already be in a private network
    /// namespace.
    pub fn new(size: usize) -> anyhow::Result<Self> {
        ip("link set lo up")?;
        std::fs::write("/proc/sys/net/ipv4/ip_forward", "1").context("cannot enable IP forwarding")?;
        let slow =
            SLOW_QDISCS.into_iter().find(|qdisc| tc(&format!("qdisc add dev lo root {qdisc}")).is_ok());
        if slow.is_some() {
            tc("qdisc del dev lo root")?;
        }
        let mut namespaces = Self { holders: Vec::new(), cut_links: Vec::new(), slow };
        for index in 0..size {
            namespaces
                .add(index)
                .with_context(|| format!("cannot create the network namespace of m{}", index + 1))?;
        }
        Ok(namespaces)
    }

    fn add(&mut self, index: usize) -> anyhow::Result<()> {
        let holder = Command::new("unshare")
            .args(["--net", "cat"])
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .spawn()
            .context("cannot start the process that keeps the namespace alive")?;
        let pid = holder.id();
        self.holders.push(holder);
        let own_namespace = std::fs::read_link("/proc/self/ns/net")?;
        wait_until("the network namespace exists", || {
            std::fs::read_link(format!("/proc/{pid}/ns/net"))
                .is_ok_and(|namespace| namespace != own_namespace)
        })?;
        let number = index + 1;
        ip(&format!("link add v{number} type veth peer name eth0 netns {pid}"))?;
        ip(&format!("address add 10.77.{number}.1/24 dev v{number}"))?;
        ip(&format!("link set v{number} up"))?;
        for command in [
            "link set lo up".to_owned(),
            format!("address add {}/24 dev eth0", address(index)),
            "link set eth0 up".to_owned(),
            format!("route add default via 10.77.{number}.1"),
        ] {
            self.run_in_namespace(index, &format!("ip {command}"))?;
        }
        Ok(())
    }

    /// Runs a command in a member's network namespace.
    fn run_in_namespace(&self, index: usize, command: &str) -> anyhow::Result<()> {
        let launcher = self.launcher(index);
        output(Command::new(&launcher[0]).args(&launcher[1..]).args(command.split(' '))).map(drop)
    }

    pub fn supports_slow_links(&self) -> bool {
        self.slow.is_some()
    }

    /// Slows down all traffic to and from a member, or restores its normal speed.
    pub fn slow(&self, index: usize, slow: bool) -> anyhow::Result<()> {
        let qdisc =
            self.slow.context("the kernel supports neither netem nor tbf, so links cannot be slowed down")?;
        // The outer interface carries traffic to the member, and the inner one carries traffic from it.
        let change = |interface: &str| {
            if slow {
                format!("qdisc replace dev {interface} root {qdisc}")
            } else {
                format!("qdisc del dev {interface} root")
            }
        };
        tc(&change(&format!("v{}", index + 1)))?;
        self.run_in_namespace(index, &format!("tc {}", change("eth0")))
    }

    fn launcher(&self, index: usize) -> Vec<String> {
        vec!["nsenter".to_owned(), format!("--net=/proc/{}/ns/net", self.holders[index].id())]
    }

    pub fn placement(&self, index: usize, data_dir: PathBuf) -> MemberPlacement {
        let peer = format!("{}:{PEER_PORT}", address(index));
        MemberPlacement {
            client: format!("{}:{CLIENT_PORT}", address(index)),
            peer_listen: peer.clone(),
            peer,
            data_dir,
            launcher: self.launcher(index),
        }
    }

    pub fn set_link(&mut self, from: usize, to: usize, link: Link) -> anyhow::Result<()> {
        let was_cut = self.cut_links.contains(&(from, to));
        let preference = FIRST_RULE_PRIORITY + from * RULE_STRIDE + to;
        match link {
            Link::Cut if !was_cut => {
                let (from_address, to_address) = (address(from), address(to));
                ip(&format!("rule add pref {preference} from {from_address} to {to_address} blackhole"))?;
                self.cut_links.push((from, to));
            }
            Link::Open if was_cut => {
                ip(&format!("rule del pref {preference}"))?;
                self.cut_links.retain(|&pair| pair != (from, to));
            }
            Link::Slow(_) => bail!("network namespaces do not support slowing down a single link"),
            Link::Cut | Link::Open => {}
        }
        Ok(())
    }
}

fn address(index: usize) -> String {
    format!("10.77.{}.2", index + 1)
}

impl Drop for Namespaces {
    fn drop(&mut self) {
        for holder in &mut self.holders {
            let _ = holder.kill();
            let _ = holder.wait();
        }
    }
}
