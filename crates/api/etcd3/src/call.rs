//! One gRPC call: from its headers to its status.

use std::pin::pin;
use std::sync::Arc;

use ::http::{HeaderMap, Request, Response};
use bytes::Bytes;
use quorate_member::MemberHandle;
use quorate_models::is_auth_enabled;
use quorate_net::grpc::{self, Messages};
use quorate_net::listener::{Body, Outgoing, RequestBody, Taken, outgoing};

use super::access::{Call, Need};
use super::answers::RangeAnswer;
use super::errors::{
    Code, DEADLINE_EXCEEDED, INVALID_CLIENT_API_VERSION, MEMBERS_OF_V2, NO_LEADER, NOT_SUPPORTED_FOR_LEARNER,
    STOPPED, Status, TIMED_OUT, USER_EMPTY, not_supported,
};
use super::methods::{Demand, Kind, Method, Retry, at_path};
use super::metrics::Started;
use super::pauses::Pauses;
use super::traces::Open;
use super::{Thread, slow, streams, watch};

/// Answers up to this length are put together before they go; larger ones go piece by piece.
const WHOLE_BYTES_MAX: usize = 256 * 1024;
/// A piece of a large answer, and how much of it may wait for the connection.
const PIECE_BYTES: usize = 32 * 1024;
const PIECES_QUEUED_BYTES_MAX: usize = 256 * 1024;
/// How long a large answer may take: it keeps old files on the disk meanwhile.
const LARGE_ANSWER_TIME_MAX: std::time::Duration = std::time::Duration::from_secs(300);
/// What gRPC clients take at most.
const ANSWER_BYTES_MAX: usize = i32::MAX as usize;

/// What a unary call came to.
pub enum Answer {
    /// One message, framed.
    Whole(Bytes),
    /// A range, whose values follow as the client takes them.
    Range(RangeAnswer),
}

impl Answer {
    pub fn message(message: &impl prost::Message) -> Self {
        Self::Whole(grpc::framed(message))
    }

    /// A message that holds its share of the memory for answers until the connection has taken it.
    pub fn held(message: &impl prost::Message, taken: Taken) -> Self {
        Self::Whole(taken.holding(grpc::framed(message)))
    }
}

/// Answers a call.
pub async fn answer(thread: Arc<Thread>, request: Request<RequestBody>) -> Response<Body> {
    let (head, body) = request.into_parts();
    let path = head.uri.path();
    let Some(method) = at_path(path) else {
        let (service, name) = path.trim_start_matches('/').rsplit_once('/').unwrap_or((path, ""));
        let text = format!("unknown method {name} for service {service}");
        return grpc::response_status(&Status::with(Code::Unimplemented, text));
    };
    let mut started = thread.shared.metrics.start(method);
    let config = &thread.shared.config;
    started.trace = config.traces.as_ref().and_then(|traces| Open::begin(traces, method, &head.headers));
    let client_version = head.headers.get("client-api-version").and_then(|version| version.to_str().ok());
    thread.shared.metrics.requests.called(method.entry().kind, client_version);
    if let Err(status) = thread.admit(method, &head.headers) {
        return started.refuse(&status);
    }
    let messages = Messages::new(body, config.message_bytes_max(), config.bodies.share());
    let time = match grpc::timeout(&head.headers) {
        Ok(time) => time,
        Err(status) => return started.refuse(&status),
    };
    if let Err(status) = (Call { thread: &thread, head: &head }).admit_user(method).await {
        return started.refuse(&status);
    }
    match method.entry().kind {
        Kind::Unary => {
            let call = Call { thread: &thread, head: &head };
            // Pinned, for a future that is moved into another takes its room twice.
            let answer = {
                let answering = pin!(async {
                    let answering = pin!(unary(&call, method, messages, &mut started));
                    if !matches!(method, Method::Lock | Method::Campaign) {
                        return answering.await;
                    }
                    // Others may hold it for as long as they like.
                    tokio::select! {
                        answer = answering => answer,
                        () = thread.stopping.begun() => Err(STOPPED),
                    }
                });
                match time {
                    None => answering.await,
                    Some(time) => tokio::time::timeout(time, answering).await.unwrap_or(Err(late(method))),
                }
            };
            respond(&thread, answer, started)
        }
        _ if method == Method::Watch => {
            let needs_leader = needs_leader(&head.headers);
            watch::serve(thread, head, messages, started, needs_leader)
        }
        // On the heap, so that unary calls do not carry room for it.
        Kind::ServerStream | Kind::Bidi => {
            Box::pin(streams::serve(thread, method, head, messages, started)).await
        }
    }
}

