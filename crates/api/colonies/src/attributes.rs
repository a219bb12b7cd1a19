//! Handlers for the attributes of processes.

use quorate_colonies_wire::objects::Attribute;
use quorate_models::jobs::{self, JobsAction, JobsRejection};

use super::ColoniesState;
use super::dispatch::{HandlerResult, SignedCall};
use super::envelope::ResponsePayload;
use super::error::ColoniesError;

impl ColoniesState {
    pub(super) async fn add_attribute(&self, call: &SignedCall) -> HandlerResult {
        let attribute: Attribute = call
            .message
            .object("attribute")?
            .ok_or_else(|| ColoniesError::bad_request("Failed to add attribute, attribute is nil"))?;
        let process = self.resolve_id(&attribute.targetid);
        let key = super::message::name("key", &attribute.key)?;
        let kind = u8::try_from(attribute.attributetype)
            .map_err(|_| ColoniesError::bad_request("Failed to add attribute, invalid attribute type"))?;
        let action = JobsAction::AddAttribute { process, kind, key, value: attribute.value.clone() };
        self.propose(call.signer, action).await.map_err(|failure| {
            failure.into_error_with(|rejection| match rejection {
                JobsRejection::NoProcess => Some(ColoniesError::not_found("Failed to add attribute, process not found")),
                JobsRejection::NotRunning | JobsRejection::NotAssigned => {
                    Some(ColoniesError::new(403, "Failed to add attribute, process is not running"))
                }
                JobsRejection::NotOwner => Some(ColoniesError::new(
                    403,
                    "Failed to add attribute, only the executor that runs the process is allowed to set attributes",
                )),
                _ => None,
            })
        })?;
        Ok(ResponsePayload::json(&self.complete_attribute(process, attribute)))
    }

    pub(super) async fn attribute(&self, call: &SignedCall) -> HandlerResult {
        let missing = || ColoniesError::bad_request("Attribute does not exists");
        self.read_index().await?;
        let id = call.message.text("attributeid");
        let (parsed, salt) = (id.parse::<jobs::ObjectId>().map_err(|_| missing())?, self.id_salt());
        let number = jobs::process_of_attribute(&self.handle.store().read(), parsed)
            .unwrap_or_else(|| parsed.unverified_number(salt));
        let process = jobs::visible_process(&self.handle.store().read(), number).ok_or_else(missing)?;
        self.check_member(call.signer, &self.colony_name(process.colony), true)?;
        let all = self.attributes_of(number).await?;
        all.iter()
            .find(|attribute| attribute.attributeid == id)
            .map(ResponsePayload::json)
            .ok_or_else(missing)
    }
}
