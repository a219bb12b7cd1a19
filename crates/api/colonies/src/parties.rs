//! Calls about executors, users, locations and functions.

use std::ops::ControlFlow;

use quorate_colonies_wire::objects::{self, Allocations, Capabilities};
use quorate_colonies_wire::time;
use quorate_models::jobs::{self, JobsAction, StoredObject, JsonDocument, Name, ObjectNumber, NamedObject, JobsRejection, DurationStats, find};
use quorate_store::BodyLocation;
use serde::de::DeserializeOwned;
use serde_json::json;

use super::Shared;
use super::call::{Answer, Call};
use super::envelope::Reply;
use super::message::{identity, name};
use super::refused::Refused;

pub(super) fn kept(document: &impl serde::Serialize) -> JsonDocument {
    JsonDocument(serde_json::to_string(document).expect("an object can be written"))
}

/// Seconds of nanoseconds.
fn seconds(nanos: u64) -> f64 {
    nanos as f64 / 1e9
}

impl Shared {
    /// What a client said of a thing.
    pub(super) async fn document<T: DeserializeOwned + Default>(
        &self,
        at: Option<BodyLocation>,
    ) -> Result<T, Refused> {
        let Some(at) = at else { return Ok(T::default()) };
        let body = self.look_at(at).await?;
        self.count_loaded(quorate_net::json::tree_bytes(&body))?;
        // Written by another version, at worst: the rest of the thing is still to be seen.
        Ok(serde_json::from_slice(&body).unwrap_or_default())
    }

    /// All things of a kind in a colony.
    pub(super) fn all<O: NamedObject>(&self, colony: ObjectNumber, prefix: &[u8]) -> Vec<StoredObject<O>> {
        let mut all = Vec::new();
        jobs::list::<O>(&self.handle.store().read(), colony, prefix, |found| {
            all.push(found);
            ControlFlow::Continue(())
        });
        all
    }

    pub(super) fn found<O: NamedObject>(&self, colony: ObjectNumber, name: &Name) -> Option<StoredObject<O>> {
        find(&self.handle.store().read(), colony, &name.key())
    }

    // ---- executors ----

    pub(super) async fn show_executor(
        &self,
        colony: &Name,
        found: &StoredObject<jobs::Executor>,
    ) -> Result<objects::Executor, Refused> {
        let document: objects::Executor = self.document(found.body).await?;
        let executor = &found.value;
        Ok(objects::Executor {
            executorid: executor.id.to_string(),
            executortype: executor.kind.to_string(),
            executorname: executor.name.to_string(),
            colonyname: colony.to_string(),
            state: executor.state as i64,
            commissiontime: time(executor.commissioned),
            lastheardfromtime: time(executor.last_seen),
            locationname: executor.location.to_string(),
            ..document
        })
    }

    pub(super) async fn add_executor(&self, call: &Call) -> Answer {
        let executor: objects::Executor = call
            .message
            .object("executor")?
            .ok_or_else(|| Refused::bad_request("Failed to add executor, executor is nil"))?;
        let colony = name("colonyname", &executor.colonyname)?;
        if executor.executorname.is_empty() {
            return Err(Refused::bad_request("Failed to add executor, it has no name"));
        }
        let row = executor_row(&executor)?;
        let document = kept(&executor);
        let added =
            self.make(call.by, JobsAction::AddExecutor { colony: colony.clone(), executor: row, document }).await;
        let number = added.map_err(|failure| {
            failure.say(|refusal| match refusal {
                JobsRejection::Exists(_) => Some(Refused::bad_request(format!(
                    "Executor with name <{}> in Colony <{colony}> already exists",
                    executor.executorname
                ))),
                _ => None,
            })
        })?;
        self.shown_executor(&colony, number).await
    }

    async fn shown_executor(&self, colony: &Name, number: ObjectNumber) -> Answer {
        let found = jobs::get(&self.handle.store().read(), number);
        let found = found.ok_or_else(|| Refused::new(500, "Failed to add executor, addedExecutor is nil"))?;
        Ok(Reply::json(&self.show_executor(colony, &found).await?))
    }

