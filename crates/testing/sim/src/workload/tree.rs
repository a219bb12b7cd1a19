//! The workload for the tree model. It uses few nodes, so that the clients' requests conflict.
//!
//! Invariant: every written value is unique, so a value identifies the request that wrote it.

use bytes::Bytes;
use quorate_ids::TreeIndex;
use quorate_models::tree::{
    AuthChange, AuthRevision, Authorization, Command, Conditions, GetQuery, ImportedNode, NameStyle, Node,
    NodeWrite, Path, Role, User, Value,
};

use crate::rng::Rng;

/// The number of import steps: two batches, followed by the end command three times.
const IMPORT_STEPS: u64 = 5;

/// A request to the tree model.
#[derive(Clone, Debug)]
pub enum TreeRequest {
    Command(Command),
    Read { get: GetQuery, linearizable: bool },
}

/// The share and composition of tree requests in a seed's workload.
#[derive(Clone, Copy, Debug)]
pub struct TreeMix {
    /// The number of tree requests per thousand requests. 0 means that the seed does not use the tree.
    pub per_mille: u64,
    /// The number of writes per thousand that have a TTL.
    ttl_per_mille: u64,
    /// The maximum number of events that the history retains, if the seed sets a limit.
    window: Option<u64>,
    initial_index: u64,
    /// Whether one client initializes the tree with an import.
    imports: bool,
    /// The number of changes per thousand that modify users and roles. If it is nonzero, every change carries
    /// an auth revision. If it is 0, none does.
    auth_per_mille: u64,
}

impl TreeMix {
    /// Returns a mix without tree requests.
    #[must_use]
    pub fn none() -> Self {
        Self {
            imports: false,
            per_mille: 0,
            ttl_per_mille: 0,
            window: None,
            initial_index: 0,
            auth_per_mille: 0,
        }
    }

    /// Derives the mix from the seed with a separate random stream, so that seeds without a tree are
    /// unaffected.
    #[must_use]
    pub fn generate(seed: u64) -> Self {
        let mut rng = Rng::new(seed ^ 0x7472_6565);
        let mut auth_rng = Rng::new(seed ^ 0x6175_7468);
        Self {
            imports: Rng::new(seed ^ 0x696d_706f).one_in(3),
            auth_per_mille: *auth_rng.pick(&[0, 0, 20, 200]),
            per_mille: *rng.pick(&[0, 0, 300, 700]),
            ttl_per_mille: *rng.pick(&[0, 100, 500]),
            window: *rng.pick(&[None, None, Some(5), Some(60)]),
            initial_index: *rng.pick(&[0, 3]),
        }
    }
}

/// Generates the tree requests of one client.
pub struct TreeWorkload {
    rng: Rng,
    /// A separate random stream, so that seeds without users and roles are unaffected.
    auth_rng: Rng,
    /// The last auth revision that this client received.
    revision: AuthRevision,
    client: usize,
    mix: TreeMix,
    values_written: u64,
    /// The number of remaining import steps. The final steps end the import.
    import_steps_left: u64,
    /// The path, value and index of a file that this client read recently.
    last_read: Option<(Path, Bytes, TreeIndex)>,
}

impl TreeWorkload {
    #[must_use]
    pub fn new(seed: u64, client: usize, mix: TreeMix) -> Self {
        let rng = Rng::new(seed ^ 0x7769_7368).fork(client as u64);
        let auth_rng = Rng::new(seed ^ 0x7573_6572).fork(client as u64);
        let import_steps_left = if mix.imports && client == 0 { IMPORT_STEPS } else { 0 };
        Self {
            rng,
            auth_rng,
            revision: AuthRevision::default(),
            client,
            mix,
            values_written: 0,
            import_steps_left,
            last_read: None,
        }
    }

