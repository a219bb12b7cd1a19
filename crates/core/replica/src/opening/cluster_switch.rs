//! The file `joining`, which records that a member is leaving its own cluster to join another one.
//!
//! The layout is little-endian (see `docs/formats/entry.md`): magic u32, version u16, length u32, an offer of
//! that length, and a CRC32C of all of these.
//!
//! The file is replaced atomically, and once it is durable the member belongs to the other cluster. Any WAL
//! and store next to it are either from the old cluster or from an interrupted initialization, and contain no
//! promises. Every start that finds the file therefore deletes them, creates the WAL and store of the new
//! membership, and deletes the file last, before making any promises. After a crash at any step, the same
//! procedure is repeated.

use std::io;
use std::sync::Arc;

use quorate_disk::Disk;
use quorate_ids::MemberIdentity;
use quorate_store::Store;
use quorate_wal::Wal;

use crate::joining::{JoinResponse, MembershipOffer};
use crate::opening::{BootstrapSpec, FIRST_GENERATION, OpenError};
use crate::small_file;

const FILE: &str = "joining";
const MAGIC: u32 = 0x514a_5245;
const VERSION: u16 = 1;
const HEADER_BYTES: usize = 4 + 2 + 4;
const CRC_BYTES: usize = 4;

fn invalid(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("{FILE}: {reason}"))
}

/// Durably records that this member has accepted `offer`, which abandons its current WAL and store.
pub fn record_cluster_switch(disk: &dyn Disk, offer: &MembershipOffer) -> io::Result<()> {
    let body = offer.encode();
    let len = u32::try_from(body.len()).map_err(|_| invalid("the member list is too long"))?;
    small_file::replace(disk, FILE, &small_file::encode_with_checksum(MAGIC, VERSION, len, &body))
}

/// Returns the response to an offer, given the result of recording it. After an error the record may still be
/// durable, which only a restart can determine. The offer must not be rejected then: the host would revert
/// the admission, and a member that did switch would be left without a cluster.
#[must_use]
pub fn respond_to_offer(recorded: &io::Result<()>) -> JoinResponse {
    match recorded {
        Ok(()) => JoinResponse::Merged,
        Err(error) => {
            JoinResponse::RetryLater { reason: format!("the member could not record the merge: {error}") }
        }
    }
}

/// Returns the accepted offer, if a merge is pending.
pub fn pending(disk: &dyn Disk) -> io::Result<Option<MembershipOffer>> {
    let Some(bytes) = small_file::read(disk, FILE)? else { return Ok(None) };
    let (body, crc) =
        bytes.split_last_chunk::<CRC_BYTES>().ok_or_else(|| invalid("the file is truncated"))?;
    if crc32c::crc32c(body) != u32::from_le_bytes(*crc) || body.len() < HEADER_BYTES {
        return Err(invalid("checksum mismatch; start this member with --discard-data"));
    }
    let word = |at: usize| u32::from_le_bytes(body[at..at + 4].try_into().expect("the slice has four bytes"));
    if word(0) != MAGIC || body[4..6] != VERSION.to_le_bytes() {
        return Err(invalid("unknown format or unsupported version"));
    }
    if word(6) as usize != body.len() - HEADER_BYTES {
        return Err(invalid("the length field does not match the file's size"));
    }
    let offer =
        MembershipOffer::decode(&body[HEADER_BYTES..]).map_err(|error| invalid(&error.to_string()))?;
    Ok(Some(offer))
}

/// If a merge is pending, deletes the old WAL and store and returns the spec for creating the new ones.
pub(crate) fn begin(
    wal_disk: &Arc<dyn Disk>,
    disk: &Arc<dyn Disk>,
    wal: &quorate_wal::Config,
) -> Result<Option<BootstrapSpec>, OpenError> {
    let Some(offer) = pending(disk.as_ref()).map_err(OpenError::ClusterSwitchRecord)? else {
        return Ok(None);
    };
    super::restored::clear(disk.as_ref())?;
    Wal::remove(wal_disk.clone(), wal.clone())?;
    Store::erase(disk.as_ref(), FIRST_GENERATION)?;
    let identity =
        MemberIdentity { cluster: offer.cluster, member: offer.member, incarnation: offer.incarnation };
    Ok(Some(BootstrapSpec::Join { identity, members: offer.members }))
}

/// Deletes the record once the new WAL and store are durable. Also used to cancel a merge at the operator's
/// request.
pub fn complete(disk: &dyn Disk) -> io::Result<()> {
    small_file::remove(disk, FILE)
}
