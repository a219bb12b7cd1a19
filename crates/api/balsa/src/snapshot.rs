//! The `/snapshot` endpoint. It takes a checkpoint on this node, downloads all keys as JSON lines, or
//! restores keys from such a download.
//!
//! A download has one JSON object per line:
//!
//! ```text
//! {"format":"balsa-snapshot","version":1,"cluster_id":...,"prefix":...,"revision":...}
//! {"key":"text","value":"text"}            or key_hex, value_hex if they are not UTF-8
//! {"keys":2,"with_ttl":0,"crc32c":"..."}   the checksum covers all bytes before this line
//! ```
//!
//! Invariants:
//!
//! - A download reflects one revision, and is incomplete without its last line.
//! - Nothing is restored from an incomplete or corrupt body.
//! - A restore is atomic: it takes effect in one revision or not at all, even if nodes crash.
//! - Keys with a TTL are counted but omitted, because their leases belong to this cluster.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_api_etcd3::responses;
use quorate_ids::{LogIndex, Revision};
use quorate_models::keys::{
    self, Command, KeyValue, Keys, KeysError, KeysResult, LeaseQuery, LeaseStatus, MovePrefix, Op, Put,
    RangeEnd, RangeQuery, RangeResume, ScanProgress, Txn, range_slice, resolve_revision,
};
use quorate_net::listener::{BodySender, body_channel};
use quorate_replica::RequestError;
use serde_json::{Map, Value, json};

use super::keys::{lossy_string, unexpected_result};
use super::parameters::Parameters;
use super::{BalsaResponse, BalsaState};

const FORMAT: &str = "balsa-snapshot";
const VERSION: u64 = 1;
/// The number of keys read per acquisition of the store's lock.
const SLICE_KEYS: usize = 64;
/// The maximum number of bytes of a download that are buffered for the client.
const QUEUED_BYTES_MAX: usize = 256 * 1024;
/// The prefix under which restored keys are staged until all are written. The full prefix is
/// `\0restore/LEASE/`, followed by the key prefix.
const STAGING_PREFIX: &[u8] = b"\0restore/";
const STAGING_ID_BYTES: usize = 17;
/// The TTL of staged keys, after which an abandoned restore is cleaned up.
const STAGING_TTL_SECONDS: u64 = 60;
/// The maximum number of bytes of a key that an error message includes.
const DISPLAYED_BYTES_MAX: usize = 64;
/// The maximum number of keys in one command of a restore. The next constant limits their size.
const BATCH_KEYS_MAX: usize = 128;
const BATCH_BYTES_MAX: usize = 512 * 1024;
/// How long a restore keeps retrying to learn an unknown outcome. The next constant is the delay between
/// retries while no leader is available.
const OUTCOME_TIMEOUT: Duration = Duration::from_secs(60);
const OUTCOME_RETRY_INTERVAL: Duration = Duration::from_millis(200);

impl BalsaState {
    pub(super) async fn snapshot(
        self: &Arc<Self>,
        parameters: &Parameters,
        body: Bytes,
    ) -> Result<BalsaResponse, BalsaResponse> {
        parameters.allow_only(&["op", "replace"])?;
        let op = parameters.text("op")?.unwrap_or("take");
        if op != "restore" && parameters.has("replace") {
            return Err(BalsaResponse::bad_request("replace requires op=restore"));
        }
        match op {
            "take" => {
                let index = self.handle.checkpoint().await?;
                Ok(BalsaResponse::ok(&json!({ "index": index.0, "term": self.handle.status().term.0 })))
            }
            "download" => self.download().await,
            "restore" => self.restore(&body, parameters.flag("replace", false)?).await,
            other => Err(BalsaResponse::bad_request(&format!(
                "op: {other:?} is not one of take, download, restore"
            ))),
        }
    }

    async fn download(self: &Arc<Self>) -> Result<BalsaResponse, BalsaResponse> {
        self.handle.read_index().await?;
        let (outgoing, body) = body_channel();
        let state = Arc::clone(self);
        tokio::spawn(async move {
            match state.send_keys(&outgoing).await {
                Ok(()) => outgoing.close(),
                Err(reason) => outgoing.abort(reason),
            }
        });
        let name = "attachment; filename=\"balsa-snapshot.jsonl\"";
        Ok(BalsaResponse::stream("application/jsonl", body).with_header("content-disposition", name))
    }

