//! The key endpoints: `/set`, `/get`, `/keys`, and `/remove` with a key.

use std::sync::PoisonError;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::StatusCode;
use quorate_admin::audit::KeysAudit;
use quorate_api_etcd3::{lease, responses};
use quorate_ids::Revision;
use quorate_models::keys::{
    self, Command, DeleteRange, Keys, KeysError, KeysResult, Put, RANGE_SLICE_KEYS, RangeEnd, RangeQuery,
    RangeResume, ScanProgress, range_slice, resolve_revision,
};
use quorate_net::fairness;
use quorate_replica::AppliedResult;
use serde_json::json;

use super::members::http_address;
use super::parameters::Parameters;
use super::{BalsaResponse, BalsaState};

/// The default number of keys in a `/keys` response. The next two constants limit their number and
/// approximate total size.
const KEYS_DEFAULT: u64 = 1000;
const KEYS_MAX: u64 = 10_000;
const KEYS_BYTES_MAX: usize = 4 << 20;
/// The maximum TTL in seconds, which is etcd's limit.
const TTL_SECONDS_MAX: u64 = 9_000_000_000;
/// The number of lease IDs to try if another API has already used one.
const LEASE_ATTEMPTS_MAX: usize = 16;

/// The consistency level of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReadConsistency {
    /// Reads whatever this node has applied.
    Local,
    /// Reads locally on a node that believes it is the leader. On other nodes it is the same as
    /// `Linearizable`.
    Leader,
    /// Includes every write that any node acknowledged before the read.
    Linearizable,
    /// Includes every write that any node acknowledged more than this long ago.
    MaxStaleness(Duration),
}

pub(super) fn unexpected_result(reply: &KeysResult) -> BalsaResponse {
    BalsaResponse::error(
        StatusCode::INTERNAL_SERVER_ERROR,
        format!("the model returned an unexpected result: {reply:?}"),
    )
}

