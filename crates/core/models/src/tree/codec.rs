//! The log encoding of commands, as specified in `docs/formats/tree-commands.md`.
//!
//! Invariants:
//!
//! - Decoding never panics, and allocates at most a small multiple of its input size.
//! - Paths and values are slices of the input, not copies.
//! - Re-encoding a decoded command and decoding it again yields the same command.

use bytes::Bytes;
use quorate_codec::put_varint;
use quorate_ids::{Term, TreeIndex, WallTime};

use super::auth::{
    AUTH_LIST_MAX, AUTH_NAME_BYTES_MAX, AUTH_PASSWORD_BYTES_MAX, AUTH_PATTERN_BYTES_MAX, AuthChange,
    AuthRevision, Role, User,
};
use super::command::{Command, Conditions, IMPORTED_PER_COMMAND_MAX, ImportedNode, NameStyle, NodeWrite};
use super::path::Path;
use crate::encoding::{self, bit, put_bytes, put_optional, put_tag, put_text};

const VERSION: u8 = 1;

pub(super) mod kind {
    pub const SET: u8 = 1;
    pub const CREATE: u8 = 2;
    pub const CREATE_IN_ORDER: u8 = 3;
    pub const UPDATE: u8 = 4;
    pub const COMPARE_AND_SWAP: u8 = 5;
    pub const DELETE: u8 = 6;
    pub const COMPARE_AND_DELETE: u8 = 7;
    pub const EXPIRE: u8 = 8;
    pub const SET_INITIAL_INDEX: u8 = 9;
    pub const SET_HISTORY_WINDOW: u8 = 10;
    pub const IMPORT: u8 = 11;
    pub const END_IMPORT: u8 = 12;
    pub const AUTHORIZED: u8 = 20;
    pub const CHANGE_AUTH: u8 = 21;
}

/// The tags of the changes to users and roles.
mod auth_kind {
    pub const PUT_USER: u8 = 1;
    pub const REMOVE_USER: u8 = 2;
    pub const PUT_ROLE: u8 = 3;
    pub const REMOVE_ROLE: u8 = 4;
    pub const ENABLE: u8 = 5;
    pub const DISABLE: u8 = 6;
}

const WRITE_DIR: u8 = 1;
const WRITE_TTL: u8 = 2;
const WRITE_REFRESH: u8 = 4;
const IF_VALUE: u8 = 1;
const IF_INDEX: u8 = 2;
const DELETE_DIR: u8 = 1;
const DELETE_RECURSIVE: u8 = 2;
const NODE_DIR: u8 = 1;
const NODE_EXPIRES: u8 = 2;

encoding::decode_error!("tree", {
    #[error("a tree command contains a path of {len} bytes that is not normalized")]
    Path { len: usize },
});

type TreeReader<'a> = encoding::CommandReader<'a, DecodeError>;

/// Encodes a command.
#[must_use]
pub fn encode(command: &Command) -> Bytes {
    let mut bytes = Vec::with_capacity(64 + payload_len(command));
    let out = &mut bytes;
    match command {
        Command::Set(write) => encode_write(put_tag(out, [kind::SET, VERSION]), write),
        Command::Create(write) => encode_write(put_tag(out, [kind::CREATE, VERSION]), write),
        Command::CreateInOrder { write, style } => {
            encode_write(put_tag(out, [kind::CREATE_IN_ORDER, VERSION, *style as u8]), write)
        }
        Command::Update(write) => encode_write(put_tag(out, [kind::UPDATE, VERSION]), write),
        Command::CompareAndSwap { write, conditions } => {
            encode_conditions(put_tag(out, [kind::COMPARE_AND_SWAP, VERSION]), conditions);
            encode_write(out, write);
        }
        Command::Delete { path, dir, recursive } => {
            let flags = bit(*dir, DELETE_DIR) | bit(*recursive, DELETE_RECURSIVE);
            put_bytes(put_tag(out, [kind::DELETE, VERSION, flags]), path.as_bytes());
        }
        Command::CompareAndDelete { path, conditions } => {
            encode_conditions(put_tag(out, [kind::COMPARE_AND_DELETE, VERSION]), conditions);
            put_bytes(out, path.as_bytes());
        }
        Command::Expire { term, nodes_max } => {
            put_varint(put_tag(out, [kind::EXPIRE, VERSION]), term.0);
            put_varint(out, u64::from(*nodes_max));
        }
        Command::SetInitialIndex { index } => {
            put_varint(put_tag(out, [kind::SET_INITIAL_INDEX, VERSION]), index.0)
        }
        Command::SetHistoryWindow { events } => {
            put_varint(put_tag(out, [kind::SET_HISTORY_WINDOW, VERSION]), *events)
        }
        Command::Import { nodes } => {
            put_varint(put_tag(out, [kind::IMPORT, VERSION]), nodes.len() as u64);
            nodes.iter().for_each(|node| encode_node(out, node));
        }
        Command::EndImport { index } => put_varint(put_tag(out, [kind::END_IMPORT, VERSION]), index.0),
        Command::Authorized { authorization, command } => {
            encoding::put_authorization(put_tag(out, [kind::AUTHORIZED, VERSION]), authorization);
            out.extend_from_slice(&encode(command));
        }
        Command::ChangeAuth { auth_revision, change } => {
            put_varint(put_tag(out, [kind::CHANGE_AUTH, VERSION]), auth_revision.0);
            encode_auth(out, change);
        }
    }
    bytes.into()
}

