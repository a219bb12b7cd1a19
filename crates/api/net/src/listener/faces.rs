//! What a port shows. Its faces may be exchanged while it stays open: a member that moves to another cluster goes on under
//! a new handle, and so do those that serve it.
//!
//! Invariants: a request is served by the faces that are current when it comes; those before them serve no new one. On each
//! net thread a face begins once for all ports that have the same [`Faces`].

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock};

use super::{Face, Stopping, ThreadFace};

/// The faces of a port; the first that takes a path gets the request. Clones are the same: where several ports have them,
/// they show the same faces, and go on to the next together.
#[derive(Clone, Default)]
pub struct Faces(Arc<Current>);

#[derive(Default)]
struct Current {
    /// Of `faces`: each request looks whether it is still the same.
    generation: AtomicU64,
    faces: RwLock<Arc<[Arc<dyn Face>]>>,
}

impl Faces {
    #[must_use]
    pub fn new(faces: Vec<Arc<dyn Face>>) -> Self {
        Self(Arc::new(Current { generation: AtomicU64::new(0), faces: RwLock::new(faces.into()) }))
    }

    /// One face alone.
    #[must_use]
    pub fn of(face: impl Face) -> Self {
        Self::new(vec![Arc::new(face)])
    }

    /// From now on these serve.
    pub fn replace(&self, faces: Vec<Arc<dyn Face>>) {
        let mut current = self.0.faces.write().unwrap_or_else(PoisonError::into_inner);
        *current = faces.into();
        self.0.generation.fetch_add(1, Ordering::Release);
    }

    /// Those that serve now.
    #[must_use]
    pub fn current(&self) -> Vec<Arc<dyn Face>> {
        self.0.faces.read().unwrap_or_else(PoisonError::into_inner).to_vec()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.faces.read().unwrap_or_else(PoisonError::into_inner).is_empty()
    }

    fn generation(&self) -> u64 {
        self.0.generation.load(Ordering::Acquire)
    }

    /// Begins the current ones on this thread; with their generation.
    fn begin(&self, stopping: &Stopping) -> (u64, Begun) {
        let faces = self.0.faces.read().unwrap_or_else(PoisonError::into_inner);
        let (generation, faces) = (self.generation(), Arc::clone(&faces));
        (generation, faces.iter().map(|face| face.on_thread(stopping)).collect())
    }
}

impl fmt::Debug for Faces {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Faces").finish_non_exhaustive()
    }
}

type Begun = Arc<[Arc<dyn ThreadFace>]>;

/// Faces on one net thread.
pub(super) struct FacesHere {
    faces: Faces,
    /// Those that have begun here, and which generation they are.
    begun: Mutex<(u64, Begun)>,
    stopping: Stopping,
}

impl FacesHere {
    /// Called in the thread's runtime, as [`Self::taking`] is: faces may start tasks in it.
    pub fn new(faces: Faces, stopping: Stopping) -> Self {
        let begun = Mutex::new(faces.begin(&stopping));
        Self { faces, begun, stopping }
    }

    /// The face that requests for this path are for.
    pub fn taking(&self, path: &str) -> Option<Arc<dyn ThreadFace>> {
        let mut begun = self.begun.lock().unwrap_or_else(PoisonError::into_inner);
        if begun.0 != self.faces.generation() {
            *begun = self.faces.begin(&self.stopping);
        }
        begun.1.iter().find(|face| face.takes(path)).cloned()
    }
}

/// What one net thread shows on all ports.
pub(super) struct Shown {
    all: Vec<Arc<FacesHere>>,
    stopping: Stopping,
}

impl Shown {
    pub fn new(stopping: Stopping) -> Self {
        Self { all: Vec::new(), stopping }
    }

    /// These faces on this thread. They begin where no port had them so far.
    pub fn here(&mut self, faces: &Faces) -> Arc<FacesHere> {
        if let Some(known) = self.all.iter().find(|known| Arc::ptr_eq(&known.faces.0, &faces.0)) {
            return Arc::clone(known);
        }
        let here = Arc::new(FacesHere::new(faces.clone(), self.stopping.clone()));
        self.all.push(Arc::clone(&here));
        here
    }
}
