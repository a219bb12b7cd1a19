//! Service KV.

use std::time::Instant;

use quorate_etcd3_wire::etcdserverpb as pb;
use quorate_ids::Revision;
use quorate_models::keys::{
    self, Command, KeysError, ScanProgress, RANGE_SLICE_KEYS, RangeQuery, RangeResult, RangeResume, ReadStep,
    ReadTxn, KeysResult, SortOrder, SortTarget, Txn, TxnResult, Value, current_revision, finish_range, range_slice,
    resolve_revision, unreadable_error,
};
use quorate_net::grpc;

use super::access::{Call, Need};
use super::answers::{self, RangeAnswer};
use super::call::Answer;
use super::errors::{CANCELED, Code, NOT_SUPPORTED_FOR_LEARNER, Status, made_but};
use super::methods::Method;
use super::pauses::Pauses;
use super::requests;
use super::streams::Stream;

/// Keys in the first message of a streamed range; each next one doubles while messages stay small.
const STREAM_KEYS_FIRST: u64 = 10;
const STREAM_KEYS_MAX: u64 = 8192;
const STREAM_QUEUED_BYTES_MAX: usize = 256 * 1024;
/// How often a read-only transaction is started over because its revision was compacted under it.
const READ_TXN_TRIES_MAX: usize = 5;
/// Between two looks at how far a compaction is.
const FORGOTTEN_LOOK_EVERY: std::time::Duration = std::time::Duration::from_millis(5);

/// A reply of another kind than the command's: this program's fault, told rather than hidden.
pub(super) fn unexpected(reply: &KeysResult) -> Status {
    Status::with(Code::Internal, format!("etcdserver: the model answered a command with {reply:?}"))
}