/// What is answered when the client's own deadline is over. It may come before the client's clock says so, and etcd's client
/// takes `DEADLINE_EXCEEDED` then as a reason to ask another member, whatever it asked for: a write would be done twice. So
/// writes get what etcd gives them, after which nobody asks again.
fn late(method: Method) -> Status {
    match method.entry().retry {
        Retry::Once => TIMED_OUT,
        Retry::Again => DEADLINE_EXCEEDED,
    }
}

fn respond(thread: &Arc<Thread>, answer: Result<Answer, Status>, mut started: Started) -> Response<Body> {
    match answer {
        Ok(Answer::Whole(framed)) => {
            started.sent(framed.len());
            started.end(Code::Ok);
            grpc::response_whole(framed)
        }
        Ok(Answer::Range(range)) => {
            let (outgoing, body) = outgoing();
            tokio::spawn(send_range(thread.handle().clone(), range, outgoing, started));
            grpc::response(body)
        }
        Err(status) => started.refuse(&status),
    }
}

/// Sends a large range as the client takes it.
async fn send_range(handle: MemberHandle, mut range: RangeAnswer, outgoing: Outgoing, mut started: Started) {
    let deadline = tokio::time::Instant::now() + LARGE_ANSWER_TIME_MAX;
    let mut out = Vec::with_capacity(PIECE_BYTES);
    grpc::put_prefix(&mut out, range.message_bytes());
    let mut pauses = Pauses::begin();
    loop {
        match range.write(&handle, &mut out, PIECE_BYTES).await {
            Ok(more) => {
                outgoing.push(std::mem::replace(&mut out, Vec::with_capacity(PIECE_BYTES)).into());
                if !more {
                    started.sent(range.message_bytes());
                    started.end(Code::Ok);
                    return outgoing.finish(grpc::trailers_ok());
                }
            }
            // The message's length is told already: nothing but breaking off says that it is not whole.
            Err(status) => {
                started.end(status.code);
                return outgoing.break_off(status.message.to_string());
            }
        }
        match tokio::time::timeout_at(deadline, outgoing.below(PIECES_QUEUED_BYTES_MAX)).await {
            Ok(true) => pauses.take().await,
            Ok(false) => return started.end(Code::Canceled),
            Err(_) => {
                started.end(Code::DeadlineExceeded);
                return outgoing.break_off("the client took too long to take a large answer".to_owned());
            }
        }
    }
}

fn metadata<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a [u8]> {
    headers.get(name).map(::http::HeaderValue::as_bytes)
}

/// Whether the client wants to be told rather than to wait where there is no leader.
fn needs_leader(headers: &HeaderMap) -> bool {
    metadata(headers, "hasleader") == Some(b"true")
}

async fn unary(
    thread: &Call<'_>,
    method: Method,
    mut messages: Messages<RequestBody>,
    started: &mut Started,
) -> Result<Answer, Status> {
    let message = messages.only_within(thread.shared.config.request_timeout).await?;
    started.received(message.len());
    if let Some(trace) = &mut started.trace {
        trace.carries(&message);
    }
    let _watched = slow::Watched::new(thread, method, &message);
    let since = std::time::Instant::now();
    let answer = thread.unary(method, message).await;
    // Transactions are of two kinds, and tell which.
    if method != Method::Txn {
        thread.shared.metrics.requests.ended(method, since, answer.is_ok());
    }
    answer
}

impl Thread {
    /// What is checked before a call's messages are read.
    fn admit(&self, method: Method, headers: &HeaderMap) -> Result<(), Status> {
        grpc::check_encoding(headers)?;
        if let Some(version) = metadata(headers, "client-api-version")
            && std::str::from_utf8(version).is_err()
        {
            return Err(INVALID_CLIENT_API_VERSION);
        }
        let health = matches!(method, Method::HealthCheck | Method::HealthList | Method::HealthWatch);
        let learner_may = health || matches!(method, Method::Status | Method::Range | Method::Snapshot);
        if !learner_may && self.handle().status().is_learner {
            return Err(NOT_SUPPORTED_FOR_LEARNER);
        }
        if needs_leader(headers) && self.handle().status().leader.is_none() {
            return Err(NO_LEADER);
        }
        Ok(())
    }
}

