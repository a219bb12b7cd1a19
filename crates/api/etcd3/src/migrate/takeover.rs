//! A server that is started with the data folder of an etcd: whoever swaps the program finds the keys, or is told what to do.
//!
//! The folder of an etcd that ran alone is taken over at the start. That of one of several is not: each may have a little more or
//! less than the others, and which of them counts is for people to say.

use std::path::Path;

use quorate_migrate::etcd3::{self, Keys, Member};
use quorate_server::data_dir::{DataDirError, Holds, holds, other_kind};
use quorate_server::url::Url;

use super::commands::Prepared;
use super::founding::{Ids, Place};
use super::restore::{Restored, Revisions, import};
use super::within::{self, Beside};
use super::{Form, MigrateError, now, read};
use crate::server::Plan;

/// Why a server does not start with this folder. Nothing in it was changed.
#[derive(Debug, thiserror::Error)]
pub enum TakeoverError {
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    #[error(
        "data-dir: {folder} holds the data of an etcd, and its keys can't be taken over: {source}. (To begin without them, name an \
         empty folder)"
    )]
    Unusable { folder: String, source: Box<MigrateError> },
    #[error(
        "data-dir: {folder} is of one of {count} members of an etcd cluster. Stop all of them, then have each machine take its keys \
         over, and start it as before: {commands}"
    )]
    OneOfSeveral { folder: String, count: usize, commands: String },
    #[error(
        "data-dir: {folder} is of a member that was removed from its etcd cluster; name an empty folder, or take the keys of a \
         member that is left"
    )]
    Removed { folder: String },
    #[error(
        "data-dir: the etcd whose keys were taken over from {folder}/member ran again since: it is at revision {revision}, and was at \
         {taken}. To go on with what Quorate has, move {folder}/member away; to take the etcd's keys instead, move everything else \
         in {folder} away"
    )]
    WentOn { folder: String, taken: u64, revision: u64 },
}

fn unusable(folder: &Path, source: MigrateError) -> TakeoverError {
    TakeoverError::Unusable { folder: folder.display().to_string(), source: Box::new(source) }
}

/// Sees to it that the folder of `plan` holds a member's data, or nothing at all. Blocks while an etcd's keys are taken over.
pub(crate) fn take_over(plan: &Plan) -> Result<(), TakeoverError> {
    let member = &plan.server.config.member;
    let Some(data_dir) = &member.data_dir else { return Ok(()) };
    let wal_dir = member.wal_dir.as_deref();
    let unusable = |source| unusable(data_dir, source);
    holds(data_dir).map_err(|source| DataDirError::Closed { source })?;
    within::complete(data_dir, wal_dir).map_err(unusable)?;
    match holds(data_dir).map_err(|error| unusable(error.into()))? {
        Holds::Nothing => Ok(()),
        Holds::Own => look_beside(data_dir),
        // What it has is not wanted.
        _ if member.discard_data => Ok(()),
        Holds::Etcd3 => take(plan, data_dir, wal_dir),
        Holds::Etcd2 => Err(other_kind(data_dir, "an etcd 2", "server").into()),
        Holds::Etcd04 => Err(other_kind(data_dir, "an etcd 0.4", "server").into()),
    }
}

/// The etcd whose files are still there may have gone on, or was never asked for its keys.
fn look_beside(data_dir: &Path) -> Result<(), TakeoverError> {
    let folder = data_dir.display();
    match within::beside(data_dir) {
        Ok(Beside::Quiet) => Ok(()),
        Ok(Beside::WentOn { taken, revision }) => {
            Err(TakeoverError::WentOn { folder: folder.to_string(), taken, revision })
        }
        Ok(Beside::Untaken { revision }) => {
            tracing::warn!(
                revision,
                "{folder} also holds the keys of an etcd, in {folder}/member, and this member never took them over: it goes on with \
                 its own. 'quorate restore {folder} --data-dir NEW' makes another folder that has them"
            );
            Ok(())
        }
        // The member does not need them.
        Err(error) => {
            tracing::warn!(%error, "the files of an etcd in {folder}/member can't be read; this member goes on with its own");
            Ok(())
        }
    }
}