impl Call<'_> {
    /// Waits until this member's tables may be read: by whoever asks only it (`serializable`), or asks for the cluster's
    /// state.
    async fn may_read(&self, serializable: bool) -> Result<(), Status> {
        if serializable {
            self.handle().replayed().await?;
        } else {
            self.handle().read_index().await?;
        }
        Ok(())
    }

    pub(super) async fn range(&self, request: pb::RangeRequest) -> Result<Answer, Status> {
        let (query, serializable) = requests::range(request)?;
        if !serializable && self.handle().status().is_learner {
            return Err(NOT_SUPPORTED_FOR_LEARNER);
        }
        self.may_read(serializable).await?;
        let pin = self.handle().store().pin();
        let reply = self.read(&query).await?;
        self.handle().metrics().ranges_read(1);
        let header = self.header(reply.revision);
        self.send(RangeAnswer::new(header, reply, pin)?).await
    }

    /// Reads a range in slices; others run between them.
    pub(super) async fn read(&self, query: &RangeQuery) -> Result<RangeResult, Status> {
        self.authorise(&Need::Read(&query.key, &query.end)).await?;
        let since = Instant::now();
        let found = keys::newest_version(&self.handle().store().read(), query);
        let reply = match found {
            Some(reply) => Ok(reply),
            None => Box::pin(self.read_in_slices(query)).await,
        };
        self.shared.metrics.requests.range_ended(since, reply.is_ok());
        reply
    }

    async fn read_in_slices(&self, query: &RangeQuery) -> Result<RangeResult, Status> {
        let store = self.handle().store();
        let mut resume = RangeResume::default();
        let (current, at, mut progress) = {
            let tables = store.read();
            let at = resolve_revision(&tables, query.revision)?;
            let progress = range_slice(&tables, query, at, &mut resume, RANGE_SLICE_KEYS)?;
            (current_revision(&tables), at, progress)
        };
        let mut pauses = Pauses::begin();
        while progress == ScanProgress::More {
            pauses.take().await;
            progress = range_slice(&store.read(), query, at, &mut resume, RANGE_SLICE_KEYS)?;
        }
        if query.sorts_by_value() {
            for kv in &mut resume.kvs {
                let value = std::mem::replace(&mut kv.value, Value::Absent);
                kv.value = Value::Inline(answers::value(self.handle(), value).await?);
            }
        }
        let not_read = |_| unreadable_error("a value to sort by was not read").into();
        finish_range(query, resume, current, &mut |value| value.inline_or_location().map_err(not_read))
    }

    pub(super) async fn put(&self, request: pb::PutRequest) -> Result<Answer, Status> {
        let put = requests::put(request)?;
        self.check_space()?;
        match self.propose(&Command::Put(put)).await? {
            KeysResult::Put(keys::PutResult { revision, previous: None }) => {
                Ok(Answer::message(&pb::PutResponse { header: Some(self.header(revision)), prev_kv: None }))
            }
            KeysResult::Put(reply) => {
                let header = self.header(reply.revision);
                let taken = self.shared.answer_bytes.take(answers::put_bytes(&reply)).map_err(made_but)?;
                Ok(Answer::held(&Box::pin(answers::put(self.handle(), Some(header), reply)).await?, taken))
            }
            other => Err(unexpected(&other)),
        }
    }

    pub(super) async fn delete_range(&self, request: pb::DeleteRangeRequest) -> Result<Answer, Status> {
        let delete = requests::delete_range(request)?;
        self.shared.alarms.check(self.handle())?;
        match self.propose(&Command::DeleteRange(delete)).await? {
            KeysResult::DeleteRange(reply) => {
                let header = self.header(reply.revision);
                let taken =
                    self.shared.answer_bytes.take(2 * answers::delete_bytes(&reply)).map_err(made_but)?;
                Ok(Answer::held(&answers::delete_range(self.handle(), Some(header), reply).await?, taken))
            }
            other => Err(unexpected(&other)),
        }
    }

    pub(super) async fn txn(&self, request: pb::TxnRequest) -> Result<Answer, Status> {
        let since = Instant::now();
        let serializable = requests::reads_serializably(&request);
        let txn = requests::txn(request, self.shared.config.txn_ops_max)?;
        let measured = &self.shared.metrics.requests;
        if txn.is_read_only() {
            let answer = self.read_only_txn(&txn, serializable).await;
            measured.read_txn_ended(since, answer.is_ok());
            return answer;
        }
        let answer = self.write_txn(txn).await;
        measured.ended(Method::Txn, since, answer.is_ok());
        answer
    }

    async fn read_only_txn(&self, txn: &Txn, serializable: bool) -> Result<Answer, Status> {
        self.may_read(serializable).await?;
        let _pin = self.handle().store().pin();
        let reply = self.read_txn(txn).await?;
        self.handle().metrics().ranges_read(answers::ranges_in(&reply));
        let header = self.header(reply.revision);
        let taken = self.shared.answer_bytes.take(2 * answers::txn_bytes(&reply))?;
        Ok(Answer::held(&answers::txn(self.handle(), Some(header), reply).await?, taken))
    }

    async fn write_txn(&self, txn: Txn) -> Result<Answer, Status> {
        if txn.has_put() {
            self.check_space()?;
        } else {
            self.shared.alarms.check(self.handle())?;
        }
        let reply = self.propose_txn(txn).await?;
        let header = self.header(reply.revision);
        let taken = self.shared.answer_bytes.take(2 * answers::txn_bytes(&reply)).map_err(made_but)?;
        Ok(Answer::held(&answers::txn(self.handle(), Some(header), reply).await?, taken))
    }

    pub(super) async fn propose_txn(&self, txn: Txn) -> Result<TxnResult, Status> {
        match self.propose(&Command::Txn(txn)).await? {
            KeysResult::Txn(reply) => Ok(reply),
            other => Err(unexpected(&other)),
        }
    }

    /// A transaction that changes nothing, beside the log, in slices; others run between them. Whatever is written or
    /// compacted meanwhile, it is answered: a revision that was compacted under it is exchanged for a newer one.
    async fn read_txn(&self, txn: &Txn) -> Result<TxnResult, Status> {
        self.authorise(&Need::ReadTxn(txn)).await?;
        for _ in 0..READ_TXN_TRIES_MAX {
            match self.try_read_txn(txn).await? {
                Some(reply) => return Ok(reply),
                None => tokio::task::yield_now().await,
            }
        }
        Err(super::errors::COMPACTED)
    }

    /// `None`: its revision was compacted meanwhile.
    async fn try_read_txn(&self, txn: &Txn) -> Result<Option<TxnResult>, Status> {
        let store = self.handle().store();
        let mut reading = ReadTxn::start(&store.read(), txn);
        loop {
            let step = reading.step(&store.read(), RANGE_SLICE_KEYS);
            match step {
                Ok(ReadStep::Done(reply)) => return Ok(Some(reply)),
                Ok(ReadStep::More) => {}
                Ok(ReadStep::NeedBodies(bodies)) => {
                    for at in bodies {
                        reading.loaded(at, self.handle().load(at).await.map_err(unreadable_error)?);
                    }
                }
                Err(KeysError::Compacted { requested, .. }) if asked == reading.revision() => return Ok(None),
                Err(error) => return Err(error.into()),
            }
            tokio::task::yield_now().await;
        }
    }

    /// `physical` waits until this member has forgotten what may be forgotten. (The space of its files comes back
    /// after that, at the member's own pace.) What is compacted is gone for every reader in any case.
    pub(super) async fn compact(&self, request: &pb::CompactionRequest) -> Result<Answer, Status> {
        self.shared.alarms.check(self.handle())?;
        let Ok(asked) = u64::try_from(request.revision) else { return Err(super::errors::COMPACTED) };
        let asked = Revision(asked);
        if asked == Revision::ZERO {
            // Before the first compaction there is nothing at or below revision 0: etcd takes that for done.
            self.handle().read_index().await?;
            let compacted = keys::compacted_revision(&self.handle().store().read());
            if compacted == Revision::ZERO {
                return Ok(Answer::message(&pb::CompactionResponse { header: Some(self.header_now()) }));
            }
        }
        match self.propose(&Command::Compact { revision: asked }).await? {
            KeysResult::Compact { revision } => {
                if request.physical {
                    self.forgotten(asked).await?;
                }
                let header = self.header(revision);
                Ok(Answer::message(&pb::CompactionResponse { header: Some(header) }))
            }
            other => Err(unexpected(&other)),
        }
    }

    /// Waits until this member has forgotten what the compaction of a revision allows to.
    async fn forgotten(&self, revision: Revision) -> Result<(), Status> {
        while keys::physically_compacted_revision(&self.handle().store().read()) < revision {
            if let Some(reason) = self.handle().status().failed {
                return Err(Status::with(Code::Unavailable, format!("etcdserver: server stopped: {reason}")));
            }
            tokio::time::sleep(FORGOTTEN_LOOK_EVERY).await;
        }
        Ok(())
    }

    /// The range that is to be streamed, if it may be.
    pub(super) async fn range_to_stream(&self, request: pb::RangeRequest) -> Result<RangeQuery, Status> {
        let (query, serializable) = requests::range(request)?;
        check_streamable(&query)?;
        if !serializable && self.handle().status().is_learner {
            return Err(NOT_SUPPORTED_FOR_LEARNER);
        }
        self.may_read(serializable).await?;
        // Refused before an answer begins.
        self.authorise(&Need::Read(&query.key, &query.end)).await?;
        Ok(query)
    }
}

