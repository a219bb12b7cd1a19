//! A balsa node: a member that founds a cluster of its own or joins one by request, with balsa's face on its HTTP port.
//!
//! It is a [`Server`] like any other, with balsa's face, and a console that tells people what goes on.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quorate_api_etcd3::server::default_apis;
use quorate_member::{MemberHandle, JoinConfig, Observer, RunningMember, observer};
use quorate_net::listener::{Face, Faces};
use quorate_replica::joining::JoinPolicy;
use quorate_server::config::ServerConfig;
use quorate_server::data_dir::refuse;
use quorate_server::plan::{ConfigError, Plan};
use quorate_server::ports::listen_config;
use quorate_server::server::{Composition, Server, SharedApis, StartError};
use quorate_server::tls;
use quorate_server::traces::Exporter;
use quorate_tls::Settings as TlsSettings;

use crate::{Balsa, Console, Sink};

/// Events that may wait for the console.
const EVENTS_WAITING_MAX: usize = 4096;
/// Learners that a cluster may have: nodes that join at the same time are learners all.
const LEARNERS_MAX: usize = 16;
/// How long a node asks to be admitted while no peer answers.
const JOIN_PATIENCE: Duration = Duration::from_secs(60);
/// In the volume: what keeps this founding apart from any other.
const TOKEN_FILE: &str = "founding";

/// What a node is started with. [`Settings::new`] has the defaults.
#[derive(Clone, Debug)]
pub struct Settings {
    /// No two nodes of a cluster have the same.
    pub node_id: String,
    pub volume_dir: PathBuf,
    pub http_addr: SocketAddr,
    /// `host:port` that clients are told.
    pub http_advertise: String,
    pub raft_addr: SocketAddr,
    /// `host:port` that the other nodes are told.
    pub raft_advertise: String,
    /// `host:port` of raft listeners of a running cluster. Not empty: a node without data asks these to admit it,
    /// instead of founding a cluster of its own.
    pub join: Vec<String>,
    /// A node that joins becomes a voter; else it stays a learner.
    pub voter: bool,
    /// Admits nobody who asks, and joins no cluster that names this node. Nodes are then joined by who has the token, where
    /// there is one.
    pub closed: bool,
    /// Stands before every key.
    pub key_prefix: String,
    /// What requests have to show. With one, etcd's clients are not served on the port: they could not show it.
    pub token: Option<String>,
    /// With a certificate, the port has TLS.
    pub http_tls: TlsSettings,
    pub raft_tls: TlsSettings,
    /// A checkpoint is cut after this many entries, at the latest.
    pub snapshot_entries: u64,
    /// Log kept for nodes that lag, beyond what a checkpoint needs.
    pub log_retained_bytes: usize,
    /// Where the console for browsers is: see [`ServerConfig::console`].
    pub console: String,
    /// Where traces of calls go; `None`: nothing is traced.
    pub traces: Option<quorate_server::traces::TraceSettings>,
}

impl Settings {
    /// A node on this machine alone.
    #[must_use]
    pub fn new(node_id: &str, volume_dir: impl Into<PathBuf>, http: SocketAddr, raft: SocketAddr) -> Self {
        Self {
            node_id: node_id.to_owned(),
            volume_dir: volume_dir.into(),
            http_addr: http,
            http_advertise: http.to_string(),
            raft_addr: raft,
            raft_advertise: raft.to_string(),
            join: Vec::new(),
            voter: true,
            closed: false,
            key_prefix: crate::Config::default().prefix,
            token: None,
            http_tls: TlsSettings::default(),
            raft_tls: TlsSettings::default(),
            snapshot_entries: 100_000,
            log_retained_bytes: 16 << 20,
            console: String::new(),
            traces: None,
        }
    }

    fn config(&self, token: &str) -> ServerConfig {
        let scheme = |tls: &TlsSettings| if tls.has_certificate() { "https" } else { "http" };
        let (http, raft) = (scheme(&self.http_tls), scheme(&self.raft_tls));
        let mut config = ServerConfig {
            listen_client_urls: vec![format!("{http}://{}", self.http_addr)],
            advertise_client_urls: Some(vec![format!("{http}://{}", self.http_advertise)]),
            listen_peer_urls: vec![format!("{raft}://{}", self.raft_addr)],
            advertise_peer_urls: Some(vec![format!("{raft}://{}", self.raft_advertise)]),
            console: self.console.clone(),
            traces: self.traces.clone(),
            client_tls: self.http_tls.clone(),
            peer_tls: self.raft_tls.clone(),
            ..ServerConfig::new(&self.node_id)
        };
        config.member.data_dir = Some(self.volume_dir.clone());
        config.member.initial_cluster_token = token.to_owned();
        config.member.checkpoint_entries = self.snapshot_entries;
        config.member.learners_max = LEARNERS_MAX;
        config.member.join_policy = match self.closed {
            false => JoinPolicy::Anyone,
            true if self.token.is_some() => JoinPolicy::Named,
            true => JoinPolicy::AddedOnly,
        };
        config
    }

