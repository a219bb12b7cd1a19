//! The entry point for applying a command: it passes each action to the module that implements it.

use super::command::{Action, Command};
use super::ids::Salt;
use super::query::Meta;
use super::reply::{Refusal, Reply};
use super::tables::JOBS_META;
use super::turn::{ApplyContext, Done};
use super::{
    access, attributes, backlog, blueprints, channels, crons, directory, executors, files, generators,
    import, leases, logs, nonces, policy, removal, rows, space, work, workflows,
};

pub(super) fn carry_out(context: &mut ApplyContext<'_>, command: &Command) -> Done {
    let before = context.meta.clone();
    let outcome = match &command.action {
        Action::Found { salt } => found(context, *salt),
        _ if !context.meta.is_founded() => Err(Refusal::NoOwner.into()),
        action => act(context, action),
    };
    if context.meta != before {
        context.tables.put(JOBS_META, b"", &rows::write(&context.meta), None);
    }
    outcome
}

fn act(context: &mut ApplyContext<'_>, action: &Action) -> Done {
    match action {
        Action::Found { .. } => unreachable!("taken before"),
        Action::Configure(settings) => work::configure(context, *settings),
        Action::ChangeServer { to } => {
            access::server_owner(context.tables, context.by)?;
            context.meta.server = *to;
            Ok(Reply::Done)
        }
        Action::AddColony { name, id } => directory::add_colony(context, name, *id),
        Action::RemoveColony { name } => removal::remove_colony(context, name),
        Action::ChangeColony { name, to } => {
            directory::change_colony(context, name, |colony| colony.id = *to)
        }
        Action::Pause { colony, paused } => work::pause(context, colony, *paused),
        Action::AddExecutor { colony, executor, document } => {
            executors::add_executor(context, colony, executor, document)
        }
        Action::JudgeExecutor { colony, name, approved } => {
            executors::judge_executor(context, colony, name, *approved)
        }
        Action::RemoveExecutor { colony, name } => executors::remove_executor(context, colony, name),
        Action::DescribeExecutor { colony, name, document } => {
            executors::describe_executor(context, colony, name, document)
        }
        Action::AddUser { colony, user, document } => directory::add_user(context, colony, user, document),
        Action::RemoveUser { colony, name } => directory::remove_user(context, colony, name),
        Action::ChangeMember { colony, to } => directory::change_member(context, colony, *to),
        Action::AddLocation { colony, location, document } => {
            directory::add_location(context, colony, location, document)
        }
        Action::RemoveLocation { colony, name } => directory::remove_location(context, colony, name),
        Action::AddFunction { colony, function, document } => {
            directory::add_function(context, colony, function, document)
        }
        Action::RemoveFunction { function } => directory::remove_function(context, *function),
        Action::Submit { colony, job } => work::submit(context, colony, job),
        Action::Assign { colony, attempt, offer } => work::assign(context, colony, *attempt, *offer),
        Action::GiveBack { process, attempt } => work::give_back(context, *process, *attempt),
        Action::SetOutput { process, out } => work::set_output(context, *process, out),
        Action::Close { process, outcome } => work::close(context, *process, outcome),
        Action::Cancel { process } => work::cancel(context, *process),
        Action::RemoveProcesses(which) => removal::remove_processes(context, which),
        Action::AddAttribute { process, kind, key, value } => {
            attributes::add_attribute(context, *process, (*kind, key), value)
        }
        Action::AddLog { process, message } => logs::add_log(context, *process, message),
        Action::AddExecutorLog { colony, executor, message } => {
            logs::add_executor_log(context, colony, executor, message)
        }
        Action::Say { process, channel, sequence, in_reply_to, kind, payload } => {
            channels::say(context, *process, channel, (*sequence, *in_reply_to), kind, payload)
        }
        Action::SubmitGraph { colony, jobs } => workflows::submit_graph(context, colony, jobs),
        Action::AddChild(child) => workflows::add_child(context, child),
        Action::CancelGraph { graph } => workflows::cancel_graph(context, *graph),
        Action::RemoveGraphs(which) => removal::remove_graphs(context, which),
        Action::AddCron(new) => crons::add_cron(context, new),
        Action::RunCron { cron } => crons::run_cron(context, *cron),
        Action::RemoveCron { cron } => crons::remove_cron(context, *cron),
        Action::AddGenerator(new) => generators::add_generator(context, new),
        Action::Pack { generator, argument } => generators::pack(context, *generator, argument),
        Action::RemoveGenerator { generator } => generators::remove_generator(context, *generator),
        Action::AddFile { colony, file, document } => files::add_file(context, colony, file, document),
        Action::RemoveFile { file } => files::remove_file(context, *file),
        Action::RemoveFiles { colony, label, name } => files::remove_files(context, colony, label, name),
        Action::AddSnapshot { colony, label, name } => files::add_snapshot(context, colony, label, name),
        Action::RemoveSnapshot { snapshot } => files::remove_snapshot(context, *snapshot),
        Action::RemoveSnapshots { colony } => files::remove_snapshots(context, colony),
        Action::AddDefinition { colony, definition, document } => {
            blueprints::add_definition(context, colony, definition, document)
        }
        Action::RemoveDefinition { colony, name } => blueprints::remove_definition(context, colony, name),
        Action::AddBlueprint(new) => blueprints::add_blueprint(context, new),
        Action::UpdateBlueprint(new) => blueprints::update_blueprint(context, new),
        Action::DescribeBlueprint { colony, name, document } => {
            blueprints::describe_blueprint(context, colony, name, document)
        }
        Action::RemoveBlueprint { colony, name, job } => {
            blueprints::remove_blueprint(context, colony, name, job.as_ref())
        }
        Action::Expire { .. } => work::expire(context),
        Action::Fire { cron, planned, next } => crons::fire(context, *cron, *planned, *next),
        Action::Flush { generator, .. } => generators::flush(context, *generator),
        Action::SetPolicy(policy) => policy::set_policy(context, *policy),
        Action::Written { through } => backlog::written(context, *through),
        Action::Renew => leases::renew(context),
        Action::Import(batch) => import::import(context, batch),
        Action::SetSpace { bytes_max } => space::set_space(context, *bytes_max),
        Action::UseNonce(nonce) => nonces::use_nonce(context.tables, nonce),
    }
}

fn found(context: &mut ApplyContext<'_>, salt: Salt) -> Done {
    if context.meta.is_founded() {
        // The id may have been changed since; those that are started with the first one still belong here.
        let owns = [context.meta.founder, context.meta.server].contains(&context.by);
        return if owns { Ok(Reply::Done) } else { Err(Refusal::AnotherOwner.into()) };
    }
    context.meta = Meta { founder: context.by, server: context.by, salt, ..Meta::default() };
    Ok(Reply::Done)
}
