//! The bounded input queue of a stage's thread. A push costs one lock, and the thread takes all items at
//! once.

use std::collections::VecDeque;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::wake_timer::WakeTimer;
use crate::locks::locked;

/// The error for a push to a full queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InboxFull;

/// The input queue of one stage.
pub struct Inbox<T> {
    queue: Mutex<InboxState<T>>,
    arrived: Condvar,
    /// Used instead of `arrived` for stages where the thread that runs an iteration sets the deadline of the
    /// next.
    timer: Option<WakeTimer>,
    capacity: usize,
}

struct InboxState<T> {
    items: VecDeque<T>,
    /// True if an item that must be processed soon has arrived since the last take.
    has_urgent: bool,
    /// True if the stage's thread should end its current wait or skip the next one.
    woken: bool,
    /// True while the thread waits. Only then is a wake-up worth a system call.
    asleep: bool,
    /// True if no more items will arrive.
    closed: bool,
}

impl<T> InboxState<T> {
    fn should_sleep(&mut self) -> bool {
        self.asleep = !self.has_urgent && !self.woken && !self.closed;
        self.asleep
    }

    fn mark_awake(&mut self) {
        (self.woken, self.asleep) = (false, false);
    }
}

/// A guard that closes the queue when dropped, however the producing thread ends.
pub struct CloseGuard<'a, T>(&'a Inbox<T>);

impl<T> Drop for CloseGuard<'_, T> {
    fn drop(&mut self) {
        locked(&self.0.queue).closed = true;
        self.0.arrived.notify_one();
    }
}

impl<T> Inbox<T> {
    #[must_use]
    pub fn new(capacity: usize) -> Self {
        let queue = InboxState {
            items: VecDeque::new(),
            has_urgent: false,
            woken: false,
            asleep: false,
            closed: false,
        };
        Self { queue: Mutex::new(queue), arrived: Condvar::new(), timer: None, capacity }
    }

    /// Creates a queue whose thread waits with [`Self::wait_for_timer`].
    pub fn with_timer(capacity: usize) -> std::io::Result<Self> {
        Ok(Self { timer: Some(WakeTimer::new()?), ..Self::new(capacity) })
    }

    pub fn timer(&self) -> &WakeTimer {
        self.timer.as_ref().expect("the inbox was created with a timer")
    }

    /// Waits until the timer expires, an urgent item arrives, or the thread is woken. Called by the stage's
    /// own thread.
    pub fn wait_for_timer(&self) {
        if locked(&self.queue).should_sleep() {
            self.timer().wait();
        }
        locked(&self.queue).mark_awake();
    }

    /// Pushes `item` unless the queue is full.
    pub fn push(&self, item: T) -> Result<(), InboxFull> {
        self.push_without_wake(item).map_err(|_| InboxFull)?;
        self.wake_if_urgent();
        Ok(())
    }

    /// Pushes `item`, or returns it if the queue is full. This wakes no thread, so the caller must run the
    /// stage or wake its thread.
    pub fn push_without_wake(&self, item: T) -> Result<(), T> {
        let mut queue = locked(&self.queue);
        if queue.items.len() >= self.capacity {
            return Err(item);
        }
        queue.items.push_back(item);
        queue.has_urgent = true;
        Ok(())
    }

    /// Pushes `item` even if the queue is full. Use it for reports whose number is limited by the work that
    /// they report on.
    pub fn force_push(&self, item: T) {
        self.force_push_without_wake(item);
        self.wake_if_urgent();
    }

    /// Like [`Self::force_push`], but the caller must run the stage or wake its thread.
    pub fn force_push_without_wake(&self, item: T) {
        let mut queue = locked(&self.queue);
        queue.items.push_back(item);
        queue.has_urgent = true;
    }

    /// Like [`Self::force_push`], for items that can wait until the thread wakes for another reason. A
    /// wake-up costs more than processing most reports.
    pub fn force_push_deferred(&self, item: T) {
        locked(&self.queue).items.push_back(item);
    }