fn check_streamable(query: &RangeQuery) -> Result<(), Status> {
    // A target without an order passes in etcd, and is sorted from the least on.
    let as_it_comes = match query.sort_order {
        SortOrder::None => true,
        SortOrder::Ascend => query.sort_target == SortTarget::Key,
        SortOrder::Descend => false,
    };
    if !as_it_comes {
        return Err(Status::new(Code::Unimplemented, "RangeStream does not support custom sort orders"));
    }
    if query.has_revision_filter() {
        return Err(Status::new(Code::Unimplemented, "RangeStream does not support revision filters"));
    }
    Ok(())
}

impl Stream<'_> {
    /// A range in messages of growing size, all at one revision.
    pub(super) async fn range(&self, query: RangeQuery) -> Result<(), Status> {
        let _pin = self.call.handle().store().pin();
        if query.sort_target == SortTarget::Key || query.count_only {
            self.send_in_key_order(query).await
        } else {
            self.send_found(self.call.read(&query).await?).await
        }
    }

    /// Sends one range after the other, each from where the last one ended.
    async fn send_in_key_order(&self, mut query: RangeQuery) -> Result<(), Status> {
        let mut left = if query.limit == 0 { u64::MAX } else { query.limit };
        let (mut count, mut current, mut keys) = (None, None, STREAM_KEYS_FIRST);
        loop {
            query.limit = left.min(keys);
            let reply = self.call.read(&query).await?;
            // The whole range's count and the store's revision are those of the first slice.
            let count = *count.get_or_insert(reply.count);
            let revision = *current.get_or_insert(reply.revision);
            if query.revision == Revision::ZERO {
                query.revision = reply.revision;
            }
            left -= (reply.kvs.len() as u64).min(left);
            let last = !reply.more || left == 0 || query.count_only;
            if let Some(kv) = reply.kvs.last() {
                query.key = [&kv.key[..], b"\0"].concat().into();
            }
            self.send_part(RangeResult { count, revision, ..reply }, last, &mut keys).await?;
            if last {
                return Ok(());
            }
        }
    }

    /// Sends what was found at once, because its order is another than that of the keys.
    async fn send_found(&self, reply: RangeResult) -> Result<(), Status> {
        let RangeResult { revision, kvs, more, count } = reply;
        let (mut kvs, mut keys) = (kvs.into_iter(), STREAM_KEYS_FIRST);
        loop {
            let some = kvs.by_ref().take(usize::try_from(keys).unwrap_or(usize::MAX)).collect();
            let last = kvs.len() == 0;
            self.send_part(RangeResult { revision, kvs: some, more, count }, last, &mut keys).await?;
            if last {
                return Ok(());
            }
        }
    }

    /// Sends a message, and says how many `keys` the next one has. The last has header, count and more.
    async fn send_part(&self, reply: RangeResult, last: bool, keys: &mut u64) -> Result<(), Status> {
        let header = last.then(|| self.call.header(reply.revision));
        let mut response = answers::range(self.call.handle(), header, reply).await?;
        if !last {
            (response.count, response.more) = (0, false);
        }
        let message = grpc::framed(&pb::RangeStreamResponse { range_response: Some(response) });
        let is_small = message.len() < STREAM_QUEUED_BYTES_MAX / 2;
        *keys = if is_small { (*keys * 2).min(STREAM_KEYS_MAX) } else { (*keys / 2).max(1) };
        if !self.push(message) || !self.outgoing.below(STREAM_QUEUED_BYTES_MAX).await {
            return Err(CANCELED);
        }
        Ok(())
    }
}
