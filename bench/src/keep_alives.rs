//! Measures keep-alive throughput: each client renews one lease on its own stream in a closed loop.

use std::time::{Duration, Instant};

use prost::Message as _;
use quorate_etcd3_wire::etcdserverpb as pb;
use tokio::task::{JoinSet, LocalSet};

use crate::client::{GrpcConnection, Rpc, encode_frame};

const CONNECTIONS: usize = 64;
const STREAMS_PER_CONNECTION: usize = 10;

/// Returns the number of responses received within `time`, and the increase of `cpu_time` during it.
pub fn run(
    endpoints: &[String],
    time: Duration,
    cpu_time: impl Fn() -> anyhow::Result<Duration>,
) -> anyhow::Result<(u64, Duration)> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    LocalSet::new().block_on(&runtime, async {
        let mut opening = JoinSet::new();
        for endpoint in endpoints.iter().cycle().take(CONNECTIONS) {
            for mut connection in vec![GrpcConnection::open(endpoint).await?; STREAMS_PER_CONNECTION] {
                opening.spawn_local(async move {
                    let grant = encode_frame(&pb::LeaseGrantRequest { ttl: 3600, id: 0 });
                    let id =
                        pb::LeaseGrantResponse::decode(connection.unary(Rpc::LeaseGrant, grant).await?)?.id;
                    anyhow::Ok((connection, encode_frame(&pb::LeaseKeepAliveRequest { id })))
                });
            }
        }
        let granted = opening.join_all().await.into_iter().collect::<anyhow::Result<Vec<_>>>()?;
        let (before, end, mut clients) = (cpu_time()?, Instant::now() + time, JoinSet::new());
        for (mut connection, request) in granted {
            clients.spawn_local(async move {
                let mut stream = connection.stream(Rpc::LeaseKeepAlive, request.clone()).await?;
                let mut responses = 0u64;
                loop {
                    let ttl = pb::LeaseKeepAliveResponse::decode(stream.next().await?)?.ttl;
                    anyhow::ensure!(ttl > 0, "a lease that was just granted does not exist");
                    responses += 1;
                    if Instant::now() >= end {
                        return Ok(responses);
                    }
                    stream.send(request.clone())?;
                }
            });
        }
        let responses = clients.join_all().await.into_iter().sum::<anyhow::Result<u64>>()?;
        Ok((responses, cpu_time()? - before))
    })
}
