//! The health service that gRPC defines. It knows one service, the whole member, named "".

use quorate_etcd3_wire::health as pb;
use quorate_etcd3_wire::health::health_check_response::ServingStatus;
use quorate_net::grpc;

use super::Thread;
use super::call::Answer;
use super::errors::{Code, Status};
use super::streams::Stream;

const UNKNOWN_SERVICE: Status = Status::new(Code::NotFound, "unknown service");
/// Queued for one client that does not read.
const QUEUED_BYTES_MAX: usize = 1024;

impl Thread {
    fn serving(&self) -> ServingStatus {
        if self.handle().status().failed.is_none() {
            ServingStatus::Serving
        } else {
            ServingStatus::NotServing
        }
    }

    pub(super) fn health_check(&self, request: &pb::HealthCheckRequest) -> Result<Answer, Status> {
        if !request.service.is_empty() {
            return Err(UNKNOWN_SERVICE);
        }
        Ok(Answer::message(&pb::HealthCheckResponse { status: self.serving().into() }))
    }

    pub(super) fn health_list(&self, _request: &pb::HealthListRequest) -> Result<Answer, Status> {
        let status = pb::HealthCheckResponse { status: self.serving().into() };
        Ok(Answer::message(&pb::HealthListResponse { statuses: [(String::new(), status)].into() }))
    }
}

impl Stream<'_> {
    /// Tells the status, and each change of it.
    pub(super) async fn health(&self, request: &pb::HealthCheckRequest) -> Result<(), Status> {
        let mut told = None;
        let mut tick = tokio::time::interval(std::time::Duration::from_millis(500));
        loop {
            let now =
                if request.service.is_empty() { self.call.serving() } else { ServingStatus::ServiceUnknown };
            if told != Some(now) && self.outgoing.queued_bytes() < QUEUED_BYTES_MAX {
                told = Some(now);
                self.push(grpc::framed(&pb::HealthCheckResponse { status: now.into() }));
            }
            self.while_wanted(async { Ok(tick.tick().await) }).await?;
        }
    }
}
