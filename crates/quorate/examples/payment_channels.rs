//! A small daemon that manages payment channels as snet-daemon does, with three replicas that share one
//! storage.
//!
//! Without arguments, three replicas with embedded members run in this process and demonstrate the storage's
//! guarantees. A replica can also run as a separate process with the daemon's configuration file. It then
//! runs an embedded member if the file enables one:
//!
//! ```text
//! payment_channels --config snetd.config.json serve              run until standard input closes
//! payment_channels --config snetd.config.json pay 42 5           pay 5 from channel 42
//! payment_channels --config snetd.config.json hold 42            lock channel 42 and hang, as a bug would
//! payment_channels --config snetd.config.json show 42            print the channel
//! ```

use std::error::Error;
use std::fmt;
use std::io::Read as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorate::snet::{EmbeddedServer, Settings, Sources};
use quorate::storage::{
    AtomicStorage as _, Codec as _, Decision, Json, LeaseStorage, Lock, LockError, Locks, Outcome, Plan,
    Prefixed, RetryPolicy, Snapshot, StorageError, StorageExt as _, Typed, TypedDecision, TypedPlan,
    TypedWrite, Write,
};
use serde::{Deserialize, Serialize};

type BoxError = Box<dyn Error + Send + Sync>;

/// How long a channel stays locked after the replica that holds the lock crashes.
const LOCK_TTL: Duration = Duration::from_secs(2);
/// How long a payment waits for its channel's lock.
const LOCK_TIMEOUT: Duration = Duration::from_secs(30);
const FREE_CALLS: u64 = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ChannelId(u64);

impl fmt::Display for ChannelId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{{ID: {}}}", self.0)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Channel {
    nonce: u64,
    deposited: u64,
    spent: u64,
}

#[derive(Debug, PartialEq, Eq)]
enum PaymentRejection {
    NotEnough { left: u64 },
    NoFreeCallsLeft,
}

/// The storage operations of one replica.
struct Daemon {
    storage: Prefixed<Arc<dyn LeaseStorage>>,
    locks: Locks,
    counters: Typed<String, u64>,
}

impl Daemon {
    fn new(storage: Arc<dyn LeaseStorage>, owner: &str) -> Self {
        // A daemon's keys are prefixed with its network, organization and group. Each prefix below the root
        // begins with its own slash.
        let root = Prefixed::new(storage, "sepolia/org/Z3JvdXA=");
        let locks =
            Locks::new(Arc::new(Prefixed::new(root.clone(), "/payment-channel/lock")), owner).ttl(LOCK_TTL);
        let counters = Typed::new(Arc::new(Prefixed::new(root.clone(), "/counters")));
        Self { storage: root, locks, counters }
    }

    fn channel_key(id: ChannelId) -> String {
        format!("/payment-channel/storage/{id}")
    }

    fn channel(snapshot: &Snapshot, key: &str) -> Result<Channel, StorageError> {
        let Some(entry) = snapshot.get(key.as_bytes())? else { return Ok(Channel::default()) };
        Json.decode(&entry.value).map_err(|source| StorageError::Codec { key: entry.key.clone(), source })
    }

    fn write(key: &str, channel: &Channel) -> Result<Write, StorageError> {
        let value = Json.encode(channel);
        let value = value.map_err(|source| StorageError::Codec { key: key.to_owned().into(), source })?;
        Ok(Write::put(key, value))
    }

    async fn open_channel(&self, id: ChannelId, deposited: u64) -> Result<(), BoxError> {
        let channel = Channel { deposited, ..Channel::default() };
        self.storage.put_if_absent(Self::channel_key(id).as_bytes(), &Json.encode(&channel)?).await?;
        Ok(())
    }

    async fn lock(&self, id: ChannelId) -> Result<Lock, LockError> {
        self.locks.lock(id.to_string().as_bytes(), LOCK_TIMEOUT).await
    }

    /// Records a payment. The caller must hold the channel's lock.
    async fn pay(
        &self,
        lock: &Lock,
        id: ChannelId,
        amount: u64,
    ) -> Result<Outcome<PaymentRejection>, StorageError> {
        let key = Self::channel_key(id);
        let plan = Plan::on([&key]).fenced_by(lock.token());
        self.storage
            .execute(&plan, |snapshot| {
                let mut channel = Self::channel(snapshot, &key)?;
                let left = channel.deposited - channel.spent;
                if left < amount {
                    return Ok(Decision::Abort(PaymentRejection::NotEnough { left }));
                }
                channel.spent += amount;
                Ok(Decision::Commit(vec![Self::write(&key, &channel)?]))
            })
            .await
    }

