//! The faults that a chaos run injects, and how each one starts and ends.
//!
//! Invariant: once [`ChaosEnvironment::end`] has returned for every injected fault, every member has been
//! restarted, every link is open, every disk has free space and no process is paused.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use quorate_interop::{Cluster, WAIT_MAX};

use super::clock::Clocks;
use super::disk::{FreezableDisk, SmallDisk};
use super::network::{Link, Network};
use super::rng::ChaosRng;
use crate::scenarios::membership;
use crate::tools::Tools;

/// A fault, with the indexes of the members that it affects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    Kill(usize),
    KillLeader(usize),
    KillMajority(Vec<usize>),
    KillAll,
    /// The member is killed, restarted and killed again during startup.
    KillTwice(usize),
    Stop(usize),
    StopAll,
    Pause(usize),
    PauseLeader(usize),
    PauseAll,
    /// All traffic to and from the member is dropped.
    Isolate(usize),
    IsolateLeader(usize),
    /// All traffic from the member is dropped.
    Mute(usize),
    /// All traffic to the member is dropped.
    Deaf(usize),
    /// Two members cannot reach each other, but the other members can reach both.
    Partition(usize, usize),
    /// Every member is isolated from every other member.
    PartitionAll,
    /// The member is repeatedly isolated and reconnected.
    Flap(usize),
    /// All traffic to and from the member is delayed.
    Slow(usize),
    FullDisk,
    FrozenDisk,
    /// The disk is repeatedly frozen for short periods.
    SlowDisk,
    /// The member's wall clock jumps by this many seconds, and jumps back when the fault ends.
    ClockJump(usize, i64),
    /// The member is removed, wiped and added again.
    Replace(usize),
    /// The member is killed and restarted from the other binary.
    SwapBinary(usize),
    /// The member is killed while the cluster has a newly added learner that never starts.
    KillWithUnstartedLearner(usize),
}

impl Fault {
    pub fn name(&self) -> &'static str {
        match self {
            Self::Kill(_) => "killed",
            Self::KillLeader(_) => "leader killed",
            Self::KillMajority(_) => "majority killed",
            Self::KillAll => "all killed",
            Self::KillTwice(_) => "killed during startup",
            Self::Stop(_) => "restarted",
            Self::StopAll => "all restarted",
            Self::Pause(_) => "paused",
            Self::PauseLeader(_) => "leader paused",
            Self::PauseAll => "all paused",
            Self::Isolate(_) => "isolated",
            Self::IsolateLeader(_) => "leader isolated",
            Self::Mute(_) => "mute",
            Self::Deaf(_) => "deaf",
            Self::Partition(..) => "two members partitioned",
            Self::PartitionAll => "all partitioned",
            Self::Flap(_) => "links flap",
            Self::Slow(_) => "links slow",
            Self::FullDisk => "disk full",
            Self::FrozenDisk => "disk frozen",
            Self::SlowDisk => "disk slow",
            Self::ClockJump(..) => "wall clock jumps",
            Self::Replace(_) => "member replaced",
            Self::SwapBinary(_) => "binary swapped",
            Self::KillWithUnstartedLearner(_) => "killed with an unstarted learner",
        }
    }

    /// Returns whether the fault must not be combined with another one, because it needs a healthy quorum or
    /// can outlast the duration chosen for it.
    fn is_exclusive(&self) -> bool {
        matches!(
            self,
            Self::Replace(_)
                | Self::SwapBinary(_)
                | Self::Stop(_)
                | Self::StopAll
                | Self::KillTwice(_)
                | Self::KillWithUnstartedLearner(_)
        )
    }

    /// Returns the member that the fault makes unavailable, if it affects exactly one.
    pub fn sole_victim(&self) -> Option<usize> {
        match self {
            Self::Kill(index)
            | Self::KillLeader(index)
            | Self::Stop(index)
            | Self::Pause(index)
            | Self::PauseLeader(index)
            | Self::Isolate(index)
            | Self::IsolateLeader(index)
            | Self::SwapBinary(index)
            | Self::KillWithUnstartedLearner(index) => Some(*index),
            _ => None,
        }
    }

    /// Returns the resource that the fault uses: network, disk, clock or process. Concurrent faults must use
    /// different resources.
    fn resource(&self) -> u8 {
        match self {
            Self::Isolate(_)
            | Self::IsolateLeader(_)
            | Self::Mute(_)
            | Self::Deaf(_)
            | Self::Partition(..)
            | Self::PartitionAll
            | Self::Flap(_)
            | Self::Slow(_) => 0,
            Self::FullDisk | Self::FrozenDisk | Self::SlowDisk => 1,
            Self::ClockJump(..) => 2,
            _ => 3,
        }
    }
}

