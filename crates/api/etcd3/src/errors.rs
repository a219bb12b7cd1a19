//! The errors of the etcd v3 API: gRPC codes with etcd's exact messages, by which clients distinguish
//! failures.

use std::ops::Deref;

use quorate_models::keys::KeysError;
use quorate_net::grpc;
use quorate_net::listener::BudgetExceeded;
use quorate_replica::{MembershipRejection, RequestError};

pub use quorate_net::grpc::Code;

/// The error status of an etcd call. It is a separate type because other gRPC protocols describe the same
/// failures with other messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status(grpc::Status);

impl Status {
    #[must_use]
    pub const fn new(code: Code, message: &'static str) -> Self {
        Self(grpc::Status::new(code, message))
    }

    #[must_use]
    pub fn with(code: Code, message: String) -> Self {
        Self(grpc::Status::with(code, message))
    }
}

impl Deref for Status {
    type Target = grpc::Status;

    fn deref(&self) -> &grpc::Status {
        &self.0
    }
}

impl From<grpc::Status> for Status {
    fn from(status: grpc::Status) -> Self {
        Self(status)
    }
}

macro_rules! statuses {
    ($($name:ident = $code:ident $message:literal;)*) => {
        $(pub const $name: Status = Status::new(Code::$code, $message);)*
    };
}

statuses! {
    V2_AUTH_REQUIRED = PermissionDenied "etcdserver: permission denied: the v2 API requires authentication; change the membership as its \
         root user at /v2/members";
    EMPTY_KEY = InvalidArgument "etcdserver: key is not provided";
    KEY_NOT_FOUND = InvalidArgument "etcdserver: key not found";
    VALUE_PROVIDED = InvalidArgument "etcdserver: value is provided";
    LEASE_PROVIDED = InvalidArgument "etcdserver: lease is provided";
    TOO_MANY_OPS = InvalidArgument "etcdserver: too many operations in txn request";
    DUPLICATE_KEY = InvalidArgument "etcdserver: duplicate key given in txn request";
    INVALID_CLIENT_API_VERSION = InvalidArgument "etcdserver: invalid client api version";
    INVALID_SORT_OPTION = InvalidArgument "etcdserver: invalid sort option";
    BAD_MEMBER_URLS = InvalidArgument "etcdserver: given member URLs are invalid";
    REQUEST_TOO_LARGE = InvalidArgument "etcdserver: request is too large";
    USER_EMPTY = InvalidArgument "etcdserver: user name is empty";
    ROLE_EMPTY = InvalidArgument "etcdserver: role name is empty";
    AUTH_FAILED = InvalidArgument "etcdserver: authentication failed, invalid user ID or password";
    PERMISSION_NOT_GIVEN = InvalidArgument "etcdserver: permission not given";
    INVALID_AUTH_MANAGEMENT = InvalidArgument "etcdserver: invalid auth management";
    ROOT_USER_MISSING = FailedPrecondition "etcdserver: root user does not exist";
    ROOT_ROLE_MISSING = FailedPrecondition "etcdserver: root user does not have root role";
    USER_EXISTS = FailedPrecondition "etcdserver: user name already exists";
    USER_NOT_FOUND = FailedPrecondition "etcdserver: user name not found";
    ROLE_EXISTS = FailedPrecondition "etcdserver: role name already exists";
    ROLE_NOT_FOUND = FailedPrecondition "etcdserver: role name not found";
    ROLE_NOT_GRANTED = FailedPrecondition "etcdserver: role is not granted to the user";
    PERMISSION_NOT_GRANTED = FailedPrecondition "etcdserver: permission is not granted to the role";
    AUTH_NOT_ENABLED = FailedPrecondition "etcdserver: authentication is not enabled";
    PERMISSION_DENIED = PermissionDenied "etcdserver: permission denied";
    JWT_VERIFY_ONLY = Unknown "auth: token signing attempted with verify-only key";
    AUTH_OLD_REVISION = InvalidArgument "etcdserver: revision of auth store is old";
    INVALID_AUTH_TOKEN = Unauthenticated "etcdserver: invalid auth token";
    COMPACTED = OutOfRange "etcdserver: mvcc: required revision has been compacted";
    FUTURE_REVISION = OutOfRange "etcdserver: mvcc: required revision is a future revision";
    LEASE_TTL_TOO_LARGE = OutOfRange "etcdserver: too large lease TTL";
    NO_SPACE = ResourceExhausted "etcdserver: mvcc: database space exceeded";
    // etcd sends these two errors without a specific code, so clients expect `Unknown`.
    TOO_MANY_REQUESTS = Unknown "etcdserver: too many requests";
    NOT_ENOUGH_STARTED = Unknown "etcdserver: re-configuration failed due to not enough started members";
    LEASE_NOT_FOUND = NotFound "etcdserver: requested lease not found";
    MEMBER_NOT_FOUND = NotFound "etcdserver: member not found";
    LEASE_EXISTS = FailedPrecondition "etcdserver: lease already exists";
    MEMBER_EXISTS = FailedPrecondition "etcdserver: member ID already exist";
    PEER_URL_EXISTS = FailedPrecondition "etcdserver: Peer URLs already exists";
    NOT_LEARNER = FailedPrecondition "etcdserver: can only promote a learner member";
    LEARNER_NOT_READY = FailedPrecondition "etcdserver: can only promote a learner member which is in sync with leader";
    TOO_MANY_LEARNERS = FailedPrecondition "etcdserver: too many learner members in cluster";
    NOT_LEADER = FailedPrecondition "etcdserver: not leader";
    NOT_SUPPORTED_FOR_LEARNER = FailedPrecondition "etcdserver: rpc not supported for learner";
    BAD_DOWNGRADE_VERSION = InvalidArgument "etcdserver: wrong downgrade target version format";
    BAD_DOWNGRADE_TARGET = InvalidArgument "etcdserver: invalid downgrade target version";
    NO_DOWNGRADE = FailedPrecondition "etcdserver: an older etcd cannot read Quorate's data; save a snapshot and restore it with the \
         older etcd";
    BAD_TRANSFEREE = FailedPrecondition "etcdserver: bad leader transferee";
    NO_LEADER = Unavailable "etcdserver: no leader";
    LEADER_CHANGED = Unavailable "etcdserver: leader changed";
    TOO_NEW = FailedPrecondition "etcdserver: some members run an older version that does not support this request; upgrade or \
         remove them first";
    CHUNK_LOST = Unavailable "etcdserver: a chunk of the request was lost before it reached the log; nothing was changed, \
         retry the request";
    STOPPED = Unavailable "etcdserver: server stopped";
    TIMED_OUT = Unavailable "etcdserver: request timed out";
    UNHEALTHY = Unavailable "etcdserver: unhealthy cluster";
    CORRUPT = DataLoss "etcdserver: corrupt cluster";
    // Errors of etcd's client library, on which its lock and election services are built. They have no
    // specific code.
    SESSION_EXPIRED = Unknown "mutex: session is expired";
    ELECTION_NOT_LEADER = Unknown "election: not leader";
    ELECTION_NO_LEADER = Unknown "election: no leader";
    MISSING_LEADER_KEY = Unknown "\"leader\" field must be provided";
    CANCELED = Canceled "context canceled";
    DEADLINE_EXCEEDED = DeadlineExceeded "context deadline exceeded";
}

