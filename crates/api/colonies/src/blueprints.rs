//! Handlers for blueprints, which describe desired state, and for their definitions and reconciliation.

use quorate_colonies_wire::objects::{
    self, BlueprintDefinition, BlueprintHistory, FunctionSpec, Handler, WorkflowSpec,
};
use quorate_colonies_wire::{format_time, normalize_json};
use quorate_models::jobs::{
    self, JobSpec, JobsAction, JobsRejection, Name, NewBlueprint, NewCron, ObjectNumber, StoredObject,
    reconcile_cron_name,
};
use quorate_store::BodyLocation;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use super::dispatch::{HandlerResult, SignedCall};
use super::envelope::ResponsePayload;
use super::error::ColoniesError;
use super::listing::ObjectQuery;
use super::message::name;
use super::registrations::to_document;
use super::{ColoniesState, schema, specs};

/// The interval between periodic reconciliations of one kind of blueprint.
const RECONCILE_INTERVAL_SECS: i64 = 60;

/// Returns the specification of a function that handles blueprints.
fn handler_spec(
    colony: &Name,
    location: &str,
    executor_type: &str,
    function: &str,
    kwargs: Value,
) -> FunctionSpec {
    let mut spec = FunctionSpec {
        nodename: format!("{executor_type}-{function}"),
        funcname: function.to_owned(),
        maxexectime: -1,
        maxretries: -1,
        ..FunctionSpec::default()
    };
    if let Value::Object(kwargs) = kwargs {
        spec.kwargs = kwargs;
    }
    spec.conditions.colonyname = colony.to_string();
    spec.conditions.executortype = executor_type.to_owned();
    spec.conditions.locationname = location.to_owned();
    spec
}

impl ColoniesState {
    /// Loads a stored document whose field names may be in camel case. `user_defined` lists the fields with
    /// user-defined content.
    async fn load_normalized<T: DeserializeOwned + Default>(
        &self,
        location: Option<BodyLocation>,
        user_defined: &[&str],
    ) -> Result<T, ColoniesError> {
        let value: Value = self.document(location).await?;
        Ok(serde_json::from_value(normalize_json(value, user_defined)).unwrap_or_default())
    }

    // ---- Definitions ----

    async fn render_definition(
        &self,
        colony: &Name,
        stored: &StoredObject<jobs::BlueprintDefinition>,
    ) -> Result<BlueprintDefinition, ColoniesError> {
        let mut rendered: BlueprintDefinition = self.load_normalized(stored.body, &[]).await?;
        rendered.blueprintdefinitionid = self.object_id(stored.number);
        rendered.metadata.colonyname = colony.to_string();
        Ok(with_valid_times(rendered))
    }

    pub(super) async fn add_definition(&self, call: &SignedCall) -> HandlerResult {
        let definition: BlueprintDefinition =
            call.message.object("blueprintdefinition")?.ok_or_else(|| {
                ColoniesError::bad_request("Failed to add blueprint definition, blueprint definition is nil")
            })?;
        let colony = name("colonyname", &definition.metadata.colonyname)?;
        let row = jobs::BlueprintDefinition {
            name: name("name", &definition.metadata.name)?,
            kind: name("kind", &definition.spec.names.kind)?,
            ..jobs::BlueprintDefinition::default()
        };
        let action =
            JobsAction::AddDefinition { colony, definition: row, document: to_document(&definition) };
        let number = self.propose_object_write(call.signer, action).await.map_err(|failure| {
            failure.into_error_with(|rejection| match rejection {
                JobsRejection::Exists(_) => Some(ColoniesError::new(
                    500,
                    // The command line of Colonies looks for these words from PostgreSQL.
                    format!(
                        "duplicate key: BlueprintDefinition '{}' already exists",
                        definition.metadata.name
                    ),
                )),
                _ => None,
            })
        })?;
        Ok(ResponsePayload::json(&with_valid_times(BlueprintDefinition {
            blueprintdefinitionid: self.object_id(number),
            ..definition
        })))
    }

