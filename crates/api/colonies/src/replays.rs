//! Protection against replayed requests.
//!
//! The protocol has no nonce and its signatures are deterministic, so a client that submits the same request
//! twice sends identical bytes, which cannot be distinguished from a replay. Clients may therefore add
//! `nonce` and `issuedat` to the signed message; Colonies servers ignore these fields. A write that has them
//! is accepted only once in the whole cluster. A setting determines which requests must have them.

use quorate_colonies_wire::hash;
use quorate_models::jobs::{self, AssignAttempt, Identity, JobsAction, JobsRejection, Nonce};

use super::ColoniesState;
use super::dispatch::SignedCall;
use super::error::ColoniesError;

/// The maximum difference between a request's time and this server's clock.
const WINDOW_SECS: u64 = 300;

/// The message types that grant or revoke rights, pause a colony, or remove data in bulk.
const ADMINISTRATIVE: [&str; 18] = [
    "changeserveridmsg",
    "changecolonyidmsg",
    "changeexecutoridmsg",
    "changeuseridmsg",
    "importmsg",
    "addcolonymsg",
    "removecolonymsg",
    "pauseassignmentsmsg",
    "resumeassignmentsmsg",
    "addexecutormsg",
    "approveexecutormsg",
    "rejectexecutormsg",
    "removeexecutormsg",
    "addusermsg",
    "removeusermsg",
    "removeallprocessesmsg",
    "removeallprocessgraphsmsg",
    "removeallsnapshotmsg",
];

/// Which requests must have a nonce.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum NoncePolicy {
    /// No request needs one. This is the default because the SDKs send none.
    #[default]
    Optional,
    /// Requests that grant or revoke rights, pause a colony, or remove data in bulk.
    Admin,
    /// All signed requests.
    All,
}

impl ColoniesState {
    /// Rejects a request that was seen before, is too old to check, or lacks a required nonce.
    pub(super) async fn reject_replay(&self, call: &SignedCall) -> Result<(), ColoniesError> {
        let (kind, nonce) = (call.kind.as_str(), call.message.text("nonce"));
        let is_required = match self.config.nonces {
            NoncePolicy::Optional => false,
            NoncePolicy::Admin => ADMINISTRATIVE.contains(&kind),
            NoncePolicy::All => true,
        };
        if call.signer == Identity::default() || (!is_required && (nonce.is_empty() || call.is_read_only())) {
            return Ok(());
        }
        if nonce.is_empty() {
            let reason =
                "has no nonce, which this server requires (COLONIES_NONCES); add nonce and issuedat to it";
            return Err(ColoniesError::new(403, format!("The message {reason}")));
        }
        let now = super::recurring::now_nanos() / 1_000_000_000;
        let issued = u64::try_from(call.message.number("issuedat")?).unwrap_or(0);
        if now.abs_diff(issued) > WINDOW_SECS {
            let reason = format!(
                "more than {WINDOW_SECS} s from the server's time {now}; either it is replayed or a \
                 clock is wrong"
            );
            return Err(ColoniesError::new(403, format!("The message was issued at {issued}, {reason}")));
        }
        if call.is_read_only() || !self.should_store_nonce(call.signer).await? {
            return Ok(());
        }
        let mut attempt = AssignAttempt::default();
        getrandom::fill(&mut attempt.0).map_err(|error| ColoniesError::new(500, error.to_string()))?;
        let digest = hash(&[&call.signer.0, nonce.as_bytes()].concat());
        let digest = *digest.first_chunk().expect("the hash has at least 16 bytes");
        // Retain nonces for twice the window, because the servers' clocks also differ.
        let nonce = Nonce { issued, digest, attempt, forget_before: now.saturating_sub(2 * WINDOW_SECS) };
        let replayed = |rejection: &JobsRejection| {
            (*rejection == JobsRejection::Replayed).then(|| ColoniesError::new(403, rejection.to_string()))
        };
        self.propose_with_retries(call.signer, JobsAction::UseNonce(nonce))
            .await
            .map(drop)
            .map_err(|failure| failure.into_error_with(replayed))
    }

    /// Returns whether the signer is a known identity. Nonces are stored only for those; the request itself
    /// rejects all others.
    async fn should_store_nonce(&self, signer: Identity) -> Result<bool, ColoniesError> {
        let should_store = || jobs::is_known_identity(&self.handle.store().read(), signer);
        if !should_store() {
            self.read_index().await?;
        }
        Ok(should_store())
    }
}
