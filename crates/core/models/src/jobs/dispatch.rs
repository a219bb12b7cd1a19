//! The entry point for applying a command: it passes each action to the module that implements it.

use super::apply_context::{ActionResult, ApplyContext};
use super::command::{Command, JobsAction};
use super::ids::Salt;
use super::query::JobsMeta;
use super::result::{JobsRejection, JobsResult};
use super::tables::JOBS_META;
use super::{
    access, attributes, backlog, blueprints, channels, colonies, crons, executors, expiry, files, generators,
    import, leases, lifecycle, logs, memory, nonces, policy, removal, rows, space, workflows,
};

pub(super) fn execute(context: &mut ApplyContext<'_>, command: &Command) -> ActionResult {
    let before = context.meta.clone();
    let outcome = match &command.action {
        JobsAction::Bootstrap { salt } => bootstrap(context, *salt),
        _ if !context.meta.is_bootstrapped() => Err(JobsRejection::NoOwner.into()),
        action => admit_and_execute(context, action),
    };
    if context.meta != before {
        context.tables.put(JOBS_META, b"", &rows::encode(&context.meta), None);
    }
    outcome
}

fn admit_and_execute(context: &mut ApplyContext<'_>, action: &JobsAction) -> ActionResult {
    let subject = memory::subject_of(context.tables, action);
    colonies::check_object_capacity(context, action)?;
    memory::check_share(context, subject.colony, subject.growth)?;
    context.memory.colony = subject.colony;
    let outcome = execute_action(context, action);
    memory::settle(context);
    outcome
}