    pub(super) async fn judge_executor(&self, call: &Call, approved: bool) -> Answer {
        let (colony, name) = (call.message.name("colonyname")?, call.message.name("executorname")?);
        let verb = if approved { "approve" } else { "reject" };
        let judged = self.act(call.by, JobsAction::SetExecutorApproval { colony, name, approved }).await;
        judged.map_err(|failure| failure.say(|refusal| no_executor(refusal, verb)))?;
        Ok(Reply::done())
    }

    pub(super) async fn remove_executor(&self, call: &Call) -> Answer {
        let (colony, name) = (call.message.name("colonyname")?, call.message.name("executorname")?);
        let removed = self.act(call.by, JobsAction::RemoveExecutor { colony, name }).await;
        removed.map_err(|failure| failure.say(|refusal| no_executor(refusal, "remove")))?;
        Ok(Reply::done())
    }

    pub(super) async fn executors(&self, call: &Call) -> Answer {
        let colony = call.message.name("colonyname")?;
        self.fresh().await?;
        let (number, _) = self.member(call.by, &colony, false)?;
        let mut shown = Vec::new();
        for executor in self.all::<jobs::Executor>(number, b"") {
            shown.push(self.show_executor(&colony, &executor).await?);
        }
        Ok(Reply::json(&shown))
    }

    pub(super) async fn executor(&self, call: &Call) -> Answer {
        let (colony, name) = (call.message.name("colonyname")?, call.message.name("executorname")?);
        self.fresh().await?;
        let (number, _) = self.member(call.by, &colony, true)?;
        let found = self.found::<jobs::Executor>(number, &name);
        let found = found.ok_or_else(|| Refused::new(500, "Failed to get executor, executor is nil"))?;
        Ok(Reply::json(&self.show_executor(&colony, &found).await?))
    }

    pub(super) async fn executor_by_id(&self, call: &Call) -> Answer {
        let (colony, id) = (call.message.name("colonyname")?, call.message.text("executorid"));
        self.fresh().await?;
        let (number, _) = self.member(call.by, &colony, true)?;
        let mut all = self.all::<jobs::Executor>(number, b"").into_iter();
        let found = all.find(|executor| executor.value.id.to_string() == id);
        let found =
            found.ok_or_else(|| Refused::not_found("Failed to get executor by ID, executor is nil"))?;
        Ok(Reply::json(&self.show_executor(&colony, &found).await?))
    }

    /// An executor's own word on what it has, or on how much of that is taken.
    pub(super) async fn describe_executor(&self, call: &Call) -> Answer {
        let (colony, name) = (call.message.name("colonyname")?, call.message.name("executorname")?);
        self.fresh().await?;
        let (number, _) = self.member(call.by, &colony, false)?;
        let found = self.found::<jobs::Executor>(number, &name);
        let missing = || Refused::bad_request(format!("Executor with name <{name}> does not exist"));
        let found = found.ok_or_else(missing)?;
        let mut document: objects::Executor = self.document(found.body).await?;
        let reports = call.kind == "reportallocationmsg";
        if reports {
            document.allocations = call.message.object::<Allocations>("allocations")?.unwrap_or_default();
        } else {
            document.capabilities = call.message.object::<Capabilities>("capabilities")?.unwrap_or_default();
        }
        let described =
            self.act(call.by, JobsAction::DescribeExecutor { colony, name, document: kept(&document) }).await;
        described.map_err(|failure| {
            failure.say(|refusal| match refusal {
                JobsRejection::NotOwner if reports => {
                    Some(Refused::bad_request("Only an executor can report allocations to itself"))
                }
                JobsRejection::NotOwner => {
                    Some(Refused::bad_request("Only an executor can update its own capabilities"))
                }
                _ => None,
            })
        })?;
        Ok(Reply::done())
    }

