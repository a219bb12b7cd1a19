//! Calls about files and their snapshots. What is in a file lies elsewhere: here is where.

use quorate_colonies_wire::{objects, time};
use quorate_models::jobs::{self, JobsAction, StoredObject, JsonDocument, Name, JobsRejection, files, labels};

use super::Shared;
use super::call::{Answer, Call};
use super::envelope::Reply;
use super::message::name;
use super::refused::Refused;

impl Shared {
    async fn show_file(&self, colony: &Name, file: &StoredObject<jobs::File>) -> Result<objects::File, Refused> {
        let document: objects::File = self.document(file.body).await?;
        Ok(objects::File {
            fileid: self.id(file.number),
            colonyname: colony.to_string(),
            label: file.value.label.to_string(),
            name: file.value.name.to_string(),
            sequencenr: file.number.0,
            added: time(file.value.added),
            ..document
        })
    }

    pub(super) async fn add_file(&self, call: &Call) -> Answer {
        let file: objects::File = call
            .message
            .object("file")?
            .ok_or_else(|| Refused::bad_request("Failed to add file, msg.File is nil"))?;
        let colony = name("colonyname", &file.colonyname)?;
        let row = jobs::File {
            label: name("label", &file.label)?,
            name: name("name", &file.name)?,
            ..jobs::File::default()
        };
        let document = JsonDocument(serde_json::to_string(&file).expect("an object can be written"));
        let number =
            self.make(call.by, JobsAction::AddFile { colony: colony.clone(), file: row, document }).await?;
        let found = jobs::get(&self.handle.store().read(), number);
        let found = found.ok_or_else(|| Refused::new(500, "Failed to add file, it is gone already"))?;
        Ok(Reply::json(&self.show_file(&colony, &found).await?))
    }

    /// One by its id, else all revisions of a name, the newest first, or the newest alone.
    pub(super) async fn file(&self, call: &Call) -> Answer {
        let colony = call.message.name("colonyname")?;
        self.fresh().await?;
        let (number, _) = self.member(call.by, &colony, true)?;
        let (id, label, name) =
            (call.message.text("fileid"), call.message.name("label")?, call.message.name("name")?);
        let found = if !id.is_empty() {
            let file = self.object_by_id::<jobs::File>(id);
            vec![
                file.filter(|file| file.value.colony == number)
                    .ok_or_else(|| Refused::bad_request("Failed to get file"))?,
            ]
        } else if !label.is_empty() && !name.is_empty() {
            let mut revisions = self.all::<jobs::File>(number, &[label.key(), name.key()].concat());
            revisions.reverse();
            revisions.truncate(if call.message.flag("latest") { 1 } else { usize::MAX });
            revisions
        } else {
            return Err(Refused::new(500, "malformatted get file msg"));
        };
        if found.is_empty() {
            return Err(Refused::not_found("Failed to get file"));
        }
        let mut shown = Vec::with_capacity(found.len());
        for file in found {
            shown.push(self.show_file(&colony, &file).await?);
        }
        Ok(Reply::json(&shown))
    }

    pub(super) async fn files(&self, call: &Call) -> Answer {
        let (colony, label) = (call.message.name("colonyname")?, call.message.name("label")?);
        self.fresh().await?;
        let (number, _) = self.member(call.by, &colony, true)?;
        let found = files(&self.handle.store().read(), number, &label);
        let mut shown = Vec::with_capacity(found.len());
        for file in found {
            let file = self.show_file(&colony, &file).await?;
            shown.push(objects::FileData {
                name: file.name,
                checksum: file.checksum,
                size: file.size,
                s3filename: file.reference.s3object.object,
            });
        }
        Ok(Reply::json(&shown))
    }

    /// All labels, those that begin with a name, or, where asked for exactly, that one and those below it.
    pub(super) async fn file_labels(&self, call: &Call) -> Answer {
        let (colony, name) = (call.message.name("colonyname")?, call.message.text("name"));
        self.fresh().await?;
        let (number, _) = self.member(call.by, &colony, true)?;
        let exact = call.message.flag("exact");
        let is_wanted = |label: &str| match label.strip_prefix(name) {
            Some(rest) => !exact || name.is_empty() || rest.is_empty() || rest.starts_with('/'),
            None => false,
        };
        let found = labels(&self.handle.store().read(), number);
        let found = found.into_iter().filter(|(label, _)| is_wanted(label.as_str()));
        let shown =
            found.map(|(label, files)| objects::Label { name: label.to_string(), files: files as u64 });
        Ok(Reply::json(&shown.collect::<Vec<_>>()))
    }

