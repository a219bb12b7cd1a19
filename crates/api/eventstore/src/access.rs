//! Authenticates clients and authorizes their access to streams.
//!
//! The users are those shared by all APIs. Their roles are this protocol's groups, and the `root` role is the
//! group `$admins`. A stream's permissions come from its metadata (`$acl`), or by default from the stream
//! `$settings`. Without either, any authenticated user may use ordinary streams, and only administrators may
//! use streams that start with a dollar sign.
//!
//! Invariants:
//!
//! - While authentication is disabled, the check costs a single atomic load.
//! - A command includes the auth revision at which it was authorized, and `apply` rejects it if that is
//!   stale.
//! - A request is never denied merely because this node is lagging.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};

use ::http::header::AUTHORIZATION;
use ::http::request::Parts;
use quorate_models::accounts::{self, AuthCheck};
use quorate_models::streams::{Command, StreamsResult};
use quorate_models::{AuthRevision, Authorization};
use quorate_net::fairness::{self, ClientId};
use quorate_net::json;
use quorate_net::listener::ClientCertNames;
use quorate_net::passwords::basic_auth;
use quorate_store::Tables;

use super::consistency::ReadConsistency;
use super::error::{EventStoreError, NOT_READY, TOO_BUSY, UNAUTHENTICATED};
use super::metadata::metadata_target;
use super::{CallContext, EventStoreState};

/// The name of the administrator role in the shared accounts. `ADMINS` is its name in this protocol.
const ROOT: &str = "root";
pub(super) const ADMINS: &str = "$admins";
pub(super) const OPERATORS: &str = "$ops";
const ALL_USERS: &str = "$all";

/// The maximum number of attempts when users or roles change during a check.
const ATTEMPTS_MAX: usize = 16;
/// The ACL cache's size limit in bytes of metadata, and the minimum size that one stream counts for.
const ACL_CACHE_BYTES_MAX: usize = 2 << 20;
const ACL_ENTRY_BYTES_MIN: usize = 100;

/// How a caller's requests are authorized.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum AuthMode {
    /// Authentication is disabled, so everything is allowed.
    #[default]
    Disabled,
    /// The caller is the node itself, so everything is allowed.
    Node,
    Enforced,
}

/// A client's identity and groups at one auth revision.
#[derive(Clone, Debug, Default)]
pub(super) struct Caller {
    revision: AuthRevision,
    /// `None` if authentication is disabled or the client is anonymous.
    pub name: Option<String>,
    pub groups: Vec<String>,
    /// The hash that the client's password matched, if it presented one.
    password_hash: Option<String>,
    auth_mode: AuthMode,
}

/// Converts a user's roles to group names.
pub(super) fn groups_of(roles: &[String]) -> Vec<String> {
    roles.iter().map(|role| if role == ROOT { ADMINS.to_owned() } else { role.clone() }).collect()
}

/// Converts group names to roles, sorted.
pub(super) fn roles_of(groups: &[String]) -> Vec<String> {
    let mut roles: Vec<String> =
        groups.iter().map(|group| if group == ADMINS { ROOT.to_owned() } else { group.clone() }).collect();
    roles.sort();
    roles.dedup();
    roles
}

impl Caller {
    fn user(tables: &Tables, name: &str) -> Option<(Self, Option<String>)> {
        let user = accounts::user(tables, name).filter(|user| !user.is_disabled)?;
        let caller = Self {
            revision: accounts::users_state(tables).revision,
            groups: groups_of(&user.roles),
            name: Some(user.name),
            password_hash: None,
            auth_mode: AuthMode::Enforced,
        };
        Some((caller, user.password))
    }

    /// Returns the caller that represents the node itself.
    pub fn node(revision: AuthRevision) -> Self {
        Self { revision, auth_mode: AuthMode::Node, ..Self::default() }
    }

    pub fn is_node(&self) -> bool {
        self.auth_mode == AuthMode::Node
    }

    pub fn revision(&self) -> AuthRevision {
        self.revision
    }

    /// Returns whether the caller has not authenticated although authentication is enabled.
    pub fn is_anonymous(&self) -> bool {
        self.auth_mode == AuthMode::Enforced && self.name.is_none()
    }

    pub fn is_in(&self, group: &str) -> bool {
        self.auth_mode != AuthMode::Enforced
            || self.groups.iter().any(|member_of| member_of == group || member_of == ADMINS)
    }

