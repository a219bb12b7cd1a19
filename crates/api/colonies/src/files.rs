//! Handlers for files and snapshots. Only metadata is stored here; it refers to content that is stored
//! elsewhere.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use quorate_colonies_wire::{format_time, objects};
use quorate_models::jobs::{self, JobsAction, JobsRejection, JsonDocument, Name, StoredObject};

use super::ColoniesState;
use super::dispatch::{HandlerResult, SignedCall};
use super::envelope::ResponsePayload;
use super::error::ColoniesError;
use super::listing::ObjectQuery;
use super::message::name;
use super::response_budget::PART_BYTES;

impl ColoniesState {
    async fn render_file(
        &self,
        colony: &Name,
        file: &StoredObject<jobs::File>,
    ) -> Result<objects::File, ColoniesError> {
        let document: objects::File = self.document(file.body).await?;
        Ok(objects::File {
            fileid: self.object_id(file.number),
            colonyname: colony.to_string(),
            label: file.value.label.to_string(),
            name: file.value.name.to_string(),
            sequencenr: file.number.0,
            added: format_time(file.value.added),
            ..document
        })
    }

    pub(super) async fn add_file(&self, call: &SignedCall) -> HandlerResult {
        let file: objects::File = call
            .message
            .object("file")?
            .ok_or_else(|| ColoniesError::bad_request("Failed to add file, msg.File is nil"))?;
        let colony = name("colonyname", &file.colonyname)?;
        let row = jobs::File {
            label: name("label", &file.label)?,
            name: name("name", &file.name)?,
            ..jobs::File::default()
        };
        let document = JsonDocument(serde_json::to_string(&file).expect("the object is serializable"));
        let number = self
            .propose_object_write(
                call.signer,
                JobsAction::AddFile { colony: colony.clone(), file: row, document },
            )
            .await?;
        let stored = jobs::get(&self.handle.store().read(), number);
        let stored = stored
            .ok_or_else(|| ColoniesError::new(500, "Failed to add file, it was removed concurrently"))?;
        Ok(ResponsePayload::json(&self.render_file(&colony, &stored).await?))
    }

    /// Returns one file by ID. Otherwise returns all revisions of a name, newest first, or only the latest.
    pub(super) async fn file(&self, call: &SignedCall) -> HandlerResult {
        let colony = call.message.name("colonyname")?;
        self.read_index().await?;
        let (number, _) = self.check_member(call.signer, &colony, true)?;
        let (id, label, name) =
            (call.message.text("fileid"), call.message.name("label")?, call.message.name("name")?);
        let stored = if !id.is_empty() {
            let file = self.object_by_id::<jobs::File>(id);
            vec![
                file.filter(|file| file.value.colony == number)
                    .ok_or_else(|| ColoniesError::bad_request("Failed to get file"))?,
            ]
        } else if !label.is_empty() && !name.is_empty() {
            let prefix = [label.key(), name.key()].concat();
            let max = if call.message.flag("latest") { 1 } else { usize::MAX };
            self.select_objects(
                ObjectQuery { colony: number, prefix: &prefix, is_reversed: true, max },
                |_| true,
            )
            .await?
        } else {
            return Err(ColoniesError::new(500, "malformatted get file msg"));
        };
        if stored.is_empty() {
            return Err(ColoniesError::not_found("Failed to get file"));
        }
        let mut rendered = Vec::with_capacity(stored.len());
        for file in stored {
            rendered.push(self.render_file(&colony, &file).await?);
        }
        Ok(ResponsePayload::json(&rendered))
    }

    pub(super) async fn files(&self, call: &SignedCall) -> HandlerResult {
        let (colony, label) = (call.message.name("colonyname")?, call.message.name("label")?);
        self.read_index().await?;
        let (number, _) = self.check_member(call.signer, &colony, true)?;
        // In reverse order, the latest revision of each file comes first.
        let (prefix, mut previous) = (label.key(), None);
        let is_latest = |file: &jobs::File| previous.replace(file.name.clone()).as_ref() != Some(&file.name);
        let query = ObjectQuery { is_reversed: true, ..ObjectQuery::all(number, &prefix) };
        let mut stored = self.select_objects(query, is_latest).await?;
        stored.sort_unstable_by(|left, right| left.value.name.cmp(&right.value.name));
        let mut rendered = Vec::with_capacity(stored.len());
        for file in stored {
            let file = self.render_file(&colony, &file).await?;
            rendered.push(objects::FileData {
                name: file.name,
                checksum: file.checksum,
                size: file.size,
                s3filename: file.reference.s3object.object,
            });
        }
        Ok(ResponsePayload::json(&rendered))
    }

    /// Returns the labels that start with a name, or all labels if it is empty. With `exact`, returns only
    /// that label and its sublabels.
    pub(super) async fn file_labels(&self, call: &SignedCall) -> HandlerResult {
        let (colony, name) = (call.message.name("colonyname")?, call.message.text("name"));
        self.read_index().await?;
        let (number, _) = self.check_member(call.signer, &colony, true)?;
        let exact = call.message.flag("exact");
        let is_match = |label: &str| match label.strip_prefix(name) {
            Some(rest) => !exact || name.is_empty() || rest.is_empty() || rest.starts_with('/'),
            None => false,
        };
        let (mut counts, mut reserved) = (BTreeMap::<Name, u64>::new(), Ok(()));
        self.scan(|tables, cursor| {
            jobs::visit_objects::<jobs::File>(tables, number, b"", false, cursor, |file| {
                if is_match(file.value.label.as_str()) {
                    *counts.entry(file.value.label).or_insert_with(|| {
                        reserved = self.reserve_bytes(PART_BYTES);
                        0
                    }) += 1;
                }
                if reserved.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            });
        })
        .await;
        reserved?;
        let rendered =
            counts.into_iter().map(|(label, files)| objects::Label { name: label.to_string(), files });
        Ok(ResponsePayload::json(&rendered.collect::<Vec<_>>()))
    }

