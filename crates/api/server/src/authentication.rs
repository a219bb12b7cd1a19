//! Makes a cluster require authentication before this member serves its first request.
//!
//! Invariants:
//!
//! - Until authentication is enabled, every port responds to clients with "unavailable".
//! - The root password is only an initial value. It changes nothing in a cluster that already requires
//!   authentication.
//! - All members may run the bootstrap concurrently, because each step names the auth revision that it read.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use hyper::{Request, StatusCode};
use quorate_member::{MemberHandle, RunningMember};
use quorate_models::accounts::{self, UsersChange};
use quorate_models::keys::{self, Keys, KeysResult};
use quorate_models::tree::{self, AuthChange, Tree, TreeResult};
use quorate_net::grpc::{self, Code, Status};
use quorate_net::listener::{
    Api, ApiHandler, ApiSet, ListenConfig, RequestBody, ResponseFuture, ShutdownSignal, TEXT, is_grpc, reply,
};
use quorate_net::passwords::PasswordHasher;

use crate::background::BackgroundThread;
use crate::server::{ApiBinder, StartError};

/// The name of the administrator, and of the role that grants every permission.
const ROOT: &str = "root";
/// The role of unauthenticated clients of the etcd v2 API.
const GUEST: &str = "guest";
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
const NOT_READY: &str = "this member does not serve clients until authentication is enabled in its cluster";
/// The paths that are served before authentication is enabled. They expose no data, and supervisors and
/// bootstrapping Event Store nodes depend on them.
const UNGATED_PATHS: [&str; 3] = ["/livez", "/metrics", "/gossip/peers"];

/// The settings of a member that serves only authenticated clients.
#[derive(Clone)]
pub struct RequiredAuthentication {
    /// The initial password of the user `root`. Without it, the member waits for another one to enable
    /// authentication.
    pub root_password: Option<String>,
    /// The bcrypt cost of the password's hash.
    pub bcrypt_cost: u32,
    /// Whether the separate users of the etcd v2 API must be enabled as well.
    pub includes_etcd2: bool,
}

impl fmt::Debug for RequiredAuthentication {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("RequiredAuthentication").finish_non_exhaustive()
    }
}

/// An API that intercepts requests until it is opened.
#[derive(Clone, Default)]
pub(crate) struct AuthenticationGate(Arc<AtomicBool>);

impl AuthenticationGate {
    pub fn is_open(&self) -> bool {
        self.0.load(Ordering::Acquire)
    }

    /// Returns a binder that puts the gate in front of the APIs of all ports, and opens it once the cluster
    /// requires authentication.
    pub fn guard(
        &self,
        settings: RequiredAuthentication,
        listen: &ListenConfig,
        inner: Box<dyn ApiBinder>,
    ) -> Box<dyn ApiBinder> {
        let port_apis = listen.ports.iter().map(|port| port.apis.clone()).collect();
        Box::new(GateBinder { bootstrap: Mutex::new(None), gate: self.clone(), settings, port_apis, inner })
    }
}

impl Api for AuthenticationGate {
    fn thread_handler(&self, _: &ShutdownSignal) -> Arc<dyn ApiHandler> {
        Arc::new(self.clone())
    }
}

impl ApiHandler for AuthenticationGate {
    fn handles_path(&self, path: &str) -> bool {
        !self.is_open() && !UNGATED_PATHS.contains(&path)
    }

    fn call(&self, request: Request<RequestBody>) -> ResponseFuture {
        let response = match is_grpc(request.headers()) {
            true => grpc::response_status(&Status::new(Code::Unavailable, NOT_READY)),
            false => reply(StatusCode::SERVICE_UNAVAILABLE, TEXT, format!("{NOT_READY}\n")),
        };
        Box::pin(std::future::ready(response))
    }
}

struct GateBinder {
    bootstrap: Mutex<Option<BackgroundThread>>,
    gate: AuthenticationGate,
    settings: RequiredAuthentication,
    port_apis: Vec<ApiSet>,
    inner: Box<dyn ApiBinder>,
}

