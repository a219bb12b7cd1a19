//! Commands as bytes: a kind, a version, and the command as postcard writes it.

use bytes::Bytes;

use super::command::{Action, Command, GRAPH_PROCESSES_MAX, Job};
use super::import::Thing;

/// All commands of this model have one kind. A new action needs a new kind, so that it can have its own feature version.
pub(super) const KIND: u8 = 1;
const VERSION: u8 = 1;

/// Why bytes are no command of this model.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    #[error(
        "a command of the jobs model has kind {kind}, version {version}, which this program does not know"
    )]
    Unknown { kind: u8, version: u8 },
    #[error("a command of the jobs model can't be read")]
    Unreadable,
    #[error(
        "a workflow has a process that depends on none of its processes, or more than {GRAPH_PROCESSES_MAX}"
    )]
    Graph,
}

#[must_use]
pub fn encode(command: &Command) -> Bytes {
    let written = postcard::to_extend(command, vec![KIND, VERSION]);
    written.expect("the model's types can be written").into()
}

pub fn decode(bytes: &Bytes) -> Result<Command, DecodeError> {
    match bytes.get(..2) {
        Some(&[KIND, VERSION]) => {}
        Some(&[kind, version]) => return Err(DecodeError::Unknown { kind, version }),
        _ => return Err(DecodeError::Unreadable),
    }
    let (command, rest): (Command, _) =
        postcard::take_from_bytes(&bytes[2..]).map_err(|_| DecodeError::Unreadable)?;
    if !rest.is_empty() {
        return Err(DecodeError::Unreadable);
    }
    let jobs = match &command.action {
        Action::SubmitGraph { jobs, .. } => jobs.as_slice(),
        Action::AddCron(cron) => &cron.starts.jobs,
        Action::AddGenerator(generator) => &generator.starts.jobs,
        Action::AddBlueprint(new) | Action::UpdateBlueprint(new) => {
            new.cron.as_ref().map_or(&[][..], |cron| &cron.starts.jobs)
        }
        Action::Import(batch) if !batch.items.iter().flatten().all(|item| is_sound(&item.thing)) => {
            return Err(DecodeError::Graph);
        }
        _ => &[],
    };
    if is_graph(jobs) { Ok(command) } else { Err(DecodeError::Graph) }
}

fn is_sound(thing: &Thing) -> bool {
    match thing {
        Thing::Cron { starts, .. } | Thing::Generator(_, starts) => is_graph(&starts.jobs),
        // Children that were added while it ran may have made it larger than a new one can be.
        Thing::Graph { members, .. } => members
            .iter()
            .flat_map(|(_, run)| &run.job.parents)
            .all(|parent| (*parent as usize) < members.len()),
        _ => true,
    }
}

fn is_graph(jobs: &[Job]) -> bool {
    let within = |parent: &u32| (*parent as usize) < jobs.len();
    jobs.len() <= GRAPH_PROCESSES_MAX && jobs.iter().all(|job| job.parents.iter().all(within))
}

#[cfg(test)]
mod tests {
    use super::super::ids::{Identity, Number};
    use super::*;

    #[test]
    fn a_command_comes_back_and_damaged_ones_are_errors() {
        let command = Command {
            by: Identity([3; 32]),
            action: Action::AddLog { process: Number(77), message: "under way".to_owned() },
        };
        let bytes = encode(&command);
        assert_eq!(decode(&bytes), Ok(command));
        for len in 0..bytes.len() {
            assert!(decode(&bytes.slice(..len)).is_err(), "{len}");
        }
        assert_eq!(decode(&[&bytes[..], b"x"].concat().into()), Err(DecodeError::Unreadable));
        assert_eq!(decode(&vec![6, 1, 0].into()), Err(DecodeError::Unknown { kind: 6, version: 1 }));
    }

    #[test]
    fn a_workflow_names_its_own_processes_alone() {
        let job = Job { parents: vec![1], ..Job::default() };
        let action = Action::SubmitGraph { colony: Default::default(), jobs: vec![job] };
        assert_eq!(decode(&encode(&Command { by: Identity::default(), action })), Err(DecodeError::Graph));
    }
}
