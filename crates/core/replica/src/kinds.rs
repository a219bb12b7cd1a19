//! Which kinds of commands a cluster may have in its log.
//!
//! A member that meets a kind that it does not know stops applying; so one is proposed only once every member knows it.
//! Each binary has a feature version, and each model lists the feature version that introduced each of its kinds ([`Kind`]).
//! Members announce their feature versions periodically and store those of the others (`roster/levels.rs`). The leader rejects
//! a command that some member does not support, unless the log already contains one of that feature version. A follower does
//! not forward a command that its leader does not support. To add a kind, or a version of one, add a row to its model with
//! the next feature version.
//!
//! Invariant: what a member tells of itself is what its models go up to, so a kind is in no log before all members that
//! were ever heard of could apply it. One that is added later, or comes back, with an older program stops, and says so.

use bytes::Bytes;
pub use quorate_models::FeatureVersion;
use quorate_models::{CommandKind, ModelId, TableSpec, inner_command_kind, staged, table, table_hashes};
use quorate_store::{TableId, Tables};

use crate::roster::levels::TOO_OLD;

/// The member's own. Version and code stand the other way round in a membership request.
const MEMBERSHIP: &[CommandKind] =
    &[CommandKind { model: ModelId::MEMBER, first: 1, last: 8, version: 1, since: FeatureVersion::BASE }];

/// A table that this program does not know.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a table, {0:?}, that {TOO_OLD}: start the newer one that the others run; nothing is lost")]
pub struct UnknownTable(pub TableId);

/// The tables that hold anything.
#[must_use]
pub fn filled_tables(tables: &Tables) -> Vec<TableId> {
    tables.table_ids().filter(|table| tables.len(*table) > 0).collect()
}

/// What one program knows, and since which level.
#[derive(Clone, Copy, Debug)]
pub struct Kinds {
    /// Those of the models; [`quorate_models::KINDS`], unless a test says otherwise.
    pub of_models: &'static [&'static [CommandKind]],
    /// The level of this program.
    pub own: FeatureVersion,
}

impl Default for Kinds {
    fn default() -> Self {
        let own = quorate_models::COMMAND_KINDS.iter().copied().flatten().map(|kind| kind.since).max();
        Self { of_models: quorate_models::COMMAND_KINDS, own: own.unwrap_or(FeatureVersion::BASE) }
    }
}

impl Kinds {
    /// The level that a command needs; `None`: this program does not know it.
    #[must_use]
    pub fn needs(&self, model: ModelId, command: &Bytes) -> Option<FeatureVersion> {
        let (kind, version) = match *command.get(..2)? {
            [version, code] if model == ModelId::MEMBER => (code, version),
            [kind, version] => (kind, version),
            _ => return None,
        };
        let outer = self.since(model, kind, version)?;
        if model == ModelId::STAGED {
            // What takes effect with a commit must be known, too.
            let Some((model, head)) = staged::head(command) else { return Some(outer) };
            return Some(outer.max(self.needs(model, &head)?));
        }
        // A command on somebody's behalf carries another one.
        match inner_command_kind(model, command) {
            Some((kind, version)) => Some(outer.max(self.since(model, kind, version)?)),
            None => Some(outer),
        }
    }

    /// The level of what the log must have held for these tables to hold something.
    pub fn shown_by(&self, filled: &[TableId]) -> Result<FeatureVersion, UnknownTable> {
        let level = |id: &TableId| table(*id).and_then(|table| self.of_table(table)).ok_or(UnknownTable(*id));
        filled.iter().map(level).try_fold(FeatureVersion::BASE, |most, level| Ok(most.max(level?)))
    }

    /// Since which level programs know a table; `None`: this one does not.
    fn of_table(&self, table: &TableSpec) -> Option<FeatureVersion> {
        table.filled_by.map_or(Some(FeatureVersion::BASE), |kind| self.since(table.model, kind, 1))
    }

    /// What this program compares with other members, as one number for each table; see [`table_hashes`].
    pub fn table_hashes(&self, tables: &Tables) -> impl Iterator<Item = u128> {
        table_hashes(tables, |table| self.of_table(table).is_some())
    }