    /// Returns whether any of these user or group names matches the caller.
    fn is_among(&self, names: &[String], allows_anonymous: bool) -> bool {
        let is_known = self.name.is_some() || allows_anonymous;
        names.iter().any(|name| {
            (name == ALL_USERS && is_known) || self.name.as_ref() == Some(name) || self.groups.contains(name)
        })
    }
}

/// A permission on a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StreamPermission {
    Read,
    Write,
    Delete,
    ReadMetadata,
    WriteMetadata,
}

impl StreamPermission {
    const ALL: [(Self, &'static str); 5] = [
        (Self::Read, "$r"),
        (Self::Write, "$w"),
        (Self::Delete, "$d"),
        (Self::ReadMetadata, "$mr"),
        (Self::WriteMetadata, "$mw"),
    ];

    /// Returns the corresponding permission for access to a stream's metadata stream.
    fn for_metadata(self) -> Self {
        match self {
            Self::Read | Self::ReadMetadata => Self::ReadMetadata,
            Self::Write | Self::Delete | Self::WriteMetadata => Self::WriteMetadata,
        }
    }
}

/// A permission or group membership that a request requires.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Requirement {
    Stream(StreamPermission, String),
    /// Membership in this group.
    Group(&'static str),
}

/// The users and groups that have each permission. `None` means unspecified.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Acl([Option<Vec<String>>; 5]);

impl Acl {
    /// Parses the ACL under each of the keys in `names`. An ACL that is present but malformed admits only
    /// administrators.
    fn read<const N: usize>(data: &[u8], names: [&str; N]) -> [Self; N] {
        let fields = json::selected_fields(data, &names);
        names.map(|name| match &fields {
            Some(fields) => fields.get(name).map(|json| Self::from_field(json.get())).unwrap_or_default(),
            None if data.windows(name.len()).any(|part| part == name.as_bytes()) => Self::deny_all(),
            None => Self::default(),
        })
    }

    fn deny_all() -> Self {
        Self(StreamPermission::ALL.map(|_| Some(Vec::new())))
    }

    fn from_field(json: &str) -> Self {
        if json == "null" {
            return Self::default();
        }
        let keys = StreamPermission::ALL.map(|(_, key)| key);
        let Some(permissions) = json::selected_fields(json.as_bytes(), &keys) else {
            return Self::deny_all();
        };
        Self(StreamPermission::ALL.map(|(_, key)| {
            let names = permissions.get(key)?.get();
            let single = serde_json::from_str(names).map(|name| Some(vec![name]));
            single.or_else(|_| serde_json::from_str(names)).unwrap_or(Some(Vec::new()))
        }))
    }

    fn principals(&self, permission: StreamPermission) -> Option<&[String]> {
        self.0[permission as usize].as_deref()
    }
}

/// Returns whether stream metadata contains an ACL, including a malformed one.
pub(super) fn has_acl(data: &[u8]) -> bool {
    Acl::read(data, ["$acl"]) != [Acl::default()]
}

/// The ACLs in the last event of a metadata or settings stream.
#[derive(Clone, Debug, Default)]
struct StreamAcls {
    stream_acl: Acl,
    user_streams: Acl,
    system_streams: Acl,
}

impl StreamAcls {
    fn read(data: &[u8]) -> Self {
        let [stream_acl, user_streams, system_streams] =
            Acl::read(data, ["$acl", "$userStreamAcl", "$systemStreamAcl"]);
        Self { stream_acl, user_streams, system_streams }
    }
}

/// A cache of ACLs by stream name. Each entry records the stream's event count when it was read.
#[derive(Default)]
pub(super) struct AclCache(Mutex<AclCacheState>);

#[derive(Default)]
struct AclCacheState {
    by_name: HashMap<String, (u64, Arc<StreamAcls>)>,
    bytes: usize,
}

/// The credentials that a client presents.
pub(super) enum Credentials {
    Anonymous,
    Password(String, Vec<u8>),
    /// The names in the client's certificate, which was verified when it connected.
    Certificate(ClientCertNames),
    /// The credentials are malformed.
    Malformed,
}

impl Credentials {
    pub fn from_request(head: &Parts) -> Self {
        if head.headers.contains_key(AUTHORIZATION) {
            return basic_auth(&head.headers)
                .map_or(Self::Malformed, |(name, password)| Self::Password(name, password));
        }
        head.extensions.get::<ClientCertNames>().cloned().map_or(Self::Anonymous, Self::Certificate)
    }
}

impl EventStoreState {
    /// Authenticates the sender of a request.
    pub(super) async fn authenticate(&self, credentials: &Credentials) -> Result<Caller, EventStoreError> {
        for _ in 0..ATTEMPTS_MAX {
            let feed = self.handle.feed();
            let AuthCheck { revision, enabled } = feed.auth_check();
            if !enabled {
                if self.config.requires_auth {
                    return Err(NOT_READY.into());
                }
                return Ok(Caller { revision, ..Caller::default() });
            }
            let error = match self.identify(credentials, revision).await {
                Ok(caller) => {
                    if let Some(name) = &caller.name {
                        fairness::identify(ClientId::user(name));
                    }
                    return Ok(caller);
                }
                Err(error) => error,
            };
            // This node may not have applied the user's creation yet, so catch up and retry.
            if self.handle.read_index().await.is_err() || feed.auth_check().revision == revision {
                self.log_failed_login(credentials, &error);
                return Err(error);
            }
        }
        Err(TOO_BUSY.into())
    }

