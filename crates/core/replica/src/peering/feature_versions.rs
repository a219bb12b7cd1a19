//! The feature version that each member last announced to this one.
//!
//! Invariants:
//! - An announcement stays valid until the member announces another version, even while that member is down
//!   and across restarts of this member.
//! - A member that has never announced a version holds no data that could be lost. It is treated like a
//!   member that is added later: it stops with an error if its binary is too old for the log.
//! - A member that cannot apply a command kind never gets past the first entry of that kind. A kind that is
//!   already in the log may therefore be proposed again, even if members are down, new or older.
//!
//! The `versions` file is little-endian: magic u32, version u16, count u32, then a member ID u64 and a
//! feature version u16 per member, then a CRC32C of all preceding bytes. It is replaced atomically. If it is
//! missing or corrupt, the member learns the versions again from later announcements.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use quorate_disk::Disk;
use quorate_ids::MemberId;

use crate::command_kinds::FeatureVersion;
use crate::mutants::planted;
use crate::small_file;

/// Part of the error message of a member that stopped because it encountered a log entry or table that it
/// does not support.
pub const UNSUPPORTED_KIND_MESSAGE: &str = "is of a kind that this version of Quorate does not support";

const FILE: &str = "feature-versions";
const MAGIC: u32 = 0x5142_4c56;
const VERSION: u16 = 1;

/// The feature version that each member reported, by member id.
pub type ReportedVersions = BTreeMap<MemberId, FeatureVersion>;

/// The result of checking whether a command that requires a given feature version may be appended to the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VersionSupport {
    Supported,
    /// A member has just connected and has not reported its feature version yet.
    NotYetReported,
    /// The given member does not support the command.
    TooNewFor(MemberId),
}

/// The feature version of each member.
#[derive(Debug, Default)]
pub struct FeatureVersions {
    reported: ReportedVersions,
    /// The members that have reported their version since their connection was last lost.
    reported_since_connect: BTreeSet<MemberId>,
    /// The members that have sent messages since their connection was last lost, but no version.
    unreported: BTreeSet<MemberId>,
    /// The highest feature version required by any command that the log has contained.
    logged: Option<FeatureVersion>,
    /// The members that have caused a command to be rejected since they last reported their version.
    blocking_members: BTreeSet<MemberId>,
}

impl FeatureVersions {
    /// Creates the tracker from the versions saved by an earlier run. `logged` is the highest version that
    /// the log has contained, according to the tables.
    #[must_use]
    pub fn new(reported: ReportedVersions, logged: FeatureVersion) -> Self {
        Self { reported, logged: Some(logged), ..Self::default() }
    }

    #[must_use]
    pub fn reported_versions(&self) -> &ReportedVersions {
        &self.reported
    }

    /// Records the version that a member reported. Returns true if it changed and must be saved.
    #[must_use]
    pub fn record_reported(&mut self, member: MemberId, version: FeatureVersion) -> bool {
        self.unreported.remove(&member);
        self.blocking_members.remove(&member);
        self.reported_since_connect.insert(member);
        self.reported.insert(member, version) != Some(version)
    }

    /// Records that a member sent something other than its feature version.
    pub fn record_contact(&mut self, from: MemberId) {
        if !self.reported_since_connect.contains(&from) {
            self.unreported.insert(from);
        }
    }

    /// Records that the connection to a member was lost. The member may reconnect running a different
    /// version.
    pub fn connection_lost(&mut self, member: MemberId) {
        self.reported_since_connect.remove(&member);
        self.unreported.remove(&member);
        if planted!(ForgetFeatureVersions) {
            self.reported.insert(member, FeatureVersion::BASE);
        }
    }

    /// Drops the state of members for which `is_member` is false. Returns true if a reported version was
    /// dropped, in which case the versions must be saved.
    #[must_use]
    pub fn retain_members(&mut self, is_member: impl Fn(MemberId) -> bool) -> bool {
        let before = self.reported.len();
        self.reported.retain(|member, _| is_member(*member));
        self.reported_since_connect.retain(|member| is_member(*member));
        self.unreported.retain(|member| is_member(*member));
        self.reported.len() != before
    }

