//! The standard gRPC health service. It reports on one service, the whole member, whose name is the empty
//! string.

use quorate_etcd3_wire::health as pb;
use quorate_etcd3_wire::health::health_check_response::ServingStatus;
use quorate_net::grpc;

use super::Etcd3Thread;
use super::call::UnaryResponse;
use super::errors::{Code, Status};
use super::streams::ResponseStream;

const UNKNOWN_SERVICE: Status = Status::new(Code::NotFound, "unknown service");
/// The maximum bytes queued for a client that does not read.
const QUEUED_BYTES_MAX: usize = 1024;

impl Etcd3Thread {
    fn serving_status(&self) -> ServingStatus {
        if self.handle().status().failed.is_none() && self.handle().check_progress().is_ok() {
            ServingStatus::Serving
        } else {
            ServingStatus::NotServing
        }
    }

    pub(super) fn health_check(&self, request: &pb::HealthCheckRequest) -> Result<UnaryResponse, Status> {
        if !request.service.is_empty() {
            return Err(UNKNOWN_SERVICE);
        }
        Ok(UnaryResponse::message(&pb::HealthCheckResponse { status: self.serving_status().into() }))
    }

    pub(super) fn health_list(&self, _request: &pb::HealthListRequest) -> Result<UnaryResponse, Status> {
        let status = pb::HealthCheckResponse { status: self.serving_status().into() };
        Ok(UnaryResponse::message(&pb::HealthListResponse { statuses: [(String::new(), status)].into() }))
    }
}

impl ResponseStream<'_> {
    /// Streams the current status and each change to it.
    pub(super) async fn health(&self, request: &pb::HealthCheckRequest) -> Result<(), Status> {
        let mut last_sent = None;
        let mut tick = tokio::time::interval(std::time::Duration::from_millis(500));
        loop {
            let current = if request.service.is_empty() {
                self.call.serving_status()
            } else {
                ServingStatus::ServiceUnknown
            };
            if last_sent != Some(current) && self.outgoing.queued_bytes() < QUEUED_BYTES_MAX {
                last_sent = Some(current);
                self.push(grpc::framed(&pb::HealthCheckResponse { status: current.into() }));
            }
            self.until_canceled(async { Ok(tick.tick().await) }).await?;
        }
    }
}