    /// Returns true if an urgent item is queued, that is, one not pushed with [`Self::force_push_deferred`].
    pub fn has_urgent(&self) -> bool {
        locked(&self.queue).has_urgent
    }

    /// Wakes the thread, whether or not items are queued.
    pub fn wake(&self) {
        let mut queue = locked(&self.queue);
        queue.woken = true;
        self.notify(queue);
    }

    pub fn wake_if_urgent(&self) {
        let queue = locked(&self.queue);
        if queue.has_urgent {
            self.notify(queue);
        }
    }

    fn notify(&self, mut queue: MutexGuard<'_, InboxState<T>>) {
        let was_asleep = std::mem::take(&mut queue.asleep);
        drop(queue);
        match &self.timer {
            _ if !was_asleep => {}
            Some(timer) => timer.wake(),
            None => self.arrived.notify_one(),
        }
    }

    /// Waits for at most `timeout` until an urgent item arrives or the thread is woken. Called by the stage's
    /// own thread.
    pub fn wait(&self, timeout: Duration) {
        if timeout.is_zero() {
            return;
        }
        let waited = self.arrived.wait_timeout_while(locked(&self.queue), timeout, InboxState::should_sleep);
        waited.unwrap_or_else(PoisonError::into_inner).0.mark_awake();
    }

    /// Returns a guard to be held by the single thread that fills this queue.
    pub fn close_guard(&self) -> CloseGuard<'_, T> {
        CloseGuard(self)
    }

    /// Moves all items into `into`, after waiting at most `timeout` for an urgent one. Returns false once the
    /// queue is closed and empty.
    pub fn take(&self, into: &mut Vec<T>, timeout: Duration) -> bool {
        self.wait(timeout);
        let mut queue = locked(&self.queue);
        queue.has_urgent = false;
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

    fn take_all(inbox: &Inbox<u32>, timeout: Duration) -> Vec<u32> {
        let mut items = Vec::new();
        inbox.take(&mut items, timeout);
        items
    }

    #[test]
    fn deferred_items_do_not_wake_the_thread_and_keep_their_order() {
        let inbox = Arc::new(Inbox::new(8));
        let (started, waits) = std::sync::mpsc::channel();
        let consumer = std::thread::spawn({
            let inbox = inbox.clone();
            move || {
                started.send(()).expect("the test is waiting for the thread to start");
                take_all(&inbox, LONG)
            }
        });
        waits.recv().expect("the thread has started");
        inbox.force_push_deferred(1);
        inbox.force_push_deferred(2);
        inbox.force_push(3);
        assert_eq!(consumer.join().expect("the thread does not panic"), [1, 2, 3]);
        inbox.force_push_deferred(4);
        assert_eq!(take_all(&inbox, Duration::from_millis(1)), [4], "the wait times out");
    }

    #[test]
    fn closing_wakes_the_consumer_after_it_drains_the_queue() {
        let inbox = Arc::new(Inbox::new(8));
        let consumer = std::thread::spawn({
            let inbox = inbox.clone();
            move || {
                let mut items = Vec::new();
                while inbox.take(&mut items, LONG) {}
                items
            }
        });
        let close_guard = inbox.close_guard();
        inbox.force_push(1);
        drop(close_guard);
        assert_eq!(consumer.join().expect("the thread does not panic"), [1]);
    }

    #[test]
    fn wake_ends_a_wait_on_an_empty_queue() {
        let inbox = Arc::new(Inbox::new(8));
        let consumer = std::thread::spawn({
            let inbox = inbox.clone();
            move || take_all(&inbox, LONG)
        });
        inbox.wake();
        assert_eq!(consumer.join().expect("the thread does not panic"), []);
    }

    #[test]
    fn full_queue_accepts_only_forced_pushes() {
        let inbox = Inbox::new(2);
        assert_eq!((inbox.push(1), inbox.push_without_wake(2)), (Ok(()), Ok(())));
        assert_eq!((inbox.push(3), inbox.push_without_wake(4)), (Err(InboxFull), Err(4)));
        inbox.force_push(5);
        assert_eq!(take_all(&inbox, LONG), [1, 2, 5]);
    }
}