    /// Records that a command was rejected because of `member`. Returns true the first time, so that the
    /// cause is logged only once.
    #[must_use]
    pub fn mark_blocking(&mut self, member: MemberId) -> bool {
        self.blocking_members.insert(member)
    }

    /// Records that a command requiring this feature version was committed.
    pub fn record_logged(&mut self, version: FeatureVersion) {
        self.logged = self.logged.max(Some(version));
    }

    /// Returns whether a member reported a version lower than the log requires. Such a member stops when it
    /// reaches the first unsupported entry.
    #[must_use]
    pub fn is_older_than_log(&self, member: MemberId) -> bool {
        self.reported.get(&member).is_some_and(|reported| Some(*reported) < self.logged)
    }

    /// Checks whether all of `others` support commands that require `version`.
    #[must_use]
    pub fn check_support(
        &self,
        version: FeatureVersion,
        others: impl Iterator<Item = MemberId>,
    ) -> VersionSupport {
        let supported_by_all = self.logged.unwrap_or(FeatureVersion::BASE).max(FeatureVersion::BASE);
        if version <= supported_by_all && !(planted!(ForgetFeatureVersions) && version > FeatureVersion::BASE)
        {
            return VersionSupport::Supported;
        }
        let mut support = VersionSupport::Supported;
        for member in others {
            match self.reported.get(&member) {
                Some(reported) if *reported < version => return VersionSupport::TooNewFor(member),
                Some(_) => {}
                None if self.unreported.contains(&member) => support = VersionSupport::NotYetReported,
                None if planted!(ForgetFeatureVersions) => return VersionSupport::TooNewFor(member),
                None => {}
            }
        }
        support
    }
}

/// Loads the versions saved by an earlier run. An unreadable file is ignored, because the peers report their
/// versions again.
#[must_use]
pub fn load(disk: &dyn Disk) -> ReportedVersions {
    let loaded = small_file::read(disk, FILE)
        .and_then(|bytes| bytes.map_or(Ok(ReportedVersions::new()), |b| decode(&b)));
    loaded.unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot read the saved feature versions of the other members; waiting for the members to \
             report them again");
        ReportedVersions::new()
    })
}

/// Saves the reported versions. They are durable when this function returns.
pub fn save(disk: &dyn Disk, reported: &ReportedVersions) -> io::Result<()> {
    small_file::replace(disk, FILE, &encode(reported))
}

fn encode(reported: &ReportedVersions) -> Vec<u8> {
    let mut out = Vec::new();
    for (member, version) in reported {
        out.extend(member.0.to_le_bytes());
        out.extend(version.0.to_le_bytes());
    }
    small_file::encode_with_checksum(MAGIC, VERSION, reported.len() as u32, &out)
}

fn decode(bytes: &[u8]) -> io::Result<ReportedVersions> {
    const HEADER_BYTES: usize = 10;
    const ITEM_BYTES: usize = 10;
    let invalid =
        |reason| io::Error::new(io::ErrorKind::InvalidData, format!("invalid file {FILE}: {reason}"));
    let (body, crc) = bytes.split_last_chunk::<4>().ok_or_else(|| invalid("too short"))?;
    if crc32c::crc32c(body) != u32::from_le_bytes(*crc) {
        return Err(invalid("checksum mismatch"));
    }
    let (header, items) = body.split_first_chunk::<HEADER_BYTES>().ok_or_else(|| invalid("too short"))?;
    if header[..4] != MAGIC.to_le_bytes() || header[4..6] != VERSION.to_le_bytes() {
        return Err(invalid("unsupported format version"));
    }
    let item = |item: &[u8]| {
        let member = u64::from_le_bytes(item[..8].try_into().expect("the slice has eight bytes"));
        (MemberId(member), FeatureVersion(u16::from_le_bytes([item[8], item[9]])))
    };
    Ok(items.chunks_exact(ITEM_BYTES).map(item).collect())
}

