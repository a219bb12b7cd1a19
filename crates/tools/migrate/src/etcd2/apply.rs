//! Applies etcd 2 and 3 log entries to the tree. Cluster management entries are included, because they
//! consume indexes too.

use prost::Message;
use serde::Deserialize;

use super::CLUSTER;
use super::records::{ConfChange, InternalRequest, Request};
use super::wal::WalEntry;
use crate::error::Corruption;
use crate::replay::{NameStyle, Preconditions, V2Store, WriteArgs, normalize_path};

const ENTRY_NORMAL: i32 = 0;
const ENTRY_CONF_CHANGE: i32 = 1;

const METHODS: [&[u8]; 7] = [b"GET", b"QGET", b"HEAD", b"POST", b"PUT", b"DELETE", b"SYNC"];
/// The first version that pads the names of in-order keys.
const PADDED_NAMES_SINCE: (u64, u64) = (2, 2);

/// The context of a membership change, which describes the added or updated member.
#[derive(Deserialize, Default)]
struct ConfChangeContext {
    #[serde(rename = "peerURLs", default)]
    peer_urls: Vec<String>,
    #[serde(rename = "isPromote", default)]
    is_promote: bool,
    #[serde(rename = "isLearner", default)]
    is_learner: bool,
}

/// Applies log entries to a v2 store.
pub(crate) struct V2Applier {
    pub store: V2Store,
    /// The first cluster version set later in the log. It is used while the store has no version yet.
    upcoming_version: Option<(u64, u64)>,
    v3_write_count: u64,
}

fn parse_version(text: &[u8]) -> Option<(u64, u64)> {
    let mut parts = std::str::from_utf8(text).ok()?.split('.');
    Some((parts.next()?.parse().ok()?, parts.next()?.parse().ok()?))
}

fn version_key() -> Vec<u8> {
    [CLUSTER, b"/version"].concat()
}

/// The request in a command entry.
enum LoggedRequest {
    V2(Request),
    Internal(InternalRequest),
}

/// Decodes a command. A v2 API request is stored either directly or wrapped in a 3.x internal request.
fn decode_request(data: &[u8]) -> Result<LoggedRequest, Corruption> {
    if let Ok(request) = Request::decode(data)
        && METHODS.contains(&&request.method[..])
    {
        return Ok(LoggedRequest::V2(request));
    }
    let mut request =
        InternalRequest::decode(data).map_err(|error| Corruption::malformed("a request", error))?;
    Ok(request.v2.take().map_or(LoggedRequest::Internal(request), LoggedRequest::V2))
}

impl V2Applier {
    pub fn new(store: V2Store) -> Self {
        Self { store, upcoming_version: None, v3_write_count: 0 }
    }

