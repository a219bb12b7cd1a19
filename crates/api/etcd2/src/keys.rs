//! The `/v2/keys` endpoint, which reads and writes the key tree.

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Response, StatusCode, request};
use quorate_ids::{LogIndex, Term, TreeIndex};
use quorate_models::tree::{self, Tree};
use quorate_net::fairness;
use quorate_net::listener::{Body, JSON};
use quorate_replica::AppliedResult;
use tokio::sync::OwnedSemaphorePermit;

use super::auth::{self, RequiredPermission};
use super::errors::{
    COMPARE_FAILED, DIRECTORY_NOT_EMPTY, DURING_ELECTION, EVENT_INDEX_CLEARED, Error, ErrorCode,
    INVALID_FIELD, INVALID_FORM, KEY_EXISTS, KEY_NOT_FOUND, NOT_A_DIRECTORY, NOT_A_FILE, RAFT_INTERNAL,
    ROOT_READ_ONLY, TTL_NOT_A_NUMBER,
};
use super::json::{self, Lifetime};
use super::params::{GetOptions, NodeContents, WriteOperation, WriteRequest};
use super::stats::unix_nanos;
use super::{Dialect, Etcd2Thread, HandlerResult, set_header};

/// Reads up to this size run on the network thread. Larger ones run on a blocking thread.
const SMALL_READ_BYTES_MAX: usize = 16 * 1024;
/// The maximum size of a directory listing.
const LISTING_BYTES_MAX: usize = 32 << 20;

impl From<tree::TreeError> for Error {
    fn from(error: tree::TreeError) -> Self {
        use tree::TreeError as E;
        let text = error.to_string();
        match error {
            E::NotFound { path } => Self::new(KEY_NOT_FOUND, path.to_string()),
            E::CompareFailed(failure) => Self::new(COMPARE_FAILED, compare_cause(&failure)),
            E::NotFile { path } => Self::new(NOT_A_FILE, path.to_string()),
            E::NotDirectory { path } => Self::new(NOT_A_DIRECTORY, path.to_string()),
            E::Exists { path } => Self::new(KEY_EXISTS, path.to_string()),
            E::RootReadOnly => Self::new(ROOT_READ_ONLY, "/"),
            E::NotEmpty { path } => Self::new(DIRECTORY_NOT_EMPTY, path.to_string()),
            E::HistoryCleared { .. } => Self::new(EVENT_INDEX_CLEARED, text),
            E::ValueTooLong { .. } => {
                Self::new(INVALID_FORM, text).with_status(StatusCode::PAYLOAD_TOO_LARGE)
            }
            E::TtlTooLong { .. } => Self::new(TTL_NOT_A_NUMBER, text),
            E::Path(_)
            | E::HistoryWindow { .. }
            | E::ListingTooLarge { .. }
            | E::TooManyAuthRecords { .. } => Self::new(INVALID_FIELD, text),
            E::ChangedTooFast | E::Unreadable { .. } | E::Import(_) | E::Importing => {
                Self::new(RAFT_INTERNAL, text)
            }
        }
    }
}

/// Formats the expected and actual values of each failed condition.
fn compare_cause(failure: &tree::CompareFailure) -> String {
    let value = failure.value.as_ref().map(|(expected, actual)| {
        format!("[{} != {}]", String::from_utf8_lossy(expected), String::from_utf8_lossy(actual))
    });
    let index = failure.index.map(|(expected, actual)| format!("[{expected} != {actual}]"));
    value.into_iter().chain(index).collect::<Vec<_>>().join(" ")
}

/// Converts a request's key to a normalized tree path.
pub(super) fn parse_path(key: &[u8]) -> Result<tree::Path, Error> {
    tree::Path::clean(key).map_err(|error| Error::new(INVALID_FIELD, error.to_string()))
}

/// Builds the command for a change in the given dialect.
pub(super) fn command(dialect: Dialect, path: tree::Path, change: WriteOperation) -> tree::Command {
    let write = |path, contents: NodeContents| tree::NodeWrite {
        path,
        value: if contents.dir { Bytes::new() } else { contents.value.into() },
        dir: contents.dir,
        ttl_seconds: contents.ttl_seconds,
        refresh: contents.refresh,
    };
    match change {
        WriteOperation::Set(contents) => tree::Command::Set(write(path, contents)),
        WriteOperation::Create(contents) => tree::Command::Create(write(path, contents)),
        WriteOperation::CreateInOrder(contents) => {
            let style = match dialect {
                Dialect::V04 => tree::NameStyle::Plain,
                Dialect::V2 => tree::NameStyle::Padded,
            };
            tree::Command::CreateInOrder { write: write(path, contents), style }
        }
        WriteOperation::Update(contents) => tree::Command::Update(write(path, contents)),
        WriteOperation::CompareAndSwap(contents, conditions) => {
            tree::Command::CompareAndSwap { write: write(path, contents), conditions }
        }
        WriteOperation::Delete { dir, recursive } => tree::Command::Delete { path, dir, recursive },
        WriteOperation::CompareAndDelete(conditions) => tree::Command::CompareAndDelete { path, conditions },
    }
}

