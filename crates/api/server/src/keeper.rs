//! Keeps a server's member running where it moves: one that is joined to another cluster goes on there behind the same
//! ports, and whoever holds the server or a client of it goes on with it.
//!
//! Invariants: there is one member at a time, or none while it moves; requests that come meanwhile are answered with an
//! error by the old member's faces, and no request is sent again; dropped, the keeper stops its thread and its member.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_member::{MemberHandle, RunningMember, StopReason};
use tokio::sync::watch;

use crate::background::{Background, Stop};
use crate::server::{MemberStopped, Shows, StartError};

/// Between two tries to make a member's name and addresses known in the cluster that it moved to.
const PUBLISH_RETRY: Duration = Duration::from_millis(200);

/// Said of a member that was removed: etcd's words, which people look for, and what to do where it was added again.
const REMOVED: &str = "the member has been permanently removed from the cluster; the data-dir used by this member must be \
                       removed. Where it was added again since, start it with an empty data-dir and \
                       --initial-cluster-state=existing";

/// The thread that keeps a member running, and the way to the member.
pub(crate) struct Keeper {
    // The order matters: the thread ends before the member.
    thread: Background,
    kept: Arc<Kept>,
}

/// What the keeper's thread and the server share.
struct Kept {
    /// None while it moves, and after it was taken away.
    member: Mutex<Option<RunningMember>>,
    /// Of the current member, or of the last one.
    handle: Mutex<MemberHandle>,
    ended: watch::Sender<Option<MemberStopped>>,
}

/// What it takes to serve a member.
pub(crate) struct Serves {
    pub shows: Box<dyn Shows>,
    pub name: String,
    pub advertise_client_urls: Vec<String>,
}

impl Keeper {
    pub fn start(member: RunningMember, serves: Serves) -> std::io::Result<Self> {
        let handle = Mutex::new(member.handle());
        let kept = Kept { member: Mutex::new(Some(member)), handle, ended: watch::Sender::new(None) };
        let kept = Arc::new(kept);
        let shared = Arc::clone(&kept);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build()?;
        let keep = move |stopping| runtime.block_on(keep(&shared, &serves, stopping));
        Ok(Self { thread: Background::start("quorate-keeper", "keeps the member", keep)?, kept })
    }

    /// The member's handle: a new one after it moved.
    pub fn handle(&self) -> MemberHandle {
        lock(&self.kept.handle).clone()
    }

    /// Changes to `Some` when the member has stopped by itself, for good.
    pub fn ended(&self) -> watch::Receiver<Option<MemberStopped>> {
        self.kept.ended.subscribe()
    }

    /// Ends the keeping: the member, if there is one, is the caller's to stop.
    pub fn release(self) -> Option<RunningMember> {
        drop(self.thread);
        lock(&self.kept.member).take()
    }
}

fn lock<T>(shared: &Mutex<T>) -> MutexGuard<'_, T> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}

async fn keep(kept: &Kept, serves: &Serves, mut stopping: Stop) {
    loop {
        let Some(stopped) = lock(&kept.member).as_ref().map(RunningMember::stopped) else { return };
        let why = tokio::select! {
            _ = &mut stopping => return,
            why = why(stopped) => why,
        };
        let (reason, removed) = match why {
            StopReason::Merged => {
                let Some(moving) = lock(&kept.member).take() else { return };
                let shown = moving.resume().map_err(StartError::from).and_then(|member| {
                    serves.shows.show(&member)?;
                    Ok(member)
                });
                match shown {
                    Ok(member) => {
                        let handle = member.handle();
                        *lock(&kept.handle) = handle.clone();
                        *lock(&kept.member) = Some(member);
                        tokio::select! {
                            _ = &mut stopping => return,
                            () = publish(&handle, serves) => {}
                        }
                        continue;
                    }
                    Err(error) => {
                        (format!("it could not go on in the cluster that it joined: {error}"), false)
                    }
                }
            }
            StopReason::Failed { reason } => (reason, false),
            StopReason::Removed => (REMOVED.to_owned(), true),
            StopReason::Requested => ("it was asked to".to_owned(), false),
        };
        kept.ended.send_replace(Some(MemberStopped { reason, removed }));
        return;
    }
}

async fn why(mut stopped: watch::Receiver<Option<StopReason>>) -> StopReason {
    match stopped.wait_for(Option::is_some).await {
        Ok(why) => why.clone().unwrap_or(StopReason::Requested),
        Err(_) => StopReason::Failed { reason: "its threads ended".to_owned() },
    }
}

/// Makes the member known in its new cluster; gives up where it stopped meanwhile.
async fn publish(handle: &MemberHandle, serves: &Serves) {
    while handle.publish(&serves.name, &serves.advertise_client_urls).await.is_err() {
        if handle.status().failed.is_some() {
            return;
        }
        tokio::time::sleep(PUBLISH_RETRY).await;
    }
}
