//! Handlers for executors, users, locations and functions.

use quorate_colonies_wire::format_time;
use quorate_colonies_wire::objects::{self, Allocations, Capabilities};
use quorate_models::jobs::{
    self, DurationStats, JobsAction, JobsRejection, JsonDocument, Name, NamedObject, ObjectNumber,
    StoredObject, find,
};
use quorate_store::BodyLocation;
use serde::de::DeserializeOwned;
use serde_json::json;

use super::ColoniesState;
use super::dispatch::{HandlerResult, SignedCall};
use super::envelope::ResponsePayload;
use super::error::ColoniesError;
use super::message::{identity, name};

pub(super) fn to_document(document: &impl serde::Serialize) -> JsonDocument {
    JsonDocument(serde_json::to_string(document).expect("the object is serializable"))
}

/// Converts nanoseconds to seconds.
fn seconds(nanos: u64) -> f64 {
    nanos as f64 / 1e9
}

impl ColoniesState {
    /// Loads the document that a client supplied for an object.
    pub(super) async fn document<T: DeserializeOwned + Default>(
        &self,
        location: Option<BodyLocation>,
    ) -> Result<T, ColoniesError> {
        let Some(location) = location else { return Ok(T::default()) };
        let body = self.load(location).await?;
        self.reserve_bytes(quorate_net::json::estimated_tree_bytes(&body).saturating_sub(body.len()))?;
        // If another version wrote an incompatible document, the object's other fields should still be
        // returned.
        Ok(serde_json::from_slice(&body).unwrap_or_default())
    }

    pub(super) fn find_object<O: NamedObject>(
        &self,
        colony: ObjectNumber,
        name: &Name,
    ) -> Option<StoredObject<O>> {
        find(&self.handle.store().read(), colony, &name.key())
    }

    // ---- Executors ----

    pub(super) async fn render_executor(
        &self,
        colony: &Name,
        stored: &StoredObject<jobs::Executor>,
    ) -> Result<objects::Executor, ColoniesError> {
        let document: objects::Executor = self.document(stored.body).await?;
        let executor = &stored.value;
        Ok(objects::Executor {
            executorid: executor.id.to_string(),
            executortype: executor.kind.to_string(),
            executorname: executor.name.to_string(),
            colonyname: colony.to_string(),
            state: executor.state as i64,
            commissiontime: format_time(executor.commissioned),
            lastheardfromtime: format_time(executor.last_seen),
            locationname: executor.location.to_string(),
            ..document
        })
    }

    pub(super) async fn add_executor(&self, call: &SignedCall) -> HandlerResult {
        let executor: objects::Executor = call
            .message
            .object("executor")?
            .ok_or_else(|| ColoniesError::bad_request("Failed to add executor, executor is nil"))?;
        let colony = name("colonyname", &executor.colonyname)?;
        if executor.executorname.is_empty() {
            return Err(ColoniesError::bad_request("Failed to add executor, executor name is empty"));
        }
        let row = executor_row(&executor)?;
        let document = to_document(&executor);
        let added = self
            .propose_object_write(
                call.signer,
                JobsAction::AddExecutor { colony: colony.clone(), executor: row, document },
            )
            .await;
        let number = added.map_err(|failure| {
            failure.into_error_with(|rejection| match rejection {
                JobsRejection::Exists(_) => Some(ColoniesError::bad_request(format!(
                    "Executor with name <{}> in Colony <{colony}> already exists",
                    executor.executorname
                ))),
                _ => None,
            })
        })?;
        self.executor_response(&colony, number).await
    }

    async fn executor_response(&self, colony: &Name, number: ObjectNumber) -> HandlerResult {
        let stored = jobs::get(&self.handle.store().read(), number);
        let stored =
            stored.ok_or_else(|| ColoniesError::new(500, "Failed to add executor, addedExecutor is nil"))?;
        Ok(ResponsePayload::json(&self.render_executor(colony, &stored).await?))
    }

    pub(super) async fn set_executor_approval(&self, call: &SignedCall, approved: bool) -> HandlerResult {
        let (colony, name) = (call.message.name("colonyname")?, call.message.name("executorname")?);
        let verb = if approved { "approve" } else { "reject" };
        let result =
            self.propose(call.signer, JobsAction::SetExecutorApproval { colony, name, approved }).await;
        result.map_err(|failure| failure.into_error_with(|rejection| no_executor(rejection, verb)))?;
        Ok(ResponsePayload::done())
    }