/// Converts an event whose values are in memory to its response form.
pub(super) fn to_event_json(dialect: Dialect, event: &tree::TreeEvent) -> json::EventJson {
    let convert = |node: &tree::Node| {
        let value = match &node.value {
            tree::Value::Inline(value) => Some(value.clone()),
            tree::Value::Stored(_) | tree::Value::Absent => None,
        };
        to_node_json(node, value, event.wall_time.0)
    };
    let mut node = convert(&event.node);
    if dialect == Dialect::V04 && node.dir {
        match event.action {
            // etcd 0.4 reports directory updates and expirations as if the directory were a file.
            tree::TreeAction::Update => (node.dir, node.value) = (false, Some(Bytes::new())),
            tree::TreeAction::Expire => node.dir = false,
            _ => {}
        }
    }
    json::EventJson {
        action: event.action.name(),
        node: Some(node),
        previous: event.previous.as_ref().map(convert),
    }
}

fn to_node_json(node: &tree::Node, value: Option<Bytes>, now: u64) -> json::NodeJson {
    json::NodeJson {
        key: node.path.as_bytes().clone(),
        value,
        dir: node.dir,
        lifetime: node.expiration.map(|expiration| Lifetime::at(expiration.0, now)),
        nodes: Vec::new(),
        modified: node.modified.0,
        created: node.created.0,
    }
}

/// Builds a tree from nodes in depth-first order, each with its depth below the first.
fn build_tree(nodes: impl Iterator<Item = (usize, json::NodeJson)>) -> Option<json::NodeJson> {
    fn close(stack: &mut Vec<json::NodeJson>, depth: usize) {
        while stack.len() > depth.max(1) {
            let inner = stack.pop().expect("the stack has more than one node");
            stack.last_mut().expect("the stack still has a parent node").nodes.push(inner);
        }
    }
    let mut stack: Vec<json::NodeJson> = Vec::new();
    for (depth, node) in nodes {
        close(&mut stack, depth);
        stack.push(node);
    }
    close(&mut stack, 1);
    stack.pop()
}

/// The result of a read, with the large-read permit that it holds, if any.
pub(super) struct ReadResult {
    pub index: TreeIndex,
    pub event: json::EventJson,
    permit: Option<OwnedSemaphorePermit>,
}

impl Etcd2Thread {
    /// Returns the tree's current index.
    pub(super) fn index(&self) -> u64 {
        tree::current_index(&self.handle().store().read()).0
    }

