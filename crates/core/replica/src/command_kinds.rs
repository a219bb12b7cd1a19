//! Controls which command kinds may enter a cluster's log. A member stops applying when it reaches a kind
//! that it does not support, so a kind is proposed only once every member supports it.
//!
//! Each binary has a feature version, and each model lists the feature version that introduced each of its
//! kinds ([`CommandKind`]). Members announce their feature versions periodically and store those of the
//! others (`peering/feature_versions.rs`). The leader rejects a command that some member does not support,
//! unless the log already contains one of that feature version. A follower does not forward a command that
//! its leader does not support.
//!
//! To add a kind, or a version of one, add a row to its model with the next feature version.
//!
//! Invariant: a member announces the highest feature version of its models, so a kind enters the log only
//! after every member that has ever announced a version could apply it. A member that is added or restarted
//! later with an older binary stops with an error.

use bytes::Bytes;
pub use quorate_models::FeatureVersion;
use quorate_models::{CommandKind, ModelId, TableSpec, inner_command_kind, staged, table, table_hashes};
use quorate_store::{TableId, Tables, Work};

use crate::peering::feature_versions::UNSUPPORTED_KIND_MESSAGE;

/// The kinds of membership requests. In their encoding, the version precedes the kind code, the reverse of
/// other commands.
const MEMBERSHIP: &[CommandKind] =
    &[CommandKind { model: ModelId::MEMBER, first: 1, last: 10, version: 1, since: FeatureVersion::BASE }];

/// The error for a table that this binary does not support.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "table {0:?}, which {UNSUPPORTED_KIND_MESSAGE}: start the newer version that the other members run; \
     no data is lost"
)]
pub struct UnknownTableError(pub TableId);

/// Returns the tables that are not empty.
#[must_use]
pub fn non_empty_tables(tables: &Tables) -> Vec<TableId> {
    tables.table_ids().filter(|table| tables.len(*table) > 0).collect()
}

/// The command kinds that a binary supports, each with the feature version that introduced it.
#[derive(Clone, Copy, Debug)]
pub struct CommandKinds {
    /// The kinds of each model. This is [`quorate_models::COMMAND_KINDS`], except in tests.
    pub model_kinds: &'static [&'static [CommandKind]],
    /// The feature version of this binary.
    pub local_version: FeatureVersion,
    /// The work budget of each command. This is [`quorate_models::WORK_BUDGET`], except in tests.
    pub work_budget: Work,
}

impl Default for CommandKinds {
    fn default() -> Self {
        let local_version =
            quorate_models::COMMAND_KINDS.iter().copied().flatten().map(|kind| kind.since).max();
        Self {
            model_kinds: quorate_models::COMMAND_KINDS,
            local_version: local_version.unwrap_or(FeatureVersion::BASE),
            work_budget: quorate_models::WORK_BUDGET,
        }
    }
}

impl CommandKinds {
    /// Returns the feature version that a command requires, or `None` if this binary does not support it.
    #[must_use]
    pub fn required_version(&self, model: ModelId, command: &Bytes) -> Option<FeatureVersion> {
        let (kind, version) = match *command.get(..2)? {
            [version, code] if model == ModelId::MEMBER => (code, version),
            [kind, version] => (kind, version),
            _ => return None,
        };
        let outer = self.kind_version(model, kind, version)?;
        if model == ModelId::STAGED {
            // The staged command that a commit applies must be supported too.
            let Some((model, head)) = staged::head(command) else { return Some(outer) };
            return Some(outer.max(self.required_version(model, &head)?));
        }
        // A command sent on behalf of a user wraps another command.
        match inner_command_kind(model, command) {
            Some((kind, version)) => Some(outer.max(self.kind_version(model, kind, version)?)),
            None => Some(outer),
        }
    }

    /// Returns the feature version that the log must have reached for the tables `non_empty` to hold data.
    pub fn version_implied_by(&self, non_empty: &[TableId]) -> Result<FeatureVersion, UnknownTableError> {
        let version = |id: &TableId| {
            table(*id).and_then(|table| self.table_version(table)).ok_or(UnknownTableError(*id))
        };
        non_empty
            .iter()
            .map(version)
            .try_fold(FeatureVersion::BASE, |highest, version| Ok(highest.max(version?)))
    }

    /// Returns the feature version that introduced a table, or `None` if this binary does not support it.
    fn table_version(&self, table: &TableSpec) -> Option<FeatureVersion> {
        table.filled_by.map_or(Some(FeatureVersion::BASE), |kind| self.kind_version(table.model, kind, 1))
    }