fn execute_action(context: &mut ApplyContext<'_>, action: &JobsAction) -> ActionResult {
    match action {
        JobsAction::Bootstrap { .. } => unreachable!("`execute` handles bootstrap commands"),
        JobsAction::Configure(settings) => lifecycle::configure(context, *settings),
        JobsAction::ChangeServer { to } => {
            access::check_server_owner(context.tables, context.sender)?;
            context.meta.server = *to;
            Ok(JobsResult::Done)
        }
        JobsAction::AddColony { name, id } => colonies::add_colony(context, name, *id),
        JobsAction::RemoveColony { name } => removal::remove_colony(context, name),
        JobsAction::ChangeColony { name, to } => {
            colonies::change_colony(context, name, |colony| colony.id = *to)
        }
        JobsAction::Pause { colony, paused } => lifecycle::pause(context, colony, *paused),
        JobsAction::AddExecutor { colony, executor, document } => {
            executors::add_executor(context, colony, executor, document)
        }
        JobsAction::SetExecutorApproval { colony, name, approved } => {
            executors::set_executor_approval(context, colony, name, *approved)
        }
        JobsAction::RemoveExecutor { colony, name } => executors::remove_executor(context, colony, name),
        JobsAction::DescribeExecutor { colony, name, document } => {
            executors::store_executor_report(context, colony, name, document)
        }
        JobsAction::AddUser { colony, user, document } => colonies::add_user(context, colony, user, document),
        JobsAction::RemoveUser { colony, name } => colonies::remove_user(context, colony, name),
        JobsAction::ChangeMember { colony, to } => colonies::change_member_identity(context, colony, *to),
        JobsAction::AddLocation { colony, location, document } => {
            colonies::add_location(context, colony, location, document)
        }
        JobsAction::RemoveLocation { colony, name } => colonies::remove_location(context, colony, name),
        JobsAction::AddFunction { colony, function, document } => {
            colonies::add_function(context, colony, function, document)
        }
        JobsAction::RemoveFunction { function } => colonies::remove_function(context, *function),
        JobsAction::Submit { colony, job } => lifecycle::submit(context, colony, job),
        JobsAction::Assign { colony, attempt, offer } => lifecycle::assign(context, colony, *attempt, *offer),
        JobsAction::Unassign { process, attempt } => lifecycle::unassign(context, *process, *attempt),
        JobsAction::SetOutput { process, output: out } => lifecycle::set_output(context, *process, out),
        JobsAction::Close { process, outcome } => lifecycle::close(context, *process, outcome),
        JobsAction::Cancel { process } => lifecycle::cancel(context, *process),
        JobsAction::RemoveProcesses(selection) => removal::remove_processes(context, selection),
        JobsAction::AddAttribute { process, kind, key, value } => {
            attributes::add_attribute(context, *process, (*kind, key), value)
        }
        JobsAction::AddLog { process, message } => logs::add_log(context, *process, message),
        JobsAction::AddExecutorLog { colony, executor, message } => {
            logs::add_executor_log(context, colony, executor, message)
        }
        JobsAction::AppendToChannel { process, channel, sequence, in_reply_to, kind, payload } => {
            channels::append_to_channel(context, *process, channel, (*sequence, *in_reply_to), kind, payload)
        }
        JobsAction::SubmitGraph { colony, jobs } => workflows::submit_graph(context, colony, jobs),
        JobsAction::AddChild(child) => workflows::add_child(context, child),
        JobsAction::CancelGraph { graph } => workflows::cancel_graph(context, *graph),
        JobsAction::RemoveGraphs(selection) => removal::remove_graphs(context, selection),
        JobsAction::AddCron(new) => crons::add_cron(context, new),
        JobsAction::RunCron { cron } => crons::run_cron(context, *cron),
        JobsAction::RemoveCron { cron } => crons::remove_cron(context, *cron),
        JobsAction::AddGenerator(new) => generators::add_generator(context, new),
        JobsAction::Pack { generator, argument } => generators::pack(context, *generator, argument),
        JobsAction::RemoveGenerator { generator } => generators::remove_generator(context, *generator),
        JobsAction::AddFile { colony, file, document } => files::add_file(context, colony, file, document),
        JobsAction::RemoveFile { file } => files::remove_file(context, *file),
        JobsAction::RemoveFiles { colony, label, name } => files::remove_files(context, colony, label, name),
        JobsAction::AddSnapshot { colony, label, name } => files::add_snapshot(context, colony, label, name),
        JobsAction::RemoveSnapshot { snapshot } => files::remove_snapshot(context, *snapshot),
        JobsAction::RemoveSnapshots { colony } => files::remove_snapshots(context, colony),
        JobsAction::AddDefinition { colony, definition, document } => {
            blueprints::add_definition(context, colony, definition, document)
        }
        JobsAction::RemoveDefinition { colony, name } => blueprints::remove_definition(context, colony, name),
        JobsAction::AddBlueprint(new) => blueprints::add_blueprint(context, new),
        JobsAction::UpdateBlueprint(new) => blueprints::update_blueprint(context, new),
        JobsAction::DescribeBlueprint { colony, name, document } => {
            blueprints::replace_blueprint_document(context, colony, name, document)
        }
        JobsAction::RemoveBlueprint { colony, name, job } => {
            blueprints::remove_blueprint(context, colony, name, job.as_ref())
        }
        JobsAction::Expire { .. } => expiry::expire(context),
        JobsAction::FireCron { cron, planned, next } => crons::fire_cron(context, *cron, *planned, *next),
        JobsAction::FlushGenerator { generator, .. } => generators::flush_generator(context, *generator),
        JobsAction::SetPolicy(policy) => policy::set_policy(context, *policy),
        JobsAction::MarkWritten { through } => backlog::mark_written(context, *through),
        JobsAction::RenewLease => leases::renew_leases(context),
        JobsAction::Import(batch) => import::import(context, batch),
        JobsAction::SetSpace { bytes_max } => space::set_space_limit(context, *bytes_max),
        JobsAction::UseNonce(nonce) => nonces::use_nonce(context.tables, context.sender, nonce),
    }
}

fn bootstrap(context: &mut ApplyContext<'_>, salt: Salt) -> ActionResult {
    if context.meta.is_bootstrapped() {
        // The server ID may have been changed since. Servers started with the original ID are still accepted.
        let is_owner = [context.meta.initial_server, context.meta.server].contains(&context.sender);
        return if is_owner { Ok(JobsResult::Done) } else { Err(JobsRejection::AnotherOwner.into()) };
    }
    context.meta =
        JobsMeta { initial_server: context.sender, server: context.sender, salt, ..JobsMeta::default() };
    Ok(JobsResult::Done)
}