fn encode_auth(out: &mut Vec<u8>, change: &AuthChange) {
    match change {
        AuthChange::PutUser(user) => {
            put_text(put_tag(out, [auth_kind::PUT_USER]), &user.name);
            put_text(out, &user.password);
            put_optional(out, user.roles.as_deref(), put_texts);
        }
        AuthChange::RemoveUser(name) => put_text(put_tag(out, [auth_kind::REMOVE_USER]), name),
        AuthChange::PutRole(role) => encode_role(put_tag(out, [auth_kind::PUT_ROLE]), role),
        AuthChange::RemoveRole(name) => put_text(put_tag(out, [auth_kind::REMOVE_ROLE]), name),
        AuthChange::Enable { role } => {
            put_optional(put_tag(out, [auth_kind::ENABLE]), role.as_ref(), encode_role)
        }
        AuthChange::Disable => out.push(auth_kind::DISABLE),
    }
}

fn encode_role(out: &mut Vec<u8>, role: &Role) {
    put_text(out, &role.name);
    put_optional(out, role.read.as_deref(), put_texts);
    put_optional(out, role.write.as_deref(), put_texts);
}

fn put_texts(out: &mut Vec<u8>, texts: &[String]) {
    put_varint(out, texts.len() as u64);
    texts.iter().for_each(|text| put_text(out, text));
}

/// Estimates the size of the paths and values, so that a command is encoded with one allocation.
fn payload_len(command: &Command) -> usize {
    let conditions_len = |conditions: &Conditions| conditions.value.as_ref().map_or(0, Bytes::len);
    let write_len = |write: &NodeWrite| write.path.as_bytes().len() + write.value.len();
    match command {
        Command::Set(write) | Command::Create(write) | Command::Update(write) => write_len(write),
        Command::CreateInOrder { write, .. } => write_len(write),
        Command::CompareAndSwap { write, conditions } => write_len(write) + conditions_len(conditions),
        Command::Delete { path, .. } => path.as_bytes().len(),
        Command::CompareAndDelete { path, conditions } => path.as_bytes().len() + conditions_len(conditions),
        Command::Authorized { command, .. } => payload_len(command),
        Command::Import { nodes } => {
            // 32 bytes are allowed for flags, lengths and indexes.
            let node_len = |node: &ImportedNode| {
                32 + node.path.as_bytes().len() + node.value.as_ref().map_or(0, Bytes::len)
            };
            nodes.iter().map(node_len).sum()
        }
        Command::Expire { .. }
        | Command::SetInitialIndex { .. }
        | Command::SetHistoryWindow { .. }
        | Command::EndImport { .. }
        | Command::ChangeAuth { .. } => 0,
    }
}

fn encode_write(out: &mut Vec<u8>, write: &NodeWrite) {
    out.push(
        bit(write.dir, WRITE_DIR)
            | bit(write.ttl_seconds.is_some(), WRITE_TTL)
            | bit(write.refresh, WRITE_REFRESH),
    );
    if let Some(seconds) = write.ttl_seconds {
        put_varint(out, seconds);
    }
    put_bytes(out, write.path.as_bytes());
    put_bytes(out, &write.value);
}

