//! Which kinds of commands each member knows, as far as this one was told.
//!
//! Invariants:
//!
//! - What a member said of itself counts until it says otherwise, whether it is there or not, and after a start of this
//!   member too.
//! - A member of which nothing was ever heard holds nothing that could be lost: it is like one that is added later, and
//!   stops, and says so, where it turns out to be older than the log.
//! - Whoever can't apply a kind does not get past its first entry. So what is in the log already may come again, whoever
//!   is away, new or older.
//!
//! The file `levels`: magic u32, version u16, count u32, then member u64 and level u16 each, then CRC32C of all that;
//! little-endian. It is replaced as a whole. A member that finds none, or a damaged one, asks anew by listening.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use quorate_disk::Disk;
use quorate_ids::MemberId;

use crate::kinds::FeatureVersion;
use crate::mutants::planted;
use crate::small_file;

/// A part of the reason why a member stopped that met what its program does not know.
pub const TOO_OLD: &str = "is of a kind that this version of Quorate does not know";

const FILE: &str = "levels";
const MAGIC: u32 = 0x5142_4c56;
const VERSION: u16 = 1;

/// What the members said of themselves, by id.
pub type Told = BTreeMap<MemberId, FeatureVersion>;

/// Whether a command of some level may go into the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fitness {
    Known,
    /// A member was just met, and will say what it knows.
    NotYetTold,
    /// This member does not know it.
    TooNewFor(MemberId),
}

/// The feature level of each member.
#[derive(Debug, Default)]
pub struct Levels {
    told: Told,
    /// Who said its level since the connection to it was last lost.
    said: BTreeSet<MemberId>,
    /// Who was heard since then, and has not.
    silent: BTreeSet<MemberId>,
    /// The greatest level of what the log held.
    logged: Option<FeatureVersion>,
    /// For whose sake something was refused since it last said its level.
    blamed: BTreeSet<MemberId>,
}

impl Levels {
    /// As an earlier run noted them; `logged` is what the tables show that the log held.
    #[must_use]
    pub fn new(told: Told, logged: FeatureVersion) -> Self {
        Self { told, logged: Some(logged), ..Self::default() }
    }

    #[must_use]
    pub fn told_by_all(&self) -> &Told {
        &self.told
    }

    /// A member says its level. True where that is news, to be kept.
    #[must_use]
    pub fn told(&mut self, by: MemberId, level: FeatureVersion) -> bool {
        self.silent.remove(&by);
        self.blamed.remove(&by);
        self.said.insert(by);
        self.told.insert(by, level) != Some(level)
    }

    /// Records that a member sent something other than its feature version.
    pub fn heard(&mut self, from: MemberId) {
        if !self.said.contains(&from) {
            self.silent.insert(from);
        }
    }

    /// The connection to a member broke: it may come back with another program.
    pub fn lost(&mut self, member: MemberId) {
        self.said.remove(&member);
        self.silent.remove(&member);
        if planted!(ForgetLevels) {
            self.told.insert(member, FeatureVersion::BASE);
        }
    }

    /// Only these are members. True where others were forgotten, which is to be kept.
    #[must_use]
    pub fn keep_only(&mut self, is_member: impl Fn(MemberId) -> bool) -> bool {
        let before = self.told.len();
        self.told.retain(|member, _| is_member(*member));
        self.said.retain(|member| is_member(*member));
        self.silent.retain(|member| is_member(*member));
        self.told.len() != before
    }

    /// Something is refused for a member's sake. True where that was not said yet.
    #[must_use]
    pub fn blames(&mut self, member: MemberId) -> bool {
        self.blamed.insert(member)
    }

    /// A command that needs this level is committed.
    pub fn logged(&mut self, level: FeatureVersion) {
        self.logged = self.logged.max(Some(level));
    }

    /// Whether a member said that it knows less than the log has had: it stops as it gets there.
    #[must_use]
    pub fn is_older_than_log(&self, member: MemberId) -> bool {
        self.told.get(&member).is_some_and(|told| Some(*told) < self.logged)
    }

    /// Whether `others` know what needs `level`.
    #[must_use]
    pub fn judge(&self, level: FeatureVersion, others: impl Iterator<Item = MemberId>) -> Fitness {
        let known_to_all = self.logged.unwrap_or(FeatureVersion::BASE).max(FeatureVersion::BASE);
        if level <= known_to_all && !(planted!(ForgetLevels) && level > FeatureVersion::BASE) {
            return Fitness::Known;
        }
        let mut fitness = Fitness::Known;
        for member in others {
            match self.told.get(&member) {
                Some(told) if *told < level => return Fitness::TooNewFor(member),
                Some(_) => {}
                None if self.silent.contains(&member) => fitness = Fitness::NotYetTold,
                None if planted!(ForgetLevels) => return Fitness::TooNewFor(member),
                None => {}
            }
        }
        fitness
    }
}

