//! Every call that etcd v3's services have: where it is found, and who may make it.

/// Who sends how many messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Unary,
    ServerStream,
    Bidi,
}

impl Kind {
    /// The name that etcd's metrics give it.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Unary => "unary",
            Self::ServerStream => "server_stream",
            Self::Bidi => "bidi_stream",
        }
    }
}

/// Who may make a call at all; keys are judged once the request is known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Demand {
    /// Anybody, user or not.
    Nothing,
    /// Anybody, user or not; but who shows a token shows a good one.
    GoodToken,
    /// Judged by each of the call's requests: a refusal belongs to one of them, and not always ends the stream.
    EachRequest,
    /// Any user, with a right to the keys that the request names, if it names any. One's own records anybody may see; the rest
    /// is judged there.
    User,
    Root,
    /// Root, by records that hold all that was acknowledged before: what it does goes past the keys' log commands, which
    /// are held against the records once more.
    RootNow,
}

/// Whether a client may be led to make a call again that got no answer in time.
#[derive(Clone, Copy, Debug)]
pub enum Retry {
    /// No: it might be done twice.
    Once,
    Again,
}

/// What the table says of a method.
#[derive(Clone, Copy, Debug)]
pub struct Entry {
    pub path: &'static str,
    pub service: &'static str,
    pub name: &'static str,
    pub kind: Kind,
    pub demand: Demand,
    pub retry: Retry,
}

