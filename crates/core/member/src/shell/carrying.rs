//! Carries on what the stages put out: inputs to the threads of other stages, effects to whoever waits for them.

use std::sync::atomic::Ordering;

use quorate_ids::LogIndex;
use quorate_models::Answer;
use quorate_replica::joining::Offer;
use quorate_replica::opening::{move_to, reply_to_offer};
use quorate_replica::pipeline::{ApplyInput, Effect, Input, LogInput, Mended, Output, TransferInput};
use quorate_replica::{Applied, RequestError, Status};
use quorate_store::Location;

use super::Stopped;
use super::threads::Links;
use crate::locks::locked;
use crate::waiting::Outcome;

/// Answers of one turn.
#[derive(Default)]
struct Answers {
    requests: Vec<(u64, Outcome<Applied>)>,
    reads: Vec<(u64, Outcome<LogIndex>)>,
    questions: Vec<(u64, Outcome<Answer>)>,
}

impl Links {
    /// Carries on what a stage put out in one turn.
    pub fn carry(&self, outputs: Vec<Output>) {
        let mut answers = Answers::default();
        for output in outputs {
            match output {
                Output::Hand(input) => self.hand(input),
                Output::Out(effect) => self.effect(effect, &mut answers),
            }
        }
        self.shared.answer(|all| &mut all.proposals, answers.requests);
        self.shared.answer(|all| &mut all.reads, answers.reads);
        self.shared.answer(|all| &mut all.questions, answers.questions);
    }

    /// Puts an input into its stage's queue.
    pub fn hand(&self, input: Input) {
        match input {
            Input::Log(input) => self.hand_to_log(input),
            Input::Writer(batch) => self.writer.report(batch),
            // These come from the log loop, and whoever ran that sees to them.
            Input::Apply(
                input @ (ApplyInput::Entries(_) | ApplyInput::Reads { .. } | ApplyInput::Questions { .. }),
            ) => self.apply.report_quietly(input),
            Input::Apply(input) => {
                if matches!(input, ApplyInput::Install { .. }) {
                    self.shared.metrics.snapshots_installing.set(1);
                }
                // A turn in place may take it in, and leaves what follows from it to the thread.
                self.apply.report_quietly(input);
                self.apply.wake();
            }
            Input::Checkpoint(input) => self.checkpoint.report(input),
            Input::Transfer(input @ TransferInput::Frame { .. }) => {
                // What finds no room is asked for, or sent, again.
                if self.shared.transfer.push(input).is_err() {
                    tracing::debug!("the transfer stage is busy; a frame was dropped");
                }
            }
            Input::Transfer(input) => self.shared.transfer.report(input),
        }
    }

    fn hand_to_log(&self, input: LogInput) {
        match &input {
            // While entries of before the start are applied somebody may wait for the last of them. Afterwards nobody waits
            // for the log loop to hear how far that is: whatever depends on it comes into its queue later than this.
            LogInput::Applied { .. } if *self.shared.replayed.borrow() => {
                return self.shared.log.inbox.report_at_leisure(input);
            }
            LogInput::Installed { members, .. } => {
                self.shared.metrics.snapshots_installing.set(0);
                // Before the reads that waited for the snapshot are answered: they may ask for the members next.
                self.shared.list(members);
            }
            _ => {}
        }
        self.shared.log.inbox.report(input);
    }