    pub(super) async fn definition(&self, call: &SignedCall) -> HandlerResult {
        let (colony, name) = (call.message.name("colonyname")?, call.message.name("name")?);
        self.read_index().await?;
        let stored = self.find_object::<jobs::BlueprintDefinition>(
            self.check_member_or_owner(call.signer, &colony)?,
            &name,
        );
        let stored = stored.ok_or_else(|| ColoniesError::not_found("Blueprint definition not found"))?;
        Ok(ResponsePayload::json(&self.render_definition(&colony, &stored).await?))
    }

    pub(super) async fn definitions(&self, call: &SignedCall) -> HandlerResult {
        let colony = call.message.name("colonyname")?;
        self.read_index().await?;
        let mut rendered = Vec::new();
        let number = self.check_member_or_owner(call.signer, &colony)?;
        let mut definitions = self.list_objects::<jobs::BlueprintDefinition>(number, b"").await?;
        definitions.sort_unstable_by(|left, right| left.value.name.cmp(&right.value.name));
        for definition in definitions {
            rendered.push(self.render_definition(&colony, &definition).await?);
        }
        Ok(ResponsePayload::json(&rendered))
    }

    pub(super) async fn remove_definition(&self, call: &SignedCall) -> HandlerResult {
        let (colony, name) = (call.message.name("namespace")?, call.message.name("name")?);
        let removed = self
            .propose(call.signer, JobsAction::RemoveDefinition { colony: colony.clone(), name: name.clone() })
            .await;
        let kind = || {
            Some(
                self.find_object::<jobs::BlueprintDefinition>(
                    self.check_member_or_owner(call.signer, &colony).ok()?,
                    &name,
                )?
                .value
                .kind,
            )
        };
        removed.map_err(|failure| {
            failure.into_error_with(|rejection| match rejection {
                JobsRejection::NotFound(_) => Some(ColoniesError::not_found(format!(
                    "BlueprintDefinition '{name}' not found in namespace '{colony}'"
                ))),
                JobsRejection::InUse(count) => Some(ColoniesError::new(
                    409,
                    format!("cannot remove BlueprintDefinition '{name}': {count} blueprint(s) of kind '{}' still exist", kind().unwrap_or_default()),
                )),
                _ => None,
            })
        })?;
        Ok(ResponsePayload::done())
    }

    /// Returns the definition of a kind of blueprint.
    async fn definition_of(
        &self,
        number: ObjectNumber,
        colony: &Name,
        kind: &str,
    ) -> Result<BlueprintDefinition, ColoniesError> {
        if kind.is_empty() {
            return Err(ColoniesError::bad_request("blueprint kind is required"));
        }
        let is_match = |definition: &jobs::BlueprintDefinition| definition.kind.as_str() == kind;
        let stored = self.first_object(number, is_match).await?;
        let stored = stored.ok_or_else(|| {
            ColoniesError::bad_request(format!(
                "BlueprintDefinition for kind '{kind}' not found in namespace '{colony}'"
            ))
        })?;
        self.render_definition(colony, &stored).await
    }

    // ---- Blueprints ----

    async fn render_blueprint(
        &self,
        colony: &Name,
        stored: &StoredObject<jobs::Blueprint>,
    ) -> Result<objects::Blueprint, ColoniesError> {
        let mut rendered: objects::Blueprint = self.load_normalized(stored.body, &["spec"]).await?;
        let blueprint = &stored.value;
        rendered.blueprintid = self.object_id(stored.number);
        rendered.kind = blueprint.kind.to_string();
        rendered.metadata.name = blueprint.name.to_string();
        rendered.metadata.colonyname = colony.to_string();
        rendered.metadata.generation = i64::try_from(blueprint.generation).unwrap_or(i64::MAX);
        rendered.metadata.created_at = format_time(blueprint.created);
        rendered.metadata.updated_at = format_time(blueprint.updated);
        if rendered.metadata.last_reconciliation_time.is_empty() {
            rendered.metadata.last_reconciliation_time = format_time(0);
        }
        Ok(rendered)
    }

