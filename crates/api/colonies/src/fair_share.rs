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