fn encode_conditions(out: &mut Vec<u8>, conditions: &Conditions) {
    out.push(bit(conditions.value.is_some(), IF_VALUE) | bit(conditions.index.is_some(), IF_INDEX));
    if let Some(value) = &conditions.value {
        put_bytes(out, value);
    }
    if let Some(index) = conditions.index {
        put_varint(out, index.0);
    }
}

fn encode_node(out: &mut Vec<u8>, node: &ImportedNode) {
    out.push(bit(node.value.is_none(), NODE_DIR) | bit(node.expiration.is_some(), NODE_EXPIRES));
    put_bytes(out, node.path.as_bytes());
    put_varint(out, node.created.0);
    put_varint(out, node.modified.0);
    if let Some(expiration) = node.expiration {
        put_varint(out, expiration.0);
    }
    if let Some(value) = &node.value {
        put_bytes(out, value);
    }
}

/// Decodes a command. Paths and values are slices of `bytes`.
pub fn decode(bytes: &Bytes) -> Result<Command, DecodeError> {
    let mut input = TreeReader::new(bytes);
    let kind = input.byte("its kind")?;
    let version = input.byte("its version")?;
    if version != VERSION {
        return Err(DecodeError::Unknown { kind, version });
    }
    let command = match kind {
        kind::SET => Command::Set(input.write()?),
        kind::CREATE => Command::Create(input.write()?),
        kind::CREATE_IN_ORDER => {
            let style = input.one_of(&[NameStyle::Plain, NameStyle::Padded], "a name style")?;
            Command::CreateInOrder { write: input.write()?, style }
        }
        kind::UPDATE => Command::Update(input.write()?),
        kind::COMPARE_AND_SWAP => {
            let conditions = input.conditions()?;
            Command::CompareAndSwap { write: input.write()?, conditions }
        }
        kind::DELETE => {
            let flags = input.flags(DELETE_DIR | DELETE_RECURSIVE, "a delete's flags")?;
            let (dir, recursive) = (flags & DELETE_DIR != 0, flags & DELETE_RECURSIVE != 0);
            Command::Delete { path: input.path()?, dir, recursive }
        }
        kind::COMPARE_AND_DELETE => {
            let conditions = input.conditions()?;
            Command::CompareAndDelete { path: input.path()?, conditions }
        }
        kind::EXPIRE => {
            let term = Term(input.varint("a term")?);
            let what = "a number of nodes";
            let nodes = input.varint(what)?;
            let nodes_max = u32::try_from(nodes)
                .ok()
                .filter(|nodes| (1..=super::EXPIRED_PER_COMMAND_MAX).contains(nodes))
                .ok_or(DecodeError::InvalidValue { what, value: nodes })?;
            Command::Expire { term, nodes_max }
        }
        kind::SET_INITIAL_INDEX => Command::SetInitialIndex { index: TreeIndex(input.varint("an index")?) },
        kind::SET_HISTORY_WINDOW => Command::SetHistoryWindow { events: input.varint("a history window")? },
        kind::IMPORT => Command::Import { nodes: input.nodes()? },
        kind::END_IMPORT => Command::EndImport { index: TreeIndex(input.varint("an index")?) },
        kind::AUTHORIZED => return input.authorized(),
        kind::CHANGE_AUTH => {
            let auth_revision = AuthRevision(input.varint("an auth revision")?);
            Command::ChangeAuth { auth_revision, change: input.auth_change()? }
        }
        _ => return Err(DecodeError::Unknown { kind, version }),
    };
    match input.remaining() {
        0 => Ok(command),
        len => Err(DecodeError::Trailing { len }),
    }
}

