//! Generators for the jobs model.

use quorate_ids::WallTime;
use quorate_models::jobs::{
    self, AssignAttempt, Blueprint, BlueprintDefinition, CHANNEL_PAYLOAD_BYTES_MAX, Command, Cron, Executor,
    File, Function, Generator, Identity, JobsAction as Action, JobsPolicy, JobsResult, JobsSettings,
    Location, NamedObject, NewChild, NewGenerator, Nonce, ObjectNumber, ProcessState, Salt, Selection,
    Snapshot, StoredObject, User,
};

use super::job_values::{Actor, TRIGGER_MAX};
use crate::draw::Draw;
use crate::machine::TERM;

/// An attempt that many assignments use, so that some are retries and some can be undone.
const REPEATED_ATTEMPT: AssignAttempt = AssignAttempt([1; 16]);

generators! {
    "jobs", |command| quorate_models::Command::Jobs(Box::new(command)), Action;
    Bootstrap, 0, Action::Bootstrap { .. } => |draw| {
        sent(draw.identity(), Action::Bootstrap { salt: Salt(draw.array()) })
    };
    Configure, 1, Action::Configure(_) => |draw| {
        let settings = JobsSettings {
            stale_after_secs: rare_limit(draw),
            may_reregister: draw.flag(),
            retention_secs: rare_limit(draw),
            closed_max: rare_limit(draw),
            open_max: rare_limit(draw),
            objects_max: rare_limit(draw),
            memory_bytes_max: 0,
        };
        let settings = JobsSettings { memory_bytes_max: u64::from(settings.open_max) << 20, ..settings };
        sent(draw.server_owner()?, Action::Configure(settings))
    };
    ChangeServer, 1, Action::ChangeServer { .. } => |draw| {
        sent(draw.server_owner()?, Action::ChangeServer { to: draw.identity() })
    };
    AddColony, 3, Action::AddColony { .. } => |draw| {
        sent(draw.server_owner()?, Action::AddColony { name: draw.job_name(3), id: draw.identity() })
    };
    RemoveColony, 1, Action::RemoveColony { .. } => |draw| {
        let name = draw.colony().filter(|_| draw.one_in(3))?.value.name;
        sent(draw.server_owner()?, Action::RemoveColony { name })
    };
    ChangeColony, 1, Action::ChangeColony { .. } => |draw| {
        let colony = draw.colony()?.value;
        sent(colony.id, Action::ChangeColony { name: colony.name, to: draw.identity() })
    };
    Pause, 2, Action::Pause { .. } => |draw| {
        let colony = draw.colony()?.value;
        sent(colony.id, Action::Pause { colony: colony.name, paused: !colony.paused && draw.one_in(4) })
    };
    AddExecutor, 6, Action::AddExecutor { .. } => |draw| {
        let (colony, executor, document) = (draw.colony()?.value, draw.executor(), draw.document());
        sent(colony.id, Action::AddExecutor { colony: colony.name, executor, document })
    };
    SetExecutorApproval, 10, Action::SetExecutorApproval { .. } => |draw| {
        let colony = draw.colony()?;
        let (name, approved) = (draw.object::<Executor>(colony.number)?.value.name, !draw.one_in(10));
        sent(colony.value.id, Action::SetExecutorApproval { colony: colony.value.name, name, approved })
    };
    RemoveExecutor, 1, Action::RemoveExecutor { .. } => |draw| {
        let Actor { colony, owner, executor, .. } = draw.actor()?;
        sent(owner, Action::RemoveExecutor { colony, name: executor.name })
    };
    DescribeExecutor, 1, Action::DescribeExecutor { .. } => |draw| {
        let Actor { colony, executor, .. } = draw.actor()?;
        sent(executor.id, Action::DescribeExecutor { colony, name: executor.name, document: draw.document() })
    };
    AddUser, 2, Action::AddUser { .. } => |draw| {
        let user = User { name: draw.job_name(4), id: draw.identity(), ..User::default() };
        let colony = draw.colony()?.value;
        sent(colony.id, Action::AddUser { colony: colony.name, user, document: draw.document() })
    };
    RemoveUser, 1, Action::RemoveUser { .. } => |draw| {
        let (actor, user) = existing::<User>(draw)?;
        sent(actor.owner, Action::RemoveUser { colony: actor.colony, name: user.value.name })
    };
    ChangeMember, 1, Action::ChangeMember { .. } => |draw| {
        let actor = draw.actor()?;
        let user = draw.object::<User>(actor.colony_number).filter(|_| draw.flag());
        let sender = user.map_or(actor.executor.id, |user| user.value.id);
        sent(sender, Action::ChangeMember { colony: actor.colony, to: draw.identity() })
    };
    AddLocation, 2, Action::AddLocation { .. } => |draw| {
        let location = Location { name: draw.job_name(4), ..Location::default() };
        let colony = draw.colony()?.value;
        sent(colony.id, Action::AddLocation { colony: colony.name, location, document: draw.document() })
    };
    RemoveLocation, 1, Action::RemoveLocation { .. } => |draw| {
        let (actor, location) = existing::<Location>(draw)?;
        sent(actor.owner, Action::RemoveLocation { colony: actor.colony, name: location.value.name })
    };
    AddFunction, 3, Action::AddFunction { .. } => |draw| {
        let Actor { colony, executor, .. } = draw.actor()?;
        let function = Function { executor: executor.name, name: draw.job_name(2), ..Function::default() };
        sent(executor.id, Action::AddFunction { colony, function, document: draw.document() })
    };
    RemoveFunction, 2, Action::RemoveFunction { .. } => |draw| {
        let (actor, function) = existing::<Function>(draw)?;
        sent(actor.executor.id, Action::RemoveFunction { function: function.number })
    };
    Submit, 10, Action::Submit { .. } => |draw| {
        let actor = draw.actor()?;
        sent(actor.executor.id, Action::Submit { colony: actor.colony, job: draw.job() })
    };
    Assign, 30, Action::Assign { .. } => |draw| {
        let (actor, attempt, offer) = (draw.actor()?, attempt(draw), draw.resources());
        sent(actor.executor.id, Action::Assign { colony: actor.colony, attempt, offer })
    };
    Unassign, 6, Action::Unassign { .. } => |draw| {
        let (process, attempt) = (draw.running()?, REPEATED_ATTEMPT);
        sent(process.executor, Action::Unassign { process: process.number, attempt })
    };
    SetOutput, 3, Action::SetOutput { .. } => |draw| {
        let process = draw.running()?;
        sent(process.executor, Action::SetOutput { process: process.number, output: draw.json_array() })
    };
    Close, 12, Action::Close { .. } => |draw| {
        let process = draw.running()?;
        sent(process.executor, Action::Close { process: process.number, outcome: draw.outcome() })
    };
    Cancel, 2, Action::Cancel { .. } => |draw| {
        let (actor, state) = (draw.actor()?, draw.one_of([ProcessState::Waiting, ProcessState::Running]));
        sent(actor.executor.id, Action::Cancel { process: draw.process(actor.colony_number, state)? })
    };
    RemoveProcesses, 3, Action::RemoveProcesses(_) => |draw| {
        let (actor, state) = (draw.actor()?, draw.one_of(ProcessState::ALL));
        let process = draw.process(actor.colony_number, state)?;
        removal(draw, actor, process, Action::RemoveProcesses)
    };
    AddAttribute, 4, Action::AddAttribute { .. } => |draw| {
        let (process, kind, key) = (draw.running()?, draw.one_of([0, 1, 2, 3, 255]), draw.job_name(4));
        let value = draw.text(usize::MAX);
        sent(process.executor, Action::AddAttribute { process: process.number, kind, key, value })
    };
    AddLog, 4, Action::AddLog { .. } => |draw| {
        let process = draw.running()?;
        sent(process.executor, Action::AddLog { process: process.number, message: draw.text(usize::MAX) })
    };
    AddExecutorLog, 2, Action::AddExecutorLog { .. } => |draw| {
        let (Actor { colony, executor, .. }, message) = (draw.actor()?, draw.text(usize::MAX));
        sent(executor.id, Action::AddExecutorLog { colony, executor: executor.name, message })
    };
    AppendToChannel, 4, Action::AppendToChannel { .. } => append_to_channel;
    SubmitGraph, 8, Action::SubmitGraph { .. } => |draw| {
        let actor = draw.actor()?;
        sent(actor.executor.id, Action::SubmitGraph { colony: actor.colony, jobs: draw.workflow() })
    };
    AddChild, 5, Action::AddChild(_) => add_child;
    CancelGraph, 2, Action::CancelGraph { .. } => |draw| {
        let actor = draw.actor()?;
        sent(actor.executor.id, Action::CancelGraph { graph: draw.graph(actor.colony_number)? })
    };
    RemoveGraphs, 2, Action::RemoveGraphs(_) => |draw| {
        let actor = draw.actor()?;
        let graph = draw.graph(actor.colony_number)?;
        removal(draw, actor, graph, Action::RemoveGraphs)
    };
    AddCron, 2, Action::AddCron(_) => |draw| {
        let (actor, name) = (draw.actor()?, draw.job_name(4));
        sent(actor.executor.id, Action::AddCron(draw.new_cron(actor.colony, name)?))
    };
    RunCron, 2, Action::RunCron { .. } => |draw| {
        let (actor, cron) = existing::<Cron>(draw)?;
        sent(actor.executor.id, Action::RunCron { cron: cron.number })
    };
    RemoveCron, 2, Action::RemoveCron { .. } => |draw| {
        let (actor, cron) = existing::<Cron>(draw)?;
        sent(actor.executor.id, Action::RemoveCron { cron: cron.number })
    };
    AddGenerator, 2, Action::AddGenerator(_) => add_generator;
    Pack, 8, Action::Pack { .. } => |draw| {
        let (actor, generator) = existing::<Generator>(draw)?;
        sent(actor.executor.id, Action::Pack { generator: generator.number, argument: draw.json_string() })
    };
    RemoveGenerator, 1, Action::RemoveGenerator { .. } => |draw| {
        let (actor, generator) = existing::<Generator>(draw)?;
        sent(actor.executor.id, Action::RemoveGenerator { generator: generator.number })
    };
    AddFile, 5, Action::AddFile { .. } => |draw| {
        let file = File { label: draw.job_name(2), name: draw.job_name(4), ..File::default() };
        let actor = draw.actor()?;
        sent(actor.executor.id, Action::AddFile { colony: actor.colony, file, document: draw.document() })
    };
    RemoveFile, 1, Action::RemoveFile { .. } => |draw| {
        let (actor, file) = existing::<File>(draw)?;
        sent(actor.executor.id, Action::RemoveFile { file: file.number })
    };
    RemoveFiles, 1, Action::RemoveFiles { .. } => |draw| {
        let (actor, file) = existing::<File>(draw)?;
        let File { label, name, .. } = file.value;
        sent(actor.executor.id, Action::RemoveFiles { colony: actor.colony, label, name })
    };
    AddSnapshot, 3, Action::AddSnapshot { .. } => |draw| {
        let (actor, label, name) = (draw.actor()?, draw.job_name(2), draw.job_name(4));
        sent(actor.executor.id, Action::AddSnapshot { colony: actor.colony, label, name })
    };
    RemoveSnapshot, 1, Action::RemoveSnapshot { .. } => |draw| {
        let (actor, snapshot) = existing::<Snapshot>(draw)?;
        sent(actor.executor.id, Action::RemoveSnapshot { snapshot: snapshot.number })
    };
    RemoveSnapshots, 1, Action::RemoveSnapshots { .. } => |draw| {
        let actor = draw.actor()?;
        sent(actor.executor.id, Action::RemoveSnapshots { colony: actor.colony })
    };
    AddDefinition, 3, Action::AddDefinition { .. } => |draw| {
        let (colony, name, kind) = (draw.colony()?, draw.job_name(3), draw.job_name(3));
        let definition = BlueprintDefinition { colony: colony.number, name, kind };
        let document = draw.document();
        sent(colony.value.id, Action::AddDefinition { colony: colony.value.name, definition, document })
    };
    RemoveDefinition, 1, Action::RemoveDefinition { .. } => |draw| {
        let (actor, definition) = existing::<BlueprintDefinition>(draw)?;
        sent(actor.owner, Action::RemoveDefinition { colony: actor.colony, name: definition.value.name })
    };
    AddBlueprint, 3, Action::AddBlueprint(_) => |draw| {
        let (actor, definition) = existing::<BlueprintDefinition>(draw)?;
        let (name, kind, location) = (draw.job_name(4), definition.value.kind, draw.job_name(2));
        let blueprint = Blueprint { name, kind, location, generation: 1, ..Blueprint::default() };
        sent(actor.executor.id, Action::AddBlueprint(draw.new_blueprint(actor.colony, blueprint)))
    };
    UpdateBlueprint, 2, Action::UpdateBlueprint(_) => |draw| {
        let (actor, stored) = existing::<Blueprint>(draw)?;
        let generation = stored.value.generation + u64::from(draw.flag());
        let blueprint = Blueprint { generation, location: draw.job_name(2), ..stored.value };
        sent(actor.executor.id, Action::UpdateBlueprint(draw.new_blueprint(actor.colony, blueprint)))
    };
    DescribeBlueprint, 1, Action::DescribeBlueprint { .. } => |draw| {
        let (actor, blueprint) = existing::<Blueprint>(draw)?;
        let (name, document) = (blueprint.value.name, draw.document());
        sent(actor.executor.id, Action::DescribeBlueprint { colony: actor.colony, name, document })
    };
    RemoveBlueprint, 1, Action::RemoveBlueprint { .. } => |draw| {
        let (actor, blueprint) = existing::<Blueprint>(draw)?;
        let (name, job) = (blueprint.value.name, draw.maybe(Draw::job));
        sent(actor.executor.id, Action::RemoveBlueprint { colony: actor.colony, name, job })
    };
    Expire, 2, Action::Expire { .. } => |_| sent(Identity::default(), Action::expire(TERM));
    FireCron, 2, Action::FireCron { .. } => |draw| {
        let (_, cron) = existing::<Cron>(draw)?;
        let planned = WallTime(cron.value.next_run);
        let next = cron.value.schedule.next_after(planned.max(draw.clock.wall)).ok()?;
        sent(Identity::default(), Action::fire(cron.number, planned, next))
    };
    FlushGenerator, 2, Action::FlushGenerator { .. } => |draw| {
        let (_, generator) = existing::<Generator>(draw)?;
        sent(Identity::default(), Action::FlushGenerator { generator: generator.number, term: TERM.0 })
    };
    SetPolicy, 2, Action::SetPolicy(_) => |draw| {
        let (lease_secs, logs_max) = (rare_limit(draw), rare_limit(draw));
        let policy = JobsPolicy { backlog_max: draw.number_u32(), lease_secs, logs_max };
        sent(draw.server_owner()?, Action::SetPolicy(policy))
    };
    MarkWritten, 2, Action::MarkWritten { .. } => |draw| {
        let through = jobs::last_position(draw.tables).saturating_sub(draw.number(2));
        sent(Identity::default(), Action::MarkWritten { through })
    };
    RenewLease, 3, Action::RenewLease => |draw| {
        sent(draw.actor()?.executor.id, Action::RenewLease)
    };
    Import, 4, Action::Import(_) => |draw| {
        sent(draw.server_owner()?, Action::Import(draw.import_batch()))
    };
    SetSpace, 1, Action::SetSpace { .. } => |draw| {
        sent(draw.server_owner()?, Action::SetSpace { bytes_max: u64::from(rare_limit(draw)) << 12 })
    };
    UseNonce, 2, Action::UseNonce(_) => use_nonce;
}

