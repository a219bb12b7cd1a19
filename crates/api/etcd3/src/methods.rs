//! The table of all methods of the etcd v3 services, with their paths and the authorization that they
//! require.

/// The streaming type of a gRPC method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RpcKind {
    Unary,
    ServerStream,
    Bidi,
}

impl RpcKind {
    /// Returns the `grpc_type` label that etcd's metrics use.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Unary => "unary",
            Self::ServerStream => "server_stream",
            Self::Bidi => "bidi_stream",
        }
    }
}

/// The authorization required to call a method at all. Key permissions are checked separately, once the
/// request is decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuthRequirement {
    /// No authentication is required.
    Public,
    /// No authentication is required, but a token that is presented must be valid.
    OptionalToken,
    /// Each request of the stream is authorized separately. A rejection applies to one request and does not
    /// always end the stream.
    EachRequest,
    /// Any authenticated user. The handler then checks the permissions for the keys, users or roles that the
    /// request names. Users may always read their own records.
    User,
    /// The root role.
    Root,
    /// The root role, checked after a read index. These methods do not go through the keys model's commands,
    /// which are authorized again when they are applied.
    RootLinearizable,
}

/// Whether a client may be prompted to retry a call that timed out.
#[derive(Clone, Copy, Debug)]
pub enum RetrySafety {
    /// A retry could apply the call twice.
    NoRetry,
    /// The call is safe to repeat.
    Retryable,
}

/// The table entry of a method.
#[derive(Clone, Copy, Debug)]
pub struct MethodEntry {
    pub path: &'static str,
    pub service: &'static str,
    pub name: &'static str,
    pub kind: RpcKind,
    pub auth: AuthRequirement,
    pub retry: RetrySafety,
}

macro_rules! methods {
    ($($service:literal {
        $($method:ident = $name:literal $kind:ident $auth:ident $retry:ident $(at $gateway:pat)?,)*
    })*) => {
        /// A gRPC method.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Method {
            $($($method,)*)*
        }

        /// The entries of all methods, in the order of [`Method`].
        pub const METHODS: &[MethodEntry] = &[
            $($(MethodEntry {
                path: concat!("/", $service, "/", $name),
                service: $service,
                name: $name,
                kind: RpcKind::$kind,
                auth: AuthRequirement::$auth,
                retry: RetrySafety::$retry,
            },)*)*
        ];

        /// Returns the method at a gRPC path.
        #[must_use]
        pub fn at_path(path: &str) -> Option<Method> {
            match path {
                $($(concat!("/", $service, "/", $name) => Some(Method::$method),)*)*
                _ => None,
            }
        }

        /// Returns the method at a JSON gateway path. `/v3beta/` is the prefix that etcd 3.3 used.
        #[must_use]
        pub fn at_gateway_path(path: &str) -> Option<Method> {
            match path.strip_prefix("/v3/").or_else(|| path.strip_prefix("/v3beta/"))? {
                $($($($gateway => Some(Method::$method),)?)*)*
                _ => None,
            }
        }
    };
}

