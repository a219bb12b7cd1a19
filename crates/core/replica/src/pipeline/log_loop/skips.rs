//! Tracks the requests in the log to skip an entry, so that every member learns of a request before it reaches
//! the entry.

use quorate_consensus::{Entry, EntryKind, Message, MessageKind};
use quorate_ids::LogIndex;
use quorate_models::ModelId;

use super::outbox::Outbox;
use crate::envelope::Envelope;
use crate::membership::MembershipRequest;
use crate::mutants::planted;
use crate::pipeline::ApplyInput;

/// Returns the index of the entry that `entry` requests to skip, if it is such a request.
#[must_use]
pub fn skipped_by(entry: &Entry) -> Option<LogIndex> {
    if entry.kind != EntryKind::Command || Envelope::model_of(&entry.data) != Some(ModelId::MEMBER) {
        return None;
    }
    match MembershipRequest::decode(&Envelope::decode(&entry.data).ok()?.command) {
        Ok(MembershipRequest::SkipEntry { index }) => Some(index),
        _ => None,
    }
}

/// A request, in the entry at `at`, to skip the entry at `skipped`.
#[derive(Clone, Copy, Debug)]
struct SkipRequest {
    skipped: LogIndex,
    at: LogIndex,
    /// Whether a membership change may lie between the two. Its commit must not be hidden from a follower,
    /// which could otherwise campaign with a configuration that is two changes old.
    spans_membership_change: bool,
}

/// The skip requests in the log, committed or not.
///
/// Invariants:
///
/// - The apply stage learns of a request before it receives any entry that was committed after the request
///   arrived.
/// - A leader reports a skipped entry as committed only to followers that also get the request.
#[derive(Default)]
pub(super) struct SkipRequests {
    /// In log order.
    requests: Vec<SkipRequest>,
    /// No membership change follows this index.
    last_membership_change: LogIndex,
}

impl SkipRequests {
    /// Records that `entries` replace the log from their first index on.
    pub fn record_appended(&mut self, entries: &[Entry], out: &mut Outbox) {
        let Some(first) = entries.first() else { return };
        let retained = self.requests.partition_point(|request| request.at < first.index);
        let has_overwritten = retained < self.requests.len();
        self.requests.truncate(retained);
        for entry in entries {
            if entry.kind == EntryKind::Membership {
                self.last_membership_change = entry.index;
            } else if let Some(skipped) = skipped_by(entry) {
                self.record_request(skipped, entry.index);
            }
        }
        if (has_overwritten || self.requests.len() > retained) && !planted!(IgnoreUncommittedSkips) {
            out.push(ApplyInput::Hold(self.requests.iter().map(|request| request.skipped).collect()));
        }
    }

    /// Records a request at the end of the log. The leader calls this as it proposes one, so that it never
    /// proposes two for the same entry.
    pub fn record_request(&mut self, skipped: LogIndex, at: LogIndex) {
        let spans_membership_change = self.last_membership_change > skipped;
        self.requests.push(SkipRequest { skipped, at, spans_membership_change });
    }

    /// Records that the log up to `index` was compacted, or replaced by a snapshot.
    pub fn record_compacted(&mut self, index: LogIndex) {
        self.requests.retain(|request| request.at > index);
    }

    pub fn contains(&self, skipped: LogIndex) -> bool {
        self.requests.iter().any(|request| request.skipped == skipped)
    }

    /// Returns whether a request is in the log but not committed, so that the apply stage may wait for it.
    pub fn has_uncommitted(&self, committed: LogIndex) -> bool {
        self.requests.last().is_some_and(|request| request.at > committed)
    }

    /// Lowers the commit index in a leader's messages wherever a follower would otherwise commit a skipped
    /// entry without the request to skip it.
    pub fn limit_commit(&self, messages: &mut [Message]) {
        if self.requests.is_empty() || planted!(CommitAheadOfSkips) {
            return;
        }
        for message in messages {
            let commit = match message.append_span() {
                Some(span) => message.commit().min(span.through),
                None if message.kind() == MessageKind::Heartbeat => message.commit(),
                None => continue,
            };
            let limit = self.commit_limit(commit);
            if limit < commit {
                message.lower_commit(limit);
            }
        }
    }

    /// Returns the highest index up to `commit` that separates no skipped entry from its request.
    fn commit_limit(&self, commit: LogIndex) -> LogIndex {
        let requests = self.requests.iter().rev().filter(|request| !request.spans_membership_change);
        requests.fold(commit, |limit, request| {
            let separates = (request.skipped..request.at).contains(&limit);
            if separates { LogIndex(request.skipped.0.saturating_sub(1)) } else { limit }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commit_index_never_separates_an_entry_from_its_skip_request() {
        let mut skips = SkipRequests::default();
        skips.record_request(LogIndex(3), LogIndex(6));
        skips.record_request(LogIndex(5), LogIndex(7));
        skips.record_request(LogIndex(9), LogIndex(10));
        skips.last_membership_change = LogIndex(12);
        skips.record_request(LogIndex(11), LogIndex(13));
        let limits: Vec<u64> = (2..=13).map(|commit| skips.commit_limit(LogIndex(commit)).0).collect();
        assert_eq!(limits, [2, 2, 2, 2, 2, 7, 8, 8, 10, 11, 12, 13]);
    }
}
