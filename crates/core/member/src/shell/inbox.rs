//! A bounded queue into a stage's thread. Handing over costs one lock; the thread takes everything at once.

use std::collections::VecDeque;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::alarm::Alarm;
use crate::locks::locked;

/// The queue is full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Full;

/// The queue of one stage.
pub struct Inbox<T> {
    queue: Mutex<Queue<T>>,
    arrived: Condvar,
    /// In place of `arrived`, where whoever takes a turn says when the next is due.
    alarm: Option<Alarm>,
    bound: usize,
}

struct Queue<T> {
    items: VecDeque<T>,
    /// Something arrived since the last take that somebody has to take soon.
    pressing: bool,
    /// The stage's thread is to end its wait, or not to begin the next.
    woken: bool,
    /// It waits: only then is a wake-up worth a system call.
    asleep: bool,
    /// Nothing will come any more.
    closed: bool,
}

impl<T> Queue<T> {
    fn falls_asleep(&mut self) -> bool {
        self.asleep = !self.pressing && !self.woken && !self.closed;
        self.asleep
    }

    fn wakes_up(&mut self) {
        (self.woken, self.asleep) = (false, false);
    }
}

/// Closes a queue when it goes, however the thread that fills it ends.
pub struct Closes<'a, T>(&'a Inbox<T>);

impl<T> Drop for Closes<'_, T> {
    fn drop(&mut self) {
        locked(&self.0.queue).closed = true;
        self.0.arrived.notify_one();
    }
}

impl<T> Inbox<T> {
    #[must_use]
    pub fn new(bound: usize) -> Self {
        let queue =
            Queue { items: VecDeque::new(), pressing: false, woken: false, asleep: false, closed: false };
        Self { queue: Mutex::new(queue), arrived: Condvar::new(), alarm: None, bound }
    }

    /// Its thread waits by [`Self::wait_for_alarm`].
    pub fn with_alarm(bound: usize) -> std::io::Result<Self> {
        Ok(Self { alarm: Some(Alarm::new()?), ..Self::new(bound) })
    }

    pub fn alarm(&self) -> &Alarm {
        self.alarm.as_ref().expect("it was made with one")
    }

    /// For the stage's own thread: waits until the alarm is due, something presses, or it is woken.
    pub fn wait_for_alarm(&self) {
        if locked(&self.queue).falls_asleep() {
            self.alarm().wait();
        }
        locked(&self.queue).wakes_up();
    }

    /// Puts `item` in, unless the queue is full.
    pub fn push(&self, item: T) -> Result<(), Full> {
        self.offer_quietly(item).map_err(|_| Full)?;
        self.wake_if_pressing();
        Ok(())
    }

    /// Puts `item` in, or gives it back where the queue is full. It wakes nobody: the caller runs the stage, or wakes its thread.
    pub fn offer_quietly(&self, item: T) -> Result<(), T> {
        let mut queue = locked(&self.queue);
        if queue.items.len() >= self.bound {
            return Err(item);
        }
        queue.items.push_back(item);
        queue.pressing = true;
        Ok(())
    }

    /// Puts `item` in whatever the length: for reports whose number is bounded by what they report on.
    pub fn report(&self, item: T) {
        self.report_quietly(item);
        self.wake_if_pressing();
    }

    /// As [`Self::report`], but the caller runs the stage, or wakes its thread.
    pub fn report_quietly(&self, item: T) {
        let mut queue = locked(&self.queue);
        queue.items.push_back(item);
        queue.pressing = true;
    }

    /// As [`Self::report`], for what can wait until the thread wakes up for something else, or by itself: a wake-up
    /// costs more than most of what is reported.
    pub fn report_at_leisure(&self, item: T) {
        locked(&self.queue).items.push_back(item);
    }

    /// Whether something waits that was not reported at leisure.
    pub fn presses(&self) -> bool {
        locked(&self.queue).pressing
    }

