//! Who a client is, and what it may do with which streams.
//!
//! Users are those that all APIs share. Their roles are the groups of this protocol; who has the role that may do everything is in
//! `$admins`. What may be done with a stream is said in its metadata (`$acl`), or in the stream `$settings` for all that say nothing;
//! without either, anybody who said who he is uses ordinary streams, and administrators alone those that begin with a dollar sign.
//!
//! Invariants: while nobody is asked, one load from memory is all that it costs; a command names the accounts that allowed it, and
//! the log refuses one that older ones did; nobody is turned away for what this node has not caught up with.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};

use ::http::header::AUTHORIZATION;
use ::http::request::Parts;
use quorate_models::accounts::{self, AuthCheck};
use quorate_models::streams::{Command, StreamsResult, stream};
use quorate_models::{AuthRevision, Authorization};
use quorate_net::json;
use quorate_net::listener::ClientNames;
use quorate_net::passwords::basic;
use quorate_store::Tables;

use super::metadata::governed;
use super::refused::{NOT_READY, Refused, TOO_BUSY, UNAUTHENTICATED};
use super::{Call, Shared};

/// The role that may do everything, as the accounts call it, and as this protocol does.
const ROOT: &str = "root";
pub(super) const ADMINS: &str = "$admins";
pub(super) const OPERATORS: &str = "$ops";
const EVERYBODY: &str = "$all";

/// How often accounts that change while they are looked at are looked at again.
const TRIES: usize = 16;
/// What is said of streams is remembered up to so many bytes of text; each stream counts as a tenth of a KiB at least.
const SAID_BYTES_MAX: usize = 2 << 20;
const SAID_BYTES_MIN: usize = 100;

/// What stands between a caller and everything that can be done.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Judged {
    /// Nobody is asked who he is.
    #[default]
    Nobody,
    /// It is the node itself.
    Node,
    ByAccounts,
}

/// A client, by the accounts of one revision.
#[derive(Clone, Debug, Default)]
pub(super) struct Caller {
    revision: AuthRevision,
    /// `None`: nobody is asked, or it did not say.
    pub name: Option<String>,
    pub groups: Vec<String>,
    /// What is kept of the password that it has shown, if it did.
    shown: Option<String>,
    judged: Judged,
}

/// The groups that a user's roles are.
pub(super) fn groups_of(roles: &[String]) -> Vec<String> {
    roles.iter().map(|role| if role == ROOT { ADMINS.to_owned() } else { role.clone() }).collect()
}

/// The roles that groups are, sorted.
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
            shown: None,
            judged: Judged::ByAccounts,
        };
        Some((caller, user.password))
    }

    /// The node itself.
    pub fn node(revision: AuthRevision) -> Self {
        Self { revision, judged: Judged::Node, ..Self::default() }
    }

    pub fn revision(&self) -> AuthRevision {
        self.revision
    }

    pub fn is_in(&self, group: &str) -> bool {
        self.judged != Judged::ByAccounts || self.groups.iter().any(|own| own == group || own == ADMINS)
    }

    /// Whether one of these names of users and groups stands for it.
    fn is_among(&self, names: &[String], takes_anonymous: bool) -> bool {
        let is_known = self.name.is_some() || takes_anonymous;
        names.iter().any(|name| {
            (name == EVERYBODY && is_known) || self.name.as_ref() == Some(name) || self.groups.contains(name)
        })
    }
}

/// What somebody may be allowed to do with a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Right {
    Read,
    Write,
    Delete,
    ReadMetadata,
    WriteMetadata,
}

impl Right {
    const ALL: [(Self, &'static str); 5] = [
        (Self::Read, "$r"),
        (Self::Write, "$w"),
        (Self::Delete, "$d"),
        (Self::ReadMetadata, "$mr"),
        (Self::WriteMetadata, "$mw"),
    ];

    /// The same for the metadata of a stream, which are a stream.
    fn of_metadata(self) -> Self {
        match self {
            Self::Read | Self::ReadMetadata => Self::ReadMetadata,
            Self::Write | Self::Delete | Self::WriteMetadata => Self::WriteMetadata,
        }
    }
}

/// What a request needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Need {
    Stream(Right, String),
    /// To be in this group.
    Group(&'static str),
}

/// Who may do what, as far as it is said.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Acl([Option<Vec<String>>; 5]);

impl Acl {
    /// What is said under each of `names`. What is there and can't be understood lets nobody in but administrators.
    fn read<const N: usize>(data: &[u8], names: [&str; N]) -> [Self; N] {
        let fields = json::fields(data);
        names.map(|name| match &fields {
            Some(fields) => fields.get(name).map(|said| Self::of_field(said.get())).unwrap_or_default(),
            None if data.windows(name.len()).any(|part| part == name.as_bytes()) => Self::closed(),
            None => Self::default(),
        })
    }