impl TreeReader<'_> {
    fn path(&mut self) -> Result<Path, DecodeError> {
        let bytes = self.slice("a path")?;
        let len = bytes.len();
        Path::from_normalized(bytes).ok_or(DecodeError::Path { len })
    }

    fn write(&mut self) -> Result<NodeWrite, DecodeError> {
        let flags = self.flags(WRITE_DIR | WRITE_TTL | WRITE_REFRESH, "a write's flags")?;
        let ttl_seconds = if flags & WRITE_TTL != 0 { Some(self.varint("a TTL")?) } else { None };
        Ok(NodeWrite {
            path: self.path()?,
            value: self.slice("a value")?,
            dir: flags & WRITE_DIR != 0,
            ttl_seconds,
            refresh: flags & WRITE_REFRESH != 0,
        })
    }

    fn nodes(&mut self) -> Result<Vec<ImportedNode>, DecodeError> {
        let what = "a number of nodes";
        let count = self.varint(what)?;
        if count > IMPORTED_PER_COMMAND_MAX as u64 {
            return Err(DecodeError::InvalidValue { what, value: count });
        }
        // Reserve no more nodes than the input can contain. Each has at least a flags byte, a path and two
        // indexes.
        let mut nodes = Vec::with_capacity((count as usize).min(self.remaining() / 5));
        for _ in 0..count {
            nodes.push(self.node()?);
        }
        Ok(nodes)
    }

    fn node(&mut self) -> Result<ImportedNode, DecodeError> {
        let flags = self.flags(NODE_DIR | NODE_EXPIRES, "a node's flags")?;
        Ok(ImportedNode {
            path: self.path()?,
            created: TreeIndex(self.varint("an index")?),
            modified: TreeIndex(self.varint("an index")?),
            expiration: match flags & NODE_EXPIRES {
                0 => None,
                _ => Some(WallTime(self.varint("an expiration")?)),
            },
            value: if flags & NODE_DIR == 0 { Some(self.slice("a value")?) } else { None },
        })
    }

    /// Decodes an authorization, followed by the command that it wraps, which must change a node.
    fn authorized(&mut self) -> Result<Command, DecodeError> {
        let authorization = self.authorization()?;
        let rest = self.rest();
        let what = "the inner command of an authorized command";
        let kind = *rest.first().ok_or(DecodeError::Truncated { what })?;
        // Check the kind before decoding. Otherwise wrappers could nest as deeply as the input length allows.
        if kind == kind::AUTHORIZED {
            return Err(DecodeError::InvalidValue { what, value: u64::from(kind) });
        }
        let command = decode(&rest)?;
        if !command.is_change() {
            return Err(DecodeError::InvalidValue { what, value: u64::from(kind) });
        }
        Ok(Command::Authorized { authorization, command: Box::new(command) })
    }

    fn auth_change(&mut self) -> Result<AuthChange, DecodeError> {
        let what = "a change to users or roles";
        Ok(match self.byte(what)? {
            auth_kind::PUT_USER => {
                let name = self.text(AUTH_NAME_BYTES_MAX, "a user")?;
                let password = self.text(AUTH_PASSWORD_BYTES_MAX, "a password")?;
                let roles =
                    self.optional("roles", |input| input.texts(AUTH_NAME_BYTES_MAX, "a list of roles"))?;
                AuthChange::PutUser(User { name, password, roles })
            }
            auth_kind::REMOVE_USER => AuthChange::RemoveUser(self.text(AUTH_NAME_BYTES_MAX, "a user")?),
            auth_kind::PUT_ROLE => AuthChange::PutRole(self.role()?),
            auth_kind::REMOVE_ROLE => AuthChange::RemoveRole(self.text(AUTH_NAME_BYTES_MAX, "a role")?),
            auth_kind::ENABLE => AuthChange::Enable { role: self.optional("a role", Self::role)? },
            auth_kind::DISABLE => AuthChange::Disable,
            value => return Err(DecodeError::InvalidValue { what, value: u64::from(value) }),
        })
    }

    fn role(&mut self) -> Result<Role, DecodeError> {
        let name = self.text(AUTH_NAME_BYTES_MAX, "a role")?;
        let mut patterns =
            |what| self.optional(what, |input| input.texts(AUTH_PATTERN_BYTES_MAX, "a list of patterns"));
        Ok(Role { name, read: patterns("the read patterns")?, write: patterns("the write patterns")? })
    }

    fn texts(&mut self, bytes_max: usize, what: &'static str) -> Result<Vec<String>, DecodeError> {
        let count = self.varint(what)?;
        if count > AUTH_LIST_MAX as u64 {
            return Err(DecodeError::InvalidValue { what, value: count });
        }
        (0..count).map(|_| self.text(bytes_max, what)).collect()
    }

    fn conditions(&mut self) -> Result<Conditions, DecodeError> {
        let flags = self.flags(IF_VALUE | IF_INDEX, "a condition's flags")?;
        let value = if flags & IF_VALUE != 0 { Some(self.slice("a value")?) } else { None };
        let index = if flags & IF_INDEX != 0 { Some(TreeIndex(self.varint("an index")?)) } else { None };
        Ok(Conditions { value, index })
    }
}