    pub(super) async fn remove_file(&self, call: &SignedCall) -> HandlerResult {
        let (colony, id) = (call.message.name("colonyname")?, call.message.text("fileid"));
        let (label, name) = (call.message.name("label")?, call.message.name("name")?);
        let action = match () {
            () if !id.is_empty() => JobsAction::RemoveFile { file: self.resolve_id(id) },
            () if !label.is_empty() && !name.is_empty() => JobsAction::RemoveFiles { colony, label, name },
            () => return Err(ColoniesError::bad_request("malformatted remove file msg")),
        };
        self.propose(call.signer, action).await?;
        Ok(ResponsePayload::done())
    }

    // ---- Snapshots ----

    async fn render_snapshot(
        &self,
        colony: &Name,
        stored: &StoredObject<jobs::Snapshot>,
    ) -> Result<objects::Snapshot, ColoniesError> {
        let files = match stored.body {
            Some(body) => jobs::Snapshot::files(&self.load(body).await?),
            None => Vec::new(),
        };
        self.reserve_parts(files.len()).await?;
        Ok(objects::Snapshot {
            snapshotid: self.object_id(stored.number),
            colonyname: colony.to_string(),
            label: stored.value.label.to_string(),
            name: stored.value.name.to_string(),
            fileids: files.into_iter().map(|file| self.object_id(file)).collect(),
            added: format_time(stored.value.added),
        })
    }

    pub(super) async fn create_snapshot(&self, call: &SignedCall) -> HandlerResult {
        let (colony, name) = (call.message.name("colonyname")?, call.message.name("name")?);
        let action = JobsAction::AddSnapshot {
            colony: colony.clone(),
            label: call.message.name("label")?,
            name: name.clone(),
        };
        let number = self.propose_object_write(call.signer, action).await.map_err(|failure| {
            failure.into_error_with(|rejection| match rejection {
                JobsRejection::Exists(_) => Some(ColoniesError::bad_request(format!(
                    "Snapshot with name <{name}> in Colony <{colony}> already exists"
                ))),
                _ => None,
            })
        })?;
        let stored = jobs::get(&self.handle.store().read(), number);
        let stored = stored.ok_or_else(|| {
            ColoniesError::new(500, "Failed to create snapshot, it was removed concurrently")
        })?;
        Ok(ResponsePayload::json(&self.render_snapshot(&colony, &stored).await?))
    }

    /// Returns the snapshot that a request identifies by ID or by name.
    fn named_snapshot(
        &self,
        call: &SignedCall,
        verb: &str,
    ) -> Result<StoredObject<jobs::Snapshot>, ColoniesError> {
        let (colony, _) = self.check_member(call.signer, &call.message.name("colonyname")?, true)?;
        let (id, name) = (call.message.text("snapshotid"), call.message.name("name")?);
        let stored = match () {
            () if !id.is_empty() => self.object_by_id(id),
            () if !name.is_empty() => self.find_object(colony, &name),
            () => {
                return Err(ColoniesError::new(500, format!("Failed to {verb} snapshot, malformatted msg")));
            }
        };
        let stored = stored.filter(|snapshot: &StoredObject<jobs::Snapshot>| snapshot.value.colony == colony);
        stored.ok_or_else(|| {
            ColoniesError::not_found(format!("Failed to {verb} snapshot, there is no such snapshot"))
        })
    }

    pub(super) async fn snapshot(&self, call: &SignedCall) -> HandlerResult {
        self.read_index().await?;
        let snapshot = self.named_snapshot(call, "get")?;
        Ok(ResponsePayload::json(&self.render_snapshot(&call.message.name("colonyname")?, &snapshot).await?))
    }

    pub(super) async fn snapshots(&self, call: &SignedCall) -> HandlerResult {
        let colony = call.message.name("colonyname")?;
        self.read_index().await?;
        let (number, _) = self.check_member(call.signer, &colony, true)?;
        let mut rendered = Vec::new();
        for snapshot in self.list_objects::<jobs::Snapshot>(number, b"").await? {
            rendered.push(self.render_snapshot(&colony, &snapshot).await?);
        }
        Ok(ResponsePayload::json(&rendered))
    }

    pub(super) async fn remove_snapshot(&self, call: &SignedCall) -> HandlerResult {
        self.read_index().await?;
        let snapshot = self.named_snapshot(call, "remove")?.number;
        self.propose(call.signer, JobsAction::RemoveSnapshot { snapshot }).await?;
        Ok(ResponsePayload::done())
    }

    pub(super) async fn remove_snapshots(&self, call: &SignedCall) -> HandlerResult {
        self.propose(call.signer, JobsAction::RemoveSnapshots { colony: call.message.name("colonyname")? })
            .await?;
        Ok(ResponsePayload::done())
    }
}