/// The cluster and its environment, into which faults are injected.
pub struct ChaosEnvironment<'a> {
    pub tools: &'a Tools,
    pub cluster: Cluster,
    pub network: Network,
    /// The last member's data volume, if it is on a disk that can be filled.
    pub small_disk: Option<SmallDisk>,
    /// The second-to-last member's data volume, if it is on a disk that can be frozen.
    pub freezable_disk: Option<FreezableDisk>,
    pub clocks: Option<Clocks>,
    pub leader: usize,
}

impl ChaosEnvironment<'_> {
    fn size(&self) -> usize {
        self.cluster.members.len()
    }

    /// Picks one fault, or two that can be active at the same time.
    pub fn pick_faults(&mut self, rng: &mut ChaosRng) -> anyhow::Result<Vec<Fault>> {
        self.leader = self.cluster.leader()?;
        let first = self.pick_fault(rng);
        let mut faults = vec![first];
        if !faults[0].is_exclusive() && rng.chance(1, 3) {
            const TRIES: usize = 8;
            let other = (0..TRIES)
                .map(|_| self.pick_fault(rng))
                .find(|other| !other.is_exclusive() && other.resource() != faults[0].resource());
            faults.extend(other);
        }
        Ok(faults)
    }

    fn pick_fault(&self, rng: &mut ChaosRng) -> Fault {
        loop {
            let index = rng.index(self.size());
            let other = (index + 1 + rng.index(self.size() - 1)) % self.size();
            let fault = match rng.below(24) {
                // A user who passes a second binary wants to test upgrades and downgrades, so favor them.
                _ if self.tools.other_binary.is_some() && rng.chance(1, 2) => Fault::SwapBinary(index),
                0 => Fault::Kill(index),
                1 => Fault::KillLeader(self.leader),
                2 => Fault::KillMajority(
                    (0..=self.size() / 2).map(|offset| (index + offset) % self.size()).collect(),
                ),
                3 => Fault::KillAll,
                4 => Fault::KillTwice(index),
                5 => Fault::Stop(index),
                6 => Fault::StopAll,
                7 => Fault::Pause(index),
                8 => Fault::PauseLeader(self.leader),
                9 => Fault::PauseAll,
                10 => Fault::Isolate(index),
                11 => Fault::IsolateLeader(self.leader),
                12 => Fault::Mute(index),
                13 => Fault::Deaf(index),
                14 => Fault::Partition(index, other),
                15 => Fault::PartitionAll,
                16 => Fault::Flap(index),
                17 if self.network.supports_slow_links() => Fault::Slow(index),
                18 if self.small_disk.is_some() => Fault::FullDisk,
                19 if self.freezable_disk.is_some() => Fault::FrozenDisk,
                20 if self.freezable_disk.is_some() => Fault::SlowDisk,
                21 if self.clocks.is_some() => Fault::ClockJump(index, pick_clock_jump_seconds(rng)),
                22 if self.tools.etcdctl.is_some() => Fault::Replace(index),
                23 if self.tools.etcdctl.is_some() => Fault::KillWithUnstartedLearner(index),
                _ => continue,
            };
            return fault;
        }
    }

    /// Injects a fault.
    pub fn inject(&mut self, fault: &Fault) -> anyhow::Result<()> {
        match fault {
            Fault::Kill(index)
            | Fault::KillLeader(index)
            | Fault::KillTwice(index)
            | Fault::SwapBinary(index) => {
                self.cluster.members[*index].kill();
            }
            Fault::KillWithUnstartedLearner(index) => {
                membership::add_unstarted(self.tools, &self.cluster, (*index + 1) % self.size())?;
                self.cluster.members[*index].kill();
            }
            Fault::KillMajority(indexes) => self.kill(indexes),
            Fault::KillAll => self.kill(&(0..self.size()).collect::<Vec<_>>()),
            Fault::Stop(index) => self.stop(*index)?,
            Fault::StopAll => (0..self.size()).try_for_each(|index| self.stop(index))?,
            Fault::Pause(index) | Fault::PauseLeader(index) => self.signal(*index, "STOP")?,
            Fault::PauseAll => (0..self.size()).try_for_each(|index| self.signal(index, "STOP"))?,
            Fault::FullDisk => {
                self.small_disk.as_ref().context("this run has no disk that can be filled")?.fill()?
            }
            Fault::FrozenDisk => {
                self.freezable_disk.as_mut().context("this run has no disk that can be frozen")?.freeze()?
            }
            Fault::ClockJump(index, seconds) => {
                self.clocks.as_ref().context("this run cannot control the clocks")?.set(*index, *seconds)?
            }
            Fault::Isolate(_)
            | Fault::IsolateLeader(_)
            | Fault::Mute(_)
            | Fault::Deaf(_)
            | Fault::Partition(..)
            | Fault::PartitionAll => self.set_links(fault, Link::Cut)?,
            Fault::Slow(index) => self.network.set_slow(*index, true)?,
            Fault::Flap(_) | Fault::SlowDisk | Fault::Replace(_) => {}
        }
        Ok(())
    }

    /// Keeps the faults active for `duration`, toggling those that are intermittent.
    pub fn sustain(&mut self, faults: &[Fault], duration: Duration) -> anyhow::Result<()> {
        const FLAPS: u32 = 6;
        let interval = duration / FLAPS;
        for round in 0..FLAPS {
            for fault in faults {
                match fault {
                    Fault::Flap(_) if round % 2 == 0 => self.set_links(fault, Link::Cut)?,
                    Fault::Flap(_) => self.set_links(fault, Link::Open)?,
                    Fault::SlowDisk if round % 2 == 0 => self
                        .freezable_disk
                        .as_mut()
                        .context("this run has no disk that can be frozen")?
                        .freeze()?,
                    Fault::SlowDisk => self
                        .freezable_disk
                        .as_mut()
                        .context("this run has no disk that can be frozen")?
                        .thaw(),
                    _ => {}
                }
            }
            std::thread::sleep(interval);
        }
        Ok(())
    }

    /// Ends a fault.
    pub fn end(&mut self, fault: &Fault) -> anyhow::Result<()> {
        match fault {
            Fault::KillTwice(index) => {
                self.start(*index)?;
                std::thread::sleep(SECOND_KILL_DELAY);
                self.cluster.members[*index].kill();
            }
            Fault::SwapBinary(index) => {
                let other = self.tools.other_binary.clone().context("no second binary was given")?;
                let member = &mut self.cluster.members[*index];
                let is_other = member.binary == other;
                member.binary = if is_other { self.tools.binary.clone() } else { other };
            }
            Fault::KillWithUnstartedLearner(index) => {
                membership::remove_unstarted(self.tools, &self.cluster, (*index + 1) % self.size())?;
            }
            Fault::Pause(index) | Fault::PauseLeader(index) => self.signal(*index, "CONT")?,
            Fault::PauseAll => (0..self.size()).try_for_each(|index| self.signal(index, "CONT"))?,
            Fault::FullDisk => {
                self.small_disk.as_ref().context("this run has no disk that can be filled")?.free()?
            }
            Fault::FrozenDisk => {
                self.freezable_disk.as_mut().context("this run has no disk that can be frozen")?.thaw()
            }
            Fault::ClockJump(index, _) => {
                self.clocks.as_ref().context("this run cannot control the clocks")?.set(*index, 0)?
            }
            Fault::Slow(index) => self.network.set_slow(*index, false)?,
            Fault::Replace(index) => {
                let via = (*index + 1) % self.size();
                let network = &self.network;
                membership::replace(self.tools, &mut self.cluster, *index, via, &|cluster| {
                    network.record_pids(cluster);
                })?;
            }
            _ => self.set_links(fault, Link::Open)?,
        }
        Ok(())
    }

    /// Clears all faults on a best-effort basis. Used after a fault could not be ended normally.
    pub fn heal(&mut self) {
        for from in 0..self.size() {
            for to in (0..self.size()).filter(|&to| to != from) {
                let _ = self.network.set_link(from, to, Link::Open);
            }
            if self.network.supports_slow_links() {
                let _ = self.network.set_slow(from, false);
            }
            let _ = self.signal(from, "CONT");
        }
        if let Some(disk) = &mut self.freezable_disk {
            disk.thaw();
        }
        if let Some(disk) = &self.small_disk {
            let _ = disk.free();
        }
        let _ = self.start_all();
    }

    /// Starts the members that are not running and waits until all members report that they are ready.
    pub fn start_all(&mut self) -> anyhow::Result<()> {
        for index in 0..self.size() {
            if self.cluster.members[index].pid().is_none() {
                self.start(index)?;
            }
        }
        self.cluster.members.iter_mut().try_for_each(|member| member.wait_ready())
    }

    fn start(&mut self, index: usize) -> anyhow::Result<()> {
        self.cluster.members[index].start()?;
        self.network.record_pids(&self.cluster);
        Ok(())
    }

    fn kill(&mut self, indexes: &[usize]) {
        for &index in indexes {
            self.cluster.members[index].kill();
        }
    }

    fn stop(&mut self, index: usize) -> anyhow::Result<()> {
        let name = self.cluster.members[index].name.clone();
        let status = self.cluster.members[index].terminate(WAIT_MAX)?;
        ensure!(status.success(), "{name} exited with {status} during a graceful shutdown");
        Ok(())
    }

    fn signal(&mut self, index: usize, name: &str) -> anyhow::Result<()> {
        // Another fault may have killed the member.
        match self.cluster.members[index].pid() {
            Some(_) => self.cluster.members[index].process().signal(name),
            None => Ok(()),
        }
    }

    /// Sets the state of the links that the fault affects.
    fn set_links(&mut self, fault: &Fault, link: Link) -> anyhow::Result<()> {
        let size = self.size();
        for from in 0..size {
            for to in (0..size).filter(|&to| to != from) {
                let is_affected = match fault {
                    Fault::Isolate(index) | Fault::IsolateLeader(index) | Fault::Flap(index) => {
                        from == *index || to == *index
                    }
                    Fault::Mute(index) => from == *index,
                    Fault::Deaf(index) => to == *index,
                    Fault::Partition(index, other) => {
                        (from, to) == (*index, *other) || (from, to) == (*other, *index)
                    }
                    Fault::PartitionAll => true,
                    _ => false,
                };
                if is_affected {
                    self.network.set_link(from, to, link)?;
                }
            }
        }
        Ok(())
    }
}

/// The delay before the second kill, chosen to interrupt the member's startup.
const SECOND_KILL_DELAY: Duration = Duration::from_millis(40);

/// Picks the size of a clock jump in seconds: usually up to a minute, sometimes up to three days.
fn pick_clock_jump_seconds(rng: &mut ChaosRng) -> i64 {
    const JUMP_SECONDS_MAX: u64 = 3 * 24 * 60 * 60;
    let seconds = if rng.chance(1, 3) { rng.between(60, JUMP_SECONDS_MAX) } else { rng.between(1, 60) };
    let seconds = i64::try_from(seconds).expect("three days in seconds fit in an i64");
    if rng.chance(1, 2) { -seconds } else { seconds }
}
