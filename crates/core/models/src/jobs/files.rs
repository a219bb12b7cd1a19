//! Files: what is known of them. Their content lies where their references lead.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use quorate_store::Tables;

use super::access;
use super::command::Kept;
use super::ids::Number;
use super::objects::{self, Found, Object as _, What};
use super::parties::{File, Snapshot};
use super::reply::{Refusal, Reply};
use super::rows::{self, Name};
use super::turn::{BEYOND_A_SLICE, Done, Turn};

/// The newest revision of each file under a label, by name.
#[must_use]
pub fn files(tables: &Tables, colony: Number, label: &Name) -> Vec<Found<File>> {
    let mut newest = BTreeMap::new();
    objects::list::<File>(tables, colony, &Name::keys(&[label]), |file| {
        newest.insert(file.is.name.clone(), file);
        ControlFlow::Continue(())
    });
    newest.into_values().collect()
}

/// All labels that have files, and how many files each has.
#[must_use]
pub fn labels(tables: &Tables, colony: Number) -> BTreeMap<Name, usize> {
    let mut labels = BTreeMap::<Name, usize>::new();
    objects::list::<File>(tables, colony, b"", |file| {
        *labels.entry(file.is.label).or_default() += 1;
        ControlFlow::Continue(())
    });
    labels
}

impl Turn<'_> {
    pub(super) fn add_file(&mut self, colony: &Name, file: &File, document: &Kept) -> Done {
        let (colony, _) = access::member(self.tables, colony, self.by, true)?;
        let file = File { colony: colony.number, added: self.now(), ..file.clone() };
        let number = self.next_number();
        objects::add(self.tables, number, &file, document.0.as_bytes());
        Ok(Reply::Made(number))
    }

    pub(super) fn remove_file(&mut self, number: Number) -> Done {
        let file: Found<File> = objects::get(self.tables, number).ok_or_else(|| Self::missing(What::File))?;
        self.member_of(file.is.colony)?;
        objects::remove(self.tables, &file);
        Ok(Reply::Done)
    }

    /// All revisions of a file.
    pub(super) fn remove_files(&mut self, colony: &Name, label: &Name, name: &Name) -> Done {
        let (colony, _) = access::member(self.tables, colony, self.by, true)?;
        let mut revisions = Vec::new();
        objects::list::<File>(self.tables, colony.number, &Name::keys(&[label, name]), |file| {
            revisions.push(file);
            if revisions.len() < BEYOND_A_SLICE { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        for file in revisions {
            self.spend()?;
            objects::remove(self.tables, &file);
        }
        Ok(Reply::Done)
    }

    /// Keeps which files a label, and those below it, have now.
    pub(super) fn add_snapshot(&mut self, colony: &Name, label: &Name, name: &Name) -> Done {
        let (colony, _) = access::member(self.tables, colony, self.by, true)?;
        let snapshot =
            Snapshot { colony: colony.number, label: label.clone(), name: name.clone(), added: self.now() };
        if objects::find::<Snapshot>(self.tables, colony.number, &snapshot.key(Number(0))).is_some() {
            return Err(Refusal::Exists(What::Snapshot).into());
        }
        let top = label.as_str().trim_end_matches('/');
        let is_below = |one: &Name| {
            one.as_str() == top || one.as_str().strip_prefix(top).is_some_and(|rest| rest.starts_with('/'))
        };
        let labels = labels(self.tables, colony.number);
        let numbers: Vec<Number> = labels
            .keys()
            .filter(|label| is_below(label))
            .flat_map(|label| files(self.tables, colony.number, label))
            .map(|file| file.number)
            .collect();
        self.add_object(&snapshot, &rows::write(&numbers)).map(Reply::Made)
    }

    pub(super) fn remove_snapshot(&mut self, number: Number) -> Done {
        let snapshot: Found<Snapshot> =
            objects::get(self.tables, number).ok_or_else(|| Self::missing(What::Snapshot))?;
        self.member_of(snapshot.is.colony)?;
        objects::remove(self.tables, &snapshot);
        Ok(Reply::Done)
    }

    pub(super) fn remove_snapshots(&mut self, colony: &Name) -> Done {
        let (colony, _) = access::member(self.tables, colony, self.by, true)?;
        for number in objects::some_of(self.tables, What::Snapshot, colony.number, BEYOND_A_SLICE) {
            self.spend()?;
            if let Some(snapshot) = objects::get::<Snapshot>(self.tables, number) {
                objects::remove(self.tables, &snapshot);
            }
        }
        Ok(Reply::Done)
    }
}