    /// Claims the amount spent under the current nonce. The channel and the payment record are updated
    /// atomically.
    async fn claim(&self, lock: &Lock, id: ChannelId) -> Result<Outcome<PaymentRejection>, StorageError> {
        let key = Self::channel_key(id);
        let plan = Plan::on([&key]).fenced_by(lock.token());
        self.storage
            .execute(&plan, |snapshot| {
                let mut channel = Self::channel(snapshot, &key)?;
                let payment = Self::write(&format!("/payment/storage/{id}/{}", channel.nonce), &channel)?;
                channel.nonce += 1;
                channel.deposited -= std::mem::take(&mut channel.spent);
                Ok(Decision::Commit(vec![Self::write(&key, &channel)?, payment]))
            })
            .await
    }

    /// Counts a free call. No lock is needed, because the count is read and written in one transaction.
    async fn free_call(&self, user: &str) -> Result<Outcome<PaymentRejection>, StorageError> {
        let key = format!("freecall/{user}");
        let plan = TypedPlan::on([key.clone()]).retry(contended_retry_policy());
        let count = |snapshot: &quorate::storage::TypedSnapshot<'_, String, u64, _, _>| {
            let used = snapshot.get(&key)?.unwrap_or(0);
            Ok(match used {
                FREE_CALLS.. => TypedDecision::Abort(PaymentRejection::NoFreeCallsLeft),
                _ => TypedDecision::Commit(vec![TypedWrite::Put(key.clone(), used + 1)]),
            })
        };
        self.counters.execute(plan, count).await
    }

    /// Consumes prepaid units. The used amount never exceeds the planned amount plus the refunds.
    async fn use_prepaid(&self, units: u64) -> Result<Outcome<PaymentRejection>, StorageError> {
        let [used, planned, refund] = ["prepaid/U", "prepaid/P", "prepaid/R"].map(str::to_owned);
        let plan =
            TypedPlan::on([used.clone(), planned.clone(), refund.clone()]).retry(contended_retry_policy());
        self.counters
            .execute(plan, |snapshot| {
                let value = |key: &String| Ok::<_, StorageError>(snapshot.get(key)?.unwrap_or(0));
                let left = value(&planned)? + value(&refund)? - value(&used)?;
                if left < units {
                    return Ok(TypedDecision::Abort(PaymentRejection::NotEnough { left }));
                }
                Ok(TypedDecision::Commit(vec![TypedWrite::Put(used.clone(), value(&used)? + units)]))
            })
            .await
    }

    async fn read_channel(&self, id: ChannelId) -> Result<Channel, BoxError> {
        match self.storage.get(Self::channel_key(id).as_bytes()).await? {
            Some(entry) => Ok(Json.decode(&entry.value)?),
            None => Err(format!("channel {id} does not exist").into()),
        }
    }
}

/// Returns a generous retry policy, because many replicas may contend for the same keys.
fn contended_retry_policy() -> RetryPolicy {
    RetryPolicy::default().attempts(1000).deadline(Duration::from_secs(60))
}

fn check(condition: bool, description: &str) -> Result<(), BoxError> {
    if condition { Ok(()) } else { Err(format!("check failed: {description}").into()) }
}

/// One replica: its embedded member, if it has one, and its access to the storage.
struct Replica {
    server: Option<EmbeddedServer>,
    daemon: Daemon,
}

impl Replica {
    async fn start(json: String, name: &str) -> Result<Self, BoxError> {
        let sources = Sources::json(json).variables(std::env::vars());
        let settings = Settings::read(&sources)?;
        let server = match settings.server.enabled {
            true => Some(EmbeddedServer::start(&settings.server).await?),
            false => None,
        };
        let open = settings.open()?;
        open.check_health().await?;
        let storage = open.storage().ok_or("blockchain_enabled is false: there are no channels")?;
        Ok(Self { server, daemon: Daemon::new(storage, name) })
    }

    async fn stop(self) {
        if let Some(server) = self.server {
            server.stop().await;
        }
    }
}

