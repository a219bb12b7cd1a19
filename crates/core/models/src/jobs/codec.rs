//! The encoding of commands: a kind byte, a version byte, and the command in postcard format.

use bytes::Bytes;

use super::command::{Command, GRAPH_PROCESSES_MAX, JobSpec, JobsAction};
use super::import::ImportedObject;

/// All commands of this model have one kind. A new action needs a new kind, so that it can have its own
/// feature version.
pub(super) const KIND_BASE: u8 = 1;
const VERSION: u8 = 1;

/// The reason why bytes cannot be decoded as a command of this model.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    #[error("a jobs command has kind {kind}, version {version}, which this binary does not support")]
    Unknown { kind: u8, version: u8 },
    #[error("a jobs command is malformed")]
    Malformed,
    #[error(
        "a workflow has a dependency on a process outside it, or more than {GRAPH_PROCESSES_MAX} processes"
    )]
    InvalidGraph,
}

#[must_use]
pub fn encode(command: &Command) -> Bytes {
    let encoded = postcard::to_extend(command, vec![KIND_BASE, VERSION]);
    encoded.expect("the model's types are serializable").into()
}

pub fn decode(bytes: &Bytes) -> Result<Command, DecodeError> {
    match bytes.get(..2) {
        Some(&[KIND_BASE, VERSION]) => {}
        Some(&[kind, version]) => return Err(DecodeError::Unknown { kind, version }),
        _ => return Err(DecodeError::Malformed),
    }
    let (command, rest): (Command, _) =
        postcard::take_from_bytes(&bytes[2..]).map_err(|_| DecodeError::Malformed)?;
    if !rest.is_empty() {
        return Err(DecodeError::Malformed);
    }
    let jobs = match &command.action {
        JobsAction::SubmitGraph { jobs, .. } => jobs.as_slice(),
        JobsAction::AddCron(cron) => &cron.workflow.jobs,
        JobsAction::AddGenerator(generator) => &generator.workflow.jobs,
        JobsAction::AddBlueprint(new) | JobsAction::UpdateBlueprint(new) => {
            new.cron.as_ref().map_or(&[][..], |cron| &cron.workflow.jobs)
        }
        JobsAction::Import(batch)
            if !batch.items.iter().flatten().all(|item| has_valid_graph(&item.object)) =>
        {
            return Err(DecodeError::InvalidGraph);
        }
        _ => &[],
    };
    if is_valid_graph(jobs) { Ok(command) } else { Err(DecodeError::InvalidGraph) }
}

fn has_valid_graph(object: &ImportedObject) -> bool {
    match object {
        ImportedObject::Cron { workflow, .. } | ImportedObject::Generator(_, workflow) => {
            is_valid_graph(&workflow.jobs)
        }
        // No size limit here: children added while the workflow ran may have made it larger than a new
        // workflow may be.
        ImportedObject::Graph { members, .. } => members
            .iter()
            .flat_map(|(_, run)| &run.job.parents)
            .all(|parent| (*parent as usize) < members.len()),
        _ => true,
    }
}

fn is_valid_graph(jobs: &[JobSpec]) -> bool {
    let is_in_range = |parent: &u32| (*parent as usize) < jobs.len();
    jobs.len() <= GRAPH_PROCESSES_MAX && jobs.iter().all(|job| job.parents.iter().all(is_in_range))
}

#[cfg(test)]
mod tests {
    use super::super::ids::{Identity, ObjectNumber};
    use super::*;

    #[test]
    fn command_round_trips_and_corrupt_encodings_are_rejected() {
        let command = Command {
            sender: Identity([3; 32]),
            action: JobsAction::AddLog { process: ObjectNumber(77), message: "under way".to_owned() },
        };
        let bytes = encode(&command);
        assert_eq!(decode(&bytes), Ok(command));
        for len in 0..bytes.len() {
            assert!(decode(&bytes.slice(..len)).is_err(), "{len}");
        }
        assert_eq!(decode(&[&bytes[..], b"x"].concat().into()), Err(DecodeError::Malformed));
        assert_eq!(decode(&vec![6, 1, 0].into()), Err(DecodeError::Unknown { kind: 6, version: 1 }));
    }

    #[test]
    fn workflow_with_out_of_range_parent_is_rejected() {
        let job = JobSpec { parents: vec![1], ..JobSpec::default() };
        let action = JobsAction::SubmitGraph { colony: Default::default(), jobs: vec![job] };
        assert_eq!(
            decode(&encode(&Command { sender: Identity::default(), action })),
            Err(DecodeError::InvalidGraph)
        );
    }
}