/// Converts a key or value to a string for JSON, replacing invalid UTF-8.
pub(super) fn lossy_string(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

impl BalsaState {
    /// Returns the stored key for a client's key, by prepending the prefix.
    pub(super) fn stored_key(&self, key: &[u8]) -> Bytes {
        [self.config.prefix.as_bytes(), key].concat().into()
    }

    /// Returns the key that a request names. The staging keys of a restore are not accessible.
    fn requested_key<'a>(&self, parameters: &'a Parameters) -> Result<&'a [u8], BalsaResponse> {
        let key = parameters.required("key")?;
        if self.is_hidden(key) {
            let reason = format!(
                "key {:?} begins with the prefix reserved for restores; use another name",
                lossy_string(key)
            );
            return Err(BalsaResponse::bad_request(&reason));
        }
        Ok(key)
    }

    /// Proposes a command and waits until it is applied. A rejection by the model is returned as an error.
    pub(super) async fn propose(
        &self,
        command: &Command,
    ) -> Result<AppliedResult<KeysResult>, BalsaResponse> {
        let encoded = self.encode(command);
        let bytes_max = self.config.request_bytes_max;
        if encoded.len() > bytes_max {
            let bytes = encoded.len();
            return Err(BalsaResponse::too_large(&format!(
                "the encoded request is {bytes} bytes; the limit is {bytes_max}"
            )));
        }
        let record = KeysAudit::begin(&self.handle, "balsa", None, command);
        let result = fairness::propose::<Keys>(&self.handle, encoded).await;
        record.finish(&result);
        let applied = result?;
        match applied.reply {
            KeysResult::Rejected { error, .. } => Err(error.into()),
            KeysResult::StaleAuth { .. } if self.config.serves_authenticated_cluster => {
                let reason = "the users changed while the request ran, and nothing was written; try again";
                Err(BalsaResponse::error(StatusCode::SERVICE_UNAVAILABLE, reason))
            }
            _ => Ok(applied),
        }
    }

    /// On a follower, logs to the console that a write is being forwarded to the leader. Returns an error if
    /// the client disabled forwarding.
    pub(super) fn check_forwarding(&self, parameters: &Parameters) -> Result<(), BalsaResponse> {
        let may_forward = parameters.flag("forward", true)?;
        if self.handle.status().is_leader {
            return Ok(());
        }
        let leader = self.leader_member();
        let address = leader.as_ref().map(http_address);
        if !may_forward {
            self.config.console.log("Not a leader, do nothing");
            return Err(BalsaResponse::not_leader(address.as_deref()));
        }
        match leader.zip(address) {
            Some((leader, address)) => {
                self.config.console.log(&format!("Not a leader, forwarding to {} at {address}", leader.name));
            }
            None => self.config.console.log("Not a leader, waiting for one"),
        }
        Ok(())
    }

    /// Fails if etcd's `NOSPACE` alarm is active, which blocks writes through all APIs.
    pub(super) fn check_space(&self) -> Result<(), BalsaResponse> {
        const NO_SPACE: u8 = 1;
        let alarms = keys::alarms(&self.handle.store().read());
        if alarms.iter().any(|(_, alarm)| *alarm == NO_SPACE) {
            let reason = "the storage quota is exceeded; remove keys, compact, and clear the alarm";
            return Err(BalsaResponse::error(StatusCode::INSUFFICIENT_STORAGE, reason));
        }
        Ok(())
    }

    pub(super) async fn set(&self, parameters: &Parameters) -> Result<BalsaResponse, BalsaResponse> {
        self.config.console.print("Set handler called");
        parameters.allow_only(&["key", "value", "ttl", "forward"])?;
        let key = self.requested_key(parameters)?;
        let value = parameters.get("value").unwrap_or_default();
        let ttl = parameters.number("ttl", 1, TTL_SECONDS_MAX)?;
        self.check_forwarding(parameters)?;
        self.check_space()?;
        let lease = match ttl {
            Some(seconds) => Some(self.grant_lease(seconds).await?),
            None => None,
        };
        let put =
            Put::new(self.stored_key(key), Bytes::copy_from_slice(value), lease.map_or(0, |(id, _)| id));
        let applied = self.propose(&Command::Put(put)).await?;
        let KeysResult::Put(_) = applied.reply else { return Err(unexpected_result(&applied.reply)) };
        let mut response =
            json!({ "key": lossy_string(key), "index": applied.index.0, "term": applied.term.0 });
        if let Some((_, seconds)) = lease {
            response["ttl"] = seconds.into();
        }
        Ok(BalsaResponse::ok(&response))
    }

    /// Grants a lease. Returns its ID and the granted TTL in seconds.
    pub(super) async fn grant_lease(&self, seconds: u64) -> Result<(i64, i64), BalsaResponse> {
        let seconds_min = lease::ttl_seconds_min(self.config.election_timeout);
        let ttl_seconds = i64::try_from(seconds).unwrap_or(i64::MAX).max(seconds_min);
        for _ in 0..LEASE_ATTEMPTS_MAX {
            let grant =
                self.encode(&Command::LeaseGrant { id: lease::next_id(&self.lease_ids), ttl_seconds });
            match fairness::propose::<Keys>(&self.handle, grant).await?.reply {
                KeysResult::LeaseGrant { id, ttl_seconds, .. } => return Ok((id, ttl_seconds)),
                KeysResult::Rejected { error: KeysError::LeaseExists { .. }, .. } => {}
                KeysResult::Rejected { error, .. } => return Err(error.into()),
                other => return Err(unexpected_result(&other)),
            }
        }
        Err(BalsaResponse::error(StatusCode::INTERNAL_SERVER_ERROR, "cannot grant a lease; try again"))
    }

    async fn wait_for_consistency(&self, consistency: ReadConsistency) -> Result<(), BalsaResponse> {
        let local = match consistency {
            ReadConsistency::Local => true,
            ReadConsistency::Leader => self.handle.status().is_leader,
            ReadConsistency::MaxStaleness(age) => {
                self.last_quorum_round().is_some_and(|began| began.elapsed() <= age)
            }
            ReadConsistency::Linearizable => false,
        };
        if !local {
            return self.run_quorum_round().await;
        }
        self.handle.check_serving()?;
        Ok(self.handle.replayed().await?)
    }

    /// Returns the start time of the latest quorum round whose result this node has applied. Every write
    /// acknowledged before that time is visible here.
    fn last_quorum_round(&self) -> Option<Instant> {
        *self.last_quorum_round.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn run_quorum_round(&self) -> Result<(), BalsaResponse> {
        let began = Instant::now();
        self.handle.read_index().await?;
        let mut newest = self.last_quorum_round.lock().unwrap_or_else(PoisonError::into_inner);
        *newest = (*newest).max(Some(began));
        Ok(())
    }

    fn parse_consistency(parameters: &Parameters) -> Result<ReadConsistency, BalsaResponse> {
        let (level, age) = (parameters.text("level")?, parameters.duration("max_stale")?);
        match (level, age) {
            (None | Some("local"), Some(age)) => Ok(ReadConsistency::MaxStaleness(age)),
            (Some(other), Some(_)) => Err(BalsaResponse::bad_request(&format!(
                "max_stale requires level=local; a read at level {other:?} is never stale"
            ))),
            (None | Some("linearizable"), None) => Ok(ReadConsistency::Linearizable),
            (Some("leader"), None) => Ok(ReadConsistency::Leader),
            (Some("local"), None) => Ok(ReadConsistency::Local),
            (Some(other), None) => Err(BalsaResponse::bad_request(&format!(
                "level: {other:?} is not one of local, leader, linearizable"
            ))),
        }
    }

    pub(super) async fn get(&self, parameters: &Parameters) -> Result<BalsaResponse, BalsaResponse> {
        parameters.allow_only(&["key", "level", "max_stale"])?;
        let key = self.requested_key(parameters)?;
        self.wait_for_consistency(Self::parse_consistency(parameters)?).await?;
        let query = RangeQuery::point(self.stored_key(key));
        let _pin = self.handle.store().pin();
        let mut resume = RangeResume::default();
        {
            let tables = self.handle.store().read();
            let revision = resolve_revision(&tables, Revision::ZERO)?;
            range_slice(&tables, &query, revision, &mut resume, RANGE_SLICE_KEYS)?;
        }
        let Some(entry) = resume.take_results().pop() else {
            let reason = format!("key {:?} not found", lossy_string(key));
            return Err(BalsaResponse::error(StatusCode::NOT_FOUND, reason));
        };
        let response = BalsaResponse::value(responses::value(&self.handle, entry.value).await?);
        Ok(response.with_header("x-revision", &entry.meta.mod_revision.0.to_string()))
    }

    pub(super) async fn keys(&self, parameters: &Parameters) -> Result<BalsaResponse, BalsaResponse> {
        parameters.allow_only(&["prefix", "limit", "after", "level", "max_stale"])?;
        let limit = parameters.number("limit", 1, KEYS_MAX)?.unwrap_or(KEYS_DEFAULT);
        let prefix = self.stored_key(parameters.get("prefix").unwrap_or_default());
        self.wait_for_consistency(Self::parse_consistency(parameters)?).await?;
        let mut query = RangeQuery::new(prefix.clone(), RangeEnd::for_prefix(&prefix));
        query.keys_only = true;
        if let Some(after) = parameters.get("after") {
            let next: Bytes = [&self.stored_key(after)[..], b"\0"].concat().into();
            query.key = query.key.max(next);
        }
        let prefix_len = self.config.prefix.len();
        let (mut names, mut bytes, mut more) = (Vec::new(), 0, false);
        let _pin = self.handle.store().pin();
        let revision = resolve_revision(&self.handle.store().read(), Revision::ZERO)?;
        let mut resume = RangeResume::default();
        let mut progress = ScanProgress::More;
        while progress == ScanProgress::More && !more {
            progress =
                range_slice(&self.handle.store().read(), &query, revision, &mut resume, RANGE_SLICE_KEYS)?;
            for kv in resume.take_results().into_iter().filter(|kv| !self.is_hidden(&kv.key)) {
                if names.len() as u64 == limit || bytes > KEYS_BYTES_MAX {
                    more = true;
                    break;
                }
                bytes += kv.key.len();
                names.push(lossy_string(&kv.key[prefix_len..]));
            }
            tokio::task::yield_now().await;
        }
        Ok(BalsaResponse::ok(&json!({ "keys": names, "more": more })))
    }

    pub(super) async fn remove_key(&self, parameters: &Parameters) -> Result<BalsaResponse, BalsaResponse> {
        parameters.allow_only(&["key", "forward"])?;
        let key = self.requested_key(parameters)?;
        self.check_forwarding(parameters)?;
        let delete = DeleteRange { key: self.stored_key(key), end: RangeEnd::Single, prev_kv: false };
        let applied = self.propose(&Command::DeleteRange(delete)).await?;
        let KeysResult::DeleteRange(reply) = &applied.reply else {
            return Err(unexpected_result(&applied.reply));
        };
        Ok(BalsaResponse::ok(&json!({
            "key": lossy_string(key),
            "removed": reply.deleted,
            "index": applied.index.0,
            "term": applied.term.0,
        })))
    }
}