impl ApiBinder for GateBinder {
    fn bind(&self, member: &RunningMember) -> Result<(), StartError> {
        self.inner.bind(member)?;
        for apis in &self.port_apis {
            let gate: Arc<dyn Api> = Arc::new(self.gate.clone());
            apis.replace(std::iter::once(gate).chain(apis.current()).collect());
        }
        let bootstrap = AuthenticationBootstrap {
            handle: member.handle(),
            gate: self.gate.clone(),
            passwords: PasswordHasher::new(self.settings.bcrypt_cost),
            settings: self.settings.clone(),
        };
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .build()
            .map_err(StartError::Thread)?;
        let thread = BackgroundThread::start("quorate-auth", "enables authentication", move |stop_signal| {
            runtime.block_on(async {
                tokio::select! {
                    _ = async { tokio::join!(bootstrap.open_gate(), bootstrap.enable()) } => {}
                    _ = stop_signal => {}
                }
            });
        });
        *self.bootstrap.lock().unwrap_or_else(PoisonError::into_inner) =
            Some(thread.map_err(StartError::Thread)?);
        Ok(())
    }
}

struct AuthenticationBootstrap {
    handle: MemberHandle,
    gate: AuthenticationGate,
    passwords: PasswordHasher,
    settings: RequiredAuthentication,
}

impl AuthenticationBootstrap {
    fn is_enabled(&self) -> bool {
        self.handle.feed().auth_check().enabled
            && (!self.settings.includes_etcd2 || tree::auth_state(&self.handle.store().read()).enabled)
    }

    /// Opens the gate as soon as the local state requires authentication. That needs no quorum, so a member
    /// that restarts alone still serves its status and backups.
    async fn open_gate(&self) {
        let mut visible = self.handle.visible();
        while !self.is_enabled() {
            if visible.changed().await.is_err() {
                return;
            }
        }
        self.gate.0.store(true, Ordering::Release);
    }

