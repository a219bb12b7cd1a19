//! Decides at startup whether a data directory may be used by the configured member, which may have a new name
//! and address. See `docs/decisions/0065-moving-a-member.md`.

use std::collections::BTreeSet;
use std::path::PathBuf;

use quorate_ids::{Incarnation, MemberIdentity};
use quorate_replica::membership::MemberList;
use quorate_replica::peering::shares_address;

use super::start::StartError;
use crate::config::Config;

/// The file with which an operator confirms that a directory is its member's latest state and that no other
/// copy runs. It may list peer URLs of other members, one per line.
pub const MOVED_FILE: &str = "moved";
/// The file with which an operator declares that all initial members start from this same directory.
pub const COPIED_FILE: &str = "copied";

pub(super) fn marker_path(config: &Config, name: &str) -> Option<PathBuf> {
    config.data_dir.as_ref().map(|dir| dir.join(name))
}

pub(super) fn has_marker(config: &Config, name: &str) -> bool {
    marker_path(config, name).is_some_and(|path| path.exists())
}

/// Returns the number of nodes that the configuration expects.
pub(super) fn configured_size(config: &Config) -> usize {
    let members = config.initial_cluster.iter().map(|(name, url)| if name.is_empty() { url } else { name });
    config.cluster_size.unwrap_or_else(|| members.collect::<BTreeSet<_>>().len())
}

/// Returns whether the configured name is that of a member other than the directory's owner.
pub(super) fn is_name_taken(config: &Config, identity: MemberIdentity, members: &MemberList) -> bool {
    !config.is_named_after_address
        && members.iter().any(|member| member.id != identity.member && member.name == config.name)
}

/// Returns whether the directory is a sole voter's, and the operator has declared that several nodes start from it.
/// Such a node must not elect itself, because each of the others would do the same.
pub(super) fn awaits_copies(config: &Config, identity: MemberIdentity, members: &MemberList) -> bool {
    members.is_sole_voter(identity.member) && configured_size(config) > 1 && has_marker(config, COPIED_FILE)
}

/// Replaces the default peer URLs with those in the member list. See [`Config::keeps_stored_peer_urls`].
pub(super) fn adopt_stored_peer_urls(config: &mut Config, identity: MemberIdentity, members: &MemberList) {
    let owner = members.get(identity.member).filter(|owner| owner.name == config.name);
    let Some(owner) = owner.filter(|_| config.keeps_stored_peer_urls) else { return };
    config.advertise_peer_urls.clone_from(&owner.peer_urls);
    config.initial_cluster.retain(|(name, _)| *name != owner.name);
    config.initial_cluster.extend(owner.peer_urls.iter().map(|url| (owner.name.clone(), url.clone())));
}

/// Rejects a data directory that is probably not this member's. `members` is its committed member list.
pub(super) fn check_owner(
    config: &Config,
    identity: MemberIdentity,
    members: &MemberList,
) -> Result<(), StartError> {
    let Some(owner) = members.get(identity.member) else { return Ok(()) };
    let is_in_place = shares_address(&owner.peer_urls, &config.advertise_peer_urls);
    let is_known_name = |(name, _): &(String, String)| members.find_by_name(name).is_some();
    let is_alone = configured_size(config) <= 1;
    let is_accepted = if awaits_copies(config, identity, members) {
        true
    } else if is_name_taken(config, identity, members) {
        !is_in_place && has_marker(config, COPIED_FILE)
    } else if is_in_place || has_marker(config, MOVED_FILE) {
        true
    } else if owner.name == config.name && config.initial_cluster.iter().all(is_known_name) {
        // Only addresses have changed.
        true
    } else if members.is_sole_voter(owner.id) {
        // It would lead at once. If several nodes were given this directory, each of them would.
        is_alone
    } else {
        // A directory whose member has never run was restored for another address, and no peer can verify it.
        let has_run = owner.incarnation != Incarnation::ZERO;
        let is_same_cluster = is_alone
            || config.cluster_size.is_some()
            || config.initial_cluster.iter().any(|entry| entry.0.is_empty() || is_known_name(entry));
        (has_run && is_same_cluster) || has_marker(config, COPIED_FILE)
    };
    if is_accepted {
        return Ok(());
    }
    Err(StartError::OtherMember {
        found_name: owner.name.clone(),
        found_urls: owner.peer_urls.join(",").into(),
        urls: config.advertise_peer_urls.join(",").into(),
        found_member: identity.member,
        found_cluster: identity.cluster,
        name: config.name.clone(),
    })
}