    pub(super) async fn remove_executor(&self, call: &SignedCall) -> HandlerResult {
        let (colony, name) = (call.message.name("colonyname")?, call.message.name("executorname")?);
        let removed = self.propose(call.signer, JobsAction::RemoveExecutor { colony, name }).await;
        removed.map_err(|failure| failure.into_error_with(|rejection| no_executor(rejection, "remove")))?;
        Ok(ResponsePayload::done())
    }

    pub(super) async fn executors(&self, call: &SignedCall) -> HandlerResult {
        let colony = call.message.name("colonyname")?;
        self.read_index().await?;
        let (number, _) = self.check_member(call.signer, &colony, false)?;
        let mut rendered = Vec::new();
        for executor in self.list_objects::<jobs::Executor>(number, b"").await? {
            rendered.push(self.render_executor(&colony, &executor).await?);
        }
        Ok(ResponsePayload::json(&rendered))
    }

    pub(super) async fn executor(&self, call: &SignedCall) -> HandlerResult {
        let (colony, name) = (call.message.name("colonyname")?, call.message.name("executorname")?);
        self.read_index().await?;
        let (number, _) = self.check_member(call.signer, &colony, true)?;
        let stored = self.find_object::<jobs::Executor>(number, &name);
        let stored =
            stored.ok_or_else(|| ColoniesError::new(500, "Failed to get executor, executor is nil"))?;
        Ok(ResponsePayload::json(&self.render_executor(&colony, &stored).await?))
    }

    pub(super) async fn executor_by_id(&self, call: &SignedCall) -> HandlerResult {
        let (colony, id) = (call.message.name("colonyname")?, call.message.text("executorid"));
        self.read_index().await?;
        let (number, _) = self.check_member(call.signer, &colony, true)?;
        let stored =
            self.first_object(number, |executor: &jobs::Executor| executor.id.to_string() == id).await?;
        let stored = stored
            .ok_or_else(|| ColoniesError::not_found("Failed to get executor by ID, executor is nil"))?;
        Ok(ResponsePayload::json(&self.render_executor(&colony, &stored).await?))
    }

    /// Stores an executor's own report of its capabilities or allocations.
    pub(super) async fn store_executor_report(&self, call: &SignedCall) -> HandlerResult {
        let (colony, name) = (call.message.name("colonyname")?, call.message.name("executorname")?);
        self.read_index().await?;
        let (number, _) = self.check_member(call.signer, &colony, false)?;
        let stored = self.find_object::<jobs::Executor>(number, &name);
        let missing = || ColoniesError::bad_request(format!("Executor with name <{name}> does not exist"));
        let stored = stored.ok_or_else(missing)?;
        let mut document: objects::Executor = self.document(stored.body).await?;
        let is_allocation_report = call.kind == "reportallocationmsg";
        if is_allocation_report {
            document.allocations = call.message.object::<Allocations>("allocations")?.unwrap_or_default();
        } else {
            document.capabilities = call.message.object::<Capabilities>("capabilities")?.unwrap_or_default();
        }
        let result = self
            .propose(
                call.signer,
                JobsAction::DescribeExecutor { colony, name, document: to_document(&document) },
            )
            .await;
        result.map_err(|failure| {
            failure.into_error_with(|rejection| match rejection {
                JobsRejection::NotOwner if is_allocation_report => {
                    Some(ColoniesError::bad_request("Only an executor can report allocations to itself"))
                }
                JobsRejection::NotOwner => {
                    Some(ColoniesError::bad_request("Only an executor can update its own capabilities"))
                }
                _ => None,
            })
        })?;
        Ok(ResponsePayload::done())
    }

    /// Changes the identity with which an executor or user signs.
    pub(super) async fn change_member_identity(&self, call: &SignedCall, kind: &str) -> HandlerResult {
        let (colony, field) = (call.message.name("colonyname")?, format!("{kind}id"));
        let id = call.message.text(&field);
        if id.is_empty() {
            return Err(ColoniesError::bad_request(format!(
                "Failed to change {kind} Id, {kind} Id is empty"
            )));
        }
        self.read_index().await?;
        let (_, member) = self.check_member(call.signer, &colony, false)?;
        if matches!(member, jobs::ColonyMember::User(_)) != (kind == "user") {
            return Err(ColoniesError::bad_request(format!("Failed to change {kind} Id, {kind} not found")));
        }
        let to = identity(id, &format!("Failed to change {kind} Id, new {kind} Id is not 64 characters"))?;
        self.propose(call.signer, JobsAction::ChangeMember { colony: colony.clone(), to }).await?;
        Ok(ResponsePayload::json(&json!({ "colonyname": colony.as_str(), field: id, "msgtype": call.kind })))
    }