    async fn send_keys(&self, outgoing: &BodySender) -> Result<(), String> {
        let store = self.handle.store();
        let _pin = store.pin();
        let prefix = self.stored_key(b"");
        let query = RangeQuery::new(prefix.clone(), RangeEnd::for_prefix(&prefix));
        let revision = resolve_revision(&store.read(), Revision::ZERO).map_err(|error| error.to_string())?;
        let header = json!({
            "format": FORMAT,
            "version": VERSION,
            "cluster_id": self.handle.identity().cluster.to_string(),
            "prefix": self.config.prefix,
            "revision": revision.0,
        });
        let mut writer = SnapshotWriter { outgoing, crc: 0, keys: 0, with_ttl: 0 };
        writer.write_line(&header).await?;
        let mut resume = RangeResume::default();
        loop {
            let progress = range_slice(&store.read(), &query, revision, &mut resume, SLICE_KEYS);
            let progress = progress.map_err(|error| error.to_string())?;
            for kv in resume.take_results() {
                self.send_key(&mut writer, kv).await?;
            }
            if progress == ScanProgress::Done {
                break;
            }
            tokio::task::yield_now().await;
        }
        let last = json!({
            "keys": writer.keys,
            "with_ttl": writer.with_ttl,
            "crc32c": format!("{:08x}", writer.crc),
        });
        writer.write_line(&last).await
    }

    async fn send_key(&self, writer: &mut SnapshotWriter<'_>, kv: KeyValue) -> Result<(), String> {
        if self.is_hidden(&kv.key) {
            return Ok(());
        }
        if kv.meta.lease != 0 {
            writer.with_ttl += 1;
            return Ok(());
        }
        let Ok(value) = responses::value(&self.handle, kv.value).await else {
            return Err(format!("cannot read the value of key {:?}", lossy_string(&kv.key)));
        };
        let mut line = Map::new();
        put_bytes(&mut line, "key", &kv.key[self.config.prefix.len()..]);
        put_bytes(&mut line, "value", &value);
        writer.keys += 1;
        writer.write_line(&Value::Object(line)).await
    }

    /// Restores a snapshot. The keys are written to a hidden staging prefix and then moved into place by one
    /// command. Until then they are attached to a lease, so an interrupted restore leaves nothing behind and
    /// is never visible.
    async fn restore(&self, body: &[u8], replace: bool) -> Result<BalsaResponse, BalsaResponse> {
        let pairs =
            parse(body).map_err(|reason| BalsaResponse::bad_request(&format!("restore: {reason}")))?;
        self.check_pairs(&pairs)?;
        self.check_space()?;
        let lease = self.grant_lease(STAGING_TTL_SECONDS).await?.0;
        let object = format!("{} keys{}", pairs.len(), if replace { ", in place of all others" } else { "" });
        let record = quorate_net::audit::deletion("balsa", None, "key.restore", object);
        let moved = self.stage_and_move(lease, &pairs, replace).await;
        // After an error, the restore may still take effect.
        if moved.is_ok() {
            record.done();
        }
        // After a successful restore the lease has no keys. Otherwise revoking it deletes the staged keys,
        // and if that fails they expire with the lease.
        let revoke = self.encode(&Command::LeaseRevoke { id: lease });
        let _ = self.handle.propose::<Keys>(revoke).await;
        let RestoreResult { index, replaced } = moved?;
        Ok(BalsaResponse::ok(&json!({ "keys": pairs.len(), "replaced": replaced, "index": index.0 })))
    }

    fn check_pairs(&self, pairs: &KeyValuePairs) -> Result<(), BalsaResponse> {
        // An allowance for the encoding overhead of the command.
        const COMMAND_OVERHEAD_BYTES: usize = 256;
        let pair_bytes_max =
            self.config.request_bytes_max.saturating_sub(COMMAND_OVERHEAD_BYTES + self.config.prefix.len());
        for (key, value) in pairs {
            let too_long = key.len() + self.config.prefix.len() + STAGING_PREFIX.len() + STAGING_ID_BYTES
                > keys::USER_KEY_BYTES_MAX;
            if too_long || key.len() + value.len() > pair_bytes_max {
                let start = &key[..key.len().min(DISPLAYED_BYTES_MAX)];
                let reason = format!("restore: key {:?} and its value are too long", lossy_string(start));
                return Err(BalsaResponse::too_large(&reason));
            }
            if self.is_hidden(key) {
                let reason = format!(
                    "restore: key {:?} begins with the prefix reserved for restores",
                    lossy_string(key)
                );
                return Err(BalsaResponse::bad_request(&reason));
            }
        }
        Ok(())
    }

