//! Workflows: processes that wait for one another.

use std::collections::BTreeSet;

use super::access;
use super::command::{Child, Job};
use super::graph::{Graph, GraphBody};
use super::ids::Number;
use super::process::{Process, State};
use super::query::{edges, graph_of, process_of};
use super::reply::{Refusal, Reply};
use super::rows::{self, Name};
use super::tables::{JOBS_EDGES, JOBS_GRAPHS};
use super::turn::{Done, Turn};
use super::work::{Initiator, Origin};
use crate::mutants::planted;

/// What an edge leads to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum Role {
    /// From a workflow to a process of it.
    Member = 0,
    Parent = 1,
    Child = 2,
}

pub(super) fn edge_prefix(from: Number, role: Role) -> [u8; 9] {
    let mut key = [role as u8; 9];
    key[..8].copy_from_slice(&from.key());
    key
}

fn edge_key(from: Number, role: Role, place: u32) -> Vec<u8> {
    [&edge_prefix(from, role)[..], &place.to_be_bytes()].concat()
}

/// What a workflow begins with.
#[derive(Default)]
pub(super) struct Begins<'a> {
    pub cron: Option<Number>,
    pub input: &'a str,
    pub arguments: &'a str,
}

impl Turn<'_> {
    pub(super) fn submit_graph(&mut self, colony: &Name, jobs: &[Job]) -> Done {
        let (colony, member) = access::member(self.tables, colony, self.by, true)?;
        self.check_room(colony.number, jobs.len())?;
        let by = Initiator { id: self.by, name: member.name().clone() };
        Ok(Reply::Made(self.start_graph(colony.number, jobs, &by, &Begins::default())))
    }

    pub(super) fn start_graph(
        &mut self,
        colony: Number,
        jobs: &[Job],
        by: &Initiator,
        begins: &Begins<'_>,
    ) -> Number {
        let row = Graph { colony, submitted: self.now(), cron: begins.cron, ..Graph::default() };
        let body = GraphBody { initiator: by.id, initiator_name: by.name.clone() };
        let graph = self.add_graph(&row, &body);
        let mut numbers = Vec::with_capacity(jobs.len());
        for job in jobs {
            let is_root = job.parents.is_empty();
            let origin = Origin {
                graph: Some(graph),
                waits_for_parents: !is_root && !planted!(RunBeforeParents),
                input: if is_root { begins.input } else { "" },
                arguments: if is_root { begins.arguments } else { "" },
            };
            numbers.push(self.create(colony, job, by, &origin));
        }
        self.connect_all(graph, jobs.iter(), &numbers);
        graph
    }

    /// A workflow that has no processes yet.
    pub(super) fn add_graph(&mut self, row: &Graph, body: &GraphBody) -> Number {
        let graph = self.next_number();
        rows::put_with_body(self.tables, JOBS_GRAPHS, &graph.key(), &rows::write(row), &rows::write(body));
        self.change_graph(graph, None, Some(row));
        graph
    }

    /// `numbers` are those of the processes that were made of `jobs`.
    pub(super) fn connect_all<'a>(
        &mut self,
        graph: Number,
        jobs: impl Iterator<Item = &'a Job>,
        numbers: &[Number],
    ) {
        for (place, (job, number)) in jobs.zip(numbers).enumerate() {
            self.put_edge(graph, Role::Member, place as u32, *number);
            for parent in &job.parents {
                self.connect(numbers[*parent as usize], *number);
            }
        }
    }

    fn put_edge(&mut self, from: Number, role: Role, place: u32, to: Number) {
        self.tables.put(JOBS_EDGES, &edge_key(from, role, place), &to.key(), None);
    }

    fn add_edge(&mut self, from: Number, role: Role, to: Number) {
        let prefix = edge_prefix(from, role);
        let mut last = None;
        self.tables.scan_reverse(JOBS_EDGES, &prefix, rows::end_of(&prefix).as_deref(), &mut |key, _| {
            last = key[prefix.len()..].try_into().ok().map(u32::from_be_bytes);
            std::ops::ControlFlow::Break(())
        });
        self.put_edge(from, role, last.map_or(0, |last| last + 1), to);
    }

    fn connect(&mut self, parent: Number, child: Number) {
        self.add_edge(parent, Role::Child, child);
        self.add_edge(child, Role::Parent, parent);
    }

    /// A process of a workflow was closed: its children may start, or nothing of the workflow that waits ever will.
    pub(super) fn go_on_in_graph(&mut self, number: Number, process: &Process, state: State) {
        let children = edges(self.tables, number, Role::Child);
        if state == State::Successful {
            let mut seen = BTreeSet::new();
            // An import may have named one many times.
            for child in children.into_iter().filter(|child| seen.insert(*child)) {
                self.stop_waiting(child);
            }
        } else if !children.is_empty()
            && let Some(graph) = process.graph
            // A lease that ends fails many at once: each would look at all.
            && graph_of(self.tables, graph).is_some_and(|graph| graph.counts[State::Waiting as usize] > 0)
        {
            self.end_members(graph, State::Failed, |process| process.state == State::Waiting);
        }
    }

    /// A process may run once all that it depends on have succeeded.
    fn stop_waiting(&mut self, number: Number) {
        let succeeded = |parent: &Number| {
            process_of(self.tables, *parent).is_some_and(|parent| parent.state == State::Successful)
        };
        if !edges(self.tables, number, Role::Parent).iter().all(succeeded) {
            return;
        }
        if let Some(before) = process_of(self.tables, number).filter(|process| process.waits_for_parents) {
            self.change(number, Some(&before), Some(&Process { waits_for_parents: false, ..before.clone() }));
        }
    }

    fn end_members(&mut self, graph: Number, state: State, which: impl Fn(&Process) -> bool) {
        for number in edges(self.tables, graph, Role::Member) {
            if let Some(before) = process_of(self.tables, number).filter(&which) {
                self.end(number, &before, state);
            }
        }
    }

    pub(super) fn cancel_graph(&mut self, graph: Number) -> Done {
        let row = graph_of(self.tables, graph).ok_or(Refusal::NoGraph)?;
        self.member_of(row.colony)?;
        self.end_members(graph, State::Cancelled, |process| !process.state.is_closed());
        Ok(Reply::Done)
    }

    pub(super) fn add_child(&mut self, child: &Child) -> Done {
        let parent = self.running_process(child.parent)?;
        let graph = parent.graph.filter(|graph| *graph == child.graph).ok_or(Refusal::NoGraph)?;
        let is_member = |process: &Process| process.graph == Some(graph) && process.state == State::Waiting;
        if let Some(before) = child.before {
            process_of(self.tables, before).filter(is_member).ok_or(Refusal::NoProcess)?;
        }
        let member = self.member_of(parent.colony)?;
        self.check_room(parent.colony, 1)?;
        let by = Initiator { id: self.by, name: member.name().clone() };
        let origin = Origin { graph: Some(graph), waits_for_parents: true, ..Origin::default() };
        let number = self.create(parent.colony, &child.job, &by, &origin);
        self.add_edge(graph, Role::Member, number);
        if child.insert {
            for (place, other) in edges(self.tables, child.parent, Role::Child).into_iter().enumerate() {
                self.tables.remove(JOBS_EDGES, &edge_key(child.parent, Role::Child, place as u32));
                self.replace_parent(other, child.parent, number);
                self.add_edge(number, Role::Child, other);
            }
        } else if let Some(before) = child.before {
            self.connect(number, before);
        }
        self.connect(child.parent, number);
        Ok(Reply::Made(number))
    }

    fn replace_parent(&mut self, of: Number, before: Number, after: Number) {
        let place = edges(self.tables, of, Role::Parent).iter().position(|parent| *parent == before);
        if let Some(place) = place {
            self.put_edge(of, Role::Parent, place as u32, after);
        }
    }
}
