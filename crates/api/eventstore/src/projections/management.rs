//! Creates, updates and deletes projections. Each operation writes a new definition, which stops whatever was
//! running under the previous one.

use std::time::Duration;

use quorate_models::streams::{AppendCommand, Command, last_position};
use quorate_net::audit::quoted;
use quorate_net::grpc::{Code, Status};

use super::engine::ScriptEngine;
use super::runner::truncate_text;
use super::storage::{
    self, CATALOG, ProjectionCatalog, ProjectionDefinition, ProjectionMode, ProjectionPhase, VersionedValue,
    check_unchanged, json_content, replace_write,
};
use super::{ProjectionHalt, ProjectionsConfig};
use crate::CallContext;
use crate::access::ADMINS;
use crate::error::{EventStoreError, NO_PROJECTIONS, TOO_BUSY};
use crate::operations::OPERATOR_REQUIREMENTS;
use crate::record::id_text;
use crate::virtual_streams::rules::SYSTEM_PROJECTIONS;
use crate::write_result::WriteError;

pub(super) const QUERY_BYTES_MAX: usize = 256 << 10;
const NAME_BYTES_MAX: usize = 200;
const PROJECTIONS_MAX: usize = 256;
/// The maximum number of attempts for a change that conflicts with concurrent changes.
const ATTEMPTS_MAX: usize = 64;
/// The time that a delete request waits for the cleanup, which then continues in the background.
const DELETION_TIMEOUT: Duration = Duration::from_secs(5);

/// The parameters of a new projection.
#[derive(Default)]
pub(super) struct ProjectionSpec {
    /// The name. If it is empty, one is generated unless the projection is continuous.
    pub name: String,
    pub query: String,
    pub mode: ProjectionMode,
    pub is_stopped: bool,
    pub emits: bool,
    pub tracks: bool,
}

pub(super) enum ProjectionChange {
    Enable,
    Disable,
    Abort,
    Reset,
    /// Changes the fields that are not `None`.
    Update {
        query: Option<String>,
        emits: Option<bool>,
        tracks: Option<bool>,
    },
    Delete {
        emitted: bool,
    },
}

pub(super) fn not_found(name: &str) -> EventStoreError {
    Status::with(Code::NotFound, format!("Projection '{}' not found", truncate_text(name))).into()
}

pub(super) fn failed_precondition(message: String) -> EventStoreError {
    Status::with(Code::FailedPrecondition, message).into()
}

impl ProjectionDefinition {
    pub fn exists(&self) -> bool {
        !matches!(self.phase, ProjectionPhase::Absent | ProjectionPhase::Deleting { .. })
    }

    /// Restarts a projection that has faulted or completed.
    fn resume(&mut self) {
        if matches!(self.phase, ProjectionPhase::Faulted(_) | ProjectionPhase::Completed) {
            self.phase = ProjectionPhase::Running;
        }
    }
}

impl CallContext {
    pub(super) fn projections_config(&self) -> Result<&ProjectionsConfig, EventStoreError> {
        Ok(self.config.projections.as_ref().ok_or(NO_PROJECTIONS)?)
    }

    pub(super) fn owns(&self, definition: &ProjectionDefinition) -> bool {
        self.caller.is_in(ADMINS) || (definition.owner.is_some() && definition.owner == self.caller.name)
    }

    /// Evaluates a query and returns the faulted phase if it is invalid, so that the caller sees the error
    /// immediately.
    async fn validate_query(&self, query: &str) -> Result<Option<ProjectionPhase>, EventStoreError> {
        if query.len() > QUERY_BYTES_MAX {
            return Err(EventStoreError::invalid(format!(
                "the query exceeds the limit of {QUERY_BYTES_MAX} bytes"
            )));
        }
        match ScriptEngine::start(self.projections_config()?, query).await {
            Ok(_) | Err(ProjectionHalt::Conflict) => Ok(None),
            Err(ProjectionHalt::Fault(reason)) => Ok(Some(ProjectionPhase::Faulted(truncate_text(&reason)))),
            Err(ProjectionHalt::Interrupted(reason)) => Err(Status::with(Code::Internal, reason).into()),
        }
    }

    /// Creates a projection and returns its name.
    pub(super) async fn create_projection(&self, spec: ProjectionSpec) -> Result<String, EventStoreError> {
        self.authorize(&OPERATOR_REQUIREMENTS).await?;
        let record = self.audit_change("projection.create", quoted(spec.name.as_bytes()));
        crate::audit::finish(record, self.store_new_projection(spec).await)
    }