pub(super) fn kind_of(command: &Command) -> super::Kind {
    kind_by_pattern(&command.action)
}

pub(super) fn is_rejection(result: &JobsResult) -> bool {
    matches!(result, JobsResult::Rejected(_))
}

fn sent(sender: Identity, action: Action) -> Option<Command> {
    Some(Command { sender, action })
}

/// Picks an object, and an actor in its colony.
fn existing<O: NamedObject>(draw: &mut Draw<'_>) -> Option<(Actor, StoredObject<O>)> {
    let actor = draw.actor()?;
    let object = draw.object(actor.colony_number)?;
    Some((actor, object))
}

/// Returns a limit that is usually off, so that the state can grow.
fn rare_limit(draw: &mut Draw<'_>) -> u32 {
    if draw.one_in(4) { draw.number_u32() } else { 0 }
}

/// Returns a new attempt, or the repeated one.
fn attempt(draw: &mut Draw<'_>) -> AssignAttempt {
    if draw.one_in(3) { REPEATED_ATTEMPT } else { AssignAttempt(draw.array()) }
}

/// Removes the process or workflow `one`, or all of the colony's.
fn removal(
    draw: &mut Draw<'_>,
    actor: Actor,
    one: ObjectNumber,
    action: fn(Selection) -> Action,
) -> Option<Command> {
    if !draw.one_in(4) {
        return sent(actor.executor.id, action(Selection::One(one)));
    }
    let state = draw.maybe(|draw| draw.one_of(ProcessState::ALL));
    sent(actor.owner, action(Selection::All { colony: actor.colony, state }))
}

