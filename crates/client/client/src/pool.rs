//! The members that a client knows, and which of them it asks.
//!
//! Invariants: at most one connection to a member is open or being opened; requests stay with one member until it fails
//! them; a member that could not be reached is not tried again for a moment while there are others.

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
/// How long a member that could not be reached is passed over.
const PASS_OVER: Duration = Duration::from_secs(1);

/// One member: its endpoint and the connection to it.
#[derive(Debug)]
pub(crate) struct Member {
    pub endpoint: Endpoint,
    connection: tokio::sync::Mutex<Option<Connection>>,
    failed_at: Mutex<Option<Instant>>,
}

impl Member {
    fn new(endpoint: Endpoint) -> Arc<Self> {
        Arc::new(Self { endpoint, connection: tokio::sync::Mutex::new(None), failed_at: Mutex::new(None) })
    }

    /// The open connection, or a new one.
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

    /// Others are asked first for a moment.
    pub fn mark_failed(&self) {
        *self.failed_at.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
    }

    /// The next request opens a new connection; what runs on this one ends by itself.
    pub async fn forget_connection(&self) {
        *self.connection.lock().await = None;
    }

    fn failed_lately(&self) -> bool {
        let failed_at = *self.failed_at.lock().unwrap_or_else(PoisonError::into_inner);
        failed_at.is_some_and(|at| at.elapsed() < PASS_OVER)
    }
}

/// The endpoints in use at one time.
#[derive(Debug)]
pub(crate) struct Members {
    members: Vec<Arc<Member>>,
    preferred: AtomicUsize,
}

impl Members {
    pub fn len(&self) -> usize {
        self.members.len()
    }

    /// All of them in the order in which they are to be asked: the preferred one first, the lately failed ones last.
    pub fn in_turn(&self) -> Vec<Arc<Member>> {
        let start = self.preferred.load(Ordering::Relaxed);
        let turn = (0..self.members.len()).map(|step| &self.members[(start + step) % self.members.len()]);
        let (failed, fine): (Vec<_>, Vec<_>) = turn.cloned().partition(|member| member.failed_lately());
        fine.into_iter().chain(failed).collect()
    }

    /// This member serves: it is asked first from now on.
    pub fn prefer(&self, member: &Arc<Member>) {
        if let Some(index) = self.members.iter().position(|other| Arc::ptr_eq(other, member)) {
            self.preferred.store(index, Ordering::Relaxed);
        }
    }
}

/// How members are reached, and as whom.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    /// With it, endpoints without a scheme have TLS.
    pub tls: Option<ClientTls>,
    pub connect_timeout: Duration,
    pub request_timeout: Duration,
    pub credentials: Option<Arc<Credentials>>,
}

impl Default for Settings {
    fn default() -> Self {
        let (connect_timeout, request_timeout) = (CONNECT_TIMEOUT_DEFAULT, REQUEST_TIMEOUT_DEFAULT);
        Self { tls: None, connect_timeout, request_timeout, credentials: None }
    }
}

/// The members, replaceable while requests run.
#[derive(Debug)]
pub(crate) struct Pool {
    current: RwLock<Arc<Members>>,
    pub settings: Settings,
}

impl Pool {
    /// These members, with connections of their own.
    pub fn of(endpoints: impl IntoIterator<Item = Endpoint>, settings: Settings) -> Arc<Self> {
        let members = endpoints.into_iter().map(Member::new).collect();
        let current = RwLock::new(Arc::new(Members { members, preferred: AtomicUsize::new(0) }));
        Arc::new(Self { current, settings })
    }

    pub fn current(&self) -> Arc<Members> {
        Arc::clone(&self.current.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Replaces the endpoints. Connections to those that stay, stay.
    pub fn replace(&self, endpoints: &[String]) -> Result<(), Error> {
        let mut current = self.current.write().unwrap_or_else(PoisonError::into_inner);
        *current = Arc::new(members(endpoints, self.settings.tls.is_some(), &current.members)?);
        Ok(())
    }

    pub fn endpoints(&self) -> Vec<Endpoint> {
        self.current().members.iter().map(|member| member.endpoint.clone()).collect()
    }

    pub async fn connect(&self, member: &Member, within: Duration) -> Result<Connection, Error> {
        let Settings { tls, connect_timeout, credentials, .. } = &self.settings;
        let connection = member.connect(tls.as_ref(), within.min(*connect_timeout)).await?;
        let Some(credentials) = credentials else { return Ok(connection) };
        let token = tokio::time::timeout(within, credentials.token(&connection)).await.unwrap_or_else(|_| {
            let why = format!("the member did not say within {within:?} whether the password is right");
            Err(Error::new(ErrorKind::Unreachable, why))
        });
        let token = token.map_err(|error| error.at(&member.endpoint))?;
        Ok(connection.showing(Arc::clone(credentials), token))
    }
}

fn members(endpoints: &[String], tls_default: bool, known: &[Arc<Member>]) -> Result<Members, Error> {
    if endpoints.is_empty() {
        return Err(Error::config("a client needs at least one endpoint"));
    }
    let mut members: Vec<Arc<Member>> = Vec::with_capacity(endpoints.len());
    for text in endpoints {
        let endpoint = Endpoint::parse(text, tls_default)?;
        if members.iter().any(|member| member.endpoint == endpoint) {
            continue;
        }
        let kept = known.iter().find(|member| member.endpoint == endpoint);
        members.push(kept.map_or_else(|| Member::new(endpoint), Arc::clone));
    }
    Ok(Members { members, preferred: AtomicUsize::new(0) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_preferred_member_first_and_the_failed_ones_last() {
        let texts = ["a:1", "b:1", "c:1"].map(str::to_owned);
        let members = members(&texts, false, &[]).expect("fine");
        let shown = |members: &Members| -> Vec<String> {
            members.in_turn().iter().map(|member| member.endpoint.to_string()).collect()
        };
        let second = members.in_turn()[1].clone();
        members.prefer(&second);
        assert_eq!(shown(&members), ["b:1", "c:1", "a:1"]);
        second.mark_failed();
        assert_eq!(shown(&members), ["c:1", "a:1", "b:1"]);
    }

    #[test]
    fn members_that_stay_keep_their_connections() {
        let texts = |texts: &[&str]| texts.iter().map(|&text| text.to_owned()).collect::<Vec<_>>();
        let client = crate::Client::new(["a:1", "b:1"]).expect("fine");
        let pool = &client.pool;
        let before = pool.current().in_turn();
        pool.replace(&texts(&["c:1", "b:1", "c:1"])).expect("fine");
        let after = pool.current().in_turn();
        assert_eq!(client.endpoints(), ["c:1", "b:1"]);
        assert!(Arc::ptr_eq(&before[1], &after[1]));
        assert!(pool.replace(&[]).is_err() && pool.replace(&texts(&["x:y"])).is_err());
        assert_eq!(client.endpoints(), ["c:1", "b:1"], "a bad list changes nothing");
    }
}