    fn since(&self, model: ModelId, kind: u8, version: u8) -> Option<FeatureVersion> {
        let is_it = |row: &&CommandKind| {
            row.model == model && (row.first..=row.last).contains(&kind) && row.version == version
        };
        let mut kinds = self.of_models.iter().copied().flatten().chain(MEMBERSHIP);
        kinds.find(is_it).map(|row| row.since).filter(|since| *since <= self.own)
    }
}

#[cfg(test)]
mod tests {
    use quorate_ids::{MemberId, Revision};
    use quorate_models::{keys, tree};

    use super::*;
    use crate::membership::MembershipRequest;

    #[test]
    fn every_command_that_there_is_has_its_row() {
        let known = |model, command: Bytes| Kinds::default().needs(model, &command);
        let compact = keys::encode(&keys::Command::Compact { revision: Revision(1) });
        assert_eq!(known(ModelId::KEYS, compact), Some(FeatureVersion::BASE));
        let begin = tree::Command::Begin { index: quorate_ids::TreeIndex(1) };
        assert_eq!(known(ModelId::TREE, tree::encode(&begin)), Some(FeatureVersion::BASE));
        let remove = MembershipRequest::Remove { id: MemberId(1) };
        assert_eq!(known(ModelId::MEMBER, remove.encode()), Some(FeatureVersion::BASE));
        for (model, first, version) in [(ModelId::KEYS, 9, 1), (ModelId::TREE, 13, 1), (ModelId::TREE, 1, 2)]
        {
            assert_eq!(known(model, vec![first, version].into()), None, "{first} {version}");
        }
        assert_eq!(known(ModelId::MEMBER, vec![1, 9].into()), None);
        assert_eq!(known(ModelId(9), vec![1, 1].into()), None);
        for short in [&[][..], &[1]] {
            assert_eq!(known(ModelId::KEYS, Bytes::copy_from_slice(short)), None);
        }
    }

    #[test]
    fn what_a_command_carries_counts_too() {
        const fn row(kind: u8, since: FeatureVersion) -> CommandKind {
            CommandKind { model: ModelId::TREE, first: kind, last: kind, version: 1, since }
        }
        const CARRIED_IS_NEW: &[&[CommandKind]] = &[&[row(20, FeatureVersion(1)), row(6, FeatureVersion(2))]];
        let delete = tree::Command::Delete {
            path: tree::Path::clean(b"/a").expect("a path"),
            dir: false,
            recursive: false,
        };
        let authority = tree::Authorization { revision: tree::AuthRevision(300), user: Some("u".to_owned()) };
        let carried = tree::encode(&tree::Command::Authorized { authority, command: Box::new(delete) });
        let needs = |own| Kinds { of_models: CARRIED_IS_NEW, own }.needs(ModelId::TREE, &carried);
        assert_eq!((needs(FeatureVersion(2)), needs(FeatureVersion(1))), (Some(FeatureVersion(2)), None));
    }

    #[test]
    fn what_is_staged_needs_those_that_know_the_command_as_well() {
        const fn row(model: ModelId, kind: u8, since: FeatureVersion) -> CommandKind {
            CommandKind { model, first: kind, last: kind, version: 1, since }
        }
        const STAGING_IS_OLD: &[&[CommandKind]] =
            &[&[row(ModelId::STAGED, 3, FeatureVersion(1)), row(ModelId::KEYS, 4, FeatureVersion(2))]];
        let compact = keys::encode(&keys::Command::Compact { revision: Revision(1) });
        let commit = staged::ChunkedCommand::new(ModelId::KEYS, compact).commit(quorate_ids::LogIndex(7));
        let needs = |own| Kinds { of_models: STAGING_IS_OLD, own }.needs(ModelId::STAGED, &commit);
        assert_eq!((needs(FeatureVersion(2)), needs(FeatureVersion(1))), (Some(FeatureVersion(2)), None));
        assert_eq!(Kinds::default().needs(ModelId::STAGED, &commit), Some(FeatureVersion::BASE));
    }
}