    async fn stage_and_move(
        &self,
        lease: i64,
        pairs: &KeyValuePairs,
        replace: bool,
    ) -> Result<RestoreResult, BalsaResponse> {
        let (to, from) = (self.stored_key(b""), self.staging_prefix(lease));
        let bytes_max = BATCH_BYTES_MAX.min(self.config.request_bytes_max / 2);
        let mut renewed = Instant::now();
        let mut rest = &pairs[..];
        while !rest.is_empty() {
            let (batch, next) = rest.split_at(batch_len(rest, from.len(), bytes_max));
            let put = |(key, value): &(Vec<u8>, Vec<u8>)| {
                Op::Put(Put::new([&from[..], key].concat().into(), Bytes::copy_from_slice(value), lease))
            };
            let txn = Txn { compare: vec![], success: batch.iter().map(put).collect(), failure: vec![] };
            self.propose(&Command::Txn(txn)).await.map_err(BalsaResponse::into_retryable)?;
            if renewed.elapsed() > Duration::from_secs(STAGING_TTL_SECONDS) / 4 {
                self.renew(lease).await.map_err(|error| BalsaResponse::into_retryable(error.into()))?;
                renewed = Instant::now();
            }
            rest = next;
        }
        // The expected count keeps the move atomic: if the lease expired in between, no partial result
        // becomes visible.
        let move_command = MovePrefix { from, to, replace, count: Some(pairs.len() as u64) };
        self.move_in_place(lease, move_command).await
    }

    async fn renew(&self, lease: i64) -> Result<LeaseStatus, RequestError> {
        self.handle.query_leader::<Keys>(LeaseQuery { lease, renew: true }).await
    }

    /// Moves the staged keys into place, retrying while the outcome is unknown. A retry reveals the outcome,
    /// because it finds no staged keys if the first move succeeded.
    async fn move_in_place(
        &self,
        lease: i64,
        move_command: MovePrefix,
    ) -> Result<RestoreResult, BalsaResponse> {
        let command = self.encode(&Command::Move(move_command));
        let mut unknown_since: Option<Instant> = None;
        loop {
            let error = match self.handle.propose::<Keys>(command.clone()).await {
                Ok(applied) => match applied.reply {
                    KeysResult::Move { replaced, .. } => {
                        return Ok(RestoreResult { index: applied.index, replaced: Some(replaced) });
                    }
                    KeysResult::Rejected { error: KeysError::MoveIncomplete { actual: 0, .. }, .. }
                        if unknown_since.is_some() =>
                    {
                        // If the lease is still alive, only a move can have removed the staged keys.
                        return match self.renew(lease).await {
                            Ok(LeaseStatus::Alive { .. }) => {
                                Ok(RestoreResult { index: applied.index, replaced: None })
                            }
                            _ => Err(unknown_restore("the staging lease could not be confirmed")),
                        };
                    }
                    KeysResult::Rejected { error, .. } => return Err(error.into()),
                    other => return Err(unexpected_result(&other)),
                },
                Err(error) => error,
            };
            let is_unknown = matches!(error, RequestError::TimedOut | RequestError::LeaderChanged);
            if unknown_since.is_none() && !is_unknown {
                return Err(error.into());
            }
            let started_at = *unknown_since.get_or_insert_with(Instant::now);
            if started_at.elapsed() > OUTCOME_TIMEOUT || matches!(error, RequestError::Stopped { .. }) {
                return Err(unknown_restore(&error.to_string()));
            }
            tracing::info!(%error, seconds = started_at.elapsed().as_secs(), "the outcome of a restore is unknown; retrying");
            // Ignore a failed renewal, because the lease still has time left.
            let _ = self.renew(lease).await;
            if !is_unknown {
                tokio::time::sleep(OUTCOME_RETRY_INTERVAL).await;
            }
        }
    }