/// Finds three pairs of free client and peer ports. All stay bound until the last is found, so that no port
/// is returned twice.
fn free_ports() -> std::io::Result<Vec<(u16, u16)>> {
    let bind = || std::net::TcpListener::bind("127.0.0.1:0");
    let listeners = [(bind()?, bind()?), (bind()?, bind()?), (bind()?, bind()?)];
    listeners
        .iter()
        .map(|(client, peer)| Ok((client.local_addr()?.port(), peer.local_addr()?.port())))
        .collect()
}

/// Returns the configurations of three replicas, each with an embedded member.
fn configurations(dir: &Path) -> std::io::Result<Vec<String>> {
    let ports = free_ports()?;
    let cluster: Vec<String> =
        ports.iter().enumerate().map(|(n, (_, peer))| format!("storage-{n}=127.0.0.1:{peer}")).collect();
    let endpoints: Vec<String> =
        ports.iter().map(|(client, _)| format!("http://127.0.0.1:{client}")).collect();
    let configuration = |(n, (client, peer)): (usize, &(u16, u16))| {
        let data_dir = dir.join(format!("storage-{n}"));
        format!(
            r#"{{
                "payment_channel_storage_client": {{"request_timeout": "10s", "endpoints": {endpoints:?}}},
                "payment_channel_storage_server": {{
                    "id": "storage-{n}", "client_port": {client}, "peer_port": {peer}, "data_dir": {data_dir:?},
                    "cluster": "{}", "log_level": "error", "enabled": true
                }}
            }}"#,
            cluster.join(",")
        )
    };
    Ok(ports.iter().enumerate().map(configuration).collect())
}

/// Runs three replicas in one process and checks the storage's guarantees.
pub fn run_in_one_process(dir: &Path) -> Result<(), BoxError> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    runtime.block_on(async {
        let mut replicas = Vec::new();
        let starting = configurations(dir)?.into_iter().enumerate();
        let starting: Vec<_> = starting
            .map(|(n, json)| tokio::spawn(async move { Replica::start(json, &format!("replica {n}")).await }))
            .collect();
        for started in starting {
            replicas.push(Arc::new(started.await??));
        }
        println!("three replicas are serving");
        check_concurrent_payments(&replicas).await?;
        check_concurrent_counters(&replicas).await?;
        crash_between_lock_and_commit(&replicas).await?;
        for replica in replicas {
            if let Some(replica) = Arc::into_inner(replica) {
                replica.stop().await;
            }
        }
        Ok(())
    })
}

/// All replicas pay from the same channel. No payment is lost or applied twice.
async fn check_concurrent_payments(replicas: &[Arc<Replica>]) -> Result<(), BoxError> {
    const PAYMENTS: u64 = 5;
    let id = ChannelId(42);
    replicas[0].daemon.open_channel(id, 100).await?;
    let paying: Vec<_> = replicas
        .iter()
        .map(|replica| {
            let replica = replica.clone();
            tokio::spawn(async move {
                for _ in 0..PAYMENTS {
                    let lock = replica.daemon.lock(id).await?;
                    let paid = replica.daemon.pay(&lock, id, 2).await?;
                    check(paid.is_committed(), "a payment within the deposit is accepted")?;
                    lock.unlock().await?;
                }
                Ok::<_, BoxError>(())
            })
        })
        .collect();
    for paid in paying {
        paid.await??;
    }
    let spent = replicas[1].daemon.read_channel(id).await?.spent;
    check(spent == 2 * PAYMENTS * 3, "every payment of every replica counts once")?;
    let lock = replicas[2].daemon.lock(id).await?;
    let too_much = replicas[2].daemon.pay(&lock, id, 71).await?;
    check(
        too_much == Outcome::Aborted(PaymentRejection::NotEnough { left: 70 }),
        "no more is paid than was deposited",
    )?;
    check(replicas[2].daemon.claim(&lock, id).await?.is_committed(), "the channel is claimed")?;
    lock.unlock().await?;
    let claimed = replicas[0].daemon.read_channel(id).await?;
    check(claimed == Channel { nonce: 1, deposited: 70, spent: 0 }, "the claim deducts the amount spent")?;
    println!("channel 42 after 15 payments and a claim: {claimed:?}");
    Ok(())
}