macro_rules! methods {
    ($($service:literal {
        $($method:ident = $name:literal $kind:ident $demand:ident $retry:ident $(at $gateway:pat)?,)*
    })*) => {
        /// A call.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Method {
            $($($method,)*)*
        }

        /// All of them, in the order of [`Method`].
        pub const METHODS: &[Entry] = &[
            $($(Entry {
                path: concat!("/", $service, "/", $name),
                service: $service,
                name: $name,
                kind: Kind::$kind,
                demand: Demand::$demand,
                retry: Retry::$retry,
            },)*)*
        ];

        /// The call at a path.
        #[must_use]
        pub fn at_path(path: &str) -> Option<Method> {
            match path {
                $($(concat!("/", $service, "/", $name) => Some(Method::$method),)*)*
                _ => None,
            }
        }

        /// The call at a path of the gateway. `/v3beta/` is what etcd 3.3 called it.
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
        Range = "Range" Unary User Again at "kv/range",
        Put = "Put" Unary User Once at "kv/put",
        Txn = "Txn" Unary User Once at "kv/txn",
        DeleteRange = "DeleteRange" Unary User Once at "kv/deleterange",
        Compact = "Compact" Unary Root Once at "kv/compaction",
        RangeStream = "RangeStream" ServerStream User Again,
    }
    "etcdserverpb.Watch" {
        Watch = "Watch" Bidi EachRequest Again at "watch",
    }
    "etcdserverpb.Lease" {
        LeaseGrant = "LeaseGrant" Unary User Once at "lease/grant",
        LeaseRevoke = "LeaseRevoke" Unary User Once at "lease/revoke" | "kv/lease/revoke",
        LeaseKeepAlive = "LeaseKeepAlive" Bidi EachRequest Again at "lease/keepalive",
        LeaseTimeToLive = "LeaseTimeToLive" Unary User Again at "lease/timetolive" | "kv/lease/timetolive",
        LeaseLeases = "LeaseLeases" Unary User Again at "lease/leases" | "kv/lease/leases",
    }
    "etcdserverpb.Cluster" {
        MemberAdd = "MemberAdd" Unary RootNow Once at "cluster/member/add",
        MemberRemove = "MemberRemove" Unary RootNow Once at "cluster/member/remove",
        MemberUpdate = "MemberUpdate" Unary RootNow Once at "cluster/member/update",
        MemberList = "MemberList" Unary User Again at "cluster/member/list",
        MemberPromote = "MemberPromote" Unary RootNow Once at "cluster/member/promote",
    }
    "etcdserverpb.Maintenance" {
        Alarm = "Alarm" Unary User Once at "maintenance/alarm",
        Status = "Status" Unary User Again at "maintenance/status",
        Defragment = "Defragment" Unary Root Again at "maintenance/defragment",
        Hash = "Hash" Unary Root Again at "maintenance/hash",
        HashKv = "HashKV" Unary Root Again at "maintenance/hashkv",
        Snapshot = "Snapshot" ServerStream Root Again at "maintenance/snapshot",
        MoveLeader = "MoveLeader" Unary RootNow Once at "maintenance/transfer-leadership",
        Downgrade = "Downgrade" Unary RootNow Again at "maintenance/downgrade",
    }
    "grpc.health.v1.Health" {
        HealthCheck = "Check" Unary Nothing Again,
        HealthList = "List" Unary Nothing Again,
        HealthWatch = "Watch" ServerStream Nothing Again,
    }
    "etcdserverpb.Auth" {
        AuthEnable = "AuthEnable" Unary Root Once at "auth/enable",
        AuthDisable = "AuthDisable" Unary Root Once at "auth/disable",
        AuthStatus = "AuthStatus" Unary GoodToken Again at "auth/status",
        Authenticate = "Authenticate" Unary Nothing Again at "auth/authenticate",
        UserAdd = "UserAdd" Unary Root Once at "auth/user/add",
        UserGet = "UserGet" Unary User Again at "auth/user/get",
        UserList = "UserList" Unary Root Again at "auth/user/list",
        UserDelete = "UserDelete" Unary Root Once at "auth/user/delete",
        UserChangePassword = "UserChangePassword" Unary Root Once at "auth/user/changepw",
        UserGrantRole = "UserGrantRole" Unary Root Once at "auth/user/grant",
        UserRevokeRole = "UserRevokeRole" Unary Root Once at "auth/user/revoke",
        RoleAdd = "RoleAdd" Unary Root Once at "auth/role/add",
        RoleGet = "RoleGet" Unary User Again at "auth/role/get",
        RoleList = "RoleList" Unary Root Again at "auth/role/list",
        RoleDelete = "RoleDelete" Unary Root Once at "auth/role/delete",
        RoleGrantPermission = "RoleGrantPermission" Unary Root Once at "auth/role/grant",
        RoleRevokePermission = "RoleRevokePermission" Unary Root Once at "auth/role/revoke",
    }
    "v3lockpb.Lock" {
        Lock = "Lock" Unary User Again at "lock/lock",
        Unlock = "Unlock" Unary User Again at "lock/unlock",
    }
    "v3electionpb.Election" {
        Campaign = "Campaign" Unary User Again at "election/campaign",
        Proclaim = "Proclaim" Unary User Again at "election/proclaim",
        Leader = "Leader" Unary User Again at "election/leader",
        Observe = "Observe" ServerStream User Again at "election/observe",
        Resign = "Resign" Unary User Again at "election/resign",
    }
}

impl Method {
    #[must_use]
    pub fn entry(self) -> &'static Entry {
        &METHODS[self as usize]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_are_found_at_their_gateway_paths_and_nowhere_else() {
        assert_eq!(at_gateway_path("/v3/kv/range"), Some(Method::Range));
        assert_eq!(at_gateway_path("/v3beta/kv/lease/revoke"), Some(Method::LeaseRevoke));
        for path in ["/v3", "/v3/", "/v3/kv", "/v3/kv/range/", "/v3alpha/kv/range", "/kv/range"] {
            assert_eq!(at_gateway_path(path), None, "{path}");
        }
    }

    #[test]
    fn every_call_is_found_at_its_path() {
        assert_eq!(METHODS.len(), 42 + 3 + 2 + 5, "etcd's calls, health, locks, elections");
        for entry in METHODS {
            let found = at_path(entry.path).map(|method| method.entry().path);
            assert_eq!(found, Some(entry.path));
        }
        assert_eq!(at_path("/etcdserverpb.KV/range"), None);
    }
}