    /// Executors and users change the key that they sign with.
    pub(super) async fn change_member(&self, call: &Call, what: &str) -> Answer {
        let (colony, field) = (call.message.name("colonyname")?, format!("{what}id"));
        let id = call.message.text(&field);
        if id.is_empty() {
            return Err(Refused::bad_request(format!("Failed to change {what} Id, {what} Id is empty")));
        }
        self.fresh().await?;
        let (_, member) = self.member(call.by, &colony, false)?;
        if matches!(member, jobs::ColonyMember::User(_)) != (what == "user") {
            return Err(Refused::bad_request(format!("Failed to change {what} Id, {what} not found")));
        }
        let to = identity(id, &format!("Failed to change {what} Id, new {what} Id is not 64 characters"))?;
        self.act(call.by, JobsAction::ChangeMember { colony: colony.clone(), to }).await?;
        Ok(Reply::json(&json!({ "colonyname": colony.as_str(), field: id, "msgtype": call.kind })))
    }

    // ---- users ----

    async fn show_user(&self, colony: &Name, user: &StoredObject<jobs::User>) -> Result<objects::User, Refused> {
        let document: objects::User = self.document(user.body).await?;
        Ok(objects::User {
            colonyname: colony.to_string(),
            userid: user.value.id.to_string(),
            name: user.value.name.to_string(),
            ..document
        })
    }

    pub(super) async fn add_user(&self, call: &Call) -> Answer {
        let user: objects::User = call
            .message
            .object("user")?
            .ok_or_else(|| Refused::bad_request("Failed to add user, executor is nil"))?;
        let colony = name("colonyname", &user.colonyname)?;
        let id = identity(&user.userid, "Failed to add user, invalid user Id length")?;
        if user.name.is_empty() {
            return Err(Refused::bad_request("Failed to add user, it has no name"));
        }
        let row = jobs::User { name: name("name", &user.name)?, id, ..jobs::User::default() };
        let added = self.make(call.by, JobsAction::AddUser { colony, user: row, document: kept(&user) }).await;
        if let Err(failure) = added {
            let taken = self.user_named(&user);
            return Err(failure.say(|refusal| match refusal {
                JobsRejection::Exists(_) => Some(Refused::bad_request(format!(
                    "A user with {taken} already exists in Colony with name <{}>",
                    user.colonyname
                ))),
                _ => None,
            }));
        }
        Ok(Reply::json(&user))
    }

    /// Which of a user's two names is taken.
    fn user_named(&self, user: &objects::User) -> String {
        let colony = || {
            find::<jobs::Colony>(
                &self.handle.store().read(),
                ObjectNumber(0),
                &name("", &user.colonyname).ok()?.key(),
            )
        };
        let named =
            colony().and_then(|colony| self.found::<jobs::User>(colony.number, &name("", &user.name).ok()?));
        if named.is_some() { format!("name <{}>", user.name) } else { format!("Id <{}>", user.userid) }
    }

    pub(super) async fn remove_user(&self, call: &Call) -> Answer {
        let (colony, name) = (call.message.name("colonyname")?, call.message.name("name")?);
        let removed = self.act(call.by, JobsAction::RemoveUser { colony, name: name.clone() }).await;
        removed.map_err(|failure| {
            failure.say(|refusal| match refusal {
                JobsRejection::NotFound(_) => {
                    Some(Refused::bad_request(format!("User with name <{name}> not found")))
                }
                _ => None,
            })
        })?;
        Ok(Reply::done())
    }

    pub(super) async fn users(&self, call: &Call) -> Answer {
        let colony = call.message.name("colonyname")?;
        self.fresh().await?;
        let (number, _) = self.member(call.by, &colony, false)?;
        let mut shown = Vec::new();
        for user in self.all::<jobs::User>(number, b"") {
            shown.push(self.show_user(&colony, &user).await?);
        }
        Ok(Reply::json(&shown))
    }