async fn check_concurrent_counters(replicas: &[Arc<Replica>]) -> Result<(), BoxError> {
    let planned = "prepaid/P".to_owned();
    replicas[0].daemon.counters.put(&planned, &10).await?;
    let tasks: Vec<_> = replicas
        .iter()
        .map(|replica| {
            let replica = replica.clone();
            tokio::spawn(async move {
                let (mut free, mut prepaid) = (0, 0);
                while replica.daemon.free_call("0xabc").await?.is_committed() {
                    free += 1;
                }
                while replica.daemon.use_prepaid(3).await?.is_committed() {
                    prepaid += 3;
                }
                Ok::<_, BoxError>((free, prepaid))
            })
        })
        .collect();
    let (mut free, mut prepaid) = (0, 0);
    for task in tasks {
        let (calls, units) = task.await??;
        (free, prepaid) = (free + calls, prepaid + units);
    }
    check(free == FREE_CALLS, "the free call limit applies across all replicas")?;
    check(prepaid == 9, "ten prepaid units allow three uses of three units")?;
    println!("{free} free calls and {prepaid} prepaid units, over three replicas");
    Ok(())
}

/// A replica crashes between locking and committing. Its lock expires, and its late commit has no effect.
async fn crash_between_lock_and_commit(replicas: &[Arc<Replica>]) -> Result<(), BoxError> {
    let id = ChannelId(7);
    replicas[0].daemon.open_channel(id, 10).await?;
    let stale = replicas[0].daemon.lock(id).await?;
    let token = stale.token().clone();
    stale.abandon();
    let next = replicas[1].daemon.lock(id).await?;
    println!(
        "the lock of a crashed replica expired; its fencing token {} is older than {}",
        token.number(),
        next.token().number()
    );
    let key = Daemon::channel_key(id);
    let plan = Plan::on([&key]).fenced_by(&token);
    let late: Outcome<PaymentRejection> = replicas[0]
        .daemon
        .storage
        .execute(&plan, |_| Ok(Decision::Commit(vec![Write::put(&key, "late")])))
        .await?;
    check(
        late == Outcome::ConditionFailed { stale_token: true },
        "a late commit is rejected because of its stale fencing token",
    )?;
    check(replicas[1].daemon.pay(&next, id, 1).await?.is_committed(), "the new holder commits")?;
    next.unlock().await?;
    check(replicas[2].daemon.read_channel(id).await?.spent == 1, "only the new holder's payment was applied")
}

/// Runs one replica as a separate process.
pub fn run_as_process(args: &[&str]) -> Result<(), BoxError> {
    let (file, rest) = match args {
        ["--config", file, rest @ ..] => (*file, rest),
        _ => return Err("usage: payment_channels [--config FILE serve|pay ID AMOUNT|hold ID|show ID]".into()),
    };
    let json = std::fs::read_to_string(file).map_err(|error| format!("{file}: {error}"))?;
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    runtime.block_on(async {
        let replica = Replica::start(json, &format!("process {}", std::process::id())).await?;
        let daemon = &replica.daemon;
        match rest {
            ["serve"] => {
                println!("serving");
                tokio::task::spawn_blocking(|| std::io::stdin().read_to_end(&mut Vec::new())).await??;
            }
            ["pay", id, amount] => {
                let (id, amount) = (ChannelId(id.parse()?), amount.parse()?);
                daemon.open_channel(id, 100).await?;
                let lock = daemon.lock(id).await?;
                println!("{:?}", daemon.pay(&lock, id, amount).await?);
                lock.unlock().await?;
            }
            ["hold", id] => {
                let _lock = daemon.lock(ChannelId(id.parse()?)).await?;
                println!("holding");
                std::future::pending::<()>().await;
            }
            ["show", id] => println!("{:?}", daemon.read_channel(ChannelId(id.parse()?)).await?),
            _ => return Err("unknown command; expected serve, pay ID AMOUNT, hold ID or show ID".into()),
        }
        replica.stop().await;
        Ok(())
    })
}

#[allow(dead_code, reason = "the integration tests include this file and call its other functions")]
fn main() -> Result<(), BoxError> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    if !args.is_empty() {
        return run_as_process(&args.iter().map(String::as_str).collect::<Vec<_>>());
    }
    let dir = std::env::temp_dir().join(format!("payment-channels-{}", std::process::id()));
    let result = run_in_one_process(&dir);
    let _ = std::fs::remove_dir_all(&dir);
    result
}