#[cfg(test)]
mod tests {
    use quorate_disk::MemoryDisk;

    use super::*;

    const NEW: FeatureVersion = FeatureVersion(2);
    const OTHERS: [MemberId; 2] = [MemberId(2), MemberId(3)];

    fn check_support(versions: &FeatureVersions) -> VersionSupport {
        versions.check_support(NEW, OTHERS.into_iter())
    }

    #[test]
    fn reported_version_survives_disconnect_and_restart() {
        let disk = MemoryDisk::new();
        let mut versions = FeatureVersions::new(load(&disk), FeatureVersion::BASE);
        assert!(versions.record_reported(OTHERS[0], NEW) && versions.record_reported(OTHERS[1], NEW));
        assert!(!versions.record_reported(OTHERS[1], NEW), "the version is unchanged");
        versions.connection_lost(OTHERS[1]);
        assert_eq!(check_support(&versions), VersionSupport::Supported);
        save(&disk, versions.reported_versions()).expect("the disk is writable");
        let mut versions = FeatureVersions::new(load(&disk), FeatureVersion::BASE);
        assert_eq!(versions.reported_versions().len(), 2);
        assert_eq!(check_support(&versions), VersionSupport::Supported);
        assert!(
            versions.record_reported(OTHERS[1], FeatureVersion::BASE),
            "the member returned with an older version"
        );
        assert_eq!(check_support(&versions), VersionSupport::TooNewFor(OTHERS[1]));
    }

    #[test]
    fn unseen_member_does_not_block_but_connected_member_is_awaited() {
        let mut versions = FeatureVersions::new(ReportedVersions::new(), FeatureVersion::BASE);
        assert!(versions.record_reported(OTHERS[0], NEW));
        assert_eq!(check_support(&versions), VersionSupport::Supported);
        versions.record_contact(OTHERS[1]);
        assert_eq!(check_support(&versions), VersionSupport::NotYetReported);
        assert!(versions.record_reported(OTHERS[1], FeatureVersion::BASE));
        assert_eq!(check_support(&versions), VersionSupport::TooNewFor(OTHERS[1]));
        assert!(versions.retain_members(|member| member == OTHERS[0]), "the other member was removed");
        assert_eq!(check_support(&versions), VersionSupport::Supported);
    }

    #[test]
    fn stalled_member_is_not_assumed_to_be_older() {
        let mut versions = FeatureVersions::new(ReportedVersions::new(), FeatureVersion::BASE);
        assert!(versions.record_reported(OTHERS[0], NEW) && versions.record_reported(OTHERS[1], NEW));
        versions.connection_lost(OTHERS[1]);
        versions.record_contact(OTHERS[1]);
        assert_eq!(check_support(&versions), VersionSupport::Supported);
    }

    #[test]
    fn logged_version_stays_allowed_when_a_member_is_older() {
        let mut versions = FeatureVersions::new(ReportedVersions::new(), FeatureVersion::BASE);
        assert!(versions.record_reported(OTHERS[0], FeatureVersion::BASE));
        assert_eq!(check_support(&versions), VersionSupport::TooNewFor(OTHERS[0]));
        versions.record_logged(NEW);
        assert_eq!(check_support(&versions), VersionSupport::Supported);
        assert_eq!(
            FeatureVersions::new(ReportedVersions::new(), NEW).check_support(NEW, OTHERS.into_iter()),
            VersionSupport::Supported
        );
    }

    #[test]
    fn corrupt_file_is_ignored() {
        let disk = MemoryDisk::new();
        let mut bytes = encode(&ReportedVersions::from([(OTHERS[0], NEW)]));
        assert_eq!(decode(&bytes).expect("the file is intact").len(), 1);
        bytes[12] ^= 1;
        small_file::replace(&disk, FILE, &bytes).expect("the disk is writable");
        assert_eq!(load(&disk), ReportedVersions::new());
    }
}