    // ---- Users ----

    async fn render_user(
        &self,
        colony: &Name,
        user: &StoredObject<jobs::User>,
    ) -> Result<objects::User, ColoniesError> {
        let document: objects::User = self.document(user.body).await?;
        Ok(objects::User {
            colonyname: colony.to_string(),
            userid: user.value.id.to_string(),
            name: user.value.name.to_string(),
            ..document
        })
    }

    pub(super) async fn add_user(&self, call: &SignedCall) -> HandlerResult {
        let user: objects::User = call
            .message
            .object("user")?
            .ok_or_else(|| ColoniesError::bad_request("Failed to add user, executor is nil"))?;
        let colony = name("colonyname", &user.colonyname)?;
        let id = identity(&user.userid, "Failed to add user, invalid user Id length")?;
        if user.name.is_empty() {
            return Err(ColoniesError::bad_request("Failed to add user, user name is empty"));
        }
        let row = jobs::User { name: name("name", &user.name)?, id, ..jobs::User::default() };
        let added = self
            .propose_object_write(
                call.signer,
                JobsAction::AddUser { colony, user: row, document: to_document(&user) },
            )
            .await;
        if let Err(failure) = added {
            let conflict = self.describe_user_conflict(&user);
            return Err(failure.into_error_with(|rejection| match rejection {
                JobsRejection::Exists(_) => Some(ColoniesError::bad_request(format!(
                    "A user with {conflict} already exists in Colony with name <{}>",
                    user.colonyname
                ))),
                _ => None,
            }));
        }
        Ok(ResponsePayload::json(&user))
    }

    /// Describes whether it is the user's name or ID that is already in use.
    fn describe_user_conflict(&self, user: &objects::User) -> String {
        let colony = || {
            find::<jobs::Colony>(
                &self.handle.store().read(),
                ObjectNumber(0),
                &name("", &user.colonyname).ok()?.key(),
            )
        };
        let named = colony()
            .and_then(|colony| self.find_object::<jobs::User>(colony.number, &name("", &user.name).ok()?));
        if named.is_some() { format!("name <{}>", user.name) } else { format!("Id <{}>", user.userid) }
    }

    pub(super) async fn remove_user(&self, call: &SignedCall) -> HandlerResult {
        let (colony, name) = (call.message.name("colonyname")?, call.message.name("name")?);
        let removed = self.propose(call.signer, JobsAction::RemoveUser { colony, name: name.clone() }).await;
        removed.map_err(|failure| {
            failure.into_error_with(|rejection| match rejection {
                JobsRejection::NotFound(_) => {
                    Some(ColoniesError::bad_request(format!("User with name <{name}> not found")))
                }
                _ => None,
            })
        })?;
        Ok(ResponsePayload::done())
    }

    pub(super) async fn users(&self, call: &SignedCall) -> HandlerResult {
        let colony = call.message.name("colonyname")?;
        self.read_index().await?;
        let (number, _) = self.check_member(call.signer, &colony, false)?;
        let mut rendered = Vec::new();
        for user in self.list_objects::<jobs::User>(number, b"").await? {
            rendered.push(self.render_user(&colony, &user).await?);
        }
        Ok(ResponsePayload::json(&rendered))
    }

    pub(super) async fn user(&self, call: &SignedCall) -> HandlerResult {
        let (colony, name) = (call.message.name("colonyname")?, call.message.name("name")?);
        self.read_index().await?;
        let (number, _) = self.check_member(call.signer, &colony, false)?;
        let user = self.find_object::<jobs::User>(number, &name);
        let user = user.ok_or_else(|| ColoniesError::new(500, "Failed to get user, user is nil"))?;
        Ok(ResponsePayload::json(&self.render_user(&colony, &user).await?))
    }