    fn log_failed_login(&self, credentials: &Credentials, error: &EventStoreError) {
        const NAME_CHARS_MAX: usize = 100;
        if self.config.clients.logs_failed_logins
            && error.status.code == UNAUTHENTICATED.code
            && let Some(suppressed) = self.log_limiter.permit("failed login")
        {
            let name = match credentials {
                Credentials::Password(name, _) => name.as_str(),
                Credentials::Certificate(names) => names.0.first().map_or("", String::as_str),
                Credentials::Anonymous | Credentials::Malformed => "",
            };
            let user: String = name.chars().take(NAME_CHARS_MAX).collect();
            tracing::warn!(user, suppressed, "authentication failed");
        }
    }

    async fn identify(
        &self,
        credentials: &Credentials,
        auth_revision: AuthRevision,
    ) -> Result<Caller, EventStoreError> {
        let find = |name: &str| Caller::user(&self.handle.store().read(), name);
        let anonymous =
            Caller { revision: auth_revision, auth_mode: AuthMode::Enforced, ..Caller::default() };
        match credentials {
            Credentials::Anonymous => Ok(anonymous),
            Credentials::Malformed => Err(UNAUTHENTICATED.into()),
            // A certificate identifies the user just as a password does.
            Credentials::Certificate(names) => {
                Ok(names.0.iter().find_map(|name| find(name)).ok_or(UNAUTHENTICATED)?.0)
            }
            Credentials::Password(name, password) => {
                let Some((caller, Some(hash))) = find(name) else {
                    self.passwords.verify_dummy(name, password).await.map_err(|_| TOO_BUSY)?;
                    return Err(UNAUTHENTICATED.into());
                };
                match self.passwords.verify(name, password, &hash).await {
                    Ok(true) => Ok(Caller { password_hash: Some(hash), ..caller }),
                    Ok(false) => Err(UNAUTHENTICATED.into()),
                    Err(_) => Err(TOO_BUSY.into()),
                }
            }
        }
    }

    /// Returns the caller updated to the current auth revision.
    pub(super) fn refresh_caller(&self, caller: &Caller) -> Result<Caller, EventStoreError> {
        let AuthCheck { revision, enabled: is_enabled } = self.handle.feed().auth_check();
        match (&caller.name, caller.auth_mode) {
            (_, AuthMode::Node) => Ok(Caller::node(revision)),
            (Some(name), _) if is_enabled => {
                let current = Caller::user(&self.handle.store().read(), name);
                // The password may have been changed because it was compromised, so it must still match.
                let current = current
                    .filter(|(_, hash)| caller.password_hash.is_none() || caller.password_hash == *hash);
                let (current, _) = current.ok_or_else(EventStoreError::access_denied)?;
                Ok(Caller { password_hash: caller.password_hash.clone(), ..current })
            }
            _ => {
                // Keep the identity, which applies again if authentication is reenabled.
                let auth_mode = if is_enabled { AuthMode::Enforced } else { AuthMode::Disabled };
                let (name, password_hash) = (caller.name.clone(), caller.password_hash.clone());
                Ok(Caller { revision, auth_mode, name, password_hash, ..Caller::default() })
            }
        }
    }