    async fn blueprint_response(&self, colony: &Name, number: ObjectNumber) -> HandlerResult {
        let stored = jobs::get(&self.handle.store().read(), number);
        let stored = stored.ok_or_else(|| ColoniesError::not_found("Blueprint not found"))?;
        Ok(ResponsePayload::json(&self.render_blueprint(colony, &stored).await?))
    }

    /// Parses the blueprint in a request and validates it against the definition of its kind.
    async fn validated_blueprint(
        &self,
        call: &SignedCall,
        verb: &str,
    ) -> Result<(Name, ObjectNumber, objects::Blueprint, Handler), ColoniesError> {
        let blueprint: objects::Blueprint = call.message.object("blueprint")?.ok_or_else(|| {
            ColoniesError::bad_request(format!("Failed to {verb} blueprint, blueprint is nil"))
        })?;
        let colony = name("colonyname", &blueprint.metadata.colonyname)?;
        self.read_index().await?;
        let number = self.check_member_or_owner(call.signer, &colony)?;
        let definition = self.definition_of(number, &colony, &blueprint.kind).await?;
        if let Some(schema) = &definition.spec.schema {
            schema::check(&blueprint.spec, schema).map_err(|reason| {
                ColoniesError::bad_request(format!("blueprint validation failed: {reason}"))
            })?;
        }
        Ok((colony, number, blueprint, definition.spec.handler))
    }

    /// Returns the job that reconciles a new or changed blueprint.
    fn reconcile_job(
        &self,
        colony: &Name,
        blueprint: &objects::Blueprint,
        handler: &Handler,
    ) -> Result<Option<JobSpec>, ColoniesError> {
        if handler.executor_type.is_empty() || handler.function_name.is_empty() {
            return Ok(None);
        }
        let kwargs = serde_json::json!({ "kind": blueprint.kind, "blueprintName": blueprint.metadata.name });
        let location = &blueprint.metadata.locationname;
        specs::job(handler_spec(colony, location, &handler.executor_type, &handler.function_name, kwargs))
            .map(Some)
    }

    /// Returns the cron that reconciles the blueprints of one kind at one location.
    fn reconcile_cron(
        &self,
        colony: &Name,
        blueprint: &objects::Blueprint,
        handler: &Handler,
    ) -> Result<Option<NewCron>, ColoniesError> {
        if handler.executor_type.is_empty() || handler.function_name.is_empty() {
            return Ok(None);
        }
        let location = &blueprint.metadata.locationname;
        let kwargs = serde_json::json!({ "kind": blueprint.kind });
        let function = handler_spec(colony, location, &handler.executor_type, &handler.function_name, kwargs);
        let workflow = WorkflowSpec { colonyname: colony.to_string(), functionspecs: vec![function] };
        let text = serde_json::to_string(&workflow).expect("the specification is serializable");
        let every = objects::Cron { interval: RECONCILE_INTERVAL_SECS, ..objects::Cron::default() };
        let (schedule, next) = self.schedule(&every)?;
        let cron = reconcile_cron_name(&name("kind", &blueprint.kind)?, &name("locationname", location)?);
        Ok(Some(NewCron {
            colony: colony.clone(),
            name: cron.map_err(|error| ColoniesError::bad_request(error.to_string()))?,
            schedule,
            next_run_ns: next,
            waits_for_previous: true,
            workflow: specs::workflow_template(&text, colony)?,
        }))
    }

    pub(super) fn blueprint_row(
        blueprint: &objects::Blueprint,
        generation: u64,
    ) -> Result<jobs::Blueprint, ColoniesError> {
        Ok(jobs::Blueprint {
            name: name("name", &blueprint.metadata.name)?,
            kind: name("kind", &blueprint.kind)?,
            location: name("locationname", &blueprint.metadata.locationname)?,
            generation,
            ..jobs::Blueprint::default()
        })
    }

