//! Requests erasures and reports their state.

use quorate_admin_wire::{AdminError, ErasureState, ErasureStatus, ErrorCode, MemberErasureStatus};
use quorate_member::MemberErasure;
use quorate_models::erasure;

use crate::access::Caller;
use crate::api::AdminState;
use crate::error::{request_error, tables_locked};

impl AdminState {
    /// Requests an erasure, and responds without waiting for it.
    pub(crate) async fn request_erasure(&self, caller: &Caller) -> Result<ErasureStatus, AdminError> {
        let record = caller.audit("data.erase", String::new());
        let number = record.finish(self.handle.request_erasure().await).map_err(request_error)?;
        Ok(self.status_of_erasure(number))
    }

    /// Returns the state of the erasure with this number, or of the `latest`.
    pub(crate) async fn erasure_status(&self, number: &str) -> Result<ErasureStatus, AdminError> {
        let latest = self
            .handle
            .try_read_tables(|tables| erasure::state(tables).requested)
            .await
            .ok_or_else(tables_locked)?;
        match number.parse() {
            Ok(number) if (1..=latest).contains(&number) => Ok(self.status_of_erasure(number)),
            _ if number == "latest" => Ok(self.status_of_erasure(latest)),
            _ => {
                Err(ErrorCode::NotFound
                    .error(format!("there is no erasure {number:?}; the latest is {latest}")))
            }
        }
    }

    fn status_of_erasure(&self, number: u64) -> ErasureStatus {
        let describe = |MemberErasure { member, reported }| {
            let state = if reported >= number {
                ErasureState::Complete
            } else if self.handle.is_connected(member.id) {
                ErasureState::InProgress
            } else {
                ErasureState::Unreachable
            };
            MemberErasureStatus { id: member.id.to_string(), name: member.name, state }
        };
        let mut members: Vec<_> = self.handle.erasure_reports().into_iter().map(describe).collect();
        members.sort_by(|a, b| a.name.cmp(&b.name));
        let is_complete = members.iter().all(|member| member.state == ErasureState::Complete);
        ErasureStatus { number, is_complete, members }
    }
}