    /// Returns the headers of a response about the tree.
    pub(super) async fn headers(&self, index: u64, raft: Option<(LogIndex, Term)>) -> HeaderMap {
        let mut headers = HeaderMap::new();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(JSON));
        if self.dialect() == Dialect::V2 {
            set_header(&mut headers, "x-etcd-cluster-id", &self.handle().identity().cluster.to_string());
        }
        let (log_index, term) = raft.unwrap_or_else(|| {
            let visible = self.visible.borrow();
            (visible.index, visible.term)
        });
        set_header(&mut headers, "x-etcd-index", &index.to_string());
        set_header(&mut headers, "x-raft-index", &log_index.to_string());
        set_header(&mut headers, "x-raft-term", &term.to_string());
        self.add_leader_headers(&mut headers).await;
        headers
    }

    /// Adds the leader's URLs, which etcd 0.4 includes in every response.
    pub(super) async fn add_leader_headers(&self, headers: &mut HeaderMap) {
        if self.dialect() == Dialect::V04
            && let Some(leader) = self.leader().await
        {
            set_header(headers, "x-leader-client-url", &leader.client_url);
            set_header(headers, "x-leader-peer-url", &leader.peer_url);
        }
    }

    pub(super) fn check_serving(&self) -> Result<(), Error> {
        self.handle().check_serving().map_err(|error| Error::from(error).at_index(self.index()))
    }

    /// Waits until this member has replayed its log, so that its tree, users and roles can be read locally.
    pub(super) async fn wait_until_readable(&self) -> Result<(), Error> {
        self.handle().replayed().await.map_err(|error| Error::from(error).at_index(self.index()))
    }

    /// Reads a node and its children.
    pub(super) async fn read(&self, path: tree::Path, recursive: bool) -> Result<ReadResult, Error> {
        self.check_serving()?;
        let index = || self.index();
        let small = tree::GetQuery { path, recursive, bytes_max: SMALL_READ_BYTES_MAX };
        let mut permit = None;
        let reply = match tree::get(self.handle().store(), &small) {
            Err(tree::TreeError::ListingTooLarge { .. }) => {
                let large = tree::GetQuery { bytes_max: LISTING_BYTES_MAX, ..small };
                // The semaphore is never closed, because the API outlives its requests.
                permit = self.shared.large_reads.clone().acquire_owned().await.ok();
                let read = self.handle().blocking(move |store| tree::get(store, &large)).await;
                read.ok_or_else(|| Error::new(RAFT_INTERNAL, "the member is stopping"))?
            }
            reply => reply,
        };
        let reply = reply.map_err(|error| {
            self.shared.count_read(false);
            Error::from(error).at_index(index())
        })?;
        let now = unix_nanos(std::time::SystemTime::now());
        let depth = reply.node.path.depth();
        let mut nodes = Vec::with_capacity(1 + reply.descendants.len());
        for node in std::iter::once(&reply.node).chain(&reply.descendants) {
            let value = self.value(&node.value).await?;
            nodes.push((node.path.depth() - depth, to_node_json(node, value, now)));
        }
        self.shared.count_read(true);
        let event = json::EventJson { action: "get", node: build_tree(nodes.into_iter()), previous: None };
        Ok(ReadResult { index: reply.index, event, permit })
    }

    /// Returns a value, loading it from disk if necessary.
    pub(super) async fn value(&self, value: &tree::Value) -> Result<Option<Bytes>, Error> {
        match value {
            tree::Value::Absent => Ok(None),
            tree::Value::Inline(value) => Ok(Some(value.clone())),
            tree::Value::Stored(location) => match self.handle().load(*location).await {
                Ok(value) => Ok(Some(value)),
                Err(error) => Err(Error::new(RAFT_INTERNAL, format!("cannot read a value: {error}"))),
            },
        }
    }

    /// Handles a get request.
    pub(super) async fn get(
        &self,
        head: &request::Parts,
        path: tree::Path,
        get: GetOptions,
        permission: &RequiredPermission,
    ) -> HandlerResult {
        if get.consistent
            && let Some(redirect) = self.redirect_to_leader(head, DURING_ELECTION).await?
        {
            return Ok(redirect);
        }
        if get.quorum || get.consistent {
            self.handle().read_index().await.map_err(|error| Error::from(error).at_index(self.index()))?;
        }
        self.authorize(head, permission).await?;
        let ReadResult { index, event, permit } = self.read(path, get.recursive).await?;
        let text = event.to_json(self.dialect());
        // A client that does not read uses up its own share of memory, not a permit that all clients need.
        drop((event, permit));
        let reservation = self.shared.response_budget.reserve(text.len()).map_err(|error| {
            Error::new(RAFT_INTERNAL, error.to_string())
                .with_status(StatusCode::SERVICE_UNAVAILABLE)
                .at_index(index.0)
        })?;
        let mut response = Response::new(Body::full(reservation.attach_to(text.into())));
        *response.headers_mut() = self.headers(index.0, None).await;
        Ok(response)
    }

    /// Returns the redirect with which an etcd 0.4 follower responds to a leader-only request, or `None` if
    /// this machine can handle it.
    pub(super) async fn redirect_to_leader(
        &self,
        head: &request::Parts,
        code_without_leader: ErrorCode,
    ) -> Result<Option<Response<Body>>, Error> {
        let is_console = head.extensions.get::<quorate_net::listener::FromConsole>().is_some();
        if self.shared.config.forward || is_console || self.handle().status().is_leader {
            return Ok(None);
        }
        match self.leader_client_url(code_without_leader).await {
            Ok(url) => Ok(Some(Self::redirect(&url, head))),
            Err(error) => Err(error.at_index(self.index())),
        }
    }

    /// Proposes a command and waits until it is committed and applied on this member.
    pub(super) async fn propose(
        &self,
        command: &tree::Command,
    ) -> Result<AppliedResult<tree::TreeResult>, Error> {
        self.propose_as(None, command).await
    }

    /// Like [`Self::propose`], with the user for the audit log if the command does not name one.
    pub(super) async fn propose_as(
        &self,
        user: Option<&str>,
        command: &tree::Command,
    ) -> Result<AppliedResult<tree::TreeResult>, Error> {
        self.check_quota(command)?;
        // Set the initial index before the first change, because the startup task that does so may not have
        // finished.
        if let Some(begin) = self.shared.initial_index_command() {
            let init_result = self.handle().propose::<Tree>(tree::encode(&begin)).await;
            init_result.map_err(|error| Error::from(error).at_index(self.index()))?;
        }
        let record = super::audit::begin(user, command);
        let result = fairness::propose::<Tree>(self.handle(), tree::encode(command)).await;
        super::audit::finish(record, &result);
        result.map_err(|error| Error::from(error).at_index(self.index()))
    }

    /// Proposes a command that changes a node, and returns the event with its values loaded.
    pub(super) async fn propose_change(
        &self,
        command: &tree::Command,
    ) -> Result<AppliedResult<tree::TreeEvent>, Error> {
        let applied = self.propose(command).await?;
        self.change_event_of(applied).await
    }

    async fn change_event_of(
        &self,
        applied: AppliedResult<tree::TreeResult>,
    ) -> Result<AppliedResult<tree::TreeEvent>, Error> {
        let AppliedResult { index, term, reply, pin } = applied;
        match reply {
            tree::TreeResult::Changed(event) => {
                let reply = self.load_event_values(&event).await?;
                Ok(AppliedResult { index, term, reply, pin })
            }
            tree::TreeResult::Rejected { index, error } => Err(Error::from(error).at_index(index.0)),
            other => Err(Error::new(RAFT_INTERNAL, "the command returned an unexpected result")
                .at_index(other.index().0)),
        }
    }

    /// Returns a copy of `event` with its values loaded into memory.
    pub(super) async fn load_event_values(&self, event: &tree::TreeEvent) -> Result<tree::TreeEvent, Error> {
        let on_disk = |node: &tree::Node| matches!(node.value, tree::Value::Stored(_));
        if !on_disk(&event.node) && !event.previous.as_ref().is_some_and(on_disk) {
            return Ok(event.clone());
        }
        let load = || async {
            let event = event.clone();
            let result = self.handle().blocking(move |store| tree::load_event(store, &event)).await;
            result.ok_or_else(|| Error::new(RAFT_INTERNAL, "the member is stopping"))
        };
        let mut result = load().await?;
        if let Err(tree::TreeError::Unreadable { .. }) = result {
            // Loading a corrupt value individually waits until it has been repaired.
            for node in [Some(&event.node), event.previous.as_ref()].into_iter().flatten() {
                if let tree::Value::Stored(location) = node.value {
                    let _ = self.handle().load(location).await;
                }
            }
            result = load().await?;
        }
        result.map_err(|error| Error::from(error).at_index(event.index.0))
    }

    /// Proposes a change on behalf of a client. If the users change while it is in flight, the client is
    /// authorized again.
    async fn propose_change_as_client(
        &self,
        head: &request::Parts,
        permission: &RequiredPermission,
        command: tree::Command,
    ) -> Result<AppliedResult<tree::TreeEvent>, Error> {
        let mut command = Box::new(command);
        for _ in 0..auth::AUTH_ATTEMPTS_MAX {
            let authorization = self.authorize(head, permission).await?;
            let authorized = tree::Command::Authorized { authorization, command };
            let applied = self.propose(&authorized).await?;
            if !matches!(applied.reply, tree::TreeResult::StaleAuth { .. }) {
                return self.change_event_of(applied).await;
            }
            let tree::Command::Authorized { command: inner, .. } = authorized else {
                unreachable!("the command was wrapped in Authorized above")
            };
            command = inner;
        }
        let cause = "users or roles kept changing while the request was being authorized; try again";
        Err(Error::new(RAFT_INTERNAL, cause).at_index(self.index()))
    }

    /// Handles a write request.
    pub(super) async fn write(
        &self,
        head: &request::Parts,
        path: tree::Path,
        write: WriteRequest,
        permission: &RequiredPermission,
    ) -> HandlerResult {
        if let Some(redirect) = self.redirect_to_leader(head, RAFT_INTERNAL).await? {
            return Ok(redirect);
        }
        // All servers of this protocol reject a compare-and-delete of the root with "Not a file" instead of
        // "Root is read only".
        let compares_root = path.is_root() && matches!(write.change, WriteOperation::CompareAndDelete(_));
        let cause = if self.dialect() == Dialect::V04 { "/" } else { "" };
        let command = command(self.dialect(), path, write.change);
        let result = self.propose_change_as_client(head, permission, command).await;
        let AppliedResult { index, term, reply: event, .. } = result.map_err(|error| match error.code {
            ROOT_READ_ONLY if compares_root => Error::new(NOT_A_FILE, cause).at_index(error.index),
            _ => error,
        })?;
        let mut event_json = to_event_json(self.dialect(), &event);
        let status = if event_json.is_creation() { StatusCode::CREATED } else { StatusCode::OK };
        if write.no_value && !event.action.deletes() {
            (event_json.node, event_json.previous) = (None, None);
        }
        let mut response = Response::new(Body::full(event_json.to_json(self.dialect()).into()));
        *response.status_mut() = status;
        *response.headers_mut() = self.headers(event.index.0, Some((index, term))).await;
        Ok(response)
    }
}

