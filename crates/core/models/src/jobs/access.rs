//! Authorization of the server owner, colony owners and colony members (executors and users).
//!
//! An owner is not a member. The API layer runs the same checks before it serves a read.

use quorate_store::Tables;

use super::ids::{Identity, ObjectNumber};
use super::object_rows::{Colony, Executor, ExecutorState, User};
use super::objects::{ObjectKind, StoredObject, find, get};
use super::query::meta;
use super::rows::Name;
use super::tables::{JOBS_IDENTITIES, JOBS_OBJECTS};

/// The reason why access is denied. The messages match those of the Colonies server.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AccessDenied {
    #[error("Access denied, not server owner")]
    NotServerOwner,
    #[error("Empty Colony name")]
    UnnamedColony,
    #[error("Colony with name <{0}> does not exists")]
    NoColony(Name),
    #[error("Access denied, not colony owner")]
    NotColonyOwner,
    #[error("Access denied, not a member of Colony with name <{0}>")]
    NotMember(Name),
    #[error("Access denied, Executor with Id <{0}> is not approved")]
    NotApproved(Identity),
}

/// An executor or user that belongs to a colony.
#[derive(Clone, Debug, PartialEq)]
pub enum ColonyMember {
    Executor(StoredObject<Executor>),
    User(StoredObject<User>),
}

impl ColonyMember {
    #[must_use]
    pub fn name(&self) -> &Name {
        match self {
            Self::Executor(executor) => &executor.value.name,
            Self::User(user) => &user.value.name,
        }
    }
}

pub fn check_server_owner(tables: &Tables, identity: Identity) -> Result<(), AccessDenied> {
    let owns = meta(tables).is_some_and(|meta| meta.server == identity);
    if owns { Ok(()) } else { Err(AccessDenied::NotServerOwner) }
}

pub(super) fn colony(tables: &Tables, name: &Name) -> Result<StoredObject<Colony>, AccessDenied> {
    if name.is_empty() {
        return Err(AccessDenied::UnnamedColony);
    }
    let stored = find::<Colony>(tables, ObjectNumber(0), &Name::keys(&[name]));
    stored.ok_or_else(|| AccessDenied::NoColony(name.clone()))
}

/// Returns whether the colony that an object names still exists. The objects of a removed colony stay in the
/// tables until they are swept.
pub(super) fn colony_exists(tables: &Tables, colony: ObjectNumber) -> bool {
    tables.get(JOBS_OBJECTS, &colony.key()).is_some()
}

pub fn check_colony_owner(
    tables: &Tables,
    name: &Name,
    identity: Identity,
) -> Result<StoredObject<Colony>, AccessDenied> {
    let stored = colony(tables, name)?;
    if stored.value.id == identity { Ok(stored) } else { Err(AccessDenied::NotColonyOwner) }
}

/// Returns the key of an executor or a user. One identity can be both, as in Colonies' tutorials.
pub(super) fn identity_key(kind: ObjectKind, identity: Identity, colony: ObjectNumber) -> Vec<u8> {
    [&identity.0[..], &colony.key(), &[kind as u8]].concat()
}

/// Returns whether an identity is a member or the owner of a colony.
#[must_use]
pub fn is_in_colony(tables: &Tables, colony: &StoredObject<Colony>, identity: Identity) -> bool {
    colony.value.id == identity || check_member_of(tables, colony, identity, false).is_ok()
}

/// Returns the colony and its member with the identity `identity`. If `require_approved` is set, an executor
/// must also be approved.
pub fn check_member(
    tables: &Tables,
    name: &Name,
    identity: Identity,
    require_approved: bool,
) -> Result<(StoredObject<Colony>, ColonyMember), AccessDenied> {
    let colony = colony(tables, name)?;
    let colony_member = check_member_of(tables, &colony, identity, require_approved)?;
    Ok((colony, colony_member))
}

pub(super) fn check_member_of(
    tables: &Tables,
    colony: &StoredObject<Colony>,
    identity: Identity,
    require_approved: bool,
) -> Result<ColonyMember, AccessDenied> {
    let number = |kind| {
        let entry = tables.get(JOBS_IDENTITIES, &identity_key(kind, identity, colony.number));
        entry.map(|entry| ObjectNumber::from_key(entry.row))
    };
    let denied = match number(ObjectKind::Executor).and_then(|number| get::<Executor>(tables, number)) {
        Some(executor) if !require_approved || executor.value.state == ExecutorState::Approved => {
            return Ok(ColonyMember::Executor(executor));
        }
        Some(_) => AccessDenied::NotApproved(identity),
        None => AccessDenied::NotMember(colony.value.name.clone()),
    };
    let user = number(ObjectKind::User).and_then(|number| get::<User>(tables, number));
    user.map(ColonyMember::User).ok_or(denied)
}
