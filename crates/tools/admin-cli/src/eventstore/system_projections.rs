//! Copies the settings of the system projections, which decide the virtual streams of the imported events.

use anyhow::Context as _;
use quorate::client::Channel;
use quorate_eventstore_wire::eventstore::projections::projections_client::ProjectionsClient;
use quorate_eventstore_wire::eventstore::projections::{UpdateReq, update_req};
use quorate_eventstore_wire::eventstore::streams::read_req::options::stream_options::RevisionOption;
use quorate_eventstore_wire::eventstore::streams::read_req::options::{
    CountOption, FilterOption, ReadDirection, StreamOption, StreamOptions, UuidOption, uuid_option,
};
use quorate_eventstore_wire::eventstore::streams::streams_client::StreamsClient;
use quorate_eventstore_wire::eventstore::streams::{ReadReq, read_req, read_resp};
use quorate_eventstore_wire::eventstore::{Empty, StreamIdentifier};
use tonic::{Code, Status};

use super::migrate::MigrationRpcError;

/// The system projections that have a setting.
const CONFIGURABLE: [&str; 3] = ["$by_category", "$stream_by_category", "$by_correlation_id"];

/// Gives the target's system projections the queries of the source's. It must run before the first import.
pub(super) async fn copy_settings(source: &Channel, target: &Channel) -> anyhow::Result<()> {
    for name in CONFIGURABLE {
        let query = match read_query(source, name).await {
            Err(status) if status.code() == Code::PermissionDenied => {
                eprintln!(
                    "warning: the user of --from may not read $projections-{name}, so the query of {name} is \
                     not copied"
                );
                continue;
            }
            query => query.map_err(MigrationRpcError::from_source)?,
        };
        // An update takes a position, which an imported event may need.
        let current = read_query(target, name).await.map_err(MigrationRpcError::from_target)?;
        let Some(query) = query.filter(|query| Some(query) != current.as_ref()) else { continue };
        let options = update_req::Options { name: name.to_owned(), query, emit_enabled: None };
        let updated =
            ProjectionsClient::new(target.clone()).update(UpdateReq { options: Some(options) }).await;
        updated
            .map_err(MigrationRpcError::from_target)
            .with_context(|| format!("cannot copy the query of {name}"))?;
    }
    Ok(())
}

/// Returns the query of a projection, or `None` if the server does not have the projection.
async fn read_query(server: &Channel, name: &str) -> Result<Option<String>, Status> {
    let options = read_req::Options {
        stream_option: Some(StreamOption::Stream(StreamOptions {
            stream_identifier: Some(StreamIdentifier { stream_name: format!("$projections-{name}").into() }),
            revision_option: Some(RevisionOption::End(Empty {})),
        })),
        read_direction: ReadDirection::Backwards.into(),
        count_option: Some(CountOption::Count(1)),
        filter_option: Some(FilterOption::NoFilter(Empty {})),
        uuid_option: Some(UuidOption { content: Some(uuid_option::Content::Structured(Empty {})) }),
        ..read_req::Options::default()
    };
    let mut responses =
        StreamsClient::new(server.clone()).read(ReadReq { options: Some(options) }).await?.into_inner();
    let Some(read_resp::Content::Event(read)) =
        responses.message().await?.and_then(|response| response.content)
    else {
        return Ok(None);
    };
    let definition: Option<serde_json::Value> =
        read.event.and_then(|event| serde_json::from_slice(&event.data).ok());
    Ok(definition.and_then(|definition| definition["query"].as_str().map(str::to_owned)))
}