fn take(plan: &Plan, data_dir: &Path, wal_dir: Option<&Path>) -> Result<(), TakeoverError> {
    let folder = || data_dir.display().to_string();
    let unusable = |source| unusable(data_dir, source);
    // The flag may be new; then the etcd had its log where it always is.
    let old_log = wal_dir.filter(|wal_dir| etcd3::has_log(wal_dir));
    let keys = etcd3::folder(data_dir, old_log).map_err(|error| unusable(error.into()))?;
    let owner = keys.owner.unwrap_or_default();
    let Some(me) = keys.members.iter().find(|member| member.id == owner.member).cloned() else {
        return Err(TakeoverError::Removed { folder: folder() });
    };
    let alone = keys.members.len() == 1;
    if !alone && !plan.server.config.member.force_new_cluster {
        let (count, commands) = (keys.members.len(), commands(&keys.members, plan, data_dir, wal_dir));
        return Err(TakeoverError::OneOfSeveral { folder: folder(), count, commands });
    }
    tracing::info!(
        member = me.name,
        "{} holds the data of an etcd 3; taking its keys over. Its own files stay as they are",
        data_dir.display()
    );
    let place = Place {
        initial_cluster_token: plan.server.config.member.initial_cluster_token.clone(),
        ..Place::alone(data_dir.to_owned(), plan.server.config.member.name.clone(), peer_urls(plan, &me))
    };
    // Of a cluster that is broken up, others may go on under its id.
    let kept = alone.then_some(Ids::Kept { cluster: owner.cluster, member: owner.member });
    let restored = copy(plan, keys, &place, wal_dir, old_log, kept).map_err(unusable)?;
    tracing::info!(
        revision = restored.revision,
        changes = restored.changes,
        leases = restored.leases,
        users = restored.users,
        "took the keys over; {}/member is not used any more, and may be removed",
        data_dir.display()
    );
    Ok(())
}

fn copy(
    plan: &Plan,
    keys: Keys,
    place: &Place,
    wal_dir: Option<&Path>,
    old_log: Option<&Path>,
    kept: Option<Ids>,
) -> Result<Restored, MigrateError> {
    place.check_settings()?;
    within::check(&place.data_dir, wal_dir)?;
    let tree = if plan.config.enable_v2 {
        Some(Prepared::new(&read(&place.data_dir, old_log)?, &Form::Tree, now())?)
    } else {
        None
    };
    import(keys, Revisions::default(), |ids, commands| {
        let of_the_tree = tree.iter().flat_map(|tree| tree.commands().map(Ok));
        within::found(place, wal_dir, kept.unwrap_or(ids), &mut commands.chain(of_the_tree))
    })
}

/// Where the etcd's peers were told that it is; it need not be said at each start.
fn peer_urls(plan: &Plan, me: &Member) -> String {
    let is_usable = |url: &String| matches!(Url::parse(url), Ok(Url::Tcp { .. }));
    if !me.peer_urls.is_empty() && me.peer_urls.iter().all(is_usable) {
        return me.peer_urls.join(",");
    }
    let advertised = plan.server.advertise_peer.as_deref().unwrap_or_default();
    advertised.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
}

/// What to run on each machine of a cluster.
fn commands(members: &[Member], plan: &Plan, data_dir: &Path, wal_dir: Option<&Path>) -> String {
    let folder = data_dir.display();
    let started = || members.iter().filter(|member| !member.name.is_empty());
    let cluster =
        started().flat_map(|member| member.peer_urls.iter().map(|url| format!("{}={url}", member.name)));
    let cluster = cluster.collect::<Vec<_>>().join(",");
    let wal_dir = wal_dir.map(|wal_dir| format!(" --wal-dir {}", wal_dir.display())).unwrap_or_default();
    let command = |member: &Member| {
        let (name, urls) = (&member.name, member.peer_urls.join(","));
        format!(
            "on {name}: quorate restore {folder} --data-dir {folder}{wal_dir} --name {name} --initial-cluster {cluster} \
             --initial-cluster-token {} --initial-advertise-peer-urls {urls}",
            plan.server.config.member.initial_cluster_token
        )
    };
    started().map(command).collect::<Vec<_>>().join("; ")
}
