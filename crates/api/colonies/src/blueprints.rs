//! Calls about blueprints: what somebody wants to be there, and who looks after it.

use quorate_colonies_wire::objects::{
    self, BlueprintDefinition, BlueprintHistory, FunctionSpec, Handler, WorkflowSpec,
};
use quorate_colonies_wire::{folded, time};
use quorate_models::jobs::{
    self, JobsAction, BlueprintChange, BlueprintDefinition, StoredObject, JobSpec, Name, NewBlueprint, NewCron, ObjectNumber, JobsRejection, reconcile_cron_name,
};
use quorate_store::BodyLocation;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use super::call::{Answer, Call};
use super::envelope::Reply;
use super::message::name;
use super::parties::kept;
use super::refused::Refused;
use super::{Shared, schema, specs};

/// Between two runs of what looks after a kind of blueprints.
const RECONCILED_EVERY_SECS: i64 = 60;
/// Entries of a history, if not asked for fewer.
const HISTORY_MAX: usize = 100;

/// A function that looks after blueprints of a kind.
fn caring(colony: &Name, location: &str, executor_type: &str, function: &str, kwargs: Value) -> FunctionSpec {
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

impl Shared {
    /// What this face wrote down of a thing, whose fields may be in camel case. `free` names those with the user's own data.
    async fn kept_object<T: DeserializeOwned + Default>(
        &self,
        at: Option<BodyLocation>,
        free: &[&str],
    ) -> Result<T, Refused> {
        let value: Value = self.document(at).await?;
        Ok(serde_json::from_value(folded(value, free)).unwrap_or_default())
    }

    // ---- definitions ----

    async fn show_definition(
        &self,
        colony: &Name,
        found: &StoredObject<BlueprintDefinition>,
    ) -> Result<BlueprintDefinition, Refused> {
        let mut shown: BlueprintDefinition = self.kept_object(found.body, &[]).await?;
        shown.blueprintdefinitionid = self.id(found.number);
        shown.metadata.colonyname = colony.to_string();
        Ok(dated(shown))
    }

    pub(super) async fn add_definition(&self, call: &Call) -> Answer {
        let definition: BlueprintDefinition =
            call.message.object("blueprintdefinition")?.ok_or_else(|| {
                Refused::bad_request("Failed to add blueprint definition, blueprint definition is nil")
            })?;
        let colony = name("colonyname", &definition.metadata.colonyname)?;
        let row = BlueprintDefinition {
            name: name("name", &definition.metadata.name)?,
            kind: name("kind", &definition.spec.names.kind)?,
            ..BlueprintDefinition::default()
        };
        let action = JobsAction::AddDefinition { colony, definition: row, document: kept(&definition) };
        let number = self.make(call.by, action).await.map_err(|failure| {
            failure.say(|refusal| match refusal {
                JobsRejection::Exists(_) => Some(Refused::new(
                    409,
                    format!("BlueprintDefinition '{}' already exists", definition.metadata.name),
                )),
                _ => None,
            })
        })?;
        Ok(Reply::json(&dated(BlueprintDefinition { blueprintdefinitionid: self.id(number), ..definition })))
    }

    pub(super) async fn definition(&self, call: &Call) -> Answer {
        let (colony, name) = (call.message.name("colonyname")?, call.message.name("name")?);
        self.fresh().await?;
        let found = self.found::<BlueprintDefinition>(self.member_or_owner(call.by, &colony)?, &name);
        let found = found.ok_or_else(|| Refused::not_found("Blueprint definition not found"))?;
        Ok(Reply::json(&self.show_definition(&colony, &found).await?))
    }

    pub(super) async fn definitions(&self, call: &Call) -> Answer {
        let colony = call.message.name("colonyname")?;
        self.fresh().await?;
        let mut shown = Vec::new();
        for definition in self.all::<BlueprintDefinition>(self.member_or_owner(call.by, &colony)?, b"") {
            shown.push(self.show_definition(&colony, &definition).await?);
        }
        Ok(Reply::json(&shown))
    }

    pub(super) async fn remove_definition(&self, call: &Call) -> Answer {
        let (colony, name) = (call.message.name("namespace")?, call.message.name("name")?);
        let removed =
            self.act(call.by, JobsAction::RemoveDefinition { colony: colony.clone(), name: name.clone() }).await;
        let kind =
            || Some(self.found::<BlueprintDefinition>(self.member_or_owner(call.by, &colony).ok()?, &name)?.value.kind);
        removed.map_err(|failure| {
            failure.say(|refusal| match refusal {
                JobsRejection::NotFound(_) => Some(Refused::not_found(format!(
                    "BlueprintDefinition '{name}' not found in namespace '{colony}'"
                ))),
                JobsRejection::InUse(count) => Some(Refused::new(
                    409,
                    format!("cannot remove BlueprintDefinition '{name}': {count} blueprint(s) of kind '{}' still exist", kind().unwrap_or_default()),
                )),
                _ => None,
            })
        })?;
        Ok(Reply::done())
    }

    /// The definition of a kind of blueprints.
    async fn definition_of(
        &self,
        number: ObjectNumber,
        colony: &Name,
        kind: &str,
    ) -> Result<BlueprintDefinition, Refused> {
        if kind.is_empty() {
            return Err(Refused::bad_request("blueprint kind is required"));
        }
        let found =
            self.all::<BlueprintDefinition>(number, b"").into_iter().find(|found| found.value.kind.as_str() == kind);
        let found = found.ok_or_else(|| {
            Refused::bad_request(format!(
                "BlueprintDefinition for kind '{kind}' not found in namespace '{colony}'"
            ))
        })?;
        self.show_definition(colony, &found).await
    }

    // ---- blueprints ----

    async fn show_blueprint(
        &self,
        colony: &Name,
        found: &StoredObject<jobs::Blueprint>,
    ) -> Result<objects::Blueprint, Refused> {
        let mut shown: objects::Blueprint = self.kept_object(found.body, &["spec"]).await?;
        let blueprint = &found.value;
        shown.blueprintid = self.id(found.number);
        shown.kind = blueprint.kind.to_string();
        shown.metadata.name = blueprint.name.to_string();
        shown.metadata.colonyname = colony.to_string();
        shown.metadata.generation = i64::try_from(blueprint.generation).unwrap_or(i64::MAX);
        shown.metadata.created_at = time(blueprint.created);
        shown.metadata.updated_at = time(blueprint.updated);
        Ok(shown)
    }

    async fn shown_blueprint(&self, colony: &Name, number: ObjectNumber) -> Answer {
        let found = jobs::get(&self.handle.store().read(), number);
        let found = found.ok_or_else(|| Refused::not_found("Blueprint not found"))?;
        Ok(Reply::json(&self.show_blueprint(colony, &found).await?))
    }

    /// The blueprint of a call, checked by the definition of its kind.
    async fn checked(
        &self,
        call: &Call,
        verb: &str,
    ) -> Result<(Name, ObjectNumber, objects::Blueprint, Handler), Refused> {
        let blueprint: objects::Blueprint = call
            .message
            .object("blueprint")?
            .ok_or_else(|| Refused::bad_request(format!("Failed to {verb} blueprint, blueprint is nil")))?;
        let colony = name("colonyname", &blueprint.metadata.colonyname)?;
        self.fresh().await?;
        let number = self.member_or_owner(call.by, &colony)?;
        let definition = self.definition_of(number, &colony, &blueprint.kind).await?;
        if let Some(schema) = &definition.spec.schema {
            schema::check(&blueprint.spec, schema)
                .map_err(|why| Refused::bad_request(format!("blueprint validation failed: {why}")))?;
        }
        Ok((colony, number, blueprint, definition.spec.handler))
    }

    /// What is to run for a blueprint that is new, or another than before.
    fn looking_after(
        &self,
        colony: &Name,
        blueprint: &objects::Blueprint,
        handler: &Handler,
    ) -> Result<Option<JobSpec>, Refused> {
        if handler.executor_type.is_empty() || handler.function_name.is_empty() {
            return Ok(None);
        }
        let kwargs = serde_json::json!({ "kind": blueprint.kind, "blueprintName": blueprint.metadata.name });
        let location = &blueprint.metadata.locationname;
        specs::job(caring(colony, location, &handler.executor_type, &handler.function_name, kwargs)).map(Some)
    }

    /// The cron that looks after a kind of blueprints at a location.
    fn reconciler(
        &self,
        colony: &Name,
        blueprint: &objects::Blueprint,
        handler: &Handler,
    ) -> Result<Option<NewCron>, Refused> {
        if handler.executor_type.is_empty() || handler.function_name.is_empty() {
            return Ok(None);
        }
        let location = &blueprint.metadata.locationname;
        let kwargs = serde_json::json!({ "kind": blueprint.kind });
        let function = caring(colony, location, &handler.executor_type, &handler.function_name, kwargs);
        let workflow = WorkflowSpec { colonyname: colony.to_string(), functionspecs: vec![function] };
        let text = serde_json::to_string(&workflow).expect("a specification can be written");
        let every = objects::Cron { interval: RECONCILED_EVERY_SECS, ..objects::Cron::default() };
        let (schedule, next) = self.schedule(&every)?;
        let cron = reconcile_cron_name(&name("kind", &blueprint.kind)?, &name("locationname", location)?);
        Ok(Some(NewCron {
            colony: colony.clone(),
            name: cron.map_err(|error| Refused::bad_request(error.to_string()))?,
            schedule,
            next_run_ns: next,
            waits_for_previous: true,
            workflow: specs::recurring(&text, colony)?,
        }))
    }

    pub(super) fn row(blueprint: &objects::Blueprint, generation: u64) -> Result<jobs::Blueprint, Refused> {
        Ok(jobs::Blueprint {
            name: name("name", &blueprint.metadata.name)?,
            kind: name("kind", &blueprint.kind)?,
            location: name("locationname", &blueprint.metadata.locationname)?,
            generation,
            ..jobs::Blueprint::default()
        })
    }

    pub(super) async fn add_blueprint(&self, call: &Call) -> Answer {
        let (colony, _, blueprint, handler) = self.checked(call, "add").await?;
        let new = NewBlueprint {
            colony: colony.clone(),
            blueprint: Self::row(
                &blueprint,
                u64::try_from(blueprint.metadata.generation.max(1)).unwrap_or(1),
            )?,
            document: kept(&blueprint),
            change: kept(&changed(&blueprint, "create")),
            cron: self.reconciler(&colony, &blueprint, &handler)?,
            job: self.looking_after(&colony, &blueprint, &handler)?,
        };
        let number = self.make(call.by, JobsAction::AddBlueprint(new)).await.map_err(|failure| {
            failure.say(|refusal| match refusal {
                JobsRejection::Exists(_) => Some(Refused::new(
                    409,
                    format!(
                        "blueprint with name '{}' already exists in colony '{colony}'",
                        blueprint.metadata.name
                    ),
                )),
                _ => None,
            })
        })?;
        self.shown_blueprint(&colony, number).await
    }

    pub(super) async fn update_blueprint(&self, call: &Call) -> Answer {
        let (colony, number, mut blueprint, handler) = self.checked(call, "update").await?;
        let before = self.found::<jobs::Blueprint>(number, &name("name", &blueprint.metadata.name)?);
        let before = before.ok_or_else(|| {
            Refused::not_found(format!(
                "blueprint '{}' not found in namespace '{colony}'",
                blueprint.metadata.name
            ))
        })?;
        let old = self.show_blueprint(&colony, &before).await?;
        if blueprint.status.is_empty() {
            blueprint.status = old.status;
        }
        let is_new = old.spec != blueprint.spec || call.message.flag("forcegeneration");
        let generation = before.value.generation + u64::from(is_new);
        let new = NewBlueprint {
            colony: colony.clone(),
            blueprint: Self::row(&blueprint, generation)?,
            document: kept(&blueprint),
            change: kept(&changed(&blueprint, "update")),
            cron: None,
            job: self.looking_after(&colony, &blueprint, &handler)?,
        };
        let number = self.make(call.by, JobsAction::UpdateBlueprint(new)).await?;
        self.shown_blueprint(&colony, number).await
    }

    pub(super) async fn blueprint(&self, call: &Call) -> Answer {
        let (colony, name) = (call.message.name("namespace")?, call.message.name("name")?);
        self.fresh().await?;
        let found = self.found::<jobs::Blueprint>(self.member_or_owner(call.by, &colony)?, &name);
        let found = found.ok_or_else(|| Refused::not_found("Blueprint not found"))?;
        Ok(Reply::json(&self.show_blueprint(&colony, &found).await?))
    }

    pub(super) async fn blueprints(&self, call: &Call) -> Answer {
        let colony = call.message.name("namespace")?;
        self.fresh().await?;
        let number = self.member_or_owner(call.by, &colony)?;
        let (kind, location) = (call.message.text("kind"), call.message.text("locationname"));
        let is_wanted = |blueprint: &jobs::Blueprint| {
            (kind.is_empty() || blueprint.kind.as_str() == kind)
                && (location.is_empty() || blueprint.location.as_str() == location)
        };
        let mut shown = Vec::new();
        for blueprint in self.all::<jobs::Blueprint>(number, b"") {
            if is_wanted(&blueprint.value) {
                shown.push(self.show_blueprint(&colony, &blueprint).await?);
            }
        }
        Ok(Reply::json(&shown))
    }

    pub(super) async fn update_blueprint_status(&self, call: &Call) -> Answer {
        let (colony, name) = (call.message.name("colonyname")?, call.message.name("blueprintname")?);
        self.fresh().await?;
        let (number, _) = self.member(call.by, &colony, true)?;
        let missing = || Refused::not_found("Blueprint not found");
        let found = self.found::<jobs::Blueprint>(number, &name).ok_or_else(missing)?;
        let mut blueprint = self.show_blueprint(&colony, &found).await?;
        blueprint.status = call.message.object::<Map<String, Value>>("status")?.unwrap_or_default();
        self.act(call.by, JobsAction::DescribeBlueprint { colony, name, document: kept(&blueprint) }).await?;
        Ok(Reply::done())
    }

    pub(super) async fn remove_blueprint(&self, call: &Call) -> Answer {
        let (colony, name) = (call.message.name("namespace")?, call.message.name("name")?);
        self.fresh().await?;
        let number = self.member_or_owner(call.by, &colony)?;
        let missing = || Refused::not_found("Blueprint not found");
        let found = self.found::<jobs::Blueprint>(number, &name).ok_or_else(missing)?;
        // Where its definition is gone, nobody is left to clean up.
        let job = match self.definition_of(number, &colony, found.value.kind.as_str()).await {
            Ok(definition) if !definition.spec.handler.executor_type.is_empty() => {
                let kwargs =
                    serde_json::json!({ "kind": found.value.kind.as_str(), "blueprintName": name.as_str() });
                let executor_type = &definition.spec.handler.executor_type;
                Some(specs::job(caring(
                    &colony,
                    found.value.location.as_str(),
                    executor_type,
                    "cleanup",
                    kwargs,
                ))?)
            }
            _ => None,
        };
        let removed = self.act(call.by, JobsAction::RemoveBlueprint { colony, name, job }).await;
        removed
            .map_err(|failure| failure.say(|refusal| matches!(refusal, JobsRejection::NotFound(_)).then(missing)))?;
        Ok(Reply::done())
    }

    pub(super) async fn blueprint_history(&self, call: &Call) -> Answer {
        let missing = || Refused::not_found("Blueprint not found");
        self.fresh().await?;
        let id = call.message.text("blueprintid");
        let found = self.object_by_id::<jobs::Blueprint>(id).ok_or_else(missing)?;
        let colony = self.name_of(found.value.colony);
        self.member_or_owner(call.by, &colony)?;
        let limit = usize::try_from(call.message.number("limit")?).unwrap_or(0);
        let limit = if limit == 0 { HISTORY_MAX } else { limit.min(HISTORY_MAX) };
        let mut shown = Vec::new();
        for change in self.all::<BlueprintChange>(found.value.colony, &found.number.key()).iter().rev().take(limit) {
            let document: BlueprintHistory = self.kept_object(change.body, &["spec"]).await?;
            shown.push(BlueprintHistory {
                historyid: self.id(change.number),
                blueprintid: id.to_owned(),
                namespace: colony.to_string(),
                generation: i64::try_from(change.value.generation).unwrap_or(i64::MAX),
                timestamp: time(change.value.time_ns),
                changedby: change.value.author.to_string(),
                ..document
            });
        }
        Ok(Reply::json(&shown))
    }

    /// Has a blueprint looked after at once; where forced, as a new generation.
    pub(super) async fn reconcile_blueprint(&self, call: &Call) -> Answer {
        let (colony, name) = (call.message.name("namespace")?, call.message.name("name")?);
        let force = call.message.flag("force");
        self.fresh().await?;
        let (number, _) = self.member(call.by, &colony, true)?;
        let missing = || Refused::not_found("Blueprint not found");
        let found = self.found::<jobs::Blueprint>(number, &name).ok_or_else(missing)?;
        let blueprint = self.show_blueprint(&colony, &found).await?;
        let handler = self.definition_of(number, &colony, &blueprint.kind).await?.spec.handler;
        for (what, is_missing) in [
            ("executor type", handler.executor_type.is_empty()),
            ("function name", handler.function_name.is_empty()),
        ] {
            if is_missing {
                return Err(Refused::bad_request(format!("Blueprint has no handler with {what} defined")));
            }
        }
        if force {
            let new = NewBlueprint {
                colony: colony.clone(),
                blueprint: Self::row(&blueprint, found.value.generation + 1)?,
                document: kept(&blueprint),
                change: kept(&changed(&blueprint, "update")),
                cron: None,
                job: None,
            };
            self.make(call.by, JobsAction::UpdateBlueprint(new)).await?;
        }
        let mut kwargs = serde_json::json!({ "kind": blueprint.kind, "blueprintName": name.as_str() });
        if force {
            kwargs["force"] = true.into();
        }
        let location = found.value.location.as_str();
        let job =
            specs::job(caring(&colony, location, &handler.executor_type, &handler.function_name, kwargs))?;
        let process = self.make(call.by, JobsAction::Submit { colony, job }).await?;
        self.shown_process(process, missing()).await
    }
}

/// An entry of a blueprint's history, without what the model knows of it.
fn changed(blueprint: &objects::Blueprint, how: &str) -> BlueprintHistory {
    BlueprintHistory {
        kind: blueprint.kind.clone(),
        name: blueprint.metadata.name.clone(),
        spec: blueprint.spec.clone(),
        status: blueprint.status.clone(),
        changetype: how.to_owned(),
        ..BlueprintHistory::default()
    }
}

/// Clients in Go read no object in which a time is an empty text.
fn dated(mut definition: BlueprintDefinition) -> BlueprintDefinition {
    for text in [&mut definition.metadata.created_at, &mut definition.metadata.updated_at] {
        *text = time(quorate_colonies_wire::nanos(text));
    }
    definition
}