/// The cancel reasons in watch responses.
pub const WATCH_COMPACTED: &str = "etcdserver: mvcc: required revision has been compacted";
pub const WATCH_DUPLICATE_ID: &str = "mvcc: duplicate watch ID provided on the WatchStream";
pub const WATCH_EMPTY_RANGE: &str = "mvcc: watcher range is empty";

impl From<RequestError> for Status {
    fn from(error: RequestError) -> Self {
        match error {
            RequestError::NoLeader | RequestError::JoiningOtherCluster => NO_LEADER,
            RequestError::LeaderChanged => LEADER_CHANGED,
            RequestError::TimedOut | RequestError::Replaying => TIMED_OUT,
            RequestError::Overloaded => TOO_MANY_REQUESTS,
            RequestError::TooLarge { .. } => REQUEST_TOO_LARGE,
            RequestError::ChunkLost => CHUNK_LOST,
            RequestError::NoSpace => NO_SPACE,
            RequestError::Stopped { .. } => STOPPED,
            RequestError::UnsupportedCommand => TOO_NEW,
            RequestError::ApplyPaused { .. } => Self::with(Code::Unavailable, format!("etcdserver: {error}")),
            RequestError::Rejected { reason } => reason.into(),
            RequestError::RejectedByApply { reason } => {
                Self::with(Code::InvalidArgument, format!("etcdserver: {reason}"))
            }
        }
    }
}

