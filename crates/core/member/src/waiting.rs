//! Requests that wait for their outcome, and how it reaches them.
//!
//! Invariant: however many requests of one of the member's threads a turn answers, that thread is woken once.

use std::cell::RefCell;
use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

use quorate_ids::LogIndex;
use quorate_models::Answer;
use quorate_replica::{Applied, LogView, RequestError, Statistics};
use tokio::runtime;
use tokio::sync::{Notify, oneshot};

use crate::handle::{Handle, Shared};
use crate::locks::locked;
use crate::shell::is_lent;

pub(crate) type Outcome<T> = Result<T, RequestError>;

/// By sequence number.
pub(crate) type Waiters<T> = HashMap<u64, Waiter<T>>;

/// One of the maps of [`Waiting`].
pub(crate) type Queue<T> = fn(&mut Waiting) -> &mut Waiters<T>;

#[derive(Default)]
pub(crate) struct Waiting {
    pub proposals: Waiters<Applied>,
    pub reads: Waiters<LogIndex>,
    pub questions: Waiters<Answer>,
    pub logs: Waiters<LogView>,
    pub statistics: Waiters<Statistics>,
}

pub(crate) struct Waiter<T> {
    answer: oneshot::Sender<Outcome<T>>,
    /// Where it waits, if that is a thread of the member.
    home: Option<runtime::Handle>,
}

impl<T> Waiter<T> {
    pub fn here() -> (Self, oneshot::Receiver<Outcome<T>>) {
        let (answer, outcome) = oneshot::channel();
        (Self { answer, home: is_lent().then(runtime::Handle::current) }, outcome)
    }

    pub fn tell(self, outcome: Outcome<T>) {
        // Its caller may have gone.
        let _ = self.answer.send(outcome);
    }
}

impl Shared {
    /// Passes outcomes on to those that still wait for them.
    pub fn answer<T: Send + 'static>(&self, queue: Queue<T>, outcomes: Vec<(u64, Outcome<T>)>) {
        if outcomes.is_empty() {
            return;
        }
        let mut by_thread: Vec<Vec<(Waiter<T>, Outcome<T>)>> = Vec::new();
        let home = |waiter: &Waiter<T>| waiter.home.as_ref().map(runtime::Handle::id);
        let mut waiting = locked(&self.waiting);
        for (seq, outcome) in outcomes {
            let Some(waiter) = queue(&mut waiting).remove(&seq) else { continue };
            match by_thread.iter_mut().find(|answers| home(&answers[0].0) == home(&waiter)) {
                Some(answers) => answers.push((waiter, outcome)),
                None => by_thread.push(vec![(waiter, outcome)]),
            }
        }
        drop(waiting);
        for mut answers in by_thread {
            let home = answers[0].0.home.take().filter(|_| answers.len() > 1);
            let tell = || answers.into_iter().for_each(|(waiter, outcome)| waiter.tell(outcome));
            match home {
                Some(home) => drop(home.spawn(async move { tell() })),
                None => tell(),
            }
        }
    }

    /// Tells all that wait for an outcome that the member stopped; nothing will come for them any more.
    pub fn give_up_waiting(&self, reason: &str) {
        fn tell<T>(waiters: Waiters<T>, reason: &str) {
            for waiter in waiters.into_values() {
                waiter.tell(Err(RequestError::Stopped { reason: reason.to_owned() }));
            }
        }
        let Waiting { proposals, reads, questions, logs, statistics } =
            std::mem::take(&mut *locked(&self.waiting));
        tell(proposals, reason);
        tell(reads, reason);
        tell(questions, reason);
        tell(logs, reason);
        tell(statistics, reason);
    }
}

/// Reads that came to one thread together, and go to the log loop as one.
pub(crate) struct SharedRead {
    handle: Handle,
    outcome: OnceLock<Outcome<LogIndex>>,
    answered: Notify,
}

thread_local! {
    /// Not asked for yet: so its round begins after each read that shares it.
    static UNASKED: RefCell<Option<Arc<SharedRead>>> = const { RefCell::new(None) };
}

impl SharedRead {
    /// For a thread of the member. It is asked for after the thread's other tasks that are ready.
    pub fn join(handle: &Handle) -> Arc<Self> {
        let unasked = UNASKED.with_borrow(Clone::clone);
        if let Some(read) = unasked.filter(|read| Arc::ptr_eq(&read.handle.shared, &handle.shared)) {
            return read;
        }
        let read =
            Arc::new(Self { handle: handle.clone(), outcome: OnceLock::new(), answered: Notify::new() });
        UNASKED.set(Some(read.clone()));
        let asked = read.clone();
        tokio::spawn(async move {
            UNASKED.take();
            let outcome = asked.handle.read_alone().await;
            asked.outcome.get_or_init(|| outcome);
            asked.answered.notify_waiters();
        });
        read
    }

    pub async fn outcome(&self) -> Outcome<LogIndex> {
        let answered = self.answered.notified();
        if self.outcome.get().is_none() {
            answered.await;
        }
        self.outcome.get().expect("it is set before anybody is woken").clone()
    }
}