/// What an earlier run noted. A file that can't be used counts for nothing: all that it says will be said again.
#[must_use]
pub fn noted(disk: &dyn Disk) -> Told {
    let found = small_file::read(disk, FILE).and_then(|bytes| bytes.map_or(Ok(Told::new()), |b| decode(&b)));
    found.unwrap_or_else(|error| {
        tracing::warn!(%error, "what the other members know has to be heard anew");
        Told::new()
    })
}

/// Notes it for later runs; durable when this returns.
pub fn note(disk: &dyn Disk, told: &Told) -> io::Result<()> {
    small_file::replace(disk, FILE, &encode(told))
}

fn encode(told: &Told) -> Vec<u8> {
    let mut out = Vec::new();
    for (member, level) in told {
        out.extend(member.0.to_le_bytes());
        out.extend(level.0.to_le_bytes());
    }
    small_file::sealed(MAGIC, VERSION, told.len() as u32, &out)
}

fn decode(bytes: &[u8]) -> io::Result<Told> {
    const HEAD_BYTES: usize = 10;
    const ITEM_BYTES: usize = 10;
    let invalid = |what| io::Error::new(io::ErrorKind::InvalidData, format!("the file {FILE}: {what}"));
    let (body, crc) = bytes.split_last_chunk::<4>().ok_or_else(|| invalid("it is too short"))?;
    if crc32c::crc32c(body) != u32::from_le_bytes(*crc) {
        return Err(invalid("its checksum does not match"));
    }
    let (head, items) = body.split_first_chunk::<HEAD_BYTES>().ok_or_else(|| invalid("it is too short"))?;
    if head[..4] != MAGIC.to_le_bytes() || head[4..6] != VERSION.to_le_bytes() {
        return Err(invalid("it is of a version that this program does not know"));
    }
    let item = |item: &[u8]| {
        let member = u64::from_le_bytes(item[..8].try_into().expect("eight bytes"));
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

    fn judge(levels: &Levels) -> Fitness {
        levels.judge(NEW, OTHERS.into_iter())
    }

    #[test]
    fn what_a_member_said_counts_while_it_is_away_and_after_a_start() {
        let disk = MemoryDisk::new();
        let mut levels = Levels::new(noted(&disk), FeatureVersion::BASE);
        assert!(levels.told(OTHERS[0], NEW) && levels.told(OTHERS[1], NEW));
        assert!(!levels.told(OTHERS[1], NEW), "no news");
        levels.lost(OTHERS[1]);
        assert_eq!(judge(&levels), Fitness::Known);
        note(&disk, levels.told_by_all()).expect("a disk");
        let mut levels = Levels::new(noted(&disk), FeatureVersion::BASE);
        assert_eq!(levels.told_by_all().len(), 2);
        assert_eq!(judge(&levels), Fitness::Known);
        assert!(levels.told(OTHERS[1], FeatureVersion::BASE), "it came back older");
        assert_eq!(judge(&levels), Fitness::TooNewFor(OTHERS[1]));
    }

    #[test]
    fn one_that_never_came_stops_nothing_and_one_that_comes_is_waited_for() {
        let mut levels = Levels::new(Told::new(), FeatureVersion::BASE);
        assert!(levels.told(OTHERS[0], NEW));
        assert_eq!(judge(&levels), Fitness::Known);
        levels.heard(OTHERS[1]);
        assert_eq!(judge(&levels), Fitness::NotYetTold);
        assert!(levels.told(OTHERS[1], FeatureVersion::BASE));
        assert_eq!(judge(&levels), Fitness::TooNewFor(OTHERS[1]));
        assert!(levels.keep_only(|member| member == OTHERS[0]), "it was removed");
        assert_eq!(judge(&levels), Fitness::Known);
    }

    #[test]
    fn one_that_stood_still_is_not_taken_for_older() {
        let mut levels = Levels::new(Told::new(), FeatureVersion::BASE);
        assert!(levels.told(OTHERS[0], NEW) && levels.told(OTHERS[1], NEW));
        levels.lost(OTHERS[1]);
        levels.heard(OTHERS[1]);
        assert_eq!(judge(&levels), Fitness::Known);
    }

    #[test]
    fn what_is_in_the_log_may_come_again_whoever_came_back_older() {
        let mut levels = Levels::new(Told::new(), FeatureVersion::BASE);
        assert!(levels.told(OTHERS[0], FeatureVersion::BASE));
        assert_eq!(judge(&levels), Fitness::TooNewFor(OTHERS[0]));
        levels.logged(NEW);
        assert_eq!(judge(&levels), Fitness::Known);
        assert_eq!(Levels::new(Told::new(), NEW).judge(NEW, OTHERS.into_iter()), Fitness::Known);
    }

    #[test]
    fn a_damaged_file_counts_for_nothing() {
        let disk = MemoryDisk::new();
        let mut bytes = encode(&Told::from([(OTHERS[0], NEW)]));
        assert_eq!(decode(&bytes).expect("whole").len(), 1);
        bytes[12] ^= 1;
        small_file::replace(&disk, FILE, &bytes).expect("a disk");
        assert_eq!(noted(&disk), Told::new());
    }
}