    pub(super) async fn add_blueprint(&self, call: &SignedCall) -> HandlerResult {
        let (colony, _, blueprint, handler) = self.validated_blueprint(call, "add").await?;
        let new = NewBlueprint {
            colony: colony.clone(),
            blueprint: Self::blueprint_row(
                &blueprint,
                u64::try_from(blueprint.metadata.generation).unwrap_or(0),
            )?,
            document: to_document(&blueprint),
            change: Some(to_document(&history_entry(&blueprint, "create"))),
            cron: self.reconcile_cron(&colony, &blueprint, &handler)?,
            job: self.reconcile_job(&colony, &blueprint, &handler)?,
        };
        let number = self.propose_object_write(call.signer, JobsAction::AddBlueprint(new)).await.map_err(
            |failure| {
                failure.into_error_with(|rejection| match rejection {
                    JobsRejection::Exists(_) => Some(ColoniesError::new(
                        409,
                        format!(
                            "blueprint with name '{}' already exists in colony '{colony}'",
                            blueprint.metadata.name
                        ),
                    )),
                    _ => None,
                })
            },
        )?;
        self.blueprint_response(&colony, number).await
    }

    pub(super) async fn update_blueprint(&self, call: &SignedCall) -> HandlerResult {
        let (colony, number, blueprint, handler) = self.validated_blueprint(call, "update").await?;
        let before = self.find_object::<jobs::Blueprint>(number, &name("name", &blueprint.metadata.name)?);
        let before = before.ok_or_else(|| {
            ColoniesError::not_found(format!(
                "blueprint '{}' not found in namespace '{colony}'",
                blueprint.metadata.name
            ))
        })?;
        let old = self.render_blueprint(&colony, &before).await?;

        let is_new_generation = old.spec != blueprint.spec || call.message.flag("forcegeneration");
        let generation = before.value.generation + u64::from(is_new_generation);
        let new = NewBlueprint {
            colony: colony.clone(),
            blueprint: Self::blueprint_row(&blueprint, generation)?,
            document: to_document(&blueprint),
            change: Some(to_document(&history_entry(&blueprint, "update"))),
            cron: None,
            job: self.reconcile_job(&colony, &blueprint, &handler)?,
        };
        let number = self.propose_object_write(call.signer, JobsAction::UpdateBlueprint(new)).await?;
        self.blueprint_response(&colony, number).await
    }

    pub(super) async fn blueprint(&self, call: &SignedCall) -> HandlerResult {
        let (colony, name) = (call.message.name("namespace")?, call.message.name("name")?);
        self.read_index().await?;
        let stored =
            self.find_object::<jobs::Blueprint>(self.check_member_or_owner(call.signer, &colony)?, &name);
        let stored = stored.ok_or_else(|| ColoniesError::not_found("Blueprint not found"))?;
        Ok(ResponsePayload::json(&self.render_blueprint(&colony, &stored).await?))
    }

    pub(super) async fn blueprints(&self, call: &SignedCall) -> HandlerResult {
        let colony = call.message.name("namespace")?;
        self.read_index().await?;
        let number = self.check_member_or_owner(call.signer, &colony)?;
        let (kind, location) = (call.message.text("kind"), call.message.name("locationname")?.to_lowercase());
        let is_match = |blueprint: &jobs::Blueprint| {
            (kind.is_empty() || blueprint.kind.as_str() == kind)
                && (location.is_empty() || blueprint.location.to_lowercase() == location)
        };
        let mut rendered = Vec::new();
        let mut blueprints = self.select_objects(ObjectQuery::all(number, b""), is_match).await?;
        blueprints.sort_unstable_by(|left, right| left.value.name.cmp(&right.value.name));
        for blueprint in blueprints {
            rendered.push(self.render_blueprint(&colony, &blueprint).await?);
        }
        Ok(ResponsePayload::json(&rendered))
    }