    pub(super) async fn user_by_id(&self, call: &SignedCall) -> HandlerResult {
        let (colony, id) = (call.message.name("colonyname")?, call.message.text("userid"));
        self.read_index().await?;
        let (number, _) = self.check_member(call.signer, &colony, false)?;
        let user = self.first_object(number, |user: &jobs::User| user.id.to_string() == id).await?;
        let user = user.ok_or_else(|| ColoniesError::not_found("Failed to get user by ID, user is nil"))?;
        Ok(ResponsePayload::json(&self.render_user(&colony, &user).await?))
    }

    // ---- Locations ----

    async fn render_location(
        &self,
        colony: &Name,
        stored: &StoredObject<jobs::Location>,
    ) -> Result<objects::Location, ColoniesError> {
        let mut document: objects::Location = self.document(stored.body).await?;
        if document == objects::Location::default() {
            "Auto-created from blueprint".clone_into(&mut document.description);
        }
        let (locationid, name) = (self.object_id(stored.number), stored.value.name.to_string());
        Ok(objects::Location { locationid, name, colonyname: colony.to_string(), ..document })
    }

    pub(super) async fn add_location(&self, call: &SignedCall) -> HandlerResult {
        let location: objects::Location = call
            .message
            .object("location")?
            .ok_or_else(|| ColoniesError::bad_request("Failed to add location, location is nil"))?;
        let colony = name("colonyname", &location.colonyname)?;
        let row = jobs::Location { name: name("name", &location.name)?, ..jobs::Location::default() };
        let action = JobsAction::AddLocation {
            colony: colony.clone(),
            location: row,
            document: to_document(&location),
        };
        let number = self.propose_object_write(call.signer, action).await.map_err(|failure| {
            failure.into_error_with(|rejection| match rejection {
                JobsRejection::Exists(_) => Some(ColoniesError::bad_request(format!(
                    "A location with name <{}> already exists in Colony with name <{colony}>",
                    location.name
                ))),
                _ => None,
            })
        })?;
        Ok(ResponsePayload::json(&objects::Location { locationid: self.object_id(number), ..location }))
    }

    pub(super) async fn remove_location(&self, call: &SignedCall) -> HandlerResult {
        let (colony, name) = (call.message.name("colonyname")?, call.message.name("name")?);
        let removed =
            self.propose(call.signer, JobsAction::RemoveLocation { colony, name: name.clone() }).await;
        removed.map_err(|failure| {
            failure.into_error_with(|rejection| match rejection {
                JobsRejection::NotFound(_) => {
                    Some(ColoniesError::bad_request(format!("Location with name <{name}> not found")))
                }
                _ => None,
            })
        })?;
        Ok(ResponsePayload::done())
    }

    pub(super) async fn locations(&self, call: &SignedCall) -> HandlerResult {
        let colony = call.message.name("colonyname")?;
        self.read_index().await?;
        let (number, _) = self.check_member(call.signer, &colony, false)?;
        let mut rendered = Vec::new();
        for location in self.list_objects::<jobs::Location>(number, b"").await? {
            rendered.push(self.render_location(&colony, &location).await?);
        }
        Ok(ResponsePayload::json(&rendered))
    }

    pub(super) async fn location(&self, call: &SignedCall) -> HandlerResult {
        let (colony, name) = (call.message.name("colonyname")?, call.message.name("name")?);
        self.read_index().await?;
        let (number, _) = self.check_member(call.signer, &colony, false)?;
        let stored = self.find_object::<jobs::Location>(number, &name);
        let stored =
            stored.ok_or_else(|| ColoniesError::not_found("Failed to get location, location is nil"))?;
        Ok(ResponsePayload::json(&self.render_location(&colony, &stored).await?))
    }

    // ---- Functions ----

