//! What goes for good: processes with all that belongs to them, workflows, whole colonies; and by itself what is old.
//!
//! What is many goes in slices: what belongs to a thing before the thing itself, so that the next slice finds the rest.
//! A slice never ends in the middle of a process or a workflow: only their logs, attributes and channels are removed ahead of them.

use std::ops::ControlFlow;

use quorate_store::TableId;

use super::access;
use super::command::{Settings, Which};
use super::ids::Number;
use super::indexes::{Clock, Due, Listed, list_prefix};
use super::objects::{self, What};
use super::parties::{
    Blueprint, Change, Colony, Cron, Definition, Executor, ExecutorState, File, Function, Generator,
    Location, Snapshot, User,
};
use super::process::{NANOS_PER_SECOND, Process, State};
use super::query::{edges, graph_of, number_in, process_of};
use super::reply::{Refusal, Reply};
use super::rows::{self, Name};
use super::space::Way;
use super::tables::{JOBS_EDGES, JOBS_IDENTITIES, JOBS_LISTS, JOBS_OUTCOMES, JOBS_TARGETS};
use super::turn::{BEYOND_A_SLICE, Done, Stop, Turn};
use super::workflows::Role;

/// Between two looks at what is old; sooner where there was more than one look could take.
const SWEEP_NANOS: u64 = 60 * NANOS_PER_SECOND;
pub(super) const SWEEP_ON_NANOS: u64 = NANOS_PER_SECOND / 50;

