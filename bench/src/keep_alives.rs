//! Clients that each keep one lease alive on a stream of their own, as fast as they are answered.

use std::time::{Duration, Instant};

use prost::Message as _;
use quorate_etcd3_wire::etcdserverpb as pb;
use tokio::task::{JoinSet, LocalSet};

use crate::client::{Connection, Rpc, framed};

const CONNECTIONS: usize = 64;
const STREAMS_PER_CONNECTION: usize = 10;

/// The answers that came in `time`, and how far `cpu_time` moved meanwhile.
pub fn run(
    endpoints: &[String],
    time: Duration,
    cpu_time: impl Fn() -> anyhow::Result<Duration>,
) -> anyhow::Result<(u64, Duration)> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    LocalSet::new().block_on(&runtime, async {
        let mut opening = JoinSet::new();
        for endpoint in endpoints.iter().cycle().take(CONNECTIONS) {
            for mut connection in vec![Connection::open(endpoint).await?; STREAMS_PER_CONNECTION] {
                opening.spawn_local(async move {
                    let grant = framed(&pb::LeaseGrantRequest { ttl: 3600, id: 0 });
                    let id =
                        pb::LeaseGrantResponse::decode(connection.unary(Rpc::LeaseGrant, grant).await?)?.id;
                    anyhow::Ok((connection, framed(&pb::LeaseKeepAliveRequest { id })))
                });
            }
        }
        let granted = opening.join_all().await.into_iter().collect::<anyhow::Result<Vec<_>>>()?;
        let (before, end, mut clients) = (cpu_time()?, Instant::now() + time, JoinSet::new());
        for (mut connection, request) in granted {
            clients.spawn_local(async move {
                let mut stream = connection.stream(Rpc::LeaseKeepAlive, request.clone()).await?;
                let mut answers = 0u64;
                loop {
                    let left = pb::LeaseKeepAliveResponse::decode(stream.next().await?)?.ttl;
                    anyhow::ensure!(left > 0, "a lease that was just granted is not known");
                    answers += 1;
                    if Instant::now() >= end {
                        return Ok(answers);
                    }
                    stream.send(request.clone())?;
                }
            });
        }
        let answers = clients.join_all().await.into_iter().sum::<anyhow::Result<u64>>()?;
        Ok((answers, cpu_time()? - before))
    })
}