    /// Finds the first cluster version that the entries set.
    pub fn find_upcoming_version<'a>(&mut self, entries: impl Iterator<Item = &'a WalEntry>) {
        self.upcoming_version = entries.filter(|entry| entry.kind == ENTRY_NORMAL).find_map(|entry| {
            match decode_request(&entry.data).ok()? {
                LoggedRequest::V2(request) if normalize_path(&request.path) == version_key() => {
                    parse_version(&request.value)
                }
                LoggedRequest::V2(_) => None,
                LoggedRequest::Internal(request) => {
                    parse_version(request.cluster_version?.version.as_bytes())
                }
            }
        });
    }

    pub fn notes(&self) -> Option<String> {
        (self.v3_write_count > 0).then(|| {
            "the log contains v3 API writes; those keys are not part of the tree and are not imported: \
             copy them from a running etcd, for example with 'etcdctl make-mirror'"
                .to_owned()
        })
    }

    pub fn apply(&mut self, entry: &WalEntry) -> Result<(), Corruption> {
        match entry.kind {
            ENTRY_NORMAL if entry.data.is_empty() => Ok(()),
            ENTRY_NORMAL => match decode_request(&entry.data)? {
                LoggedRequest::V2(request) => self.apply_v2_request(request),
                LoggedRequest::Internal(request) => {
                    self.apply_internal_request(&request);
                    Ok(())
                }
            },
            ENTRY_CONF_CHANGE => self.apply_conf_change(&entry.data),
            other => Err(Corruption::malformed("an entry", format!("unknown type {other}"))),
        }
    }

    fn name_style(&self) -> NameStyle {
        let version = self.store.value(&version_key()).and_then(parse_version).or(self.upcoming_version);
        if version.is_none_or(|version| version >= PADDED_NAMES_SINCE) {
            NameStyle::Padded
        } else {
            NameStyle::Plain
        }
    }

    fn apply_v2_request(&mut self, request: Request) -> Result<(), Corruption> {
        let path = normalize_path(&request.path);
        let to_timestamp = |nanos: i64| u64::try_from(nanos).unwrap_or(0);
        let conditions =
            Preconditions { value: request.previous_value.clone(), index: request.previous_index };
        let has_conditions = request.previous_index > 0 || !request.previous_value.is_empty();
        let write = WriteArgs {
            value: request.value,
            dir: request.dir,
            expires: (request.expiration != 0).then(|| to_timestamp(request.expiration)),
            refresh: request.refresh.unwrap_or(false),
        };
        let style = self.name_style();
        let store = &mut self.store;
        match &request.method[..] {
            b"POST" => store.create_in_order(&path, style, write),
            b"PUT" => match request.previous_exist {
                Some(true) if !has_conditions => store.update(&path, write),
                Some(false) => store.create(path, write),
                Some(true) => store.compare_and_swap(&path, &conditions, write),
                None if has_conditions => store.compare_and_swap(&path, &conditions, write),
                None if attributes_owner(&path).is_some_and(|member| !store.contains(&member)) => false,
                None => store.set(path, write),
            },
            b"DELETE" if has_conditions => store.compare_and_delete(&path, &conditions),
            b"DELETE" => store.delete(&path, request.dir || request.recursive, request.recursive),
            b"SYNC" => {
                store.expire(to_timestamp(request.time));
                true
            }
            // Reads change nothing.
            _ => true,
        };
        Ok(())
    }

    fn apply_internal_request(&mut self, request: &InternalRequest) {
        self.v3_write_count += u64::from(request.put.is_some() || request.txn.is_some());
        if let Some(set) = &request.cluster_version {
            let value = set.version.clone().into_bytes();
            self.store.set(version_key(), WriteArgs { value, ..WriteArgs::default() });
        }
        if let Some(set) = &request.member_attributes {
            let member = member_path(set.member);
            if self.store.contains(&member) {
                self.store.set([&member[..], b"/attributes"].concat(), WriteArgs::default());
            }
        }
    }

    fn apply_conf_change(&mut self, data: &[u8]) -> Result<(), Corruption> {
        let malformed = |error: &dyn std::fmt::Display| Corruption::malformed("a membership change", error);
        let change = ConfChange::decode(data).map_err(|error| malformed(&error))?;
        let context: ConfChangeContext = match change.context.as_deref() {
            None | Some([]) => ConfChangeContext::default(),
            Some(context) => serde_json::from_slice(context).map_err(|error| malformed(&error))?,
        };
        let member = member_path(change.node);
        let removed = removed_path(change.node);
        let is_member = self.store.contains(&member);
        let attributes = [&member[..], b"/raftAttributes"].concat();
        let value = serde_json::json!({ "peerURLs": context.peer_urls, "isLearner": context.is_learner });
        let write = WriteArgs { value: value.to_string().into_bytes(), ..WriteArgs::default() };
        let was_removed = self.store.contains(&removed);
        let is_taken = || self.urls_are_taken(change.node, &context.peer_urls);
        match change.kind {
            0 | 3 if was_removed => {}
            0 | 3 if context.is_promote => {
                if is_member {
                    let current = self.store.value(&attributes).unwrap_or_default().to_vec();
                    self.store.update(&attributes, WriteArgs { value: current, ..WriteArgs::default() });
                }
            }
            0 | 3 if !is_member && !is_taken() => {
                self.store.create(attributes, write);
            }
            1 if is_member && !was_removed => {
                self.store.delete(&member, true, true);
                self.store.create(removed, WriteArgs::default());
            }
            2 if is_member && !was_removed && !is_taken() => {
                self.store.update(&attributes, write);
            }
            0..=3 => {}
            other => return Err(malformed(&format!("unknown type {other}"))),
        }
        Ok(())
    }

    /// Returns whether another member has one of these peer URLs, in which case etcd rejected the change.
    fn urls_are_taken(&self, node: u64, urls: &[String]) -> bool {
        let own_path = member_path(node);
        let members = [CLUSTER, b"/members"].concat();
        let mut others = self
            .store
            .descendants(&members)
            .filter(|path| path.ends_with(b"/raftAttributes") && !path.starts_with(&own_path));
        others.any(|path| {
            let context = self
                .store
                .value(path)
                .and_then(|value| serde_json::from_slice::<ConfChangeContext>(value).ok());
            context.is_some_and(|context| context.peer_urls.iter().any(|url| urls.contains(url)))
        })
    }
}

fn member_path(node: u64) -> Vec<u8> {
    [CLUSTER, format!("/members/{node:x}").as_bytes()].concat()
}

fn removed_path(node: u64) -> Vec<u8> {
    [CLUSTER, format!("/removed_members/{node:x}").as_bytes()].concat()
}

/// Returns the path of the member whose attributes are stored at `path`.
fn attributes_owner(path: &[u8]) -> Option<Vec<u8>> {
    let member = path.strip_suffix(b"/attributes")?;
    let id = member.strip_prefix(&[CLUSTER, b"/members/"].concat()[..])?;
    (!id.is_empty() && !id.contains(&b'/')).then(|| member.to_vec())
}
