//! In some worlds the first client brings the keys of another store before anybody else asks for anything.
//!
//! A restore works so: a new cluster takes all of it, is started anew, and serves then. Here members crash and all else goes
//! wrong meanwhile; the client goes on until everything is there, and the others begin once the members were started anew.

use super::{Event, Kind, MILLI, World, locks};
use crate::disk::CrashKind;
use crate::rng::Rng;

const IMPORTS_ONE_IN: u64 = 8;

impl World {
    /// Not where members of two versions meet, for a restore is over before there are any; nor where all keys are to be deleted.
    pub(super) fn draw_import(&mut self) {
        let mut rng = Rng::new(self.options.seed ^ 0x6272_696e);
        if self.kind != Kind::Full && !self.plan.rolls() && rng.one_in(IMPORTS_ONE_IN) {
            self.clients[0].begin_with_import(&mut rng);
        }
    }

    pub(super) fn is_importing(&self) -> bool {
        self.clients.first().is_some_and(super::clients::Client::is_importing)
    }

    /// Clients begin to ask and to watch. Where one imports, the others only watch at first.
    pub(super) fn begin_to_ask(&mut self) {
        let importing = self.is_importing();
        for client in 0..self.clients.len() {
            if client == 0 || !importing {
                self.events.at(0, Event::Client { client });
            }
            self.events.at(0, Event::Watch { client });
        }
        if !importing {
            self.lockers_begin();
        }
    }

    fn lockers_begin(&mut self) {
        for number in 0..self.lockers.as_ref().map_or(0, locks::Lockers::len) {
            self.events.after(0, Event::Locker { number });
        }
    }

    /// Everything is there. The leases that came with it get their time from whoever leads next.
    pub(super) fn import_ended(&mut self) {
        self.trace(|| "the import has ended; all members are started anew".to_owned());
        for member in 0..self.plan.members {
            self.crash(member, CrashKind::Process, 50 * MILLI);
        }
        for client in 1..self.clients.len() {
            self.events.after(0, Event::Client { client });
        }
        self.lockers_begin();
    }
}