    fn closed() -> Self {
        Self(Right::ALL.map(|_| Some(Vec::new())))
    }

    fn of_field(said: &str) -> Self {
        if said == "null" {
            return Self::default();
        }
        let Some(rights) = json::fields(said.as_bytes()) else { return Self::closed() };
        Self(Right::ALL.map(|(_, key)| {
            let names = rights.get(key)?.get();
            let one = serde_json::from_str(names).map(|name| Some(vec![name]));
            one.or_else(|_| serde_json::from_str(names)).unwrap_or(Some(Vec::new()))
        }))
    }

    fn of(&self, right: Right) -> Option<&[String]> {
        self.0[right as usize].as_deref()
    }
}

/// Whether the metadata of a stream say who may do what, or seem to.
pub(super) fn has_acl(data: &[u8]) -> bool {
    Acl::read(data, ["$acl"]) != [Acl::default()]
}

/// What the last event of a stream says of rights.
#[derive(Clone, Debug, Default)]
struct Said {
    own: Acl,
    of_users: Acl,
    of_system: Acl,
}

impl Said {
    fn read(data: &[u8]) -> Self {
        let [own, of_users, of_system] = Acl::read(data, ["$acl", "$userStreamAcl", "$systemStreamAcl"]);
        Self { own, of_users, of_system }
    }
}

/// What is said of streams, by their names, each with the number of events that it was read at.
#[derive(Default)]
pub(super) struct KnownAcls(Mutex<Known>);

#[derive(Default)]
struct Known {
    by_name: HashMap<String, (u64, Arc<Said>)>,
    bytes: usize,
}

/// What a client says of itself.
pub(super) enum Claim {
    Nothing,
    Password(String, Vec<u8>),
    /// The names in its certificate, which was checked when it connected.
    Certificate(ClientNames),
    /// What it says makes no sense.
    Unreadable,
}

impl Claim {
    pub fn of(head: &Parts) -> Self {
        if head.headers.contains_key(AUTHORIZATION) {
            return basic(&head.headers)
                .map_or(Self::Unreadable, |(name, password)| Self::Password(name, password));
        }
        head.extensions.get::<ClientNames>().cloned().map_or(Self::Nothing, Self::Certificate)
    }
}

impl Shared {
    /// Who made a request.
    pub(super) async fn caller(&self, claim: &Claim) -> Result<Caller, Refused> {
        for _ in 0..TRIES {
            let feed = self.handle.feed();
            let AuthCheck { revision, enabled } = feed.auth_check();
            if !enabled {
                if self.config.asks {
                    return Err(NOT_READY.into());
                }
                return Ok(Caller { revision, ..Caller::default() });
            }
            let refusal = match self.identify(claim, revision).await {
                Ok(caller) => return Ok(caller),
                Err(refusal) => refusal,
            };
            // Others may know of a user that this node has not heard of yet.
            if self.handle.read_index().await.is_err() || feed.auth_check().revision == revision {
                return Err(refusal);
            }
        }
        Err(TOO_BUSY.into())
    }

    async fn identify(&self, claim: &Claim, at: AuthRevision) -> Result<Caller, Refused> {
        let find = |name: &str| Caller::user(&self.handle.store().read(), name);
        let nobody = Caller { revision: at, judged: Judged::ByAccounts, ..Caller::default() };
        match claim {
            Claim::Nothing => Ok(nobody),
            Claim::Unreadable => Err(UNAUTHENTICATED.into()),
            // Who shows one says who he is, as by a password.
            Claim::Certificate(names) => {
                Ok(names.0.iter().find_map(|name| find(name)).ok_or(UNAUTHENTICATED)?.0)
            }
            Claim::Password(name, password) => {
                let Some((caller, Some(hash))) = find(name) else {
                    self.passwords.check_in_vain(name).await.map_err(|_| TOO_BUSY)?;
                    return Err(UNAUTHENTICATED.into());
                };
                match self.passwords.check(caller.revision, name, password, &hash).await {
                    Ok(true) => Ok(Caller { shown: Some(hash), ..caller }),
                    Ok(false) => Err(UNAUTHENTICATED.into()),
                    Err(_) => Err(TOO_BUSY.into()),
                }
            }
        }
    }