    pub(super) async fn user(&self, call: &Call) -> Answer {
        let (colony, name) = (call.message.name("colonyname")?, call.message.name("name")?);
        self.fresh().await?;
        let (number, _) = self.member(call.by, &colony, false)?;
        let user = self.found::<jobs::User>(number, &name);
        let user = user.ok_or_else(|| Refused::new(500, "Failed to get user, user is nil"))?;
        Ok(Reply::json(&self.show_user(&colony, &user).await?))
    }

    pub(super) async fn user_by_id(&self, call: &Call) -> Answer {
        let (colony, id) = (call.message.name("colonyname")?, call.message.text("userid"));
        self.fresh().await?;
        let (number, _) = self.member(call.by, &colony, false)?;
        let user = self.all::<jobs::User>(number, b"").into_iter().find(|user| user.value.id.to_string() == id);
        let user = user.ok_or_else(|| Refused::not_found("Failed to get user by ID, user is nil"))?;
        Ok(Reply::json(&self.show_user(&colony, &user).await?))
    }

    // ---- locations ----

    async fn show_location(
        &self,
        colony: &Name,
        found: &StoredObject<jobs::Location>,
    ) -> Result<objects::Location, Refused> {
        let mut document: objects::Location = self.document(found.body).await?;
        if document == objects::Location::default() {
            "Auto-created from blueprint".clone_into(&mut document.description);
        }
        let (locationid, name) = (self.id(found.number), found.value.name.to_string());
        Ok(objects::Location { locationid, name, colonyname: colony.to_string(), ..document })
    }

    pub(super) async fn add_location(&self, call: &Call) -> Answer {
        let location: objects::Location = call
            .message
            .object("location")?
            .ok_or_else(|| Refused::bad_request("Failed to add location, location is nil"))?;
        let colony = name("colonyname", &location.colonyname)?;
        let row = jobs::Location { name: name("name", &location.name)?, ..jobs::Location::default() };
        let action = JobsAction::AddLocation { colony: colony.clone(), location: row, document: kept(&location) };
        let number = self.make(call.by, action).await.map_err(|failure| {
            failure.say(|refusal| match refusal {
                JobsRejection::Exists(_) => Some(Refused::bad_request(format!(
                    "A location with name <{}> already exists in Colony with name <{colony}>",
                    location.name
                ))),
                _ => None,
            })
        })?;
        Ok(Reply::json(&objects::Location { locationid: self.id(number), ..location }))
    }

    pub(super) async fn remove_location(&self, call: &Call) -> Answer {
        let (colony, name) = (call.message.name("colonyname")?, call.message.name("name")?);
        let removed = self.act(call.by, JobsAction::RemoveLocation { colony, name: name.clone() }).await;
        removed.map_err(|failure| {
            failure.say(|refusal| match refusal {
                JobsRejection::NotFound(_) => {
                    Some(Refused::bad_request(format!("Location with name <{name}> not found")))
                }
                _ => None,
            })
        })?;
        Ok(Reply::done())
    }

    pub(super) async fn locations(&self, call: &Call) -> Answer {
        let colony = call.message.name("colonyname")?;
        self.fresh().await?;
        let (number, _) = self.member(call.by, &colony, false)?;
        let mut shown = Vec::new();
        for location in self.all::<jobs::Location>(number, b"") {
            shown.push(self.show_location(&colony, &location).await?);
        }
        Ok(Reply::json(&shown))
    }

    pub(super) async fn location(&self, call: &Call) -> Answer {
        let (colony, name) = (call.message.name("colonyname")?, call.message.name("name")?);
        self.fresh().await?;
        let (number, _) = self.member(call.by, &colony, false)?;
        let found = self.found::<jobs::Location>(number, &name);
        let found = found.ok_or_else(|| Refused::not_found("Failed to get location, location is nil"))?;
        Ok(Reply::json(&self.show_location(&colony, &found).await?))
    }

    // ---- functions ----

