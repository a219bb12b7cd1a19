//! Manages the system projections. Nothing runs for them, because appends maintain their virtual streams, but
//! their queries are settings that can be changed.

use quorate_models::streams::{AppendCommand, Command};

use super::management::{ProjectionChange, failed_precondition};
use super::storage::{
    ProjectionDefinition, ProjectionPhase, VersionedValue, check_unchanged, json_content, replace_write,
};
use crate::CallContext;
use crate::error::{EventStoreError, TOO_BUSY};
use crate::operations::OPERATOR_REQUIREMENTS;
use crate::virtual_streams::ALL_STREAMS;
use crate::virtual_streams::rules::{ListingRules, SETTINGS_STREAM, SystemSettings, default_query};
use crate::write_result::WriteError;

/// The maximum number of attempts for a change that conflicts with concurrent changes.
const ATTEMPTS_MAX: usize = 16;
const QUERY_BYTES_MAX: usize = 1024;

impl CallContext {
    pub(super) async fn system_definition(
        &self,
        name: &str,
    ) -> Result<ProjectionDefinition, EventStoreError> {
        let updated = self.load_value::<SystemSettings>(SETTINGS_STREAM).await?.value.remove(name);
        Ok(ProjectionDefinition {
            version: updated.as_ref().map_or(0, |updated| updated.version),
            query: updated.map_or_else(|| default_query(name).to_owned(), |updated| updated.query),
            phase: ProjectionPhase::Running,
            emits: true,
            ..ProjectionDefinition::default()
        })
    }

    pub(super) async fn change_system_projection(
        &self,
        name: &str,
        change: ProjectionChange,
    ) -> Result<(), EventStoreError> {
        match change {
            ProjectionChange::Update { query: Some(query), .. } => self.set_system_query(name, &query).await,
            ProjectionChange::Enable | ProjectionChange::Update { emits: None | Some(true), .. } => Ok(()),
            // A reset would produce the entries that exist, unless the rule has changed since they were made.
            ProjectionChange::Reset => {
                self.read_index().await?;
                let settings = self.load_value::<SystemSettings>(SETTINGS_STREAM).await?.value;
                if !settings.get(name).is_some_and(|updated| updated.has_older_events) {
                    return Ok(());
                }
                Err(failed_precondition(format!(
                    "{name} cannot be reset: its query applies only to the events appended since it was \
                     changed. To apply it to all events, run 'quorate migrate eventstore' into a new cluster"
                )))
            }
            _ => Err(failed_precondition(format!(
                "{name} cannot be stopped or deleted, because appends maintain its streams. Its query can be \
                 updated while it runs"
            ))),
        }
    }

    async fn set_system_query(&self, name: &str, query: &str) -> Result<(), EventStoreError> {
        if query.len() > QUERY_BYTES_MAX {
            return Err(EventStoreError::invalid(format!(
                "the query of {name} exceeds {QUERY_BYTES_MAX} bytes"
            )));
        }
        for _ in 0..ATTEMPTS_MAX {
            self.read_index().await?;
            let mut settings: VersionedValue<SystemSettings> = self.load_value(SETTINGS_STREAM).await?;
            let rules_before = ListingRules::new(&settings)?;
            query.clone_into(&mut settings.value.entry(name.to_owned()).or_default().query);
            let changes_rules = ListingRules::new(&settings)? != rules_before;
            let has_events = self.stream_row(ALL_STREAMS).await?.is_some();
            let updated = settings.value.entry(name.to_owned()).or_default();
            updated.version += 1;
            updated.has_older_events |= changes_rules && has_events;
            let mut checks = vec![check_unchanged(SETTINGS_STREAM, settings.count)];
            checks.extend((!has_events).then(|| check_unchanged(ALL_STREAMS, 0)));
            let content = json_content("$SystemProjections", &settings.value);
            let writes = vec![replace_write(SETTINGS_STREAM, settings.count, &content)];
            match self.write(&OPERATOR_REQUIREMENTS, &Command::Append(AppendCommand { writes, checks })).await
            {
                Ok(_) => return Ok(()),
                Err(WriteError::Conflict { .. }) => {}
                Err(WriteError::Request(error)) => return Err(error),
            }
        }
        Err(TOO_BUSY.into())
    }
}