    /// Records the nodes that a read returned to the client.
    pub fn on_read<'a>(&mut self, nodes: impl Iterator<Item = &'a Node>) {
        for node in nodes {
            if let Value::Inline(value) = &node.value
                && self.rng.one_in(3)
            {
                self.last_read = Some((node.path.clone(), value.clone(), node.modified));
            }
        }
    }

    /// Records an auth revision that the client received.
    pub fn on_auth_revision(&mut self, revision: AuthRevision) {
        self.revision = revision;
    }

    /// Wraps a command as an API would that read the auth revision `current` from its member's tables.
    /// Occasionally it uses a stale revision instead. Some commands are replaced by changes to users and
    /// roles.
    pub fn with_auth(&mut self, command: Command, current: AuthRevision) -> Command {
        if self.mix.auth_per_mille == 0 || !command.is_change() {
            return command;
        }
        let revision = if self.auth_rng.one_in(12) { self.revision } else { current };
        if self.auth_rng.below(1000) < self.mix.auth_per_mille {
            return Command::ChangeAuth { auth_revision: revision, change: self.auth_change() };
        }
        let user = self.auth_rng.one_in(2).then(|| format!("u{}", self.auth_rng.below(3)));
        Command::Authorized { authorization: Authorization { revision, user }, command: Box::new(command) }
    }

    fn auth_change(&mut self) -> AuthChange {
        let rng = &mut self.auth_rng;
        let name = format!("{}", rng.below(4));
        let mut list = |prefix: &str| {
            rng.one_in(4).then_some(Vec::new()).or_else(|| {
                let len = rng.below(4);
                rng.one_in(2).then(|| (0..len).map(|at| format!("{prefix}{at}*")).collect())
            })
        };
        let (first, second) = (list("/a"), list("/b"));
        match rng.below(8) {
            0..2 => AuthChange::PutUser(User { name, password: "$2b$04$hash".to_owned(), roles: first }),
            2 => AuthChange::RemoveUser(name),
            3..5 => AuthChange::PutRole(Role { name, read: first, write: second }),
            5 => AuthChange::RemoveRole(name),
            6 => AuthChange::Enable { role: Some(Role { name, read: first, write: second }) },
            _ => AuthChange::Disable,
        }
    }

    fn path(&mut self) -> Path {
        const NAMES: [&str; 4] = ["a", "b", "c", "_h"];
        let depth = self.rng.between(1, 3);
        let names: Vec<&str> = (0..depth).map(|_| *self.rng.pick(&NAMES)).collect();
        Path::clean(names.join("/").as_bytes()).expect("the path is valid")
    }

    fn write(&mut self, path: Path) -> NodeWrite {
        self.values_written += 1;
        let mut value = format!("{}.{}.", self.client, self.values_written).into_bytes();
        let len = if self.rng.one_in(6) { self.rng.below(3_000) } else { 0 };
        value.resize(value.len() + len as usize, b'a' + (self.values_written % 26) as u8);
        let ttl = self.rng.below(1000) < self.mix.ttl_per_mille;
        let ttl_seconds = if ttl { Some(self.rng.below(8)) } else { None };
        let dir = self.rng.one_in(8);
        let refresh = !dir && self.rng.one_in(12);
        let value = if dir || refresh { Bytes::new() } else { Bytes::from(value) };
        NodeWrite { path, value, dir, ttl_seconds, refresh }
    }

    /// Returns conditions that held at the client's last read or, if there was none, a condition that never
    /// holds.
    fn conditions(&mut self, path: Path) -> (Path, Conditions) {
        let Some((last_path, value, index)) = self.last_read.clone() else {
            return (path, Conditions { value: Some("never".into()), index: None });
        };
        let variant = self.rng.below(3);
        let conditions =
            Conditions { value: (variant != 0).then_some(value), index: (variant != 1).then_some(index) };
        (last_path, conditions)
    }

    fn command(&mut self) -> Command {
        let path = self.path();
        match self.rng.below(100) {
            0..30 => Command::Set(self.write(path)),
            30..40 => Command::Create(self.write(path)),
            40..48 => {
                let style = *self.rng.pick(&[NameStyle::Plain, NameStyle::Padded]);
                Command::CreateInOrder { write: NodeWrite { refresh: false, ..self.write(path) }, style }
            }
            48..58 => Command::Update(self.write(path)),
            58..76 => {
                let (path, conditions) = self.conditions(path);
                Command::CompareAndSwap { write: self.write(path), conditions }
            }
            76..86 => {
                let (path, conditions) = self.conditions(path);
                Command::CompareAndDelete { path, conditions }
            }
            86..97 => Command::Delete { path, dir: self.rng.one_in(2), recursive: self.rng.one_in(2) },
            _ => match self.mix.window {
                Some(events) => Command::SetHistoryWindow { events: self.rng.between(1, events) },
                None => Command::Set(self.write(path)),
            },
        }
    }

    /// Returns the next step of an import: two batches and then the end command, which is repeated as if its
    /// response had been lost.
    fn next_import_step(&mut self) -> Command {
        self.import_steps_left -= 1;
        let step = IMPORT_STEPS - self.import_steps_left;
        if step > 2 {
            return Command::EndImport { index: TreeIndex(40) };
        }
        let node = |name: u64, value: Option<Bytes>| {
            let text = if value.is_some() { format!("/i{step}/f{name}") } else { format!("/i{step}") };
            let path = Path::clean(text.as_bytes()).expect("the path is valid");
            let index = TreeIndex(step * 10 + name);
            ImportedNode { path, value, created: index, modified: index, expiration: None }
        };
        let files = (1..=3).map(|name| node(name, Some(Bytes::from(format!("imported.{step}.{name}")))));
        Command::Import { nodes: std::iter::once(node(0, None)).chain(files).collect() }
    }

    /// Returns the client's next request, if it is for the tree model.
    pub fn next_request(&mut self) -> Option<TreeRequest> {
        if self.mix.per_mille == 0 || self.rng.below(1000) >= self.mix.per_mille {
            return None;
        }
        if self.import_steps_left > 0 {
            self.values_written = self.values_written.max(1);
            return Some(TreeRequest::Command(self.next_import_step()));
        }
        if self.values_written == 0 && self.mix.initial_index > 0 {
            self.values_written = 1;
            return Some(TreeRequest::Command(Command::SetInitialIndex {
                index: TreeIndex(self.mix.initial_index),
            }));
        }
        if self.rng.one_in(3) {
            let path = if self.rng.one_in(3) { Path::root() } else { self.path() };
            let get = GetQuery { path, recursive: self.rng.one_in(2), bytes_max: 64 << 20 };
            return Some(TreeRequest::Read { get, linearizable: !self.rng.one_in(3) });
        }
        Some(TreeRequest::Command(self.command()))
    }
}