#[cfg(test)]
mod tests {
    use quorate_ids::WallTime;

    use super::*;

    fn path(text: &str) -> tree::Path {
        tree::Path::clean(text.as_bytes()).expect("the path is valid")
    }

    fn node(text: &str) -> json::NodeJson {
        json::NodeJson { key: Bytes::copy_from_slice(text.as_bytes()), ..json::NodeJson::default() }
    }

    fn keys(node: &json::NodeJson) -> String {
        let inner: Vec<String> = node.nodes.iter().map(keys).collect();
        let key = String::from_utf8_lossy(&node.key).into_owned();
        if inner.is_empty() { key } else { format!("{key}({})", inner.join(" ")) }
    }

    #[test]
    fn depth_first_nodes_are_nested_into_a_tree() {
        let walk = ["/", "/a", "/a/b", "/a/b/c", "/a/d", "/e", "/f", "/f/g"];
        let nodes = walk.map(|text| (path(text).depth(), node(text)));
        let root = build_tree(nodes.into_iter()).expect("the tree has a root");
        assert_eq!(keys(&root), "/(/a(/a/b(/a/b/c) /a/d) /e /f(/f/g))");
        assert_eq!(build_tree([(0, node("/x"))].into_iter()).map(|node| keys(&node)).as_deref(), Some("/x"));
        assert_eq!(build_tree(std::iter::empty()), None);
    }