fn append_to_channel(draw: &mut Draw<'_>) -> Option<Command> {
    let process = draw.running()?;
    let action = Action::AppendToChannel {
        process: process.number,
        channel: draw.job_name(2),
        sequence: draw.signed(),
        in_reply_to: draw.signed(),
        kind: draw.job_name(2),
        payload: draw.text(CHANNEL_PAYLOAD_BYTES_MAX).into_bytes(),
    };
    sent(process.executor, action)
}

fn add_child(draw: &mut Draw<'_>) -> Option<Command> {
    let parent = draw.running()?;
    let graph = parent.graph?;
    let before = draw.pick(jobs::members_of_graph(draw.tables, graph)).filter(|_| draw.flag());
    let child = NewChild { graph, parent: parent.number, before, insert: draw.flag(), job: draw.job() };
    sent(parent.executor, Action::AddChild(child))
}

fn add_generator(draw: &mut Draw<'_>) -> Option<Command> {
    let actor = draw.actor()?;
    let generator = NewGenerator {
        colony: actor.colony,
        name: draw.job_name(4),
        trigger: draw.number_u32().clamp(1, TRIGGER_MAX),
        timeout_secs: draw.number_u32(),
        workflow: draw.template(),
    };
    sent(actor.executor.id, Action::AddGenerator(generator))
}

fn use_nonce(draw: &mut Draw<'_>) -> Option<Command> {
    let now_secs = draw.clock.wall.0 / 1_000_000_000;
    let nonce = Nonce {
        issued: now_secs + draw.number(300),
        digest: [draw.below(8) as u8; 16],
        attempt: attempt(draw),
        forget_before: now_secs - 300,
    };
    sent(draw.actor()?.executor.id, Action::UseNonce(nonce))
}