    pub(super) async fn update_blueprint_status(&self, call: &SignedCall) -> HandlerResult {
        let (colony, name) = (call.message.name("colonyname")?, call.message.name("blueprintname")?);
        self.read_index().await?;
        let (number, _) = self.check_member(call.signer, &colony, true)?;
        let missing = || ColoniesError::not_found("Blueprint not found");
        let stored = self.find_object::<jobs::Blueprint>(number, &name).ok_or_else(missing)?;
        let mut blueprint = self.render_blueprint(&colony, &stored).await?;
        blueprint.status = call.message.object::<Map<String, Value>>("status")?.unwrap_or_default();
        self.propose(
            call.signer,
            JobsAction::DescribeBlueprint { colony, name, document: to_document(&blueprint) },
        )
        .await?;
        Ok(ResponsePayload::done())
    }

    pub(super) async fn remove_blueprint(&self, call: &SignedCall) -> HandlerResult {
        let (colony, name) = (call.message.name("namespace")?, call.message.name("name")?);
        self.read_index().await?;
        let number = self.check_member_or_owner(call.signer, &colony)?;
        let missing = || ColoniesError::not_found("Blueprint not found");
        let stored = self.find_object::<jobs::Blueprint>(number, &name).ok_or_else(missing)?;
        // If the definition no longer exists, there is no handler to run the cleanup.
        let job = match self.definition_of(number, &colony, stored.value.kind.as_str()).await {
            Ok(definition) if !definition.spec.handler.executor_type.is_empty() => {
                let kwargs =
                    serde_json::json!({ "kind": stored.value.kind.as_str(), "blueprintName": name.as_str() });
                let executor_type = &definition.spec.handler.executor_type;
                Some(specs::job(handler_spec(
                    &colony,
                    stored.value.location.as_str(),
                    executor_type,
                    "cleanup",
                    kwargs,
                ))?)
            }
            _ => None,
        };
        let removed = self.propose(call.signer, JobsAction::RemoveBlueprint { colony, name, job }).await;
        removed.map_err(|failure| {
            failure.into_error_with(|rejection| matches!(rejection, JobsRejection::NotFound(_)).then(missing))
        })?;
        Ok(ResponsePayload::done())
    }

    pub(super) async fn blueprint_history(&self, call: &SignedCall) -> HandlerResult {
        let missing = || ColoniesError::not_found("Blueprint not found");
        self.read_index().await?;
        let id = call.message.text("blueprintid");
        let stored = self.object_by_id::<jobs::Blueprint>(id).ok_or_else(missing)?;
        let colony = self.colony_name(stored.value.colony);
        self.check_member_or_owner(call.signer, &colony)?;
        let limit = usize::try_from(call.message.number("limit")?).unwrap_or(0);
        let limit = if limit == 0 { usize::MAX } else { limit };
        let mut rendered = Vec::new();
        let prefix = stored.number.key();
        let newest =
            ObjectQuery { colony: stored.value.colony, prefix: &prefix, is_reversed: true, max: limit };
        for change in self.select_objects::<jobs::BlueprintChange>(newest, |_| true).await? {
            let document: BlueprintHistory = self.load_normalized(change.body, &["spec"]).await?;
            rendered.push(BlueprintHistory {
                historyid: self.object_id(change.number),
                blueprintid: id.to_owned(),
                namespace: colony.to_string(),
                generation: i64::try_from(change.value.generation).unwrap_or(i64::MAX),
                timestamp: format_time(change.value.time_ns),
                changedby: change.value.author.to_string(),
                ..document
            });
        }
        check_history_is_complete(&rendered, limit)?;
        Ok(ResponsePayload::json(&rendered))
    }