methods! {
    "etcdserverpb.KV" {
        Range = "Range" Unary User Retryable at "kv/range",
        Put = "Put" Unary User NoRetry at "kv/put",
        Txn = "Txn" Unary User NoRetry at "kv/txn",
        DeleteRange = "DeleteRange" Unary User NoRetry at "kv/deleterange",
        Compact = "Compact" Unary Root NoRetry at "kv/compaction",
        RangeStream = "RangeStream" ServerStream User Retryable,
    }
    "etcdserverpb.Watch" {
        Watch = "Watch" Bidi EachRequest Retryable at "watch",
    }
    "etcdserverpb.Lease" {
        LeaseGrant = "LeaseGrant" Unary User NoRetry at "lease/grant",
        LeaseRevoke = "LeaseRevoke" Unary User NoRetry at "lease/revoke" | "kv/lease/revoke",
        LeaseKeepAlive = "LeaseKeepAlive" Bidi EachRequest Retryable at "lease/keepalive",
        LeaseTimeToLive = "LeaseTimeToLive" Unary User Retryable at "lease/timetolive" | "kv/lease/timetolive",
        LeaseLeases = "LeaseLeases" Unary User Retryable at "lease/leases" | "kv/lease/leases",
    }
    "etcdserverpb.Cluster" {
        MemberAdd = "MemberAdd" Unary RootLinearizable NoRetry at "cluster/member/add",
        MemberRemove = "MemberRemove" Unary RootLinearizable NoRetry at "cluster/member/remove",
        MemberUpdate = "MemberUpdate" Unary RootLinearizable NoRetry at "cluster/member/update",
        MemberList = "MemberList" Unary User Retryable at "cluster/member/list",
        MemberPromote = "MemberPromote" Unary RootLinearizable NoRetry at "cluster/member/promote",
    }
    "etcdserverpb.Maintenance" {
        Alarm = "Alarm" Unary User NoRetry at "maintenance/alarm",
        Status = "Status" Unary User Retryable at "maintenance/status",
        Defragment = "Defragment" Unary Root Retryable at "maintenance/defragment",
        Hash = "Hash" Unary Root Retryable at "maintenance/hash",
        HashKv = "HashKV" Unary Root Retryable at "maintenance/hashkv",
        Snapshot = "Snapshot" ServerStream Root Retryable at "maintenance/snapshot",
        MoveLeader = "MoveLeader" Unary RootLinearizable NoRetry at "maintenance/transfer-leadership",
        Downgrade = "Downgrade" Unary RootLinearizable Retryable at "maintenance/downgrade",
    }
    "grpc.health.v1.Health" {
        HealthCheck = "Check" Unary Public Retryable,
        HealthList = "List" Unary Public Retryable,
        HealthWatch = "Watch" ServerStream Public Retryable,
    }
    "etcdserverpb.Auth" {
        AuthEnable = "AuthEnable" Unary Root NoRetry at "auth/enable",
        AuthDisable = "AuthDisable" Unary Root NoRetry at "auth/disable",
        AuthStatus = "AuthStatus" Unary OptionalToken Retryable at "auth/status",
        Authenticate = "Authenticate" Unary Public Retryable at "auth/authenticate",
        UserAdd = "UserAdd" Unary Root NoRetry at "auth/user/add",
        UserGet = "UserGet" Unary User Retryable at "auth/user/get",
        UserList = "UserList" Unary Root Retryable at "auth/user/list",
        UserDelete = "UserDelete" Unary Root NoRetry at "auth/user/delete",
        UserChangePassword = "UserChangePassword" Unary Root NoRetry at "auth/user/changepw",
        UserGrantRole = "UserGrantRole" Unary Root NoRetry at "auth/user/grant",
        UserRevokeRole = "UserRevokeRole" Unary Root NoRetry at "auth/user/revoke",
        RoleAdd = "RoleAdd" Unary Root NoRetry at "auth/role/add",
        RoleGet = "RoleGet" Unary User Retryable at "auth/role/get",
        RoleList = "RoleList" Unary Root Retryable at "auth/role/list",
        RoleDelete = "RoleDelete" Unary Root NoRetry at "auth/role/delete",
        RoleGrantPermission = "RoleGrantPermission" Unary Root NoRetry at "auth/role/grant",
        RoleRevokePermission = "RoleRevokePermission" Unary Root NoRetry at "auth/role/revoke",
    }
    "v3lockpb.Lock" {
        Lock = "Lock" Unary User Retryable at "lock/lock",
        Unlock = "Unlock" Unary User Retryable at "lock/unlock",
    }
    "v3electionpb.Election" {
        Campaign = "Campaign" Unary User Retryable at "election/campaign",
        Proclaim = "Proclaim" Unary User Retryable at "election/proclaim",
        Leader = "Leader" Unary User Retryable at "election/leader",
        Observe = "Observe" ServerStream User Retryable at "election/observe",
        Resign = "Resign" Unary User Retryable at "election/resign",
    }
}

impl Method {
    #[must_use]
    pub fn entry(self) -> &'static MethodEntry {
        &METHODS[self as usize]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn methods_are_found_only_at_their_gateway_paths() {
        assert_eq!(at_gateway_path("/v3/kv/range"), Some(Method::Range));
        assert_eq!(at_gateway_path("/v3beta/kv/lease/revoke"), Some(Method::LeaseRevoke));
        for path in ["/v3", "/v3/", "/v3/kv", "/v3/kv/range/", "/v3alpha/kv/range", "/kv/range"] {
            assert_eq!(at_gateway_path(path), None, "{path}");
        }
    }

    #[test]
    fn every_method_is_found_at_its_path() {
        assert_eq!(METHODS.len(), 42 + 3 + 2 + 5, "etcd's methods, health, locks and elections");
        for entry in METHODS {
            let found = at_path(entry.path).map(|method| method.entry().path);
            assert_eq!(found, Some(entry.path));
        }
        assert_eq!(at_path("/etcdserverpb.KV/range"), None);
    }
}
