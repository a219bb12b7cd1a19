//! Who may do what: the server's owner, a colony's owner, and its members, which are executors and users.
//!
//! An owner is no member. Faces ask the same before they show anything.

use quorate_store::Tables;

use super::ids::{Identity, Number};
use super::objects::{Found, find, get};
use super::parties::{Colony, Executor, ExecutorState, User};
use super::query::meta;
use super::rows::Name;
use super::tables::JOBS_IDENTITIES;

/// Why somebody may not.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Denied {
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

/// Somebody who belongs to a colony.
#[derive(Clone, Debug, PartialEq)]
pub enum Member {
    Executor(Found<Executor>),
    User(Found<User>),
}

impl Member {
    #[must_use]
    pub fn name(&self) -> &Name {
        match self {
            Self::Executor(executor) => &executor.is.name,
            Self::User(user) => &user.is.name,
        }
    }
}

pub fn server_owner(tables: &Tables, who: Identity) -> Result<(), Denied> {
    let owns = meta(tables).is_some_and(|meta| meta.server == who);
    if owns { Ok(()) } else { Err(Denied::NotServerOwner) }
}

pub(super) fn colony(tables: &Tables, name: &Name) -> Result<Found<Colony>, Denied> {
    if name.is_empty() {
        return Err(Denied::UnnamedColony);
    }
    let found = find::<Colony>(tables, Number(0), &Name::keys(&[name]));
    found.ok_or_else(|| Denied::NoColony(name.clone()))
}

pub fn colony_owner(tables: &Tables, name: &Name, who: Identity) -> Result<Found<Colony>, Denied> {
    let found = colony(tables, name)?;
    if found.is.id == who { Ok(found) } else { Err(Denied::NotColonyOwner) }
}

pub(super) fn identity_key(who: Identity, colony: Number) -> Vec<u8> {
    [&who.0[..], &colony.key()].concat()
}

/// The member of a colony that `who` is. `approved`: an executor has to be, too.
pub fn member(
    tables: &Tables,
    name: &Name,
    who: Identity,
    approved: bool,
) -> Result<(Found<Colony>, Member), Denied> {
    let colony = colony(tables, name)?;
    let member = member_of(tables, &colony, who, approved)?;
    Ok((colony, member))
}

pub(super) fn member_of(
    tables: &Tables,
    colony: &Found<Colony>,
    who: Identity,
    approved: bool,
) -> Result<Member, Denied> {
    let entry = tables.get(JOBS_IDENTITIES, &identity_key(who, colony.number));
    let number = entry.map(|entry| Number::of_key(entry.row));
    if let Some(executor) = number.and_then(|number| get::<Executor>(tables, number)) {
        return if approved && executor.is.state != ExecutorState::Approved {
            Err(Denied::NotApproved(who))
        } else {
            Ok(Member::Executor(executor))
        };
    }
    let user = number.and_then(|number| get::<User>(tables, number));
    user.map(Member::User).ok_or_else(|| Denied::NotMember(colony.is.name.clone()))
}