impl Turn<'_> {
    /// Removes the rows that begin with `prefix`, as far as this slice goes.
    pub(super) fn forget_below(&mut self, table: TableId, prefix: &[u8]) -> Result<(), Stop> {
        const AT_ONCE: usize = 256;
        loop {
            let keys = rows::keys_below(self.tables, table, prefix, AT_ONCE);
            if keys.is_empty() {
                return Ok(());
            }
            for key in keys {
                self.spend()?;
                rows::remove(self.tables, table, &key);
            }
        }
    }

    pub(super) fn forget_process(&mut self, number: Number, process: &Process) -> Result<(), Stop> {
        self.spend()?;
        self.forget_additions(number, process)?;
        self.forget_below(JOBS_EDGES, &number.key())?;
        self.weigh_process(number, Way::Out);
        // The lanes are left by what stands in the targets.
        self.change(number, Some(process), None);
        self.at_once(|turn| turn.forget_below(JOBS_TARGETS, &number.key()))?;
        rows::remove(self.tables, JOBS_OUTCOMES, &number.key());
        Ok(())
    }

    /// What was added to a process while it ran, of which there may be any number.
    fn forget_additions(&mut self, number: Number, process: &Process) -> Result<(), Stop> {
        self.forget_logs_of(number, process.colony)?;
        self.weigh_process(number, Way::Out);
        let forgotten = self.forget_attributes(number);
        // What is left of it counts.
        self.weigh_process(number, Way::In);
        forgotten?;
        self.forget_below(super::tables::JOBS_CHANNELS, &number.key())
    }

    pub(super) fn forget_graph(&mut self, number: Number) -> Result<(), Stop> {
        let members = edges(self.tables, number, Role::Member);
        let each = |turn: &mut Self, forget: fn(&mut Self, Number, &Process) -> Result<(), Stop>| {
            members.iter().try_for_each(|&member| {
                process_of(turn.tables, member).map_or(Ok(()), |process| forget(turn, member, &process))
            })
        };
        self.spend()?;
        each(self, Self::forget_additions)?;
        // Without some of its processes it would be in another state, and be looked for in vain.
        self.at_once(|turn| {
            each(turn, Self::forget_process)?;
            turn.forget_below(JOBS_EDGES, &number.key())
        })?;
        if let Some(graph) = graph_of(self.tables, number) {
            self.change_graph(number, Some(&graph), None);
        }
        Ok(())
    }

    /// Goes through a list in its order, a few at a time: what is visited may go, and the rest need not be looked at.
    pub(super) fn each_listed(
        &mut self,
        (listed, colony, state): (Listed, Number, State),
        mut visit: impl FnMut(&mut Self, Number) -> Result<ControlFlow<()>, Stop>,
    ) -> Result<(), Stop> {
        const AT_ONCE: usize = 64;
        let mut from = list_prefix(listed, colony, state);
        let end = rows::end_of(&from);
        loop {
            let mut keys = Vec::with_capacity(AT_ONCE);
            self.tables.scan(JOBS_LISTS, &from, end.as_deref(), &mut |key, _| {
                keys.push(key.to_vec());
                if keys.len() == AT_ONCE { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            });
            let Some(last) = keys.last() else { return Ok(()) };
            from = [&last[..], &[0]].concat();
            for key in keys {
                if visit(self, Number::of_key(&key[key.len() - 8..]))?.is_break() {
                    return Ok(());
                }
            }
        }
    }

    pub(super) fn remove_processes(&mut self, which: &Which) -> Done {
        let (colony, state) = match which {
            Which::One(number) => {
                let (process, _) = self.process_and_member(*number)?;
                if process.graph.is_some() {
                    return Err(Refusal::InGraph.into());
                }
                if process.state == State::Running {
                    return Err(Refusal::Running.into());
                }
                self.forget_process(*number, &process)?;
                return Ok(Reply::Done);
            }
            Which::All { colony, state } => {
                (access::colony_owner(self.tables, colony, self.by)?.number, *state)
            }
        };
        for state in State::ALL.into_iter().filter(|one| state.is_none_or(|state| state == *one)) {
            self.each_listed((Listed::Process, colony, state), |turn, number| {
                let Some(process) = process_of(turn.tables, number) else {
                    return Ok(ControlFlow::Continue(()));
                };
                if process.graph.is_none() {
                    turn.forget_process(number, &process)?;
                }
                Ok(ControlFlow::Continue(()))
            })?;
        }
        Ok(Reply::Done)
    }

    pub(super) fn remove_graphs(&mut self, which: &Which) -> Done {
        let (colony, state) = match which {
            Which::One(number) => {
                let graph = graph_of(self.tables, *number).ok_or(Refusal::NoGraph)?;
                self.member_of(graph.colony)?;
                if graph.counts[State::Running as usize] > 0 {
                    return Err(Refusal::Running.into());
                }
                self.forget_graph(*number)?;
                return Ok(Reply::Done);
            }
            Which::All { colony, state } => {
                (access::colony_owner(self.tables, colony, self.by)?.number, *state)
            }
        };
        for state in State::ALL.into_iter().filter(|one| state.is_none_or(|state| state == *one)) {
            self.forget_graphs(colony, state)?;
        }
        Ok(Reply::Done)
    }

    fn forget_graphs(&mut self, colony: Number, state: State) -> Result<(), Stop> {
        self.each_listed((Listed::Graph, colony, state), |turn, number| {
            turn.forget_graph(number)?;
            Ok(ControlFlow::Continue(()))
        })
    }

    pub(super) fn remove_colony(&mut self, name: &Name) -> Done {
        access::server_owner(self.tables, self.by)?;
        let colony = self.colony_named(name).map_err(|_| Self::missing(What::Colony))?;
        for state in State::ALL {
            self.forget_graphs(colony.number, state)?;
            self.each_listed((Listed::Process, colony.number, state), |turn, number| {
                let Some(process) = process_of(turn.tables, number) else {
                    return Ok(ControlFlow::Continue(()));
                };
                turn.forget_process(number, &process)?;
                Ok(ControlFlow::Continue(()))
            })?;
        }
        for what in What::IN_COLONY {
            for number in objects::some_of(self.tables, what, colony.number, BEYOND_A_SLICE) {
                self.spend()?;
                self.forget_object(what, number);
            }
        }
        self.forget_logs_of_colony(colony.number)?;
        objects::remove::<Colony>(self.tables, &colony);
        Ok(Reply::Done)
    }

    fn forget_object(&mut self, what: What, number: Number) {
        fn drop_plain<O: objects::Object>(turn: &mut Turn<'_>, number: Number) {
            if let Some(found) = objects::get::<O>(turn.tables, number) {
                objects::remove(turn.tables, &found);
            }
        }
        match what {
            What::Colony => unreachable!("a colony lies in none"),
            What::Executor => {
                let executor = objects::get::<Executor>(self.tables, number);
                if let Some(executor) = executor {
                    let identity = access::identity_key(executor.is.id, executor.is.colony);
                    self.tables.remove(JOBS_IDENTITIES, &identity);
                }
                drop_plain::<Executor>(self, number);
            }
            What::User => {
                if let Some(user) = objects::get::<User>(self.tables, number) {
                    self.tables.remove(JOBS_IDENTITIES, &access::identity_key(user.is.id, user.is.colony));
                }
                drop_plain::<User>(self, number);
            }
            What::Cron => {
                if let Some(cron) = objects::get::<Cron>(self.tables, number) {
                    self.drop_cron(&cron);
                }
            }
            What::Generator => {
                if let Some(generator) = objects::get::<Generator>(self.tables, number) {
                    self.drop_generator(&generator);
                }
            }
            What::Location => drop_plain::<Location>(self, number),
            What::Function => drop_plain::<Function>(self, number),
            What::File => drop_plain::<File>(self, number),
            What::Snapshot => drop_plain::<Snapshot>(self, number),
            What::Definition => drop_plain::<Definition>(self, number),
            What::Blueprint => drop_plain::<Blueprint>(self, number),
            What::Change => drop_plain::<Change>(self, number),
        }
    }

    pub(super) fn plan_sweep(&mut self) {
        self.plan_sweep_in(SWEEP_NANOS);
    }

    pub(super) fn plan_sweep_in(&mut self, nanos: u64) {
        let at = self.stamps.cluster_time.0.saturating_add(nanos);
        self.set_deadline(Clock::Cluster, Due::Sweep, Number(0), 0, at);
    }

    /// Unregisters executors that nobody heard of, and forgets what was closed long ago.
    pub(super) fn sweep(&mut self) {
        if !self.sweeps() {
            return;
        }
        let swept = self.sweep_colonies();
        self.plan_sweep_in(if swept.is_ok() { SWEEP_NANOS } else { SWEEP_ON_NANOS });
    }

    fn sweep_colonies(&mut self) -> Result<(), Stop> {
        for colony in objects::some_of(self.tables, What::Colony, Number(0), usize::MAX) {
            self.sweep_executors(colony)?;
            self.sweep_closed(colony)?;
            self.sweep_space(colony)?;
        }
        Ok(())
    }

    fn sweep_executors(&mut self, colony: Number) -> Result<(), Stop> {
        let Some(limit) = self.stale_before() else { return Ok(()) };
        let mut stale = Vec::new();
        objects::list::<Executor>(self.tables, colony, b"", |executor| {
            let is_idle = executor.is.state == ExecutorState::Approved && executor.is.running == 0;
            if is_idle && (1..limit).contains(&executor.is.heard) {
                stale.push(executor);
            }
            ControlFlow::Continue(())
        });
        for executor in stale {
            self.spend()?;
            self.unregister(&executor);
        }
        Ok(())
    }

    /// What is too old, and what is more than is kept.
    fn sweep_closed(&mut self, colony: Number) -> Result<(), Stop> {
        let Settings { retention_secs, closed_max, .. } = self.meta.settings;
        let retention = u64::from(retention_secs) * NANOS_PER_SECOND;
        let limit = if retention == 0 { 0 } else { self.now().saturating_sub(retention) };
        self.sweep_logs(colony, limit)?;
        let unwritten = self.unwritten_since();
        for state in State::ALL.into_iter().filter(|state| state.is_closed()) {
            self.each_listed((Listed::Process, colony, state), |turn, number| {
                // Its workflow may have taken it along.
                let Some(process) = process_of(turn.tables, number) else {
                    return Ok(ControlFlow::Continue(()));
                };
                let surplus = closed_max > 0 && number_in(turn.tables, colony, state) > u64::from(closed_max);
                if process.ended >= unwritten || (process.ended >= limit && !surplus) {
                    return Ok(ControlFlow::Break(()));
                }
                let over = |graph: &Number| {
                    let graph = graph_of(turn.tables, *graph).expect("a process knows its workflow");
                    graph.is_over() && graph.ended < unwritten && (surplus || graph.ended < limit)
                };
                match process.graph {
                    None => turn.forget_process(number, &process)?,
                    Some(graph) if over(&graph) => turn.forget_graph(graph)?,
                    // The others of its workflow are still needed, or young.
                    Some(_) => {}
                }
                Ok(ControlFlow::Continue(()))
            })?;
        }
        Ok(())
    }
}
