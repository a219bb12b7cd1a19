//! In some worlds the first client imports the keys of another store before any other client sends requests.
//!
//! This mirrors a restore: a new cluster receives all the data, is restarted, and then serves clients. Faults
//! are injected throughout. The importing client retries until all data is stored, and the other clients
//! begin after the members have been restarted.

use super::{MILLI, World, WorldEvent, WorldKind, locks};
use crate::disk::CrashKind;
use crate::rng::Rng;

const IMPORTS_ONE_IN: u64 = 8;

impl World {
    /// Decides whether this run starts with an import. Rolling upgrade runs never do, because a restore
    /// finishes before versions are mixed. Full-disk runs never do either, because they delete all keys.
    pub(super) fn maybe_plan_import(&mut self) {
        let mut rng = Rng::new(self.options.seed ^ 0x6272_696e);
        if self.kind != WorldKind::Full && !self.plan.is_rolling_upgrade() && rng.one_in(IMPORTS_ONE_IN) {
            self.clients[0].begin_with_import(&mut rng);
        }
    }

    pub(super) fn is_importing(&self) -> bool {
        self.clients.first().is_some_and(super::clients::SimClient::is_importing)
    }

    /// Starts the clients' requests and watches. During an import, the other clients only watch.
    pub(super) fn start_clients(&mut self) {
        let importing = self.is_importing();
        for client in 0..self.clients.len() {
            if client == 0 || !importing {
                self.events.schedule_at(0, WorldEvent::Client { client });
            }
            self.events.schedule_at(0, WorldEvent::Watch { client });
        }
        if !importing {
            self.start_lock_clients();
        }
    }

    fn start_lock_clients(&mut self) {
        for number in 0..self.lock_clients.as_ref().map_or(0, locks::LockClients::len) {
            self.events.schedule_after(0, WorldEvent::LockClient { number });
        }
    }

    /// Restarts all members after the import is complete, and starts the other clients. The next leader
    /// starts the timers of the imported leases.
    pub(super) fn on_import_complete(&mut self) {
        self.trace(|| "the import is complete; restarting all members".to_owned());
        for member in 0..self.plan.members {
            self.crash(member, CrashKind::Process, 50 * MILLI);
        }
        for client in 1..self.clients.len() {
            self.events.schedule_after(0, WorldEvent::Client { client });
        }
        self.start_lock_clients();
    }
}
