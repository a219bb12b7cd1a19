//! Calls about workflows.

use std::ops::ControlFlow;

use quorate_colonies_wire::objects::{FunctionSpec, WorkflowSpec, state};
use quorate_models::jobs::{self, JobsAction, NewChild, ListFilter, ObjectNumber, JobsRejection, Selection};

use super::call::{Answer, Call};
use super::envelope::Reply;
use super::processes::{count, state_of};
use super::refused::Refused;
use super::{Shared, specs};

impl Shared {
    pub(super) async fn submit_workflow(&self, call: &Call) -> Answer {
        let workflow: WorkflowSpec = call
            .message
            .object("spec")?
            .ok_or_else(|| Refused::bad_request("Failed to submit workflow, msg.WorkflowSpec is nil"))?;
        let colony = super::message::name("colonyname", &workflow.colonyname)?;
        let jobs = specs::jobs(workflow)?;
        if jobs.is_empty() {
            return Err(Refused::bad_request("Failed to submit workflow, it has no functions"));
        }
        let graph = self.make(call.by, JobsAction::SubmitGraph { colony: colony.clone(), jobs }).await?;
        self.shown_graph(colony.as_str(), graph).await
    }

    async fn shown_graph(&self, colony: &str, graph: ObjectNumber) -> Answer {
        let shown = self.show_graph(colony, graph).await?;
        shown.map(|graph| Reply::json(&graph)).ok_or_else(missing)
    }

    pub(super) async fn add_child(&self, call: &Call) -> Answer {
        let spec: FunctionSpec = call.message.object("spec")?.ok_or_else(|| {
            Refused::bad_request("Failed to add child to processgraph, msg.FunctionSpec is nil")
        })?;
        let parent = call.message.text("parentprocessid").to_owned();
        let before = call.message.text("childprocessid");
        let child = NewChild {
            graph: self.numbered(call.message.text("processgraphid")),
            parent: self.numbered(&parent),
            before: (!before.is_empty()).then(|| self.numbered(before)),
            insert: call.message.flag("insert"),
            job: specs::job(spec)?,
        };
        let number = self.make(call.by, JobsAction::AddChild(child)).await.map_err(|failure| {
            failure.say(|refusal| {
                let why = match refusal {
                    JobsRejection::NotAssigned | JobsRejection::NotRunning => {
                        format!("Process with Id {parent} is not running")
                    }
                    JobsRejection::NotOwner => {
                        format!("Process with Id {parent} is not assigned to executor with Id {}", call.by)
                    }
                    JobsRejection::NoGraph => format!("Process with Id {parent} does not belong to a processgraph"),
                    _ => return None,
                };
                Some(Refused::bad_request(why))
            })
        })?;
        self.shown_process(number, Refused::new(500, "Failed to submit process spec, addedProcess is nil"))
            .await
    }

    pub(super) async fn graph(&self, call: &Call) -> Answer {
        self.fresh().await?;
        let number = self.numbered(call.message.text("processgraphid"));
        let graph = jobs::get_graph(&self.handle.store().read(), number).ok_or_else(missing)?;
        let colony = self.name_of(graph.colony);
        self.member(call.by, &colony, true)?;
        self.shown_graph(colony.as_str(), number).await
    }

    pub(super) async fn graphs(&self, call: &Call) -> Answer {
        let name = call.message.name("colonyname")?;
        self.fresh().await?;
        let (colony, _) = self.member(call.by, &name, true)?;
        let count = count(call)?;
        let state = state_of(call.message.number("state")?);
        let state = state.ok_or_else(|| Refused::bad_request("invalid msg.State"))?;
        let mut numbers = Vec::new();
        if count > 0 {
            jobs::visit_graphs(&self.handle.store().read(), &ListFilter::all(colony, state), |number| {
                numbers.push(number);
                if numbers.len() == count { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            });
        }
        let mut shown = Vec::with_capacity(numbers.len());
        for number in numbers {
            shown.extend(self.show_graph(name.as_str(), number).await?);
        }
        Ok(Reply::json(&shown))
    }

    pub(super) async fn cancel_graph(&self, call: &Call) -> Answer {
        let graph = self.numbered(call.message.text("processgraphid"));
        let cancelled = self.act(call.by, JobsAction::CancelGraph { graph }).await;
        cancelled.map_err(|failure| failure.say(|refusal| no_graph(refusal, "cancel")))?;
        Ok(Reply::done())
    }

    pub(super) async fn remove_graph(&self, call: &Call) -> Answer {
        let graph = self.numbered(call.message.text("processgraphid"));
        let removed = self.act(call.by, JobsAction::RemoveGraphs(Selection::One(graph))).await;
        removed.map_err(|failure| {
            failure.say(|refusal| match refusal {
                JobsRejection::Running => Some(Refused::bad_request(
                    "Failed to remove processgraph, cannot remove a running processgraph",
                )),
                other => no_graph(other, "remove"),
            })
        })?;
        Ok(Reply::done())
    }

    pub(super) async fn remove_graphs(&self, call: &Call) -> Answer {
        let colony = call.message.name("colonyname")?;
        let state =
            match call.message.number("state")? {
                state::ANY => None,
                state::RUNNING => {
                    return Err(Refused::bad_request("not possible to remove running processgraphs"));
                }
                number => {
                    let state = state_of(number);
                    Some(state.ok_or_else(|| {
                        Refused::bad_request("invalid state when deleting all processgraphs")
                    })?)
                }
            };
        self.act(call.by, JobsAction::RemoveGraphs(Selection::All { colony, state })).await?;
        Ok(Reply::done())
    }
}

fn missing() -> Refused {
    Refused::new(500, "Failed to get processgraph, graph is nil")
}

fn no_graph(refusal: &JobsRejection, verb: &str) -> Option<Refused> {
    matches!(refusal, JobsRejection::NoGraph)
        .then(|| Refused::new(500, format!("Failed to {verb} processgraph, graph is nil")))
}
