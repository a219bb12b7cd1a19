//! The set of APIs that a port serves. The set can be replaced while the port stays open, which happens when
//! a member is merged into another cluster and gets a new handle.
//!
//! Invariants:
//!
//! - A request is served by the APIs that are current when it arrives. Replaced APIs get no new requests.
//! - Each network thread creates one handler per API for all ports that share an [`ApiSet`].

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock};

use super::{Api, ApiHandler, ShutdownSignal};

/// The APIs of a port. A request goes to the first API that handles its path. Clones share their state, so
/// ports with clones of one set serve the same APIs and switch together.
#[derive(Clone, Default)]
pub struct ApiSet(Arc<ApiSetInner>);

#[derive(Default)]
struct ApiSetInner {
    /// Incremented whenever `apis` is replaced. Each request checks it.
    generation: AtomicU64,
    apis: RwLock<Arc<[Arc<dyn Api>]>>,
    /// The API that precedes `apis` and outlasts their replacement.
    first: RwLock<Option<Arc<dyn Api>>>,
}

impl ApiSet {
    #[must_use]
    pub fn new(apis: Vec<Arc<dyn Api>>) -> Self {
        Self(Arc::new(ApiSetInner { apis: RwLock::new(apis.into()), ..ApiSetInner::default() }))
    }

    /// Returns a set with a single API.
    #[must_use]
    pub fn of(api: impl Api) -> Self {
        Self::new(vec![Arc::new(api)])
    }

    /// Replaces the APIs for all later requests.
    pub fn replace(&self, apis: Vec<Arc<dyn Api>>) {
        let mut current = self.0.apis.write().unwrap_or_else(PoisonError::into_inner);
        *current = apis.into();
        self.0.generation.fetch_add(1, Ordering::Release);
    }

    /// Sets an API that gets its paths before all others. [`Self::replace`] does not affect it.
    pub fn set_first(&self, api: Arc<dyn Api>) {
        *self.0.first.write().unwrap_or_else(PoisonError::into_inner) = Some(api);
        self.0.generation.fetch_add(1, Ordering::Release);
    }

    /// Returns the API of [`Self::set_first`].
    #[must_use]
    pub fn first(&self) -> Option<Arc<dyn Api>> {
        self.0.first.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns whether `other` is a clone of this set.
    #[must_use]
    pub fn is_same_set(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// Returns the current APIs, without that of [`Self::set_first`].
    #[must_use]
    pub fn current(&self) -> Vec<Arc<dyn Api>> {
        self.0.apis.read().unwrap_or_else(PoisonError::into_inner).to_vec()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.apis.read().unwrap_or_else(PoisonError::into_inner).is_empty()
    }

    fn generation(&self) -> u64 {
        self.0.generation.load(Ordering::Acquire)
    }

    /// Creates this thread's handlers for the current APIs, and returns them with their generation.
    fn create_handlers(&self, stopping: &ShutdownSignal) -> (u64, Handlers) {
        let apis = self.0.apis.read().unwrap_or_else(PoisonError::into_inner);
        let (generation, apis) = (self.generation(), Arc::clone(&apis));
        let first = self.first();
        (generation, first.iter().chain(apis.iter()).map(|api| api.thread_handler(stopping)).collect())
    }
}

impl fmt::Debug for ApiSet {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("ApiSet").finish_non_exhaustive()
    }
}

type Handlers = Arc<[Arc<dyn ApiHandler>]>;

/// The handlers of an API set on one network thread.
pub(super) struct ThreadApis {
    apis: ApiSet,
    /// The generation for which the handlers were created, and the handlers.
    handlers: Mutex<(u64, Handlers)>,
    stopping: ShutdownSignal,
}

impl ThreadApis {
    /// Creates the handlers. Like [`Self::handler_for`], it must be called on the thread's runtime, because
    /// APIs may spawn tasks there.
    pub fn new(apis: ApiSet, stopping: ShutdownSignal) -> Self {
        let handlers = Mutex::new(apis.create_handlers(&stopping));
        Self { apis, handlers, stopping }
    }

    /// Returns the handler for `path`.
    pub fn handler_for(&self, path: &str) -> Option<Arc<dyn ApiHandler>> {
        let mut handlers = self.handlers.lock().unwrap_or_else(PoisonError::into_inner);
        if handlers.0 != self.apis.generation() {
            *handlers = self.apis.create_handlers(&self.stopping);
        }
        handlers.1.iter().find(|api| api.handles_path(path)).cloned()
    }
}

/// The handlers of one network thread for all ports.
pub(super) struct ThreadApiCache {
    all: Vec<Arc<ThreadApis>>,
    stopping: ShutdownSignal,
}

impl ThreadApiCache {
    pub fn new(stopping: ShutdownSignal) -> Self {
        Self { all: Vec::new(), stopping }
    }

    /// Returns this thread's handlers for `apis`, creating them if no other port shares the set.
    pub fn get_or_create(&mut self, apis: &ApiSet) -> Arc<ThreadApis> {
        if let Some(existing) = self.all.iter().find(|existing| existing.apis.is_same_set(apis)) {
            return Arc::clone(existing);
        }
        let created = Arc::new(ThreadApis::new(apis.clone(), self.stopping.clone()));
        self.all.push(Arc::clone(&created));
        created
    }
}