    #[test]
    fn compare_cause_lists_the_failed_conditions() {
        let value = Some((Bytes::from_static(b"z"), Bytes::from_static(b"1")));
        let index = Some((TreeIndex(9999), TreeIndex(11)));
        for (value, index, cause) in [
            (value.clone(), None, "[z != 1]"),
            (None, index, "[9999 != 11]"),
            (value, index, "[z != 1] [9999 != 11]"),
        ] {
            let error = Error::from(tree::TreeError::CompareFailed(tree::CompareFailure { value, index }));
            assert_eq!((error.code, &*error.cause), (COMPARE_FAILED, cause));
        }
    }

    #[test]
    fn directory_ttl_update_is_reported_differently_per_dialect() {
        const SECOND: u64 = 1_000_000_000;
        let dir = tree::Node {
            path: path("/d"),
            dir: true,
            value: tree::Value::Absent,
            created: TreeIndex(4),
            modified: TreeIndex(7),
            expiration: Some(WallTime(60 * SECOND)),
        };
        let before = tree::Node { modified: TreeIndex(4), expiration: None, ..dir.clone() };
        let event = tree::TreeEvent {
            action: tree::TreeAction::Update,
            index: TreeIndex(7),
            node: dir,
            previous: Some(before),
            wall_time: WallTime(10 * SECOND),
            refresh: false,
        };
        let text = |dialect| to_event_json(dialect, &event).to_json(dialect);
        assert_eq!(
            text(Dialect::V04),
            r#"{"action":"update","node":{"key":"/d","value":"","expiration":"1970-01-01T00:01:00Z","ttl":50,"modifiedIndex":7,"createdIndex":4},"prevNode":{"key":"/d","dir":true,"modifiedIndex":4,"createdIndex":4}}"#
        );
        assert!(text(Dialect::V2).contains(r#""node":{"key":"/d","dir":true,"expiration""#));
    }

    #[test]
    fn in_order_names_are_padded_only_in_2_x() {
        let style = |dialect| match command(
            dialect,
            path("/q"),
            WriteOperation::CreateInOrder(NodeContents::default()),
        ) {
            tree::Command::CreateInOrder { style, .. } => style,
            other => panic!("{other:?}"),
        };
        assert_eq!(style(Dialect::V04), tree::NameStyle::Plain);
        assert_eq!(style(Dialect::V2), tree::NameStyle::Padded);
    }
}