    /// Returns whether a client's key falls under the staging prefix. Such keys are never visible or
    /// accessible.
    pub(super) fn is_hidden(&self, key: &[u8]) -> bool {
        self.config.prefix.is_empty() && key.starts_with(STAGING_PREFIX)
    }

    /// Returns the staging prefix of one restore. It is longer than the prefix to which the keys are moved.
    fn staging_prefix(&self, lease: i64) -> Bytes {
        [STAGING_PREFIX, format!("{lease:016x}/").as_bytes(), self.config.prefix.as_bytes()].concat().into()
    }
}

/// The result of a restore whose keys have been moved into place.
struct RestoreResult {
    index: LogIndex,
    /// The number of existing keys that were replaced. It is unknown if the first move's response was lost.
    replaced: Option<u64>,
}

fn unknown_restore(reason: &str) -> BalsaResponse {
    BalsaResponse::unknown_outcome(&json!({
        "error": format!("the outcome of the restore is unknown: {reason}"),
        "outcome": "unknown",
        "check": "a restore is atomic: check for one of its keys with /get or /keys, or safely resend it with \
             replace=true",
    }))
}

/// Writes the lines of a download and tracks their checksum and counts.
struct SnapshotWriter<'a> {
    outgoing: &'a BodySender,
    crc: u32,
    keys: u64,
    with_ttl: u64,
}

impl SnapshotWriter<'_> {
    async fn write_line(&mut self, value: &Value) -> Result<(), String> {
        let line = Bytes::from(format!("{value}\n"));
        self.crc = crc32c::crc32c_append(self.crc, &line);
        if self.outgoing.push(line) && self.outgoing.wait_until_below(QUEUED_BYTES_MAX).await {
            Ok(())
        } else {
            Err("the client disconnected".to_owned())
        }
    }
}

fn put_bytes(line: &mut Map<String, Value>, name: &str, bytes: &[u8]) {
    match std::str::from_utf8(bytes) {
        Ok(text) => line.insert(name.to_owned(), text.into()),
        Err(_) => {
            let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
            line.insert(format!("{name}_hex"), hex.into())
        }
    };
}

fn take_bytes(line: &Value, name: &str) -> Option<Vec<u8>> {
    if let Some(text) = line.get(name) {
        return text.as_str().map(|text| text.as_bytes().to_vec());
    }
    let hex = line.get(format!("{name}_hex"))?.as_str()?;
    if !hex.len().is_multiple_of(2) || !hex.is_ascii() {
        return None;
    }
    (0..hex.len()).step_by(2).map(|offset| u8::from_str_radix(&hex[offset..offset + 2], 16).ok()).collect()
}

/// Returns how many pairs fit in one command if each key gets a prefix of `prefix_len` bytes. The result is
/// at least one.
fn batch_len(pairs: &[(Vec<u8>, Vec<u8>)], prefix_len: usize, bytes_max: usize) -> usize {
    let mut bytes = 0;
    let fits = pairs.iter().take(BATCH_KEYS_MAX).take_while(|(key, value)| {
        bytes += prefix_len + key.len() + value.len();
        bytes <= bytes_max
    });
    fits.count().max(1)
}

pub(super) type KeyValuePairs = Vec<(Vec<u8>, Vec<u8>)>;