    async fn store_new_projection(&self, spec: ProjectionSpec) -> Result<String, EventStoreError> {
        let ProjectionSpec { mut name, query, mode, is_stopped, emits, tracks } = spec;
        if name.is_empty() && mode != ProjectionMode::Continuous {
            name = id_text(&quorate_tls::random().to_be_bytes());
        }
        let is_invalid =
            name.starts_with('$') || name.contains(|char: char| char == '/' || char.is_control());
        if is_invalid || !(1..=NAME_BYTES_MAX).contains(&name.len()) {
            return Err(EventStoreError::invalid(format!(
                "a projection name must be 1 to {NAME_BYTES_MAX} bytes long, must not contain a slash or \
                 control character, and must not start with $"
            )));
        }
        if tracks && !emits {
            return Err(EventStoreError::invalid(
                "emitted streams can be tracked only where emit is enabled",
            ));
        }
        let _guard = self.projection_change_lock.lock().await;
        self.check_result_stream_clash(&name).await?;
        self.check_leftovers(&name).await?;
        let phase = self.validate_query(&query).await?.unwrap_or(if is_stopped {
            ProjectionPhase::Stopped
        } else {
            ProjectionPhase::Running
        });
        let owner = self.caller.name.clone();
        // `inherited` is valid only if the name has no other projection from here on.
        let previous =
            self.load_value::<ProjectionDefinition>(&storage::definition_stream(&name)).await?.count;
        let new = ProjectionDefinition {
            query,
            mode,
            phase,
            owner,
            emits,
            tracks,
            inherited: self.stream_row_or_default(&storage::written_events_stream(&name)).await?.count,
            ..ProjectionDefinition::default()
        };
        let created = self.redefine(&name, |current| match current.value.phase {
            ProjectionPhase::Absent if current.count == previous => {
                current.value = new.clone();
                self.begin_epoch(current);
                Ok(())
            }
            ProjectionPhase::Absent | ProjectionPhase::Deleting { .. } => Err(failed_precondition(format!(
                "Projection '{name}' is still being deleted; try again later"
            ))),
            _ => Err(Status::with(Code::AlreadyExists, format!("Projection '{name}' already exists")).into()),
        });
        created.await.map(|()| name.clone())
    }

    /// Checks for clashing result streams. Projection `a-b` has the same result stream as partition `b` of
    /// projection `a`, so the caller must own both.
    async fn check_result_stream_clash(&self, name: &str) -> Result<(), EventStoreError> {
        self.read_index().await?;
        let extends =
            |long: &str, short: &str| long.strip_prefix(short).is_some_and(|rest| rest.starts_with('-'));
        for other in self.load_value::<ProjectionCatalog>(CATALOG).await?.value.into_keys() {
            if (extends(name, &other) || extends(&other, name))
                && !self.owns(
                    &self
                        .load_value::<ProjectionDefinition>(&storage::definition_stream(&other))
                        .await?
                        .value,
                )
            {
                return Err(EventStoreError::invalid(format!(
                    "'{name}' could share result streams with '{other}', which belongs to another user; \
                     choose another name"
                )));
            }
        }
        Ok(())
    }

    /// Checks for results that another user's deleted projection left behind. A new projection of the same
    /// name would remove them and write to the same streams.
    async fn check_leftovers(&self, name: &str) -> Result<(), EventStoreError> {
        let previous =
            self.load_value::<ProjectionDefinition>(&storage::definition_stream(name)).await?.value;
        let results = storage::result_stream(name, "");
        if previous.phase != ProjectionPhase::Absent
            || self.owns(&previous)
            || self.stream_row_or_default(&results).await?.visible().is_empty()
        {
            return Ok(());
        }
        Err(EventStoreError::invalid(format!(
            "'{results}' holds the results of another user's deleted projection; choose another name"
        )))
    }

    fn begin_epoch(&self, current: &mut VersionedValue<ProjectionDefinition>) {
        current.value.epoch = current.count + 1;
        current.value.until = (current.value.mode != ProjectionMode::Continuous)
            .then(|| last_position(&self.handle.store().read()));
    }

    pub(super) async fn change_projection(
        &self,
        name: &str,
        change: ProjectionChange,
    ) -> Result<(), EventStoreError> {
        self.authorize(&OPERATOR_REQUIREMENTS).await?;
        let action = match change {
            ProjectionChange::Enable => "projection.enable",
            ProjectionChange::Disable | ProjectionChange::Abort => "projection.disable",
            ProjectionChange::Reset => "projection.reset",
            ProjectionChange::Update { .. } => "projection.update",
            ProjectionChange::Delete { .. } => "projection.delete",
        };
        let record = self.audit_change(action, quoted(name.as_bytes()));
        crate::audit::finish(record, self.store_projection_change(name, change).await)
    }

