//! The members that a client knows, and the choice of which one to use.
//!
//! Invariants:
//!
//! - At most one connection per member is open or being opened.
//! - Requests stick to one member until it fails.
//! - A member that recently failed is tried only after all others.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::{Duration, Instant};

use crate::connection::Connection;
use crate::credentials::Credentials;
use crate::endpoint::Endpoint;
use crate::error::{Error, ErrorKind};
use crate::tls::ClientTls;

const CONNECT_TIMEOUT_DEFAULT: Duration = Duration::from_secs(2);
const REQUEST_TIMEOUT_DEFAULT: Duration = Duration::from_secs(5);
/// How long a failed member is tried last.
const FAILURE_COOLDOWN: Duration = Duration::from_secs(1);

/// A member's endpoint and the connection to it.
#[derive(Debug)]
pub(crate) struct PoolMember {
    pub endpoint: Endpoint,
    connection: tokio::sync::Mutex<Option<Connection>>,
    failed_at: Mutex<Option<Instant>>,
}

impl PoolMember {
    fn new(endpoint: Endpoint) -> Arc<Self> {
        Arc::new(Self { endpoint, connection: tokio::sync::Mutex::new(None), failed_at: Mutex::new(None) })
    }

    /// Returns the open connection, or opens a new one.
    async fn connect(&self, tls: Option<&ClientTls>, timeout: Duration) -> Result<Connection, Error> {
        let mut slot = self.connection.lock().await;
        if let Some(open) = slot.as_ref().filter(|connection| connection.is_open()) {
            return Ok(open.clone());
        }
        *slot = None;
        let opened = Connection::open(&self.endpoint, tls.unwrap_or(&ClientTls::new()), timeout).await;
        *self.failed_at.lock().unwrap_or_else(PoisonError::into_inner) = opened.is_err().then(Instant::now);
        Ok(slot.insert(opened?).clone())
    }

    /// Moves this member to the end of the order for a short time.
    pub fn mark_failed(&self) {
        *self.failed_at.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
    }

    /// Makes the next request open a new connection. Requests in flight continue on the old one.
    pub async fn forget_connection(&self) {
        *self.connection.lock().await = None;
    }

    fn failed_recently(&self) -> bool {
        let failed_at = *self.failed_at.lock().unwrap_or_else(PoisonError::into_inner);
        failed_at.is_some_and(|at| at.elapsed() < FAILURE_COOLDOWN)
    }
}

/// One version of the endpoint list.
#[derive(Debug)]
pub(crate) struct MemberList {
    members: Vec<Arc<PoolMember>>,
    preferred: AtomicUsize,
}

impl MemberList {
    pub fn len(&self) -> usize {
        self.members.len()
    }

    /// Returns all members in the order to try them: the preferred one first, and recently failed ones last.
    pub fn in_try_order(&self) -> Vec<Arc<PoolMember>> {
        let start = self.preferred.load(Ordering::Relaxed);
        let rotated = (0..self.members.len()).map(|step| &self.members[(start + step) % self.members.len()]);
        let (failed, healthy): (Vec<_>, Vec<_>) =
            rotated.cloned().partition(|member| member.failed_recently());
        healthy.into_iter().chain(failed).collect()
    }

    /// Makes `member` the first to be tried, after it has served a request.
    pub fn prefer(&self, member: &Arc<PoolMember>) {
        if let Some(index) = self.members.iter().position(|other| Arc::ptr_eq(other, member)) {
            self.preferred.store(index, Ordering::Relaxed);
        }
    }
}

/// The connection settings and credentials of a client.
#[derive(Clone, Debug)]
pub(crate) struct ClientSettings {
    /// The TLS settings. If they are set, endpoints without a scheme use TLS.
    pub tls: Option<ClientTls>,
    pub connect_timeout: Duration,
    pub request_timeout: Duration,
    pub credentials: Option<Arc<Credentials>>,
}

impl Default for ClientSettings {
    fn default() -> Self {
        let (connect_timeout, request_timeout) = (CONNECT_TIMEOUT_DEFAULT, REQUEST_TIMEOUT_DEFAULT);
        Self { tls: None, connect_timeout, request_timeout, credentials: None }
    }
}

