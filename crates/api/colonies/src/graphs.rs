//! Handlers for workflows.

use quorate_colonies_wire::objects::{FunctionSpec, WorkflowSpec, state};
use quorate_models::jobs::{self, JobsAction, JobsRejection, ListFilter, NewChild, ObjectNumber, Selection};

use super::dispatch::{HandlerResult, SignedCall};
use super::envelope::ResponsePayload;
use super::error::ColoniesError;
use super::listing::push_up_to;
use super::processes::{count, state_of};
use super::response_budget::{COPIES_PER_BODY, PART_BYTES};
use super::{ColoniesState, specs};

impl ColoniesState {
    pub(super) async fn submit_workflow(&self, call: &SignedCall) -> HandlerResult {
        let workflow: WorkflowSpec = call.message.object("spec")?.ok_or_else(|| {
            ColoniesError::bad_request("Failed to submit workflow, msg.WorkflowSpec is nil")
        })?;
        let colony = super::message::name("colonyname", &workflow.colonyname)?;
        let jobs = specs::jobs(workflow, 500)?;
        if jobs.is_empty() {
            return Err(ColoniesError::bad_request("Failed to submit workflow, it has no functions"));
        }
        // Two more parts cover the workflow's own body, and the rest of the largest process's body.
        let parts = jobs.iter().map(|job| 1 + job.parents.len()).sum::<usize>() + 2;
        let largest_spec = jobs.iter().map(|job| job.spec.len()).max().unwrap_or(0);
        self.reserve_ahead(parts * PART_BYTES + largest_spec * COPIES_PER_BODY)?;
        let graph = self
            .propose_object_write(call.signer, JobsAction::SubmitGraph { colony: colony.clone(), jobs })
            .await?;
        self.graph_response(colony.as_str(), graph).await
    }

    async fn graph_response(&self, colony: &str, graph: ObjectNumber) -> HandlerResult {
        let rendered = self.render_graph(colony, graph).await?;
        rendered.map(|graph| ResponsePayload::json(&graph)).ok_or_else(missing)
    }

    pub(super) async fn add_child(&self, call: &SignedCall) -> HandlerResult {
        let spec: FunctionSpec = call.message.object("spec")?.ok_or_else(|| {
            ColoniesError::bad_request("Failed to add child to processgraph, msg.FunctionSpec is nil")
        })?;
        let parent = call.message.text("parentprocessid").to_owned();
        let before = call.message.text("childprocessid");
        let child = NewChild {
            graph: self.resolve_id(call.message.text("processgraphid")),
            parent: self.resolve_id(&parent),
            before: (!before.is_empty()).then(|| self.resolve_id(before)),
            insert: call.message.flag("insert"),
            job: specs::job(spec)?,
        };
        let number =
            self.propose_object_write(call.signer, JobsAction::AddChild(child)).await.map_err(|failure| {
                failure.into_error_with(|rejection| {
                    let message = match rejection {
                        JobsRejection::NotAssigned | JobsRejection::NotRunning => {
                            format!("Process with Id {parent} is not running")
                        }
                        JobsRejection::NotOwner => {
                            format!(
                                "Process with Id {parent} is not assigned to executor with Id {}",
                                call.signer
                            )
                        }
                        JobsRejection::NoGraph => {
                            format!("Process with Id {parent} does not belong to a processgraph")
                        }
                        _ => return None,
                    };
                    Some(ColoniesError::bad_request(message))
                })
            })?;
        self.process_response(
            number,
            ColoniesError::new(500, "Failed to submit process spec, addedProcess is nil"),
        )
        .await
    }

    pub(super) async fn graph(&self, call: &SignedCall) -> HandlerResult {
        self.read_index().await?;
        let number = self.resolve_id(call.message.text("processgraphid"));
        let graph = jobs::visible_graph(&self.handle.store().read(), number).ok_or_else(missing)?;
        let colony = self.colony_name(graph.colony);
        self.check_member(call.signer, &colony, true)?;
        self.graph_response(colony.as_str(), number).await
    }

    pub(super) async fn graphs(&self, call: &SignedCall) -> HandlerResult {
        let name = call.message.name("colonyname")?;
        self.read_index().await?;
        let (colony, _) = self.check_member(call.signer, &name, true)?;
        let count = count(call)?;
        let state = state_of(call.message.number("state")?);
        let state = state.ok_or_else(|| ColoniesError::bad_request("invalid msg.State"))?;
        let mut numbers = Vec::new();
        let filter = ListFilter::all(colony, state);
        self.scan(|tables, cursor| {
            jobs::visit_graphs(tables, &filter, cursor, |number| push_up_to(&mut numbers, number, count));
        })
        .await;
        let mut rendered = Vec::with_capacity(numbers.len());
        for number in numbers {
            rendered.extend(self.render_graph(name.as_str(), number).await?);
        }
        Ok(ResponsePayload::json(&rendered))
    }

    pub(super) async fn cancel_graph(&self, call: &SignedCall) -> HandlerResult {
        let graph = self.resolve_id(call.message.text("processgraphid"));
        let cancelled = self.propose(call.signer, JobsAction::CancelGraph { graph }).await;
        cancelled.map_err(|failure| failure.into_error_with(|rejection| no_graph(rejection, "cancel")))?;
        Ok(ResponsePayload::done())
    }

    pub(super) async fn remove_graph(&self, call: &SignedCall) -> HandlerResult {
        let graph = self.resolve_id(call.message.text("processgraphid"));
        let removed = self.propose(call.signer, JobsAction::RemoveGraphs(Selection::One(graph))).await;
        removed.map_err(|failure| {
            failure.into_error_with(|rejection| match rejection {
                JobsRejection::Running => Some(ColoniesError::bad_request(
                    "Failed to remove processgraph, cannot remove a running processgraph",
                )),
                other => no_graph(other, "remove"),
            })
        })?;
        Ok(ResponsePayload::done())
    }

    pub(super) async fn remove_graphs(&self, call: &SignedCall) -> HandlerResult {
        let colony = call.message.name("colonyname")?;
        let state = match call.message.number("state")? {
            state::ANY => None,
            state::RUNNING => {
                return Err(ColoniesError::bad_request("not possible to remove running processgraphs"));
            }
            number => {
                let state = state_of(number);
                Some(state.ok_or_else(|| {
                    ColoniesError::bad_request("invalid state when deleting all processgraphs")
                })?)
            }
        };
        self.propose(call.signer, JobsAction::RemoveGraphs(Selection::All { colony, state })).await?;
        Ok(ResponsePayload::done())
    }
}

fn missing() -> ColoniesError {
    ColoniesError::new(500, "Failed to get processgraph, graph is nil")
}

fn no_graph(rejection: &JobsRejection, verb: &str) -> Option<ColoniesError> {
    matches!(rejection, JobsRejection::NoGraph)
        .then(|| ColoniesError::new(500, format!("Failed to {verb} processgraph, graph is nil")))
}