    /// The same client by the accounts of now.
    pub(super) fn renewed(&self, caller: &Caller) -> Result<Caller, Refused> {
        let AuthCheck { revision, enabled: is_asked } = self.handle.feed().auth_check();
        match (&caller.name, caller.judged) {
            (_, Judged::Node) => Ok(Caller::node(revision)),
            (Some(name), _) if is_asked => {
                let known = Caller::user(&self.handle.store().read(), name);
                // A password that was good may have been changed because somebody else had it.
                let known = known.filter(|(_, hash)| caller.shown.is_none() || caller.shown == *hash);
                let (known, _) = known.ok_or_else(Refused::access_denied)?;
                Ok(Caller { shown: caller.shown.clone(), ..known })
            }
            _ => {
                // Who he said he is counts again once clients are asked again.
                let judged = if is_asked { Judged::ByAccounts } else { Judged::Nobody };
                let (name, shown) = (caller.name.clone(), caller.shown.clone());
                Ok(Caller { revision, judged, name, shown, ..Caller::default() })
            }
        }
    }

    /// What the last event of a stream says of rights.
    async fn said(&self, name: &str) -> Result<Arc<Said>, Refused> {
        let Some(row) = stream(&self.handle.store().read(), name.as_bytes()).filter(|row| row.count > 0)
        else {
            return Ok(Arc::default());
        };
        let known = || self.acls.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, said)) = known().by_name.get(name).filter(|(count, _)| *count == row.count) {
            return Ok(Arc::clone(said));
        }
        let data = self.last_content(&row).await?.map(|content| content.data).unwrap_or_default();
        let (said, bytes) = (Arc::new(Said::read(&data)), data.len().max(SAID_BYTES_MIN));
        let mut known = known();
        if known.bytes + bytes > SAID_BYTES_MAX {
            *known = Known::default();
        }
        known.bytes += bytes;
        known.by_name.insert(name.to_owned(), (row.count, Arc::clone(&said)));
        Ok(said)
    }

    async fn may(&self, caller: &Caller, right: Right, name: &str) -> Result<bool, Refused> {
        let (right, name) = match governed(name) {
            Some(about) => (right.of_metadata(), about),
            None => (right, name),
        };
        let takes_anonymous = self.config.anonymous_streams;
        let own = self.said(&format!("$${name}")).await?;
        if let Some(names) = own.own.of(right) {
            return Ok(caller.is_among(names, takes_anonymous));
        }
        let settings = self.said("$settings").await?;
        let is_system = name.starts_with('$');
        let said = if is_system { &settings.of_system } else { &settings.of_users };
        Ok(match said.of(right) {
            Some(names) => caller.is_among(names, takes_anonymous),
            None => !is_system && (caller.name.is_some() || takes_anonymous),
        })
    }

    async fn judge(&self, caller: &Caller, needs: &[Need]) -> Result<bool, Refused> {
        if caller.is_in(ADMINS) {
            return Ok(true);
        }
        for need in needs {
            let is_met = match need {
                Need::Stream(right, name) => self.may(caller, *right, name).await?,
                Need::Group(group) => caller.is_in(group),
            };
            if !is_met {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

impl Call {
    /// It does not say who it is, where all have to: whatever it asks is refused, and is not worth decoding.
    pub(super) fn may_do_nothing(&self) -> bool {
        self.caller.judged == Judged::ByAccounts
            && self.caller.name.is_none()
            && !self.config.anonymous_streams
    }

    /// Whether the caller may do all this.
    pub(super) async fn allow(&self, needs: &[Need]) -> Result<(), Refused> {
        // This node may have heard of newer accounts since it was told who calls, as it caught up for a read.
        let is_outdated = self.handle.feed().auth_check().revision != self.caller.revision;
        let renewed = is_outdated.then(|| self.renewed(&self.caller)).transpose()?;
        if self.judge(renewed.as_ref().unwrap_or(&self.caller), needs).await? {
            return Ok(());
        }
        // More may have been allowed by now than this node knows.
        self.fresh().await?;
        let caller = self.renewed(&self.caller)?;
        if self.judge(&caller, needs).await? { Ok(()) } else { Err(Refused::access_denied()) }
    }

    pub(super) async fn may_read(&self, name: &str) -> Result<bool, Refused> {
        self.has_right(Right::Read, name).await
    }

    pub(super) async fn has_right(&self, right: Right, name: &str) -> Result<bool, Refused> {
        self.judge(&self.caller, &[Need::Stream(right, name.to_owned())]).await
    }

    /// What the node does for a user who is not there, with his rights of now.
    pub(super) fn of_user(&self, name: &str) -> Result<Self, Refused> {
        let caller = self.renewed(&Caller { name: Some(name.to_owned()), ..Caller::default() })?;
        Ok(Self { shared: Arc::clone(&self.shared), caller: Arc::new(caller) })
    }

    /// The same for a call that goes on for long, as it goes on: rights may have changed since it began.
    pub(super) async fn still(mut self, needs: &[Need]) -> Result<Self, Refused> {
        if self.handle.feed().auth_check().revision != self.caller.revision {
            self.caller = Arc::new(self.renewed(&self.caller)?);
        }
        if self.judge(&self.caller, needs).await? { Ok(self) } else { Err(Refused::access_denied()) }
    }

    /// Has the log take a command that needs these rights.
    pub(super) async fn propose(&self, needs: &[Need], command: &Command) -> Result<StreamsResult, Refused> {
        self.allow(needs).await?;
        let mut caller = Arc::clone(&self.caller);
        for _ in 0..TRIES {
            let authority = Authorization { revision: caller.revision, user: caller.name.clone() };
            match self.send(&authority, command).await? {
                StreamsResult::StaleAuth { .. } => {}
                reply => return Ok(reply),
            }
            caller = Arc::new(self.renewed(&caller)?);
            if !self.judge(&caller, needs).await? {
                return Err(Refused::access_denied());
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
        Caller { name: name.map(str::to_owned), groups, judged: Judged::ByAccounts, ..Caller::default() }
    }

    #[test]
    fn a_list_names_users_groups_or_everybody() {
        let said = Said::read(br#"{"$acl": {"$r": "$all", "$w": ["ann", "writers"], "$d": []}}"#);
        let allows = |right, caller: &Caller| said.own.of(right).map(|names| caller.is_among(names, false));
        let (ann, bob) = (caller(Some("ann"), &[]), caller(Some("bob"), &["writers"]));
        let (carl, nobody) = (caller(Some("carl"), &["readers"]), caller(None, &[]));
        for (right, caller, expected) in [
            (Right::Read, &carl, Some(true)),
            (Right::Read, &nobody, Some(false)),
            (Right::Write, &ann, Some(true)),
            (Right::Write, &bob, Some(true)),
            (Right::Write, &carl, Some(false)),
            (Right::Delete, &ann, Some(false)),
            (Right::ReadMetadata, &ann, None),
        ] {
            assert_eq!(allows(right, caller), expected, "{right:?} {caller:?}");
        }
        assert!(said.own.of(Right::Read).is_some_and(|names| nobody.is_among(names, true)));
    }

    #[test]
    fn a_list_that_is_not_understood_lets_nobody_in() {
        let readers = |data: &str| Said::read(data.as_bytes()).own.of(Right::Read).map(<[String]>::to_vec);
        assert_eq!(readers(r#"{"odd": 1e999, "$acl": {"$r": "ann"}}"#), Some(vec!["ann".to_owned()]));
        for closed in [r#"{"$acl": {"$r": 5}}"#, r#"{"$acl": "ann"}"#, r#"{"$acl": {"$r": "ann"},"#] {
            assert_eq!(readers(closed), Some(Vec::new()), "{closed}");
        }
        for silent in ["", "no JSON", r#"{"$acl": null}"#, r#"{"$acl": {"$r": null}}"#] {
            assert_eq!(readers(silent), None, "{silent}");
        }
    }

    #[test]
    fn administrators_are_who_may_do_everything_in_all_apis() {
        let roles = ["root", "writers"].map(str::to_owned);
        assert_eq!(groups_of(&roles), ["$admins", "writers"]);
        assert_eq!(roles_of(&groups_of(&roles)), roles);
        assert!(
            caller(Some("a"), &["$admins"]).is_in(OPERATORS) && !caller(Some("a"), &["x"]).is_in(OPERATORS)
        );
        assert!(Caller::default().is_in(ADMINS), "nobody is asked");
    }
}