/// The member list, which can be replaced while requests are in flight.
#[derive(Debug)]
pub(crate) struct ConnectionPool {
    current: RwLock<Arc<MemberList>>,
    pub settings: ClientSettings,
}

impl ConnectionPool {
    /// Creates a pool with its own connections to `endpoints`.
    pub fn with_endpoints(
        endpoints: impl IntoIterator<Item = Endpoint>,
        settings: ClientSettings,
    ) -> Arc<Self> {
        let members = endpoints.into_iter().map(PoolMember::new).collect();
        let current = RwLock::new(Arc::new(MemberList { members, preferred: AtomicUsize::new(0) }));
        Arc::new(Self { current, settings })
    }

    pub fn current(&self) -> Arc<MemberList> {
        Arc::clone(&self.current.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Replaces the endpoints, keeping the connections to those that remain.
    pub fn replace(&self, endpoints: &[String]) -> Result<(), Error> {
        let mut current = self.current.write().unwrap_or_else(PoisonError::into_inner);
        *current = Arc::new(members(endpoints, self.settings.tls.is_some(), &current.members)?);
        Ok(())
    }

    pub fn endpoints(&self) -> Vec<Endpoint> {
        self.current().members.iter().map(|member| member.endpoint.clone()).collect()
    }

    pub async fn connect(&self, member: &PoolMember, time_limit: Duration) -> Result<Connection, Error> {
        let ClientSettings { tls, connect_timeout, credentials, .. } = &self.settings;
        let connection = member.connect(tls.as_ref(), time_limit.min(*connect_timeout)).await?;
        let Some(credentials) = credentials else { return Ok(connection) };
        let token =
            tokio::time::timeout(time_limit, credentials.token(&connection)).await.unwrap_or_else(|_| {
                let reason =
                    format!("the member did not respond to the authentication request within {time_limit:?}");
                Err(Error::new(ErrorKind::Unreachable, reason))
            });
        let token = token.map_err(|error| error.with_endpoint(&member.endpoint))?;
        Ok(connection.with_token(Arc::clone(credentials), token))
    }
}

fn members(
    endpoints: &[String],
    tls_default: bool,
    existing: &[Arc<PoolMember>],
) -> Result<MemberList, Error> {
    if endpoints.is_empty() {
        return Err(Error::config("a client needs at least one endpoint"));
    }
    let mut members: Vec<Arc<PoolMember>> = Vec::with_capacity(endpoints.len());
    for text in endpoints {
        let endpoint = Endpoint::parse(text, tls_default)?;
        if members.iter().any(|member| member.endpoint == endpoint) {
            continue;
        }
        let reused = existing.iter().find(|member| member.endpoint == endpoint);
        members.push(reused.map_or_else(|| PoolMember::new(endpoint), Arc::clone));
    }
    Ok(MemberList { members, preferred: AtomicUsize::new(0) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn preferred_member_is_first_and_failed_members_are_last() {
        let texts = ["a:1", "b:1", "c:1"].map(str::to_owned);
        let members = members(&texts, false, &[]).expect("the endpoints are valid");
        let order = |members: &MemberList| -> Vec<String> {
            members.in_try_order().iter().map(|member| member.endpoint.to_string()).collect()
        };
        let second = members.in_try_order()[1].clone();
        members.prefer(&second);
        assert_eq!(order(&members), ["b:1", "c:1", "a:1"]);
        second.mark_failed();
        assert_eq!(order(&members), ["c:1", "a:1", "b:1"]);
    }

    #[test]
    fn members_that_stay_keep_their_connections() {
        let texts = |texts: &[&str]| texts.iter().map(|&text| text.to_owned()).collect::<Vec<_>>();
        let client = crate::Client::new(["a:1", "b:1"]).expect("the endpoints are valid");
        let pool = &client.pool;
        let before = pool.current().in_try_order();
        pool.replace(&texts(&["c:1", "b:1", "c:1"])).expect("the endpoints are valid");
        let after = pool.current().in_try_order();
        assert_eq!(client.endpoints(), ["c:1", "b:1"]);
        assert!(Arc::ptr_eq(&before[1], &after[1]));
        assert!(pool.replace(&[]).is_err() && pool.replace(&texts(&["x:y"])).is_err());
        assert_eq!(client.endpoints(), ["c:1", "b:1"], "an invalid list changes nothing");
    }
}
