//! Supervises a server's member across cluster merges. A member that is merged into another cluster restarts
//! there behind the same ports, and the server and its clients remain usable.
//!
//! Invariants:
//!
//! - At most one member runs at a time, and none during a merge.
//! - Requests that arrive during a merge get an error from the old member's APIs. They are never resent.
//! - Dropping the supervisor stops its thread and its member.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use quorate_member::{MemberHandle, RunningMember, StopReason};
use tokio::sync::watch;

use crate::background::{BackgroundThread, StopSignal};
use crate::server::{ApiBinder, MemberStopped, StartError};

/// The delay between attempts to publish the member's name and URLs in its new cluster.
const PUBLISH_RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// The stop reason of a removed member. It begins with etcd's wording, which operators search for, and
/// explains what to do if the member was added again.
const REMOVED_MESSAGE: &str = "the member has been permanently removed from the cluster; the data-dir used by this member must be \
     removed. If the member has been added again, start it with an empty data-dir and \
     --initial-cluster-state=existing";

/// The owner of the supervisor thread. It gives access to the current member.
pub(crate) struct MemberSupervisor {
    // Field order matters: the thread must be joined before the member is dropped.
    thread: BackgroundThread,
    state: Arc<SupervisorState>,
}

/// State shared between the supervisor thread and the server.
struct SupervisorState {
    /// The running member. `None` during a merge and after it has been released.
    member: Mutex<Option<RunningMember>>,
    /// The handle of the current member, or of the most recent one.
    handle: Mutex<MemberHandle>,
    stop_reason: watch::Sender<Option<MemberStopped>>,
}

/// Provides the handle of a server's current member, without keeping the server alive.
#[derive(Clone)]
pub struct HandleSource(Weak<SupervisorState>);

impl HandleSource {
    /// Returns the current handle, or `None` once the server has been shut down or dropped.
    #[must_use]
    pub fn current(&self) -> Option<MemberHandle> {
        self.0.upgrade().map(|state| lock(&state.handle).clone())
    }
}

/// Everything needed to serve a member again after a merge.
pub(crate) struct ServingConfig {
    pub api_binder: Box<dyn ApiBinder>,
    pub name: String,
    pub advertise_client_urls: Vec<String>,
}

impl MemberSupervisor {
    pub fn start(member: RunningMember, serving: ServingConfig) -> std::io::Result<Self> {
        let handle = Mutex::new(member.handle());
        let state = SupervisorState {
            member: Mutex::new(Some(member)),
            handle,
            stop_reason: watch::Sender::new(None),
        };
        let state = Arc::new(state);
        let shared = Arc::clone(&state);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build()?;
        let run = move |stop_signal| runtime.block_on(supervise(&shared, &serving, stop_signal));
        Ok(Self { thread: BackgroundThread::start("quorate-super", "supervises the member", run)?, state })
    }

    /// Returns the member's handle. The handle changes after a merge.
    pub fn handle(&self) -> MemberHandle {
        lock(&self.state.handle).clone()
    }

    pub fn handle_source(&self) -> HandleSource {
        HandleSource(Arc::downgrade(&self.state))
    }

    /// Returns a receiver whose value becomes `Some` when the member has permanently stopped on its own.
    pub fn stop_reason(&self) -> watch::Receiver<Option<MemberStopped>> {
        self.state.stop_reason.subscribe()
    }

    /// Stops supervising and returns the member, if there is one. The caller is responsible for stopping it.
    pub fn release(self) -> Option<RunningMember> {
        drop(self.thread);
        lock(&self.state.member).take()
    }
}

fn lock<T>(shared: &Mutex<T>) -> MutexGuard<'_, T> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}

async fn supervise(state: &SupervisorState, serving: &ServingConfig, mut stop_signal: StopSignal) {
    loop {
        let Some(stopped) = lock(&state.member).as_ref().map(RunningMember::stopped) else { return };
        let cause = tokio::select! {
            _ = &mut stop_signal => return,
            cause = wait_for_stop(stopped) => cause,
        };
        let (reason, removed) = match cause {
            StopReason::Merged => {
                let Some(merging) = lock(&state.member).take() else { return };
                let resumed = merging.resume().map_err(StartError::from).and_then(|member| {
                    serving.api_binder.bind(&member)?;
                    Ok(member)
                });
                match resumed {
                    Ok(member) => {
                        let handle = member.handle();
                        *lock(&state.handle) = handle.clone();
                        *lock(&state.member) = Some(member);
                        tokio::select! {
                            _ = &mut stop_signal => return,
                            () = publish(&handle, serving) => {}
                        }
                        continue;
                    }
                    Err(error) => {
                        (format!("it could not restart in the cluster that it joined: {error}"), false)
                    }
                }
            }
            StopReason::Failed { reason } => (reason, false),
            StopReason::Removed => (REMOVED_MESSAGE.to_owned(), true),
            StopReason::Requested => ("shutdown was requested".to_owned(), false),
        };
        state.stop_reason.send_replace(Some(MemberStopped { reason, removed }));
        return;
    }
}

async fn wait_for_stop(mut stopped: watch::Receiver<Option<StopReason>>) -> StopReason {
    match stopped.wait_for(Option::is_some).await {
        Ok(cause) => cause.clone().unwrap_or(StopReason::Requested),
        Err(_) => StopReason::Failed { reason: "its threads exited".to_owned() },
    }
}

/// Publishes the member's name and client URLs in its new cluster. Retries until it succeeds or the member
/// fails.
async fn publish(handle: &MemberHandle, serving: &ServingConfig) {
    while handle.publish(&serving.name, &serving.advertise_client_urls).await.is_err() {
        if handle.status().failed.is_some() {
            return;
        }
        tokio::time::sleep(PUBLISH_RETRY_INTERVAL).await;
    }
}
