//! Decides which colony's fair share of the server a request uses.
//!
//! A colony's owner can register any identity without its consent. Membership alone therefore does not show
//! for whom an identity works, and a request is charged to the colony that it addresses.

use quorate_models::jobs::{self, Name, NamedObject, ObjectNumber};
use quorate_net::fairness::{self, ClientId};

use super::ColoniesState;
use super::dispatch::SignedCall;
use super::message::RequestMessage;

/// The fields that name the colony of a request, as JSON pointers.
const COLONY_FIELDS: [&str; 13] = [
    "/colonyname",
    "/spec/colonyname",
    "/spec/conditions/colonyname",
    "/namespace",
    "/executor/colonyname",
    "/user/colonyname",
    "/location/colonyname",
    "/fun/colonyname",
    "/cron/colonyname",
    "/generator/colonyname",
    "/file/colonyname",
    "/blueprint/metadata/colonyname",
    "/blueprintdefinition/metadata/colonyname",
];
/// The fields that hold the ID of an object in that colony.
const ID_FIELDS: [&str; 8] = [
    "/processid",
    "/processgraphid",
    "/attribute/targetid",
    "/attributeid",
    "/cronid",
    "/generatorid",
    "/functionid",
    "/blueprintid",
];

impl ColoniesState {
    /// Charges the rest of a request to the colony that it addresses, if the signer belongs to that colony.
    /// Otherwise the request stays charged to its network address.
    pub(super) fn charge_to_colony(&self, call: &SignedCall) {
        if let Some(colony) = self.charged_colony(call) {
            fairness::identify(ClientId::Colony(colony.0));
        }
    }

    fn charged_colony(&self, call: &SignedCall) -> Option<ObjectNumber> {
        if jobs::check_server_owner(&self.handle.store().read(), call.signer).is_ok() {
            // No colony has the number 0.
            return Some(ObjectNumber(0));
        }
        let name = first_text(&call.message, &COLONY_FIELDS).and_then(|name| Name::try_from(name).ok());
        let colony = match name {
            Some(name) => self.find_object::<jobs::Colony>(ObjectNumber(0), &name)?,
            None => {
                let number = self.colony_of_object(first_text(&call.message, &ID_FIELDS)?)?;
                jobs::get(&self.handle.store().read(), number)?
            }
        };
        jobs::is_in_colony(&self.handle.store().read(), &colony, call.signer).then_some(colony.number)
    }

    fn colony_of_object(&self, id: &str) -> Option<ObjectNumber> {
        fn colony_of<O: NamedObject>(
            tables: &quorate_store::Tables,
            number: ObjectNumber,
        ) -> Option<ObjectNumber> {
            jobs::get::<O>(tables, number).map(|stored| stored.value.colony())
        }
        let number = self.resolve_id(id);
        let tables = self.handle.store().read();
        let process = jobs::get_process(&tables, number)
            .or_else(|| jobs::get_process(&tables, jobs::process_of_attribute(&tables, id.parse().ok()?)?));
        process
            .map(|process| process.colony)
            .or_else(|| jobs::get_graph(&tables, number).map(|graph| graph.colony))
            .or_else(|| colony_of::<jobs::Cron>(&tables, number))
            .or_else(|| colony_of::<jobs::Generator>(&tables, number))
            .or_else(|| colony_of::<jobs::Function>(&tables, number))
            .or_else(|| colony_of::<jobs::Blueprint>(&tables, number))
    }
}

fn first_text<'a>(message: &'a RequestMessage, pointers: &[&str]) -> Option<&'a str> {
    pointers.iter().map(|pointer| message.text_at(pointer)).find(|text| !text.is_empty())
}

#[cfg(test)]
mod tests {
    use quorate_models::jobs::{Identity, JobsAction};
    use serde_json::{Value, json};

    use super::*;
    use crate::{ClusterSettings, Colonies, Config, bootstrap};

    #[tokio::test]
    async fn registering_an_identity_does_not_capture_its_requests() {
        let [server, owner, victim] = [1, 2, 3].map(|byte| Identity([byte; 32]));
        let member = quorate_member::start(quorate_member::Config::new("a")).expect("the member starts");
        let settings = ClusterSettings { server_id: Some(server.to_string()), ..ClusterSettings::default() };
        while bootstrap(&member.handle(), &settings).await.is_err() {
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }
        let state = Colonies::new(member.handle(), Config::default()).shared;
        let write = async |signer, action| state.propose_object_write(signer, action).await.ok();
        let [hostile, home, foreign] =
            ["hostile", "home", "foreign"].map(|name| Name::try_from(name).expect(name));
        write(server, JobsAction::AddColony { name: hostile.clone(), id: owner }).await;
        write(server, JobsAction::AddColony { name: foreign, id: owner }).await;
        let own = write(server, JobsAction::AddColony { name: home.clone(), id: victim }).await;
        let user = jobs::User { id: victim, ..jobs::User::default() };
        for (signer, colony) in [(owner, hostile), (victim, home.clone())] {
            let add = JobsAction::AddUser { colony, user: user.clone(), document: Default::default() };
            assert!(write(signer, add).await.is_some());
        }
        let process = write(victim, JobsAction::Submit { colony: home, job: Default::default() }).await;
        let process = state.object_id(process.expect("the process is submitted"));

        let charged = |fields: Value| {
            state.charged_colony(&SignedCall {
                kind: String::new(),
                signer: victim,
                message: RequestMessage::new(fields),
            })
        };
        assert!(own.is_some());
        assert_eq!(charged(json!({ "spec": { "conditions": { "colonyname": "home" } } })), own);
        assert_eq!(charged(json!({ "processid": process })), own);
        assert_eq!(charged(json!({ "colonyname": "foreign" })), None);
    }
}