    /// Checks everything that can be checked without opening a socket or changing a file.
    pub fn check(&self) -> Result<(), ConfigError> {
        self.config("checked").check().map(|_| ())
    }
}

/// Starts a node: opens its data, or founds or joins a cluster; binds its ports. Returns before a leader is known. It may
/// block for the disk, and for other nodes where it has to ask them.
pub fn start(settings: &Settings, sink: Arc<dyn Sink>, shared: SharedApis) -> Result<Server, StartError> {
    settings.check()?;
    refuse(&settings.volume_dir, "balsa")?;
    let token = founding_token(&settings.volume_dir).map_err(|source| {
        let what = format!("the folder {}", settings.volume_dir.display());
        quorate_member::StartError::Io { context: what, source }
    })?;
    let plan = settings.config(&token).check()?;
    let client_tls = tls::client(&plan).map_err(ConfigError::from)?;
    let peer_tls = tls::peers(&plan).map_err(ConfigError::from)?;
    let raft_https = settings.raft_tls.has_certificate();
    let console = Arc::new(Console::new(sink, settings.raft_advertise.clone()));
    let mut member = plan.member(peer_tls);
    member.observer = Some(told_on(Arc::clone(&console))?);
    // People are to see an election as Raft tells it: first nobody is heard of for a while.
    member.early_first_election = false;
    member.log_retained_bytes = settings.log_retained_bytes;
    if !settings.join.is_empty() {
        let scheme = if raft_https { "https" } else { "http" };
        let peers = settings.join.iter().map(|address| format!("{scheme}://{address}"));
        let join = JoinConfig::new(peers);
        member.join = Some(JoinConfig { auto_promote: settings.voter, timeout: JOIN_PATIENCE, ..join });
    }
    let face = crate::Config {
        prefix: settings.key_prefix.clone(),
        token: settings.token.clone(),
        raft_https,
        console,
        ..crate::Config::default()
    };
    // What the HTTP port shows, and what this program itself sees.
    let (port, local) = (Faces::default(), Faces::default());
    let mut listen = listen_config(&plan, client_tls.as_ref(), &port);
    listen.local = local.clone();
    let of_faces = plan.clone();
    let shows = Box::new(move |member: &RunningMember| {
        let etcd = default_apis(&member.handle(), &of_faces);
        let mut faces: Vec<Arc<dyn Face>> = vec![Arc::new(Balsa::new(member.handle(), face.clone()))];
        // Clients of etcd could not show a token.
        if face.token.is_none() {
            faces.extend(etcd.iter().cloned());
        }
        port.replace(faces);
        local.replace(etcd);
        Ok(())
    });
    let exporter = Exporter::of(&plan)?;
    Server::compose(Composition { plan, member, listen, shows, exporter, shared })
}

/// Creates the balsa API for the client ports of an etcd v3 server. `prefix` is prepended to every key.
#[must_use]
pub fn api_with_prefix(handle: &MemberHandle, plan: &Plan, prefix: &str) -> Arc<dyn Face> {
    let config = crate::Config {
        prefix: prefix.to_owned(),
        request_bytes_max: plan.config.member.request_bytes_max,
        election_timeout: plan.config.member.election_timeout,
        raft_https: plan.listen_peer.has_tls(),
        bodies: plan.bodies.clone(),
        ..crate::Config::default()
    };
    Arc::new(Balsa::new(handle.clone(), config))
}

/// Lets a console tell what it hears of a member, on a thread of its own. That ends with the last of the member's observers;
/// a console that hangs is not waited for at exit.
fn told_on(console: Arc<Console>) -> Result<Observer, quorate_member::StartError> {
    let (observer, events) = observer(EVENTS_WAITING_MAX);
    let thread = std::thread::Builder::new().name("quorate-console".to_owned());
    let failed = |source| quorate_member::StartError::Io { context: "starting the console".to_owned(), source };
    thread.spawn(move || console.follow(&events)).map_err(failed)?;
    Ok(observer)
}

/// The token with which this volume founds its cluster: new for each empty volume, so that a node that was wiped never
/// founds the cluster anew that it once was of. It stays until the founding is complete, whatever crashes.
fn founding_token(volume: &Path) -> std::io::Result<String> {
    match std::fs::read_to_string(volume.join(TOKEN_FILE)) {
        Ok(token) if !token.is_empty() => return Ok(token),
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let token = format!("{:032x}", quorate_tls::random());
    quorate_server::marker::replace(volume, TOKEN_FILE, &token)?;
    Ok(token)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_volume_gets_a_token_of_its_own_and_keeps_it() {
        let folder = tempfile::tempdir().expect("a folder");
        let (one, other) = (folder.path().join("a/b"), folder.path().join("c"));
        let token = founding_token(&one).expect("made");
        assert_eq!(founding_token(&one).expect("read"), token);
        assert_ne!(founding_token(&other).expect("made"), token);
        std::fs::remove_dir_all(&one).expect("wiped");
        assert_ne!(founding_token(&one).expect("made"), token);
    }
}