    /// Starts a reconciliation immediately. If forced, the blueprint first gets a new generation.
    pub(super) async fn reconcile_blueprint(&self, call: &SignedCall) -> HandlerResult {
        let (colony, name) = (call.message.name("namespace")?, call.message.name("name")?);
        let force = call.message.flag("force");
        self.read_index().await?;
        let (number, _) = self.check_member(call.signer, &colony, true)?;
        let missing = || ColoniesError::not_found("Blueprint not found");
        let stored = self.find_object::<jobs::Blueprint>(number, &name).ok_or_else(missing)?;
        let blueprint = self.render_blueprint(&colony, &stored).await?;
        let handler = self.definition_of(number, &colony, &blueprint.kind).await?.spec.handler;
        for (what, is_missing) in [
            ("executor type", handler.executor_type.is_empty()),
            ("function name", handler.function_name.is_empty()),
        ] {
            if is_missing {
                return Err(ColoniesError::bad_request(format!(
                    "Blueprint has no handler with {what} defined"
                )));
            }
        }
        if force {
            let new = NewBlueprint {
                colony: colony.clone(),
                blueprint: Self::blueprint_row(&blueprint, stored.value.generation + 1)?,
                document: to_document(&blueprint),
                change: None,
                cron: None,
                job: None,
            };
            self.propose_object_write(call.signer, JobsAction::UpdateBlueprint(new)).await?;
        }
        let mut kwargs = serde_json::json!({ "kind": blueprint.kind, "blueprintName": name.as_str() });
        if force {
            kwargs["force"] = true.into();
        }
        let location = stored.value.location.as_str();
        let job = specs::job(handler_spec(
            &colony,
            location,
            &handler.executor_type,
            &handler.function_name,
            kwargs,
        ))?;
        let process = self.propose_object_write(call.signer, JobsAction::Submit { colony, job }).await?;
        self.process_response(process, missing()).await
    }
}

/// Fails if a request for `limit` changes reaches back to changes that are no longer stored.
fn check_history_is_complete(newest_first: &[BlueprintHistory], limit: usize) -> Result<(), ColoniesError> {
    let stored = newest_first.len();
    let is_trimmed = stored as u64 >= jobs::BLUEPRINT_CHANGES_MAX
        && newest_first.last().is_some_and(|oldest| oldest.changetype != "create");
    if is_trimmed && limit > stored {
        return Err(ColoniesError::bad_request(format!(
            "only the last {stored} changes of this blueprint are stored; set a limit from 1 to {stored}"
        )));
    }
    Ok(())
}

/// Returns a history entry for a blueprint, without the fields that the model stores itself.
fn history_entry(blueprint: &objects::Blueprint, change_type: &str) -> BlueprintHistory {
    BlueprintHistory {
        kind: blueprint.kind.clone(),
        name: blueprint.metadata.name.clone(),
        spec: blueprint.spec.clone(),
        status: blueprint.status.clone(),
        changetype: change_type.to_owned(),
        ..BlueprintHistory::default()
    }
}

/// Normalizes the timestamps, because Go clients cannot parse an object with an empty time string.
fn with_valid_times(mut definition: BlueprintDefinition) -> BlueprintDefinition {
    let metadata = &mut definition.metadata;
    for text in [&mut metadata.created_at, &mut metadata.updated_at, &mut metadata.last_reconciliation_time] {
        *text = format_time(quorate_colonies_wire::parse_time_nanos(text));
    }
    definition
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_beyond_a_trimmed_history_is_rejected() {
        let is_served = |stored: usize, oldest: &str, limit: usize| {
            let change = || BlueprintHistory { changetype: oldest.to_owned(), ..BlueprintHistory::default() };
            let history: Vec<_> = std::iter::repeat_with(change).take(stored).collect();
            check_history_is_complete(&history, limit).is_ok()
        };
        assert!(is_served(999, "update", usize::MAX));
        assert!(is_served(1000, "create", usize::MAX));
        assert!(is_served(1000, "update", 1000));
        assert!(!is_served(1000, "update", 1001));
    }
}