    /// Returns the hash of each table that this binary compares with other members; see [`table_hashes`].
    pub fn table_hashes(&self, tables: &Tables) -> impl Iterator<Item = u128> {
        table_hashes(tables, |table| self.table_version(table).is_some())
    }

    fn kind_version(&self, model: ModelId, kind: u8, version: u8) -> Option<FeatureVersion> {
        let is_match = |row: &&CommandKind| {
            row.model == model && (row.first..=row.last).contains(&kind) && row.version == version
        };
        let mut kinds = self.model_kinds.iter().copied().flatten().chain(MEMBERSHIP);
        kinds.find(is_match).map(|row| row.since).filter(|since| *since <= self.local_version)
    }
}

#[cfg(test)]
mod tests {
    use quorate_ids::{MemberId, Revision};
    use quorate_models::{keys, tree};

    use super::*;
    use crate::membership::MembershipRequest;

    #[test]
    fn every_command_has_a_kind() {
        let required = |model, command: Bytes| CommandKinds::default().required_version(model, &command);
        let compact = keys::encode(&keys::Command::Compact { revision: Revision(1) });
        assert_eq!(required(ModelId::KEYS, compact), Some(FeatureVersion::BASE));
        let begin = tree::Command::SetInitialIndex { index: quorate_ids::TreeIndex(1) };
        assert_eq!(required(ModelId::TREE, tree::encode(&begin)), Some(FeatureVersion::BASE));
        let remove = MembershipRequest::Remove { id: MemberId(1) };
        assert_eq!(required(ModelId::MEMBER, remove.encode()), Some(FeatureVersion::BASE));
        for (model, first, version) in [(ModelId::KEYS, 9, 1), (ModelId::TREE, 13, 1), (ModelId::TREE, 1, 2)]
        {
            assert_eq!(required(model, vec![first, version].into()), None, "{first} {version}");
        }
        assert_eq!(required(ModelId::MEMBER, vec![1, 11].into()), None);
        assert_eq!(required(ModelId(9), vec![1, 1].into()), None);
        for short in [&[][..], &[1]] {
            assert_eq!(required(ModelId::KEYS, Bytes::copy_from_slice(short)), None);
        }
    }

    #[test]
    fn wrapped_command_determines_required_version() {
        const fn row(kind: u8, since: FeatureVersion) -> CommandKind {
            CommandKind { model: ModelId::TREE, first: kind, last: kind, version: 1, since }
        }
        const WRAPPED_IS_NEW: &[&[CommandKind]] = &[&[row(20, FeatureVersion(1)), row(6, FeatureVersion(2))]];
        let delete = tree::Command::Delete {
            path: tree::Path::clean(b"/a").expect("the path is valid"),
            dir: false,
            recursive: false,
        };
        let authority = tree::Authorization { revision: tree::AuthRevision(300), user: Some("u".to_owned()) };
        let wrapped =
            tree::encode(&tree::Command::Authorized { authorization: authority, command: Box::new(delete) });
        let needs = |local_version| {
            CommandKinds { model_kinds: WRAPPED_IS_NEW, local_version, ..CommandKinds::default() }
                .required_version(ModelId::TREE, &wrapped)
        };
        assert_eq!((needs(FeatureVersion(2)), needs(FeatureVersion(1))), (Some(FeatureVersion(2)), None));
    }

    #[test]
    fn staged_commit_requires_version_of_staged_command() {
        const fn row(model: ModelId, kind: u8, since: FeatureVersion) -> CommandKind {
            CommandKind { model, first: kind, last: kind, version: 1, since }
        }
        const STAGING_IS_OLD: &[&[CommandKind]] =
            &[&[row(ModelId::STAGED, 3, FeatureVersion(1)), row(ModelId::KEYS, 4, FeatureVersion(2))]];
        let compact = keys::encode(&keys::Command::Compact { revision: Revision(1) });
        let commit = staged::ChunkedCommand::new(ModelId::KEYS, compact).commit(quorate_ids::LogIndex(7));
        let needs = |local_version| {
            CommandKinds { model_kinds: STAGING_IS_OLD, local_version, ..CommandKinds::default() }
                .required_version(ModelId::STAGED, &commit)
        };
        assert_eq!((needs(FeatureVersion(2)), needs(FeatureVersion(1))), (Some(FeatureVersion(2)), None));
        assert_eq!(
            CommandKinds::default().required_version(ModelId::STAGED, &commit),
            Some(FeatureVersion::BASE)
        );
    }
}