    async fn store_projection_change(
        &self,
        name: &str,
        change: ProjectionChange,
    ) -> Result<(), EventStoreError> {
        if SYSTEM_PROJECTIONS.contains(&name) {
            return self.change_system_projection(name, change).await;
        }
        self.projections_config()?;
        let guard = self.projection_change_lock.lock().await;
        let fault = match &change {
            ProjectionChange::Update { query: Some(query), .. } => self.validate_query(query).await?,
            _ => None,
        };
        let changed = self.redefine(name, |current| {
            self.apply_projection_change(name, &change, current)?;
            fault.iter().for_each(|fault| current.value.phase = fault.clone());
            Ok(())
        });
        changed.await?;
        drop(guard);
        if matches!(change, ProjectionChange::Delete { .. }) {
            let (mut visible, stream) = (self.handle.visible(), storage::definition_stream(name));
            let is_deleting = |current: VersionedValue<ProjectionDefinition>| {
                matches!(current.value.phase, ProjectionPhase::Deleting { .. })
            };
            let deleted = async {
                while self.load_value(&stream).await.is_ok_and(is_deleting) && visible.changed().await.is_ok()
                {
                }
            };
            let _ = tokio::time::timeout(DELETION_TIMEOUT, deleted).await;
        }
        Ok(())
    }

    fn apply_projection_change(
        &self,
        name: &str,
        change: &ProjectionChange,
        current: &mut VersionedValue<ProjectionDefinition>,
    ) -> Result<(), EventStoreError> {
        let definition = &mut current.value;
        if !definition.exists() {
            return Err(not_found(name));
        }
        // The state and streams of a projection need the same protection as its owner's own data.
        if !matches!(change, ProjectionChange::Enable | ProjectionChange::Disable | ProjectionChange::Abort)
            && !self.owns(definition)
        {
            return Err(EventStoreError::access_denied());
        }
        match change {
            ProjectionChange::Enable => definition.phase = ProjectionPhase::Running,
            ProjectionChange::Disable => definition.phase = ProjectionPhase::Stopped,
            ProjectionChange::Abort => definition.phase = ProjectionPhase::Aborted,
            ProjectionChange::Reset => {
                definition.resume();
                self.begin_epoch(current);
            }
            ProjectionChange::Update { query, emits, tracks } => {
                definition.resume();
                definition.emits = emits.unwrap_or(definition.emits);
                definition.tracks = tracks.unwrap_or(definition.tracks);
                if let Some(query) = query {
                    (definition.query, definition.owner) = (query.clone(), self.caller.name.clone());
                    definition.version += 1;
                    if definition.mode == ProjectionMode::Transient {
                        self.begin_epoch(current);
                    }
                }
            }
            ProjectionChange::Delete { .. }
                if definition.phase == ProjectionPhase::Running
                    && definition.mode != ProjectionMode::Transient =>
            {
                return Err(failed_precondition(format!(
                    "Projection '{name}' is running; disable it before deleting it"
                )));
            }
            ProjectionChange::Delete { emitted } => {
                definition.phase = ProjectionPhase::Deleting { emitted: *emitted && definition.tracks };
                definition.owner.clone_from(&self.caller.name);
            }
        }
        Ok(())
    }

    async fn redefine(
        &self,
        name: &str,
        change: impl Fn(&mut VersionedValue<ProjectionDefinition>) -> Result<(), EventStoreError>,
    ) -> Result<(), EventStoreError> {
        for _ in 0..ATTEMPTS_MAX {
            self.read_index().await?;
            let mut current = self.load_value(&storage::definition_stream(name)).await?;
            change(&mut current)?;
            match self
                .write(
                    &OPERATOR_REQUIREMENTS,
                    &Command::Append(self.definition_append(name, &current).await?),
                )
                .await
            {
                Ok(_) => return Ok(()),
                Err(WriteError::Conflict { .. }) => {}
                Err(WriteError::Request(error)) => return Err(error),
            }
        }
        Err(TOO_BUSY.into())
    }

    /// Builds the append that replaces the definition from which `new` was derived.
    pub(super) async fn definition_append(
        &self,
        name: &str,
        new: &VersionedValue<ProjectionDefinition>,
    ) -> Result<AppendCommand, EventStoreError> {
        let mut catalog: VersionedValue<ProjectionCatalog> = self.load_value(CATALOG).await?;
        let registry_event = match new.value.phase {
            ProjectionPhase::Absent => catalog.value.remove(name).map(|_| "$ProjectionDeleted"),
            _ => {
                catalog.value.insert(name.to_owned(), new.count + 1).is_none().then_some("$ProjectionCreated")
            }
        };
        let registry_event = registry_event.filter(|_| new.value.mode != ProjectionMode::Transient);
        if catalog.value.len() > PROJECTIONS_MAX {
            return Err(failed_precondition(format!(
                "the limit of {PROJECTIONS_MAX} projections has been reached; delete some first"
            )));
        }
        let stream = storage::definition_stream(name);
        let mut writes = vec![
            replace_write(&stream, new.count, &json_content("$ProjectionUpdated", &new.value)),
            replace_write(CATALOG, catalog.count, &json_content("$Projections", &catalog.value)),
        ];
        writes.extend(registry_event.map(|kind| storage::registry_write(kind, name)));
        Ok(AppendCommand {
            writes,
            checks: vec![check_unchanged(&stream, new.count), check_unchanged(CATALOG, catalog.count)],
        })
    }
}