    async fn show_function(
        &self,
        colony: &Name,
        found: &StoredObject<jobs::Function>,
    ) -> Result<objects::Function, Refused> {
        let document: objects::Function = self.document(found.body).await?;
        let function = &found.value;
        let executor = self.found::<jobs::Executor>(function.colony, &function.executor);
        let (kind, location) =
            executor.map(|executor| (executor.value.kind, executor.value.location)).unwrap_or_default();
        let mean = |spread: &DurationStats| seconds(spread.sum) / (function.calls.max(1) as f64);
        Ok(objects::Function {
            functionid: self.id(found.number),
            executorname: function.executor.to_string(),
            executortype: kind.to_string(),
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

    pub(super) async fn add_function(&self, call: &Call) -> Answer {
        // One client calls the field by its whole name.
        let given = match call.message.object::<objects::Function>("fun")? {
            Some(function) => Some(function),
            None => call.message.object("function")?,
        };
        let function =
            given.ok_or_else(|| Refused::bad_request("Failed to add function, msg.Function is nil"))?;
        let colony = name("colonyname", &function.colonyname)?;
        let row = jobs::Function {
            executor: name("executorname", &function.executorname)?,
            name: name("funcname", &function.funcname)?,
            ..jobs::Function::default()
        };
        let action = JobsAction::AddFunction { colony: colony.clone(), function: row, document: kept(&function) };
        let number = self.make(call.by, action).await.map_err(|failure| {
            failure.say(|refusal| match refusal {
                JobsRejection::NotFound(_) => Some(Refused::bad_request(format!(
                    "Failed to add function, Executor with name <{}> does not exist",
                    function.executorname
                ))),
                JobsRejection::NotOwner => {
                    Some(Refused::new(403, "Not allowed to add a function to another executor"))
                }
                _ => None,
            })
        })?;
        let found = jobs::get(&self.handle.store().read(), number);
        let found = found.ok_or_else(|| Refused::new(500, "Failed to add function, it is gone already"))?;
        Ok(Reply::json(&self.show_function(&colony, &found).await?))
    }

    pub(super) async fn remove_function(&self, call: &Call) -> Answer {
        let id = call.message.text("functionid");
        if id.is_empty() {
            return Err(Refused::bad_request("Failed to remove function, msg.FunctionID is empty"));
        }
        let removed = self.act(call.by, JobsAction::RemoveFunction { function: self.numbered(id) }).await;
        removed.map_err(|failure| {
            failure.say(|refusal| match refusal {
                JobsRejection::NotFound(_) => {
                    Some(Refused::not_found("Failed to remove function, function does not exist"))
                }
                JobsRejection::NotOwner => {
                    Some(Refused::new(403, "Not allowed to remove a function from another executor"))
                }
                _ => None,
            })
        })?;
        Ok(Reply::done())
    }

    pub(super) async fn functions(&self, call: &Call) -> Answer {
        let (colony, executor) = (call.message.name("colonyname")?, call.message.name("executorname")?);
        self.fresh().await?;
        let (number, _) = self.member(call.by, &colony, true)?;
        let prefix = if executor.is_empty() { Vec::new() } else { executor.key() };
        let mut shown = Vec::new();
        for function in self.all::<jobs::Function>(number, &prefix) {
            shown.push(self.show_function(&colony, &function).await?);
        }
        Ok(Reply::json(&shown))
    }
}

fn no_executor(refusal: &JobsRejection, verb: &str) -> Option<Refused> {
    matches!(refusal, JobsRejection::NotFound(_))
        .then(|| Refused::new(500, format!("Failed to {verb} executor, executor is nil")))
}

pub(super) fn executor_row(executor: &objects::Executor) -> Result<jobs::Executor, Refused> {
    Ok(jobs::Executor {
        name: name("executorname", &executor.executorname)?,
        id: identity(&executor.executorid, "Failed to add executor, invalid executor Id length")?,
        kind: name("executortype", &executor.executortype)?,
        location: name("locationname", &executor.locationname)?,
        ..jobs::Executor::default()
    })
}