    async fn render_function(
        &self,
        colony: &Name,
        stored: &StoredObject<jobs::Function>,
    ) -> Result<objects::Function, ColoniesError> {
        let document: objects::Function = self.document(stored.body).await?;
        let function = &stored.value;
        let executor = self.find_object::<jobs::Executor>(function.colony, &function.executor);
        let (kind, location) =
            executor.map(|executor| (executor.value.kind, executor.value.location)).unwrap_or_default();
        let mean = |stats: &DurationStats| seconds(stats.sum) / (function.calls.max(1) as f64);
        Ok(objects::Function {
            functionid: self.object_id(stored.number),
            executorname: function.executor.to_string(),
            executortype: if document.executortype.is_empty() {
                kind.to_string()
            } else {
                document.executortype.clone()
            },
            colonyname: colony.to_string(),
            funcname: function.name.to_string(),
            counter: function.calls,
            minwaittime: seconds(function.wait_time.min),
            maxwaittime: seconds(function.wait_time.max),
            minexectime: seconds(function.run_time.min),
            maxexectime: seconds(function.run_time.max),
            avgwaittime: mean(&function.wait_time),
            avgexectime: mean(&function.run_time),
            locationname: location.to_string(),
            ..document
        })
    }

    pub(super) async fn add_function(&self, call: &SignedCall) -> HandlerResult {
        // One client names the field `function` instead of `fun`.
        let supplied = match call.message.object::<objects::Function>("fun")? {
            Some(function) => Some(function),
            None => call.message.object("function")?,
        };
        let function = supplied
            .ok_or_else(|| ColoniesError::bad_request("Failed to add function, msg.Function is nil"))?;
        let colony = name("colonyname", &function.colonyname)?;
        let row = jobs::Function {
            executor: name("executorname", &function.executorname)?,
            name: name("funcname", &function.funcname)?,
            ..jobs::Function::default()
        };
        let action = JobsAction::AddFunction {
            colony: colony.clone(),
            function: row,
            document: to_document(&function),
        };
        let number = self.propose_object_write(call.signer, action).await.map_err(|failure| {
            failure.into_error_with(|rejection| match rejection {
                JobsRejection::NotFound(_) => Some(ColoniesError::bad_request(format!(
                    "Failed to add function, Executor with name <{}> does not exist",
                    function.executorname
                ))),
                JobsRejection::NotOwner => {
                    Some(ColoniesError::new(403, "Not allowed to add a function to another executor"))
                }
                _ => None,
            })
        })?;
        let stored = jobs::get(&self.handle.store().read(), number);
        let stored = stored
            .ok_or_else(|| ColoniesError::new(500, "Failed to add function, it was removed concurrently"))?;
        Ok(ResponsePayload::json(&self.render_function(&colony, &stored).await?))
    }

    pub(super) async fn remove_function(&self, call: &SignedCall) -> HandlerResult {
        let id = call.message.text("functionid");
        if id.is_empty() {
            return Err(ColoniesError::bad_request("Failed to remove function, msg.FunctionID is empty"));
        }
        let removed =
            self.propose(call.signer, JobsAction::RemoveFunction { function: self.resolve_id(id) }).await;
        removed.map_err(|failure| {
            failure.into_error_with(|rejection| match rejection {
                JobsRejection::NotFound(_) => {
                    Some(ColoniesError::not_found("Failed to remove function, function does not exist"))
                }
                JobsRejection::NotOwner => {
                    Some(ColoniesError::new(403, "Not allowed to remove a function from another executor"))
                }
                _ => None,
            })
        })?;
        Ok(ResponsePayload::done())
    }

    pub(super) async fn functions(&self, call: &SignedCall) -> HandlerResult {
        let (colony, executor) = (call.message.name("colonyname")?, call.message.name("executorname")?);
        self.read_index().await?;
        let (number, _) = self.check_member(call.signer, &colony, true)?;
        let prefix = if executor.is_empty() { Vec::new() } else { executor.key() };
        let mut rendered = Vec::new();
        for function in self.list_objects::<jobs::Function>(number, &prefix).await? {
            rendered.push(self.render_function(&colony, &function).await?);
        }
        Ok(ResponsePayload::json(&rendered))
    }
}

fn no_executor(rejection: &JobsRejection, verb: &str) -> Option<ColoniesError> {
    matches!(rejection, JobsRejection::NotFound(_))
        .then(|| ColoniesError::new(500, format!("Failed to {verb} executor, executor is nil")))
}

pub(super) fn executor_row(executor: &objects::Executor) -> Result<jobs::Executor, ColoniesError> {
    Ok(jobs::Executor {
        name: name("executorname", &executor.executorname)?,
        id: identity(&executor.executorid, "Failed to add executor, invalid executor Id length")?,
        kind: name("executortype", &executor.executortype)?,
        location: name("locationname", &executor.locationname)?,
        ..jobs::Executor::default()
    })
}
