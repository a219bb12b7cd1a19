//! Classifies failed requests: the kind of error, and whether the request may have had an effect.
//!
//! Invariant: [`Outcome::NotApplied`] is reported only when it is certain.

use std::fmt;

use tonic::{Code, Status};

use crate::connection::{TransportError, causes};
use crate::endpoint::Endpoint;

/// Whether a failed request had an effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The request had no effect: it was never sent, or the cluster rejected it. It is safe to retry.
    NotApplied,
    /// The request may or may not have been applied: no response arrived, or the cluster itself does not
    /// know. Check the state before retrying.
    Unknown,
}

macro_rules! kinds {
    ($($(#[$doc:meta])* $kind:ident = $text:literal;)*) => {
        /// The category of an [`Error`].
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        #[non_exhaustive]
        pub enum ErrorKind {
            $($(#[$doc])* #[doc = concat!("\nThe server reports `", $text, "`.")] $kind,)*
            /// An endpoint, file or setting of the client is invalid. Correct it; retrying does not help.
            Config,
            /// No member could be reached, and the request was not processed. It is safe to retry.
            Unreachable,
            /// The in-process member has stopped permanently.
            Gone,
            /// The connection broke before the response arrived. A write may or may not have been applied.
            ConnectionLost,
            /// No response arrived within the request timeout. A write may or may not have been applied.
            Timeout,
            /// Applying the request would read or write more than Quorate allows for one command. Nothing was
            /// changed, and the message names the limit. Split the request; retrying it does not help.
            OverBudget,
            /// The member does not implement this call.
            Unimplemented,
            /// Any other error; see [`Error::status`].
            Other,
        }

        /// The server error messages that identify each kind.
        const TEXTS: &[(&str, ErrorKind)] = &[$(($text, ErrorKind::$kind),)*];
    };
}

kinds! {
    /// The key is empty.
    KeyNotProvided = "etcdserver: key is not provided";
    /// A key that must exist does not, or a transaction contains an empty operation.
    KeyNotFound = "etcdserver: key not found";
    /// A put has a value although it asks to keep the existing one.
    ValueProvided = "etcdserver: value is provided";
    /// A put has a lease although it asks to keep the existing one.
    LeaseProvided = "etcdserver: lease is provided";
    /// The transaction has more operations than the server allows. Split it.
    TooManyOperations = "etcdserver: too many operations in txn request";
    /// The transaction modifies the same key twice.
    DuplicateKey = "etcdserver: duplicate key given in txn request";
    InvalidClientApiVersion = "etcdserver: invalid client api version";
    InvalidSortOption = "etcdserver: invalid sort option";
    /// A member's peer URLs are invalid.
    InvalidMemberUrls = "etcdserver: given member URLs are invalid";
    /// The request exceeds the server's size limit. Send less data, or raise `--max-request-bytes`.
    RequestTooLarge = "etcdserver: request is too large";
    UserNameEmpty = "etcdserver: user name is empty";
    RoleNameEmpty = "etcdserver: role name is empty";
    /// The user name or password is wrong.
    AuthenticationFailed = "etcdserver: authentication failed, invalid user ID or password";
    PermissionNotGiven = "etcdserver: permission not given";
    InvalidAuthManagement = "etcdserver: invalid auth management";
    AuthRevisionOld = "etcdserver: revision of auth store is old";
    /// The requested revision has been compacted. Read at a newer revision.
    Compacted = "etcdserver: mvcc: required revision has been compacted";
    /// The requested revision does not exist yet.
    FutureRevision = "etcdserver: mvcc: required revision is a future revision";
    LeaseTtlTooLarge = "etcdserver: too large lease TTL";
    /// The store is full. Delete keys and compact, or raise the quota.
    NoSpace = "etcdserver: mvcc: database space exceeded";
    /// The server is overloaded and did not process the request. Retry later.
    TooManyRequests = "etcdserver: too many requests";
    LeaseNotFound = "etcdserver: requested lease not found";
    MemberNotFound = "etcdserver: member not found";
    LeaseExists = "etcdserver: lease already exists";
    MemberExists = "etcdserver: member ID already exist";
    PeerUrlExists = "etcdserver: Peer URLs already exists";
    /// The membership change would leave the cluster without a quorum. Start the members that are down first.
    NotEnoughStartedMembers = "etcdserver: re-configuration failed due to not enough started members";
    /// The member to promote is not a learner.
    NotLearner = "etcdserver: can only promote a learner member";
    /// The learner has not caught up yet. Retry later.
    LearnerNotReady = "etcdserver: can only promote a learner member which is in sync with leader";
    TooManyLearners = "etcdserver: too many learner members in cluster";
    ClusterIdMismatch = "etcdserver: cluster ID mismatch";
    RootUserMissing = "etcdserver: root user does not exist";
    RootRoleMissing = "etcdserver: root user does not have root role";
    UserExists = "etcdserver: user name already exists";
    UserNotFound = "etcdserver: user name not found";
    RoleExists = "etcdserver: role name already exists";
    RoleNotFound = "etcdserver: role name not found";
    RoleNotGranted = "etcdserver: role is not granted to the user";
    PermissionNotGranted = "etcdserver: permission is not granted to the role";
    AuthNotEnabled = "etcdserver: authentication is not enabled";
    NotLeader = "etcdserver: not leader";
    NotCapable = "etcdserver: not capable";
    NotSupportedForLearner = "etcdserver: rpc not supported for learner";
    /// The target of a leadership transfer cannot become the leader.
    BadLeaderTransferee = "etcdserver: bad leader transferee";
    /// The member has no leader and did not process the request. It is safe to retry.
    NoLeader = "etcdserver: no leader";
    LeaderChanged = "etcdserver: leader changed";
    /// The member is shutting down.
    Stopped = "etcdserver: server stopped";
    /// The request timed out within the cluster. A write may or may not have been applied.
    ClusterTimedOut = "etcdserver: request timed out";
    UnhealthyCluster = "etcdserver: unhealthy cluster";
    PermissionDenied = "etcdserver: permission denied";
    InvalidAuthToken = "etcdserver: invalid auth token";
    /// The members' data differs, and the cluster refuses to serve requests.
    CorruptCluster = "etcdserver: corrupt cluster";
    WatchCanceled = "etcdserver: watch canceled";
    RequestCanceled = "etcdserver: request canceled";
    DuplicateWatchId = "mvcc: duplicate watch ID provided on the WatchStream";
    EmptyWatchRange = "mvcc: watcher range is empty";
}

/// The error of a failed request.
///
/// [`Error::kind`] identifies the cause, and [`Error::outcome`] says whether a write may have been applied.
#[derive(Debug, thiserror::Error)]
pub struct Error {
    kind: ErrorKind,
    outcome: Outcome,
    message: String,
    endpoint: Option<String>,
    compact_revision: Option<i64>,
    status: Option<Box<Status>>,
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.endpoint {
            Some(endpoint) => write!(f, "{endpoint}: {}", self.message)?,
            None => f.write_str(&self.message)?,
        }
        let is_outcome_known = matches!(self.kind, ErrorKind::Config) || self.outcome == Outcome::NotApplied;
        if is_outcome_known { Ok(()) } else { f.write_str(" (the outcome of the request is unknown)") }
    }
}

impl Error {
    /// Returns the category of the error.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// Returns whether the request may have had an effect. For reads this is always [`Outcome::NotApplied`].
    #[must_use]
    pub fn outcome(&self) -> Outcome {
        self.outcome
    }

    /// Returns the error message without the endpoint.
    #[must_use]
    pub fn message(&self) -> &str {
        &self.message
    }

    /// Returns the endpoint that responded, or that was tried last.
    #[must_use]
    pub fn endpoint(&self) -> Option<&str> {
        self.endpoint.as_deref()
    }

    /// Returns the oldest revision that can still be watched, if a watch failed with
    /// [`ErrorKind::Compacted`].
    #[must_use]
    pub fn compact_revision(&self) -> Option<i64> {
        self.compact_revision
    }

    /// Returns the original gRPC status, if there was one.
    #[must_use]
    pub fn status(&self) -> Option<&Status> {
        self.status.as_deref()
    }

    pub(crate) fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        Self {
            kind,
            outcome: Outcome::NotApplied,
            message: message.into(),
            endpoint: None,
            compact_revision: None,
            status: None,
        }
    }

    pub(crate) fn config(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Config, message)
    }

    pub(crate) fn with_endpoint(self, endpoint: &Endpoint) -> Self {
        Self { endpoint: Some(endpoint.to_string()), ..self }
    }

    pub(crate) fn with_outcome(self, outcome: Outcome) -> Self {
        Self { outcome, ..self }
    }

    pub(crate) fn compacted_at(self, revision: i64) -> Self {
        Self { compact_revision: Some(revision), ..self }
    }

    /// Converts the status of a unary call or a stream.
    pub(crate) fn from_status(status: Status) -> Self {
        let transport = causes(&status).find_map(|cause| cause.downcast_ref::<TransportError>());
        let kind = match transport {
            Some(TransportError::Unsent(_) | TransportError::CertificateRejected(_)) => {
                ErrorKind::Unreachable
            }
            Some(TransportError::Lost(_)) => ErrorKind::ConnectionLost,
            None if std::error::Error::source(&status).is_some() => ErrorKind::ConnectionLost,
            None => classify(status.code(), status.message()),
        };
        let message = transport.map_or_else(|| status.message().to_owned(), ToString::to_string);
        let message = if message.is_empty() { format!("{:?}", status.code()) } else { message };
        let outcome = classify_outcome(kind, status.code());
        Self { outcome, status: Some(Box::new(status)), ..Self::new(kind, message) }
    }

    /// Converts the cancel reason of a watch response.
    pub(crate) fn from_cancel_reason(reason: &str) -> Self {
        // Some servers put the entire formatted status there.
        let text = reason.split_once("desc = ").map_or(reason, |(_, text)| text);
        let text = if text.is_empty() { "the watch was canceled by the server" } else { text };
        let kind = match classify(Code::Unknown, text) {
            ErrorKind::Other => ErrorKind::WatchCanceled,
            kind => kind,
        };
        Self::new(kind, text)
    }

    /// For a client with a password, maps errors about a missing or outdated identity to `InvalidAuthToken`,
    /// so that it authenticates again.
    pub(crate) fn for_client_with_password(mut self) -> Self {
        if matches!(self.kind, ErrorKind::UserNameEmpty | ErrorKind::AuthRevisionOld) {
            self.kind = ErrorKind::InvalidAuthToken;
        }
        self
    }

    /// Returns whether no member was or can be contacted, so that retrying is pointless.
    pub(crate) fn is_unrecoverable(&self) -> bool {
        matches!(self.kind, ErrorKind::Config | ErrorKind::Gone)
    }

    /// Returns whether this member did not process the request and cannot at present, although another member
    /// might.
    pub(crate) fn is_member_specific(&self) -> bool {
        self.outcome == Outcome::NotApplied
            && matches!(
                self.kind,
                // After `InvalidAuthToken`, a client with a password obtains a new token.
                ErrorKind::Unreachable
                    | ErrorKind::NoLeader
                    | ErrorKind::NotSupportedForLearner
                    | ErrorKind::InvalidAuthToken
            )
    }

    /// Returns whether the error is transient: the same request may succeed on another member or later.
    pub(crate) fn is_transient(&self) -> bool {
        self.is_member_specific()
            || matches!(
                self.kind,
                ErrorKind::ConnectionLost
                    | ErrorKind::Timeout
                    | ErrorKind::LeaderChanged
                    | ErrorKind::Stopped
                    | ErrorKind::ClusterTimedOut
            )
            || self.status().is_some_and(|status| status.code() == Code::Unavailable)
    }
}

fn classify(code: Code, text: &str) -> ErrorKind {
    if let Some((_, kind)) = TEXTS.iter().find(|(message, _)| *message == text) {
        return *kind;
    }
    if text.starts_with("etcdserver: request timed out") {
        return ErrorKind::ClusterTimedOut;
    }
    if text.starts_with("etcdserver: request exceeds the work budget") {
        return ErrorKind::OverBudget;
    }
    match code {
        Code::Unimplemented => ErrorKind::Unimplemented,
        Code::DeadlineExceeded => ErrorKind::Timeout,
        Code::PermissionDenied => ErrorKind::PermissionDenied,
        _ => ErrorKind::Other,
    }
}

fn classify_outcome(kind: ErrorKind, code: Code) -> Outcome {
    match kind {
        // These are raised before anything is proposed, regardless of their status code.
        ErrorKind::Unreachable
        | ErrorKind::Gone
        | ErrorKind::NoLeader
        | ErrorKind::NotSupportedForLearner
        | ErrorKind::TooManyRequests
        | ErrorKind::NotEnoughStartedMembers
        | ErrorKind::UnhealthyCluster => return Outcome::NotApplied,
        ErrorKind::ConnectionLost | ErrorKind::Timeout => return Outcome::Unknown,
        _ => {}
    }
    match code {
        Code::InvalidArgument
        | Code::OutOfRange
        | Code::NotFound
        | Code::AlreadyExists
        | Code::FailedPrecondition
        | Code::PermissionDenied
        | Code::Unauthenticated
        | Code::Unimplemented => Outcome::NotApplied,
        // This code is also used for a message that exceeds the receiver's size limit, which may be the
        // response. Only `NoSpace` is certain.
        Code::ResourceExhausted if kind == ErrorKind::NoSpace => Outcome::NotApplied,
        _ => Outcome::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_take_precedence_over_status_codes() {
        let from = |code, text: &str| Error::from_status(Status::new(code, text));
        let busy = from(Code::Unknown, "etcdserver: too many requests");
        assert_eq!((busy.kind(), busy.outcome()), (ErrorKind::TooManyRequests, Outcome::NotApplied));
        let late =
            from(Code::Unavailable, "etcdserver: request timed out, possibly due to previous leader failure");
        assert_eq!((late.kind(), late.outcome()), (ErrorKind::ClusterTimedOut, Outcome::Unknown));
        let leaderless = from(Code::Unavailable, "etcdserver: no leader");
        assert!(leaderless.is_member_specific());
        let unknown = from(Code::Internal, "boom");
        assert_eq!((unknown.kind(), unknown.outcome()), (ErrorKind::Other, Outcome::Unknown));
        assert_eq!(unknown.to_string(), "boom (the outcome of the request is unknown)");
    }

    #[test]
    fn watch_cancel_reason_is_classified() {
        let denied = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";
        assert_eq!(Error::from_cancel_reason(denied).kind(), ErrorKind::PermissionDenied);
        let compacted = "etcdserver: mvcc: required revision has been compacted";
        assert_eq!(Error::from_cancel_reason(compacted).kind(), ErrorKind::Compacted);
        assert_eq!(Error::from_cancel_reason("").kind(), ErrorKind::WatchCanceled);
    }
}
