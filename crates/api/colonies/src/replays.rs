//! Calls that somebody recorded and sends again.
//!
//! The protocol has no nonce, and its signatures are deterministic: a client that submits the same twice sends the same bytes twice,
//! which nobody can tell from a replay. So clients may add `nonce` and `issuedat` to the message that they sign, which servers of
//! Colonies pass over. A change that has them is taken once in the whole cluster; a setting says which calls must have them.

use quorate_colonies_wire::hash;
use quorate_models::jobs::{self, JobsAction, AssignAttempt, Identity, Nonce, JobsRejection};

use super::Shared;
use super::call::Call;
use super::refused::Refused;

/// How far the time of a call may be from this server's.
const WINDOW_SECS: u64 = 300;

/// What gives or takes rights, holds a colony up, or removes wholesale.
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

/// Which calls are refused without a nonce.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Nonces {
    /// None: the SDKs send none.
    #[default]
    Optional,
    /// Those that give or take rights, pause, or remove wholesale.
    Admin,
    /// All that are signed.
    All,
}

impl Shared {
    /// Refuses a call that was seen before, is too old to tell, or lacks a nonce that it must have.
    pub(super) async fn refuse_replay(&self, call: &Call) -> Result<(), Refused> {
        let (kind, nonce) = (call.kind.as_str(), call.message.text("nonce"));
        let is_demanded = match self.config.nonces {
            Nonces::Optional => false,
            Nonces::Admin => ADMINISTRATIVE.contains(&kind),
            Nonces::All => true,
        };
        if call.by == Identity::default() || (!is_demanded && (nonce.is_empty() || call.only_reads())) {
            return Ok(());
        }
        if nonce.is_empty() {
            let why =
                "has no nonce, which this server demands (COLONIES_NONCES): add nonce and issuedat to it";
            return Err(Refused::new(403, format!("The message {why}")));
        }
        let now = super::recurring::now() / 1_000_000_000;
        let issued = u64::try_from(call.message.number("issuedat")?).unwrap_or(0);
        if now.abs_diff(issued) > WINDOW_SECS {
            let why = format!(
                "more than {WINDOW_SECS} s from the server's {now}: it is replayed, or a clock is wrong"
            );
            return Err(Refused::new(403, format!("The message was issued at {issued}, {why}")));
        }
        if call.only_reads() || !self.keeps_nonce(call.by).await? {
            return Ok(());
        }
        let mut attempt = AssignAttempt::default();
        getrandom::fill(&mut attempt.0).map_err(|error| Refused::new(500, error.to_string()))?;
        let digest = hash(&[&call.by.0, nonce.as_bytes()].concat());
        let digest = *digest.first_chunk().expect("half of it");
        // Twice as long: the clocks of servers differ, too.
        let nonce = Nonce { issued, digest, attempt, forget_before: now.saturating_sub(2 * WINDOW_SECS) };
        let replayed = |refusal: &JobsRejection| {
            (*refusal == JobsRejection::Replayed).then(|| Refused::new(403, refusal.to_string()))
        };
        self.insist(call.by, JobsAction::UseNonce(nonce)).await.map(drop).map_err(|failure| failure.say(replayed))
    }

    /// Nonces are stored only for known identities; the request itself rejects all others.
    async fn keeps_nonce(&self, of: Identity) -> Result<bool, Refused> {
        let keeps = || jobs::is_known_identity(&self.handle.store().read(), of);
        if !keeps() {
            self.fresh().await?;
        }
        Ok(keeps())
    }
}