    pub(super) async fn remove_file(&self, call: &Call) -> Answer {
        let (colony, id) = (call.message.name("colonyname")?, call.message.text("fileid"));
        let (label, name) = (call.message.name("label")?, call.message.name("name")?);
        let action = match () {
            () if !id.is_empty() => JobsAction::RemoveFile { file: self.numbered(id) },
            () if !label.is_empty() && !name.is_empty() => JobsAction::RemoveFiles { colony, label, name },
            () => return Err(Refused::bad_request("malformatted remove file msg")),
        };
        self.act(call.by, action).await?;
        Ok(Reply::done())
    }

    // ---- snapshots ----

    async fn show_snapshot(
        &self,
        colony: &Name,
        found: &StoredObject<jobs::Snapshot>,
    ) -> Result<objects::Snapshot, Refused> {
        let files = match found.body {
            Some(body) => jobs::Snapshot::files(&self.load(body).await?),
            None => Vec::new(),
        };
        Ok(objects::Snapshot {
            snapshotid: self.id(found.number),
            colonyname: colony.to_string(),
            label: found.value.label.to_string(),
            name: found.value.name.to_string(),
            fileids: files.into_iter().map(|file| self.id(file)).collect(),
            added: time(found.value.added),
        })
    }

    pub(super) async fn create_snapshot(&self, call: &Call) -> Answer {
        let (colony, name) = (call.message.name("colonyname")?, call.message.name("name")?);
        let action = JobsAction::AddSnapshot {
            colony: colony.clone(),
            label: call.message.name("label")?,
            name: name.clone(),
        };
        let number = self.make(call.by, action).await.map_err(|failure| {
            failure.say(|refusal| match refusal {
                JobsRejection::Exists(_) => Some(Refused::bad_request(format!(
                    "Snapshot with name <{name}> in Colony <{colony}> already exists"
                ))),
                _ => None,
            })
        })?;
        let found = jobs::get(&self.handle.store().read(), number);
        let found =
            found.ok_or_else(|| Refused::new(500, "Failed to create snapshot, it is gone already"))?;
        Ok(Reply::json(&self.show_snapshot(&colony, &found).await?))
    }

    /// The snapshot that a call names by its id or its name.
    fn named_snapshot(&self, call: &Call, verb: &str) -> Result<StoredObject<jobs::Snapshot>, Refused> {
        let (colony, _) = self.member(call.by, &call.message.name("colonyname")?, true)?;
        let (id, name) = (call.message.text("snapshotid"), call.message.name("name")?);
        let found = match () {
            () if !id.is_empty() => self.object_by_id(id),
            () if !name.is_empty() => self.found(colony, &name),
            () => return Err(Refused::new(500, format!("Failed to {verb} snapshot, malformatted msg"))),
        };
        let found = found.filter(|snapshot: &StoredObject<jobs::Snapshot>| snapshot.value.colony == colony);
        found.ok_or_else(|| {
            Refused::not_found(format!("Failed to {verb} snapshot, there is no such snapshot"))
        })
    }

    pub(super) async fn snapshot(&self, call: &Call) -> Answer {
        self.fresh().await?;
        let snapshot = self.named_snapshot(call, "get")?;
        Ok(Reply::json(&self.show_snapshot(&call.message.name("colonyname")?, &snapshot).await?))
    }

    pub(super) async fn snapshots(&self, call: &Call) -> Answer {
        let colony = call.message.name("colonyname")?;
        self.fresh().await?;
        let (number, _) = self.member(call.by, &colony, true)?;
        let mut shown = Vec::new();
        for snapshot in self.all::<jobs::Snapshot>(number, b"") {
            shown.push(self.show_snapshot(&colony, &snapshot).await?);
        }
        Ok(Reply::json(&shown))
    }

    pub(super) async fn remove_snapshot(&self, call: &Call) -> Answer {
        self.fresh().await?;
        let snapshot = self.named_snapshot(call, "remove")?.number;
        self.act(call.by, JobsAction::RemoveSnapshot { snapshot }).await?;
        Ok(Reply::done())
    }

    pub(super) async fn remove_snapshots(&self, call: &Call) -> Answer {
        self.act(call.by, JobsAction::RemoveSnapshots { colony: call.message.name("colonyname")? }).await?;
        Ok(Reply::done())
    }
}