impl Call<'_> {
    /// Whether the caller may make such calls at all.
    async fn admit_user(&self, method: Method) -> Result<(), Status> {
        let need = match method.entry().demand {
            Demand::Nothing | Demand::EachRequest => return Ok(()),
            Demand::GoodToken => {
                return match self.authorise(&Need::AnyUser).await {
                    Err(refusal) if refusal == USER_EMPTY => Ok(()),
                    outcome => outcome.map(drop),
                };
            }
            Demand::User => Need::AnyUser,
            Demand::Root => Need::Root,
            Demand::RootNow => {
                self.handle().read_index().await?;
                let who = self.authorise(&Need::Root).await?;
                // Where only the v2 API has users, its root is the one.
                let of_v2 = who.is_none() && is_auth_enabled(&self.handle().store().read());
                return if of_v2 { Err(MEMBERS_OF_V2) } else { Ok(()) };
            }
        };
        self.authorise(&need).await.map(drop)
    }

    /// Carries out a unary call: message in, message out. What the metadata asks for was checked before.
    pub async fn unary(&self, method: Method, message: Bytes) -> Result<Answer, Status> {
        match method {
            Method::Range => self.range(grpc::decode(message)?).await,
            Method::Put => self.put(grpc::decode(message)?).await,
            // On the heap, so that gets and puts do not carry room for the largest of all calls.
            _ => Box::pin(self.other_unary(method, message)).await,
        }
    }

    async fn other_unary(&self, method: Method, message: Bytes) -> Result<Answer, Status> {
        match method {
            Method::DeleteRange => self.delete_range(grpc::decode(message)?).await,
            Method::Txn => self.txn(grpc::decode(message)?).await,
            Method::Compact => self.compact(&grpc::decode(message)?).await,
            Method::LeaseGrant => self.lease_grant(&grpc::decode(message)?).await,
            Method::LeaseRevoke => self.lease_revoke(&grpc::decode(message)?).await,
            Method::LeaseTimeToLive => self.lease_time_to_live(&grpc::decode(message)?).await,
            Method::LeaseLeases => self.lease_leases(&grpc::decode(message)?).await,
            Method::MemberAdd => self.member_add(grpc::decode(message)?).await,
            Method::MemberRemove => self.member_remove(&grpc::decode(message)?).await,
            Method::MemberUpdate => self.member_update(grpc::decode(message)?).await,
            Method::MemberList => self.member_list(&grpc::decode(message)?).await,
            Method::MemberPromote => self.member_promote(&grpc::decode(message)?).await,
            Method::Alarm => self.alarm(&grpc::decode(message)?).await,
            Method::Status => self.status(&grpc::decode(message)?),
            Method::Defragment => self.defragment(&grpc::decode(message)?),
            Method::Hash => self.hash(&grpc::decode(message)?).await,
            Method::HashKv => self.hash_kv(&grpc::decode(message)?).await,
            Method::Downgrade => self.downgrade(&grpc::decode(message)?).await,
            Method::MoveLeader => self.move_leader(&grpc::decode(message)?).await,
            Method::Lock => self.lock(grpc::decode(message)?).await.map_err(Status::uncoded),
            Method::Unlock => self.unlock(grpc::decode(message)?).await.map_err(Status::uncoded),
            Method::Campaign => self.campaign(grpc::decode(message)?).await.map_err(Status::uncoded),
            Method::Proclaim => self.proclaim(grpc::decode(message)?).await.map_err(Status::uncoded),
            Method::Leader => self.leader(grpc::decode(message)?).await.map_err(Status::uncoded),
            Method::Resign => self.resign(grpc::decode(message)?).await.map_err(Status::uncoded),
            Method::HealthCheck => self.health_check(&grpc::decode(message)?),
            Method::HealthList => self.health_list(&grpc::decode(message)?),
            _ if method.entry().service == "etcdserverpb.Auth" => self.users(method, message).await,
            _ => Err(not_supported(method.entry().path)),
        }
    }

    /// A range's answer: whole where it is small, else to be sent as the client takes it.
    pub(super) async fn send(&self, mut range: RangeAnswer) -> Result<Answer, Status> {
        let len = range.message_bytes();
        if len > ANSWER_BYTES_MAX {
            let text = format!("grpc: trying to send message larger than max ({len} vs. {ANSWER_BYTES_MAX})");
            return Err(Status::with(Code::ResourceExhausted, text));
        }
        if len > WHOLE_BYTES_MAX {
            return Ok(Answer::Range(range));
        }
        let mut out = Vec::with_capacity(grpc::PREFIX_BYTES + len);
        grpc::put_prefix(&mut out, len);
        let more = range.write(self.handle(), &mut out, usize::MAX).await?;
        assert!(
            !more && out.len() == grpc::PREFIX_BYTES + len,
            "a range's answer has the length that was told"
        );
        Ok(Answer::Whole(out.into()))
    }
}
