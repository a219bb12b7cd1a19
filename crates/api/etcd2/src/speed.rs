//! The `/v2/speedTest` endpoint of etcd 0.4, which writes one key many times as a simple load test.

use std::sync::Arc;

use bytes::Bytes;
use quorate_models::tree;
use quorate_net::fairness;
use tokio::task::JoinSet;

use super::errors::Error;
use super::{Etcd2Thread, HandlerResult, keys, text_response};

/// The total number of writes.
const WRITES: usize = 10_000;
/// The number of concurrent writers.
const WRITERS: usize = 250;

impl Etcd2Thread {
    pub(super) async fn speed_test(self: &Arc<Self>) -> HandlerResult {
        let set =
            tree::Command::Set(tree::NodeWrite::file(keys::parse_path(b"/foo")?, Bytes::from_static(b"bar")));
        // If the client disconnects, the `JoinSet` is dropped and the writers stop.
        let mut writers = JoinSet::new();
        for _ in 0..WRITERS {
            let (thread, set) = (Arc::clone(self), set.clone());
            writers.spawn(fairness::for_current_client(async move {
                for _ in 0..WRITES / WRITERS {
                    thread.propose_change(&set).await?;
                }
                Ok::<(), Error>(())
            }));
        }
        while let Some(result) = writers.join_next().await {
            // A writer's panic has already been logged.
            result.unwrap_or(Ok(()))?;
        }
        Ok(text_response("speed test success"))
    }
}