    /// Ends the wait of the thread, whether or not something came.
    pub fn wake(&self) {
        let mut queue = locked(&self.queue);
        queue.woken = true;
        self.notify(queue);
    }

    pub fn wake_if_pressing(&self) {
        let queue = locked(&self.queue);
        if queue.pressing {
            self.notify(queue);
        }
    }

    fn notify(&self, mut queue: MutexGuard<'_, Queue<T>>) {
        let was_asleep = std::mem::take(&mut queue.asleep);
        drop(queue);
        match &self.alarm {
            _ if !was_asleep => {}
            Some(alarm) => alarm.ring(),
            None => self.arrived.notify_one(),
        }
    }

    /// For the stage's own thread: waits at most `patience` until something presses, or it is woken.
    pub fn wait(&self, patience: Duration) {
        if patience.is_zero() {
            return;
        }
        let waited = self.arrived.wait_timeout_while(locked(&self.queue), patience, Queue::falls_asleep);
        waited.unwrap_or_else(PoisonError::into_inner).0.wakes_up();
    }

    /// To be held by the one thread that fills this queue.
    pub fn closes(&self) -> Closes<'_, T> {
        Closes(self)
    }

    /// Moves everything into `into`; waits at most `patience` for something pressing. False once the queue is closed and
    /// nothing is left in it.
    pub fn take(&self, into: &mut Vec<T>, patience: Duration) -> bool {
        self.wait(patience);
        let mut queue = locked(&self.queue);
        queue.pressing = false;
        let open = !queue.closed || !queue.items.is_empty();
        into.extend(queue.items.drain(..));
        open
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    const LONG: Duration = Duration::from_secs(600);

    fn taken(inbox: &Inbox<u32>, patience: Duration) -> Vec<u32> {
        let mut items = Vec::new();
        inbox.take(&mut items, patience);
        items
    }

    #[test]
    fn what_is_reported_at_leisure_wakes_nobody_and_comes_in_its_order() {
        let inbox = Arc::new(Inbox::new(8));
        let (started, waits) = std::sync::mpsc::channel();
        let taker = std::thread::spawn({
            let inbox = inbox.clone();
            move || {
                started.send(()).expect("somebody waits for that");
                taken(&inbox, LONG)
            }
        });
        waits.recv().expect("the thread runs");
        inbox.report_at_leisure(1);
        inbox.report_at_leisure(2);
        inbox.report(3);
        assert_eq!(taker.join().expect("no panic"), [1, 2, 3]);
        inbox.report_at_leisure(4);
        assert_eq!(taken(&inbox, Duration::from_millis(1)), [4], "the patience is over");
    }

    #[test]
    fn a_closed_queue_is_emptied_first_and_wakes_who_waits_for_more() {
        let inbox = Arc::new(Inbox::new(8));
        let taker = std::thread::spawn({
            let inbox = inbox.clone();
            move || {
                let mut items = Vec::new();
                while inbox.take(&mut items, LONG) {}
                items
            }
        });
        let closes = inbox.closes();
        inbox.report(1);
        drop(closes);
        assert_eq!(taker.join().expect("no panic"), [1]);
    }

    #[test]
    fn who_waits_for_what_never_comes_can_be_woken() {
        let inbox = Arc::new(Inbox::new(8));
        let taker = std::thread::spawn({
            let inbox = inbox.clone();
            move || taken(&inbox, LONG)
        });
        inbox.wake();
        assert_eq!(taker.join().expect("no panic"), []);
    }

    #[test]
    fn a_queue_that_is_full_takes_reports_alone() {
        let inbox = Inbox::new(2);
        assert_eq!((inbox.push(1), inbox.offer_quietly(2)), (Ok(()), Ok(())));
        assert_eq!((inbox.push(3), inbox.offer_quietly(4)), (Err(Full), Err(4)));
        inbox.report(5);
        assert_eq!(taken(&inbox, LONG), [1, 2, 5]);
    }
}