    /// Enables authentication unless the cluster's current state has it enabled.
    async fn enable(&self) {
        let mut has_warned = false;
        while self.handle.status().failed.is_none() {
            match self.next_step().await {
                Ok(true) => return,
                Ok(false) => continue,
                Err(BootstrapError::Request(reason)) => {
                    tracing::debug!(reason, "cannot enable authentication yet");
                }
                Err(error) if !std::mem::replace(&mut has_warned, true) => tracing::warn!("{error}"),
                Err(_) => {}
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    /// Proposes the next change. Returns true if none is left.
    async fn next_step(&self) -> Result<bool, BootstrapError> {
        self.handle.read_index().await.map_err(BootstrapError::request)?;
        if !accounts::users_state(&self.handle.store().read()).enabled {
            self.next_accounts_step().await?;
        } else if self.settings.includes_etcd2 && !tree::auth_state(&self.handle.store().read()).enabled {
            self.next_etcd2_step().await?;
        } else {
            return Ok(true);
        }
        Ok(false)
    }

    async fn hash_root_password(&self) -> Result<String, BootstrapError> {
        let password = self.settings.root_password.clone().ok_or(BootstrapError::NoPassword)?;
        let hash = self.passwords.hash(password).await.ok().flatten();
        hash.ok_or_else(|| BootstrapError::Rejected("the root password cannot be hashed".to_owned()))
    }

    async fn next_accounts_step(&self) -> Result<(), BootstrapError> {
        let password = self.settings.root_password.as_ref().ok_or(BootstrapError::NoPassword)?;
        let (state, root, has_role) = {
            let tables = self.handle.store().read();
            let has_role = accounts::role(&tables, ROOT).is_some();
            (accounts::users_state(&tables), accounts::user(&tables, ROOT), has_role)
        };
        if state.enabled {
            return Ok(());
        }
        // Anyone could create a user named root while authentication was disabled, so it is not trusted.
        let root = root.filter(|root| root.roles.iter().any(|role| role == ROOT) && !root.is_disabled);
        let is_root_current = match root.and_then(|root| root.password) {
            Some(hash) => self.passwords.verify(ROOT, password.as_bytes(), &hash).await == Ok(true),
            None => false,
        };
        let change = if !has_role {
            UsersChange::PutRole(accounts::Role { name: ROOT.to_owned(), permissions: Vec::new() })
        } else if !is_root_current {
            UsersChange::PutUser(accounts::User {
                name: ROOT.to_owned(),
                password: Some(self.hash_root_password().await?),
                roles: vec![ROOT.to_owned()],
                ..accounts::User::default()
            })
        } else {
            let secret = [quorate_tls::random().to_be_bytes(), quorate_tls::random().to_be_bytes()];
            UsersChange::Enable { secret: Bytes::copy_from_slice(secret.as_flattened()) }
        };
        let enables = matches!(change, UsersChange::Enable { .. });
        let command = keys::encode(&keys::Command::ChangeUsers { auth_revision: state.revision, change });
        match self.handle.propose::<Keys>(command).await.map_err(BootstrapError::request)?.reply {
            KeysResult::UsersChanged { .. } if enables => {
                tracing::info!("authentication is enabled; the initial user is root");
            }
            KeysResult::Rejected { error, .. } => return Err(BootstrapError::Rejected(error.to_string())),
            _ => {}
        }
        Ok(())
    }

    /// Gives the etcd v2 API an administrator with the current password of the shared one, and no guest access.
    async fn next_etcd2_step(&self) -> Result<(), BootstrapError> {
        let (state, name, shared_hash, root, guest) = {
            let tables = self.handle.store().read();
            // A cluster that Event Store's accounts have bootstrapped has no user named root.
            let names = std::iter::once(ROOT.to_owned()).chain(accounts::user_names(&tables));
            let administrator = names.filter_map(|name| accounts::user(&tables, &name)).find(|user| {
                user.password.is_some() && !user.is_disabled && user.roles.iter().any(|role| role == ROOT)
            });
            let (name, shared_hash) =
                administrator.map_or_else(|| (ROOT.to_owned(), None), |user| (user.name, user.password));
            let root = tree::user(&tables, &name);
            (tree::auth_state(&tables), name, shared_hash, root, tree::role(&tables, GUEST))
        };
        if state.enabled {
            return Ok(());
        }
        let is_root_current = match (&root, &shared_hash, &self.settings.root_password) {
            (Some(root), Some(hash), _) => root.password == *hash,
            (Some(root), None, Some(password)) => {
                self.passwords.verify(ROOT, password.as_bytes(), &root.password).await == Ok(true)
            }
            _ => false,
        };
        let grants = |patterns: &Option<Vec<String>>| patterns.iter().flatten().next().is_some();
        let change = if !is_root_current {
            let password = match shared_hash {
                Some(hash) => hash,
                None => self.hash_root_password().await?,
            };
            AuthChange::PutUser(tree::User { name, password, roles: Some(vec![ROOT.to_owned()]) })
        } else if guest.is_none_or(|guest| grants(&guest.read) || grants(&guest.write)) {
            AuthChange::PutRole(tree::Role { name: GUEST.to_owned(), read: None, write: None })
        } else {
            AuthChange::Enable { role: None }
        };
        let command = tree::encode(&tree::Command::ChangeAuth { auth_revision: state.revision, change });
        match self.handle.propose::<Tree>(command).await.map_err(BootstrapError::request)?.reply {
            TreeResult::Rejected { error, .. } => Err(BootstrapError::Rejected(error.to_string())),
            _ => Ok(()),
        }
    }
}

#[derive(Debug, thiserror::Error)]
enum BootstrapError {
    #[error("{0}")]
    Request(String),
    #[error(
        "this member requires authentication, but its cluster has it disabled; it serves no clients until \
         a member is started with auth.root_password"
    )]
    NoPassword,
    #[error("cannot enable authentication, so this member serves no clients: {0}")]
    Rejected(String),
}

impl BootstrapError {
    fn request(error: impl fmt::Display) -> Self {
        Self::Request(error.to_string())
    }
}