/// Parses and verifies a complete download.
pub(super) fn parse(body: &[u8]) -> Result<KeyValuePairs, String> {
    const TRUNCATED: &str = "the snapshot is truncated: its last line is missing";
    let Some(trimmed) = body.strip_suffix(b"\n") else {
        return Err(if body.is_empty() {
            "the request has no body".to_owned()
        } else {
            TRUNCATED.to_owned()
        });
    };
    let last_line_start = trimmed.iter().rposition(|byte| *byte == b'\n').ok_or(TRUNCATED)? + 1;
    let (checked, last) = body.split_at(last_line_start);
    let last: Value = serde_json::from_slice(last).map_err(|_| TRUNCATED)?;
    let expected = last.get("crc32c").and_then(Value::as_str).ok_or(TRUNCATED)?;
    let computed = format!("{:08x}", crc32c::crc32c(checked));
    if expected != computed {
        return Err(format!(
            "checksum mismatch: computed {computed}, but the last line has {expected}; the snapshot was \
             modified"
        ));
    }
    let mut lines = checked.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
    let header: Value = lines
        .next()
        .and_then(|line| serde_json::from_slice(line).ok())
        .ok_or("the first line is not a JSON object")?;
    if header.get("format").and_then(Value::as_str) != Some(FORMAT) {
        return Err(format!("the first line does not contain \"format\":\"{FORMAT}\""));
    }
    if header.get("version").and_then(Value::as_u64) != Some(VERSION) {
        return Err(format!("unsupported snapshot version; only version {VERSION} is supported"));
    }
    let mut pairs = KeyValuePairs::new();
    for (number, line) in lines.enumerate() {
        let pair = serde_json::from_slice(line).ok().and_then(|line: Value| {
            Some((take_bytes(&line, "key").filter(|key| !key.is_empty())?, take_bytes(&line, "value")?))
        });
        pairs.push(pair.ok_or_else(|| format!("line {} is not a key-value pair", number + 2))?);
    }
    let mut seen = BTreeSet::new();
    if let Some(duplicate) = pairs.iter().position(|(key, _)| !seen.insert(&key[..])) {
        return Err(format!("line {} has a duplicate key", duplicate + 2));
    }
    if last.get("keys").and_then(Value::as_u64) != Some(pairs.len() as u64) {
        return Err(format!(
            "the snapshot contains {} keys, which does not match the count in its last line",
            pairs.len()
        ));
    }
    Ok(pairs)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn snapshot_body(lines: &[&str], keys: u64) -> Vec<u8> {
        let mut body = format!("{{\"format\":\"{FORMAT}\",\"version\":{VERSION}}}\n");
        for line in lines {
            body += line;
            body += "\n";
        }
        let crc = crc32c::crc32c(body.as_bytes());
        body += &format!("{{\"keys\":{keys},\"with_ttl\":0,\"crc32c\":\"{crc:08x}\"}}\n");
        body.into_bytes()
    }

    #[test]
    fn complete_snapshot_parses_and_truncation_or_corruption_is_rejected() {
        let lines = [r#"{"key":"a","value":"1"}"#, r#"{"key_hex":"00ff","value_hex":""}"#];
        let body = snapshot_body(&lines, 2);
        let pairs = parse(&body).expect("the complete snapshot parses");
        assert_eq!(pairs, [(b"a".to_vec(), b"1".to_vec()), (vec![0, 255], vec![])]);
        for keep in 0..body.len() {
            assert!(parse(&body[..keep]).is_err(), "truncated at {keep}");
        }
        let crc_line = body.len() - 60;
        for offset in 0..crc_line {
            let mut changed = body.clone();
            changed[offset] ^= 1;
            assert!(parse(&changed).is_err(), "changed at {offset}");
        }
    }

    #[test]
    fn error_names_the_invalid_line() {
        let bad = [
            "[]",
            "{}",
            r#"{"key":"","value":""}"#,
            r#"{"key_hex":"0","value":""}"#,
            r#"{"key":1,"value":""}"#,
        ];
        for line in bad {
            let reason = parse(&snapshot_body(&[line], 1)).expect_err(line);
            assert_eq!(reason, "line 2 is not a key-value pair");
        }
        let one = r#"{"key":"a","value":"1"}"#;
        assert!(parse(&snapshot_body(&[one], 2)).is_err());
        let duplicate = parse(&snapshot_body(&[one, r#"{"key_hex":"61","value":"2"}"#], 2))
            .expect_err("a duplicate key is rejected");
        assert_eq!(duplicate, "line 3 has a duplicate key");
    }

    #[test]
    fn batch_is_limited_in_keys_and_bytes() {
        let small: KeyValuePairs = vec![(vec![1], vec![2]); 1000];
        assert_eq!(batch_len(&small, 0, BATCH_BYTES_MAX), BATCH_KEYS_MAX);
        assert_eq!(batch_len(&small, 7, 100), 11, "each pair takes nine bytes");
        let large: KeyValuePairs = vec![(vec![1], vec![0; BATCH_BYTES_MAX]); 3];
        assert_eq!(batch_len(&large, 0, BATCH_BYTES_MAX), 1);
    }
}
