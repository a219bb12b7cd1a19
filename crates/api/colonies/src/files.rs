//! Handlers for files and snapshots. Only metadata is stored here; it refers to content that is stored
//! elsewhere.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use quorate_colonies_wire::{format_time, objects};
use quorate_models::jobs::{self, JobsAction, JobsRejection, JsonDocument, Name, ObjectNumber, StoredObject};

use super::ColoniesState;
use super::dispatch::{HandlerResult, SignedCall};
use super::envelope::ResponsePayload;
use super::error::{ColoniesError, ProposalError};
use super::listing::ObjectQuery;
use super::message::name;
use super::response_budget::PART_BYTES;

impl ColoniesState {
    /// Authorizes a request, and waits until it cannot see a part of a large removal. Returns the colony.
    async fn colony_of_files(&self, call: &SignedCall) -> Result<ObjectNumber, ColoniesError> {
        self.read_index().await?;
        let (colony, _) = self.check_member(call.signer, &call.message.name("colonyname")?, true)?;
        self.wait_for_removals(colony, jobs::RemovedData::Objects).await?;
        Ok(colony)
    }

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
        let number = self.colony_of_files(call).await?;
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
        let number = self.colony_of_files(call).await?;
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
        let name = call.message.text("name");
        let number = self.colony_of_files(call).await?;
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
        if !id.is_empty() {
            let colony = self.colony_of_files(call).await?;
            if let Some(file) = self.object_by_id::<jobs::File>(id).filter(|file| file.value.colony == colony)
            {
                self.remove_if_present(call, JobsAction::RemoveFile { file: file.number }).await?;
            }
        } else if label.is_empty() || name.is_empty() {
            return Err(ColoniesError::bad_request("malformatted remove file msg"));
        } else {
            self.propose(call.signer, JobsAction::RemoveFiles { colony, label, name }).await?;
        }
        Ok(ResponsePayload::done())
    }

    /// Proposes a removal. As in Colonies, it succeeds if the object is already gone.
    async fn remove_if_present(&self, call: &SignedCall, removal: JobsAction) -> Result<(), ColoniesError> {
        match self.propose(call.signer, removal).await {
            Ok(_) | Err(ProposalError::Rejected(JobsRejection::NotFound(_))) => Ok(()),
            Err(failure) => Err(failure.into()),
        }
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
        self.colony_of_files(call).await?;
        // Clients cut this label off the label of each file to find the file's directory.
        let label = call.message.text("label");
        let action = JobsAction::AddSnapshot {
            colony: colony.clone(),
            label: super::message::name("label", label.strip_suffix('/').unwrap_or(label))?,
            name: name.clone(),
        };
        let number = self.propose_object_write(call.signer, action).await.map_err(|failure| {
            failure.into_error_with(|rejection| match rejection {
                JobsRejection::Exists(_) => Some(ColoniesError::new(
                    500,
                    format!("Snapshot with name <{name}> in Colony <{colony}> already exists"),
                )),
                _ => None,
            })
        })?;
        let stored = jobs::get(&self.handle.store().read(), number);
        let stored = stored.ok_or_else(|| {
            ColoniesError::new(500, "Failed to create snapshot, it was removed concurrently")
        })?;
        Ok(ResponsePayload::json(&self.render_snapshot(&colony, &stored).await?))
    }

    /// Returns the snapshot that a request identifies by ID or by name, if it exists.
    async fn named_snapshot(
        &self,
        call: &SignedCall,
        verb: &str,
    ) -> Result<Option<StoredObject<jobs::Snapshot>>, ColoniesError> {
        let colony = self.colony_of_files(call).await?;
        let (id, name) = (call.message.text("snapshotid"), call.message.name("name")?);
        let stored = match () {
            () if !id.is_empty() => self.object_by_id(id),
            () if !name.is_empty() => self.find_object(colony, &name),
            () => {
                return Err(ColoniesError::new(500, format!("Failed to {verb} snapshot, malformatted msg")));
            }
        };
        Ok(stored.filter(|snapshot: &StoredObject<jobs::Snapshot>| snapshot.value.colony == colony))
    }

    pub(super) async fn snapshot(&self, call: &SignedCall) -> HandlerResult {
        let colony = call.message.name("colonyname")?;
        let snapshot = self.named_snapshot(call, "get").await?.ok_or_else(|| {
            let selector = match call.message.text("snapshotid") {
                "" => format!("name <{}>", call.message.text("name")),
                id => format!("Id <{id}>"),
            };
            ColoniesError::new(
                500,
                format!("Snapshot not found with {selector} in Colony <{colony}> does not exists"),
            )
        })?;
        Ok(ResponsePayload::json(&self.render_snapshot(&colony, &snapshot).await?))
    }

    pub(super) async fn snapshots(&self, call: &SignedCall) -> HandlerResult {
        let colony = call.message.name("colonyname")?;
        let number = self.colony_of_files(call).await?;
        let mut rendered = Vec::new();
        for snapshot in self.list_objects::<jobs::Snapshot>(number, b"").await?.into_iter().rev() {
            rendered.push(self.render_snapshot(&colony, &snapshot).await?);
        }
        Ok(ResponsePayload::json(&rendered))
    }

    pub(super) async fn remove_snapshot(&self, call: &SignedCall) -> HandlerResult {
        if let Some(snapshot) = self.named_snapshot(call, "remove").await? {
            self.remove_if_present(call, JobsAction::RemoveSnapshot { snapshot: snapshot.number }).await?;
        }
        Ok(ResponsePayload::done())
    }

    pub(super) async fn remove_snapshots(&self, call: &SignedCall) -> HandlerResult {
        self.propose(call.signer, JobsAction::RemoveSnapshots { colony: call.message.name("colonyname")? })
            .await?;
        Ok(ResponsePayload::done())
    }
}