    /// Returns the ACLs in the last event of a stream.
    async fn stream_acls(&self, name: &str) -> Result<Arc<StreamAcls>, EventStoreError> {
        let Some(row) = self.stream_row(name).await?.filter(|row| row.count > 0) else {
            return Ok(Arc::default());
        };
        let cache = || self.acls.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, acls)) = cache().by_name.get(name).filter(|(count, _)| *count == row.count) {
            return Ok(Arc::clone(acls));
        }
        let data = self.last_content(&row).await?.map(|content| content.data).unwrap_or_default();
        let (acls, bytes) = (Arc::new(StreamAcls::read(&data)), data.len().max(ACL_ENTRY_BYTES_MIN));
        let mut cache = cache();
        if cache.bytes + bytes > ACL_CACHE_BYTES_MAX {
            *cache = AclCacheState::default();
        }
        cache.bytes += bytes;
        cache.by_name.insert(name.to_owned(), (row.count, Arc::clone(&acls)));
        Ok(acls)
    }

    async fn is_permitted(
        &self,
        caller: &Caller,
        permission: StreamPermission,
        name: &str,
    ) -> Result<bool, EventStoreError> {
        let (permission, name) = match metadata_target(name) {
            Some(target) => (permission.for_metadata(), target),
            None => (permission, name),
        };
        let allows_anonymous = self.config.anonymous_streams;
        let acls = self.stream_acls(&format!("$${name}")).await?;
        if let Some(names) = acls.stream_acl.principals(permission) {
            return Ok(caller.is_among(names, allows_anonymous));
        }
        let settings = self.stream_acls("$settings").await?;
        let is_system = name.starts_with('$');
        let default_acl = if is_system { &settings.system_streams } else { &settings.user_streams };
        Ok(match default_acl.principals(permission) {
            Some(names) => caller.is_among(names, allows_anonymous),
            None => !is_system && (caller.name.is_some() || allows_anonymous),
        })
    }

    async fn meets_requirements(
        &self,
        caller: &Caller,
        requirements: &[Requirement],
    ) -> Result<bool, EventStoreError> {
        if caller.is_in(ADMINS) {
            return Ok(true);
        }
        for requirement in requirements {
            let is_met = match requirement {
                Requirement::Stream(permission, name) => self.is_permitted(caller, *permission, name).await?,
                Requirement::Group(group) => caller.is_in(group),
            };
            if !is_met {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

impl CallContext {
    /// Returns whether the caller is anonymous although authentication is required. All its requests are
    /// denied without being decoded.
    pub(super) fn is_denied_everything(&self) -> bool {
        self.caller.is_anonymous() && !self.config.anonymous_streams
    }

    /// Checks that the caller meets all the requirements.
    pub(super) async fn authorize(&self, requirements: &[Requirement]) -> Result<(), EventStoreError> {
        // The auth revision may have advanced since authentication, for example during a read index.
        let is_stale = self.handle.feed().auth_check().revision != self.caller.revision;
        let refreshed = is_stale.then(|| self.refresh_caller(&self.caller)).transpose()?;
        if self.meets_requirements(refreshed.as_ref().unwrap_or(&self.caller), requirements).await? {
            return Ok(());
        }
        // A permission may have been granted that this node has not applied yet.
        Box::pin(self.prepare_read(ReadConsistency::LocalWithoutQuorum)).await?;
        let caller = self.refresh_caller(&self.caller)?;
        if self.meets_requirements(&caller, requirements).await? {
            Ok(())
        } else {
            Err(EventStoreError::access_denied())
        }
    }

    pub(super) async fn may_read(&self, name: &str) -> Result<bool, EventStoreError> {
        self.has_permission(StreamPermission::Read, name).await
    }

    pub(super) async fn has_permission(
        &self,
        permission: StreamPermission,
        name: &str,
    ) -> Result<bool, EventStoreError> {
        self.meets_requirements(&self.caller, &[Requirement::Stream(permission, name.to_owned())]).await
    }

    /// Returns a context in which the node acts on behalf of a user, with that user's current permissions.
    pub(super) fn as_user(&self, name: &str) -> Result<Self, EventStoreError> {
        let caller = self.refresh_caller(&Caller { name: Some(name.to_owned()), ..Caller::default() })?;
        Ok(Self { shared: Arc::clone(&self.shared), caller: Arc::new(caller) })
    }

    /// Rechecks the permissions of a long-running call, since they may have changed after it started.
    pub(super) async fn reauthorize(mut self, requirements: &[Requirement]) -> Result<Self, EventStoreError> {
        if self.handle.feed().auth_check().revision != self.caller.revision {
            self.caller = Arc::new(self.refresh_caller(&self.caller)?);
        }
        if self.meets_requirements(&self.caller, requirements).await? {
            Ok(self)
        } else {
            Err(EventStoreError::access_denied())
        }
    }

    /// Authorizes and proposes a command, retrying if users or roles change in the meantime.
    pub(super) async fn propose(
        &self,
        requirements: &[Requirement],
        command: &Command,
    ) -> Result<StreamsResult, EventStoreError> {
        self.authorize(requirements).await?;
        let mut caller = Arc::clone(&self.caller);
        for _ in 0..ATTEMPTS_MAX {
            let authorization = Authorization { revision: caller.revision, user: caller.name.clone() };
            let record = self.audit_command(command);
            let result = self.propose_authorized(&authorization, command).await;
            super::audit::finish_command(record, &result);
            match result? {
                StreamsResult::StaleAuth { .. } => {}
                result => return Ok(result),
            }
            caller = Arc::new(self.refresh_caller(&caller)?);
            if !self.meets_requirements(&caller, requirements).await? {
                return Err(EventStoreError::access_denied());
            }
        }
        Err(TOO_BUSY.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn caller(name: Option<&str>, groups: &[&str]) -> Caller {
        let groups = groups.iter().map(|&group| group.to_owned()).collect();
        Caller { name: name.map(str::to_owned), groups, auth_mode: AuthMode::Enforced, ..Caller::default() }
    }

    #[test]
    fn acl_matches_users_groups_and_all() {
        let acls = StreamAcls::read(br#"{"$acl": {"$r": "$all", "$w": ["ann", "writers"], "$d": []}}"#);
        let allows = |permission, caller: &Caller| {
            acls.stream_acl.principals(permission).map(|names| caller.is_among(names, false))
        };
        let (ann, bob) = (caller(Some("ann"), &[]), caller(Some("bob"), &["writers"]));
        let (carl, anonymous) = (caller(Some("carl"), &["readers"]), caller(None, &[]));
        for (permission, caller, expected) in [
            (StreamPermission::Read, &carl, Some(true)),
            (StreamPermission::Read, &anonymous, Some(false)),
            (StreamPermission::Write, &ann, Some(true)),
            (StreamPermission::Write, &bob, Some(true)),
            (StreamPermission::Write, &carl, Some(false)),
            (StreamPermission::Delete, &ann, Some(false)),
            (StreamPermission::ReadMetadata, &ann, None),
        ] {
            assert_eq!(allows(permission, caller), expected, "{permission:?} {caller:?}");
        }
        assert!(
            acls.stream_acl
                .principals(StreamPermission::Read)
                .is_some_and(|names| anonymous.is_among(names, true))
        );
    }

    #[test]
    fn malformed_acl_denies_access() {
        let readers = |data: &str| {
            StreamAcls::read(data.as_bytes())
                .stream_acl
                .principals(StreamPermission::Read)
                .map(<[String]>::to_vec)
        };
        assert_eq!(readers(r#"{"odd": 1e999, "$acl": {"$r": "ann"}}"#), Some(vec!["ann".to_owned()]));
        for malformed in [r#"{"$acl": {"$r": 5}}"#, r#"{"$acl": "ann"}"#, r#"{"$acl": {"$r": "ann"},"#] {
            assert_eq!(readers(malformed), Some(Vec::new()), "{malformed}");
        }
        for unspecified in ["", "no JSON", r#"{"$acl": null}"#, r#"{"$acl": {"$r": null}}"#] {
            assert_eq!(readers(unspecified), None, "{unspecified}");
        }
    }

    #[test]
    fn root_role_maps_to_admins_group() {
        let roles = ["root", "writers"].map(str::to_owned);
        assert_eq!(groups_of(&roles), ["$admins", "writers"]);
        assert_eq!(roles_of(&groups_of(&roles)), roles);
        assert!(
            caller(Some("a"), &["$admins"]).is_in(OPERATORS) && !caller(Some("a"), &["x"]).is_in(OPERATORS)
        );
        assert!(Caller::default().is_in(ADMINS), "authentication is disabled");
    }
}