    fn effect(&self, effect: Effect, answers: &mut Answers) {
        let shared = &self.shared;
        match effect {
            Effect::Send { to, lane, frame } => self.transport.send(to, lane, frame),
            Effect::Answer { seq, outcome } => {
                // Also where nobody waits for it any more: that one timed out.
                if matches!(&outcome, Err(error) if !matches!(error, RequestError::Refused { .. })) {
                    shared.metrics.proposals_failed.inc();
                }
                answers.requests.push((seq, outcome));
            }
            Effect::AnswerRead { seq, outcome } => answers.reads.push((seq, outcome)),
            Effect::AnswerQuestion { seq, outcome } => answers.questions.push((seq, outcome)),
            Effect::AnswerLog { seq, view } => shared.answer(|all| &mut all.logs, vec![(seq, Ok(view))]),
            Effect::AnswerStatistics { seq, statistics } => {
                shared.answer(|all| &mut all.statistics, vec![(seq, Ok(statistics))]);
            }
            Effect::Visible(visible) => {
                shared.visible.send_replace(visible);
            }
            Effect::Status(status) => self.tell_status(status),
            Effect::Members(list) => {
                shared.list(&list);
                self.transport.set_members(&list);
            }
            Effect::MembersKept(list) => self.transport.learn(list),
            Effect::AskMembers(members) => self.transport.ask_members(members),
            Effect::Guests(guests) => self.transport.set_guests(guests),
            Effect::JoinReply { ask, reply } => self.transport.answer(ask, reply),
            Effect::Invite { urls, offer } => self.transport.invite(urls, offer),
            Effect::Event(event) => {
                if let Some(observer) = &self.observer {
                    observer.tell(event);
                }
            }
            Effect::Mended { at, outcome } => self.tell_mended(at, outcome),
            Effect::Condemned { file } => {
                tracing::warn!(file, "a file of the store is damaged; what it holds is written anew");
                shared.metrics.files_condemned.inc();
            }
            Effect::MayStop => self.may_stop.store(true, Ordering::Release),
            Effect::Removed => {
                let _ = self.stopped.send(Some(Stopped::Removed));
            }
            Effect::Amnesia(amnesia) => {
                if let Err(error) = amnesia.note(self.disk.as_ref()) {
                    tracing::error!(%error, "that this member must not vote any more could not be noted: do not start it again");
                }
            }
            Effect::GiveUp { ask, offer } => self.give_up(ask, &offer),
        }
    }

    fn tell_status(&self, status: Status) {
        let (shared, metrics) = (&self.shared, &self.shared.metrics);
        let pending = locked(&shared.waiting).proposals.len();
        metrics.proposals_pending.set(i64::try_from(pending).unwrap_or(i64::MAX));
        metrics.has_leader.set(i64::from(status.leader.is_some()));
        metrics.is_leader.set(i64::from(status.is_leader));
        metrics.is_learner.set(i64::from(status.is_learner));
        metrics.proposals_committed.set(i64::try_from(status.committed.0).unwrap_or(i64::MAX));
        metrics.proposals_applied.set(i64::try_from(status.applied.0).unwrap_or(i64::MAX));
        shared.replayed.send_if_modified(|done| !std::mem::replace(done, status.replayed) && *done);
        let mut said = shared.status.write().unwrap_or_else(std::sync::PoisonError::into_inner);
        if status.leader.is_some() && said.leader != status.leader {
            metrics.leader_changes_seen.inc();
        }
        if let Some(reason) = status.failed.clone().filter(|_| said.failed.is_none()) {
            let _ = self.stopped.send(Some(Stopped::Failed { reason }));
        }
        *said = status;
        shared.leads.send_if_modified(|leads| std::mem::replace(leads, said.is_leader) != said.is_leader);
    }

    fn tell_mended(&self, at: Location, outcome: Mended) {
        let (segment, offset) = (format!("{:08x}", at.segment), at.offset);
        match outcome {
            Mended::Done => {
                tracing::info!(segment, offset, "a damaged record was mended");
                self.shared.metrics.records_mended.inc();
            }
            Mended::Lost => {
                tracing::error!(segment, offset, "a damaged record is lost: no other member has it");
                self.shared.metrics.records_lost.inc();
            }
            Mended::Busy => {}
        }
        // Nobody listens where nobody waits.
        let _ = self.shared.mended.send((at, outcome));
    }

    /// From the moment that the move is durable this member is of the other cluster; then it says so.
    fn give_up(&self, ask: u64, offer: &Offer) {
        let noted = move_to(self.disk.as_ref(), offer);
        self.transport.answer(ask, reply_to_offer(&noted));
        match noted {
            Ok(()) => {
                let _ = self.stopped.send(Some(Stopped::Absorbed));
            }
            // It may be durable all the same: only a start can tell.
            Err(error) => {
                self.fail(format!("moving to cluster {} could not be noted: {error}", offer.cluster))
            }
        }
    }
}
