//! Lets an API record who changed or deleted what (see `docs/audit-log.md`).
//!
//! An API begins a record before it proposes a command, and ends it with the result. The listener supplies the
//! client's address and the destination through the request's scope.
//!
//! Invariant: a record that is never ended is written with an unknown outcome, so a client cannot avoid it by
//! disconnecting.

use std::borrow::Cow;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::SystemTime;

use quorate_member::RemoteAddress;
use quorate_replica::RequestError;

use crate::fairness::current_connection;
use crate::listener::ClientCertNames;

/// The length at which a key or name in a record is cut off.
const NAME_BYTES_MAX: usize = 512;
/// The length at which the description of an object is cut off.
const OBJECT_BYTES_MAX: usize = 4096;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuditCategory {
    /// A change to members, users or settings. These are rare, and also appear in the member's log.
    Change = 0,
    /// A deletion of data, which applications may request at any rate.
    Deletion = 1,
}

/// The destination of a member's audit records. It must not block.
pub trait AuditSink: Debug + Send + Sync + 'static {
    fn record(self: Arc<Self>, event: AuditEvent);
}

/// The connection on which a request arrived.
#[derive(Clone, Debug)]
pub struct RequestOrigin {
    pub address: RemoteAddress,
    pub certificate: Option<ClientCertNames>,
    pub(crate) sink: Option<Arc<dyn AuditSink>>,
}

/// Something that a client did.
#[derive(Debug)]
pub struct AuditEvent {
    pub time: SystemTime,
    pub category: AuditCategory,
    pub api: &'static str,
    /// The authenticated user, never one that the client merely claims to be.
    pub user: Option<String>,
    pub action: Cow<'static, str>,
    pub object: String,
    /// `false` if the outcome is unknown.
    pub is_done: bool,
    pub origin: Option<RequestOrigin>,
}

impl AuditEvent {
    #[must_use]
    pub fn address(&self) -> String {
        self.origin.as_ref().map(|origin| origin.address.to_string()).unwrap_or_default()
    }

    /// Returns the common name of the client's certificate.
    #[must_use]
    pub fn certificate(&self) -> Option<&str> {
        Some(self.origin.as_ref()?.certificate.as_ref()?.0.first()?)
    }

    #[must_use]
    pub fn outcome(&self) -> &'static str {
        if self.is_done { "done" } else { "unknown" }
    }
}

/// A record whose outcome is not known yet.
#[must_use]
pub struct AuditGuard(Option<AuditEvent>);

tokio::task_local! {
    static USER: Option<String>;
}

/// Runs `request` with `user` as the user of the records that name none, for an API whose handlers do not know
/// their caller.
pub async fn as_user<F: Future>(user: Option<String>, request: F) -> F::Output {
    USER.scope(user, request).await
}

/// Returns the address of the current request's client, or `None` outside a request.
#[must_use]
pub fn client_address() -> Option<RemoteAddress> {
    Some(current_connection()?.origin.get()?.address)
}

/// Returns whether a request that failed with `error` may have taken effect.
#[must_use]
pub fn is_outcome_unknown(error: &RequestError) -> bool {
    use RequestError::{ApplyPaused, LeaderChanged, Stopped, TimedOut};
    matches!(error, LeaderChanged | TimedOut | ApplyPaused { .. } | Stopped { .. })
}

/// Quotes a key or name for a record.
#[must_use]
pub fn quoted(name: &[u8]) -> String {
    let (start, cut) =
        if name.len() > NAME_BYTES_MAX { (&name[..NAME_BYTES_MAX], "...") } else { (name, "") };
    match std::str::from_utf8(start) {
        Ok(text) => format!("{text:?}{cut}"),
        Err(_) => format!("\"{}\"{cut}", start.escape_ascii()),
    }
}

/// Begins the record of a change to members, users or settings. `object` must contain no secret.
pub fn change(
    api: &'static str,
    user: Option<&str>,
    action: impl Into<Cow<'static, str>>,
    object: String,
) -> AuditGuard {
    AuditGuard::begin(AuditCategory::Change, api, user, action.into(), object)
}

/// Begins the record of a deletion of data. `object` must contain names, never values.
pub fn deletion(
    api: &'static str,
    user: Option<&str>,
    action: impl Into<Cow<'static, str>>,
    object: String,
) -> AuditGuard {
    AuditGuard::begin(AuditCategory::Deletion, api, user, action.into(), object)
}

impl AuditGuard {
    fn begin(
        category: AuditCategory,
        api: &'static str,
        user: Option<&str>,
        action: Cow<'static, str>,
        object: String,
    ) -> Self {
        let origin = current_connection().and_then(|connection| connection.origin.get().cloned());
        let user = user.map(str::to_owned).or_else(|| USER.try_with(Clone::clone).ok().flatten());
        let time = SystemTime::now();
        Self(Some(AuditEvent { time, category, api, user, action, object, is_done: false, origin }))
    }

    /// Replaces the description of the object by a more exact one.
    pub fn set_object(&mut self, object: String) {
        if let Some(event) = &mut self.0 {
            event.object = object;
        }
    }

    /// Writes the record of a request that took effect.
    pub fn done(mut self) {
        if let Some(event) = &mut self.0 {
            event.is_done = true;
        }
    }

    /// Writes nothing, because the request certainly had no effect.
    pub fn discard(mut self) {
        self.0 = None;
    }

    pub fn done_if(self, had_effect: bool) {
        if had_effect { self.done() } else { self.discard() }
    }

    /// Writes the record if the failed request may have taken effect.
    pub fn fail(self, error: &RequestError) {
        if !is_outcome_unknown(error) {
            self.discard();
        }
    }

    /// Ends the record of a request that took effect if it succeeded, and passes its result on.
    pub fn finish<T>(self, result: Result<T, RequestError>) -> Result<T, RequestError> {
        match &result {
            Ok(_) => self.done(),
            Err(error) => self.fail(error),
        }
        result
    }
}

impl Drop for AuditGuard {
    fn drop(&mut self) {
        let Some(mut event) = self.0.take() else { return };
        if event.object.len() > OBJECT_BYTES_MAX {
            let end = (0..=OBJECT_BYTES_MAX).rfind(|end| event.object.is_char_boundary(*end)).unwrap_or(0);
            event.object = format!("{}...", &event.object[..end]);
        }
        if event.category == AuditCategory::Change {
            tracing::info!(
                api = event.api,
                user = event.user.as_deref(),
                address = event.address(),
                action = &*event.action,
                object = event.object,
                outcome = event.outcome(),
                "audit"
            );
        }
        if let Some(sink) = event.origin.as_mut().and_then(|origin| origin.sink.take()) {
            sink.record(event);
        }
    }
}