/// The response exceeded the memory budget.
impl From<BudgetExceeded> for Status {
    fn from(error: BudgetExceeded) -> Self {
        Self::with(Code::ResourceExhausted, format!("etcdserver: {error}"))
    }
}

impl From<MembershipRejection> for Status {
    fn from(rejection: MembershipRejection) -> Self {
        match rejection {
            MembershipRejection::NotFound => MEMBER_NOT_FOUND,
            MembershipRejection::IdExists => MEMBER_EXISTS,
            MembershipRejection::PeerUrlExists => PEER_URL_EXISTS,
            MembershipRejection::NotLearner => NOT_LEARNER,
            MembershipRejection::LearnerNotReady => LEARNER_NOT_READY,
            MembershipRejection::TooManyLearners => TOO_MANY_LEARNERS,
            MembershipRejection::NotEnoughStarted | MembershipRejection::LastVoter => NOT_ENOUGH_STARTED,
            MembershipRejection::Unhealthy => UNHEALTHY,
            MembershipRejection::NotLeader => NOT_LEADER,
            MembershipRejection::BadTransferee => BAD_TRANSFEREE,
            MembershipRejection::InProgress => TOO_MANY_REQUESTS,
            MembershipRejection::NameTooLong | MembershipRejection::UrlsTooLong => {
                Self::with(Code::InvalidArgument, format!("etcdserver: {rejection}"))
            }
            MembershipRejection::NameExists
            | MembershipRejection::TooManyMembers
            | MembershipRejection::TooManyRemoved
            | MembershipRejection::NameHolderIsAlive
            | MembershipRejection::AlreadyJoined
            | MembershipRejection::TooManyJoining
            | MembershipRejection::NotVoter
            | MembershipRejection::StillResponding
            | MembershipRejection::IsLeader
            | MembershipRejection::NotPausedAtEntry
            | MembershipRejection::EntryWasApplied
            | MembershipRejection::JoinNotAllowed => {
                Self::with(Code::FailedPrecondition, rejection.to_string())
            }
        }
    }
}

impl From<KeysError> for Status {
    fn from(error: KeysError) -> Self {
        match error {
            KeysError::Compacted { .. } => COMPACTED,
            KeysError::FutureRevision { .. } => FUTURE_REVISION,
            KeysError::LeaseNotFound { .. } => LEASE_NOT_FOUND,
            KeysError::LeaseExists { .. } => LEASE_EXISTS,
            KeysError::KeyNotFound => KEY_NOT_FOUND,
            KeysError::TooManyNested { .. } => TOO_MANY_OPS,
            KeysError::KeyTooLong { .. }
            | KeysError::ValueTooLong { .. }
            | KeysError::TxnOverLimit { .. }
            | KeysError::MoveIntoItself
            | KeysError::MoveIncomplete { .. }
            | KeysError::MoveOntoKeys { .. }
            | KeysError::Importing
            | KeysError::ImportIntoUsedStore { .. }
            | KeysError::ImportOrder { .. }
            | KeysError::TooManyUsers { .. }
            | KeysError::TooManyAlarms { .. }
            | KeysError::UnknownAlarm { .. } => {
                Self::with(Code::InvalidArgument, format!("etcdserver: {error}"))
            }
            KeysError::Unreadable { .. } => Self::with(Code::DataLoss, format!("etcdserver: {error}")),
        }
    }
}

impl Status {
    /// Drops the status code, as etcd's lock and election services do. They are clients of their own server
    /// and lose the code of an inner error, so clients match on the message. Retryable errors keep their code
    /// here, so that clients can recognize them.
    #[must_use]
    pub fn without_code(self) -> Self {
        match self.code {
            Code::Unavailable | Code::DeadlineExceeded | Code::Canceled => self,
            _ => Self(grpc::Status { code: Code::Unknown, ..self.0 }),
        }
    }

    /// Formats the status as etcd does inside a watch response.
    #[must_use]
    pub fn to_rpc_error_string(&self) -> String {
        format!("rpc error: code = {} desc = {}", self.code.name(), self.message)
    }
}

/// Returns the error for a response that exceeded the memory budget after its change was applied.
#[must_use]
pub fn applied_but_over_budget(error: BudgetExceeded) -> Status {
    Status::with(Code::ResourceExhausted, format!("etcdserver: the change was applied, but {error}"))
}

/// Returns the error for a request that this version does not implement.
#[must_use]
pub fn not_supported(feature: &str) -> Status {
    Status::with(Code::Unimplemented, format!("etcdserver: {feature} is not supported yet"))
}
