//! The log encoding of commands, as specified in `docs/formats/keys-commands.md`.
//!
//! Invariants:
//!
//! - Decoding never panics, and allocates at most a small multiple of its input size.
//! - Nesting depth is limited.
//! - Keys and values are slices of the input, not copies.
//! - Re-encoding a decoded command and decoding it again yields the same command.

mod users;

use bytes::Bytes;
use quorate_codec::{put_varint, unzigzag, zigzag};
use quorate_ids::{Revision, Term};

use super::command::{
    Command, Compare, CompareOp, CompareTarget, DeleteRange, Import, ImportedChange, ImportedLease,
    ImportedPut, MovePrefix, Op, Put, RangeEnd, RangeQuery, SortOrder, SortTarget, Txn,
};
use crate::Authorization;
use crate::encoding::{self, put_bytes, put_tag};

/// The maximum nesting depth of transactions. Protobuf's own recursion limit allows about 50.
pub const TXN_DEPTH_MAX: usize = 64;

const VERSION: u8 = 1;

pub(super) mod kind {
    pub const PUT: u8 = 1;
    pub const DELETE_RANGE: u8 = 2;
    pub const TXN: u8 = 3;
    pub const COMPACT: u8 = 4;
    pub const LEASE_GRANT: u8 = 5;
    pub const LEASE_REVOKE: u8 = 6;
    pub const LEASE_EXPIRE: u8 = 7;
    pub const ALARM: u8 = 8;
    /// Valid only inside a transaction.
    pub const RANGE: u8 = 9;
    pub const MOVE: u8 = 10;
    pub const IMPORT: u8 = 30;
    pub const END_IMPORT: u8 = 31;
    pub const AUTHORIZED: u8 = 11;
    pub const CHANGE_USERS: u8 = 12;
}

encoding::decode_error!("keys", {
    #[error("a transaction is nested more than {TXN_DEPTH_MAX} levels deep")]
    TooDeep,
});

type KeysReader<'a> = encoding::CommandReader<'a, DecodeError>;

/// Encodes a command.
#[must_use]
pub fn encode(command: &Command) -> Bytes {
    let mut out = Vec::with_capacity(64 + payload_len(command));
    match command {
        Command::Put(put) => encode_put(put_tag(&mut out, [kind::PUT, VERSION]), put),
        Command::DeleteRange(delete) => {
            encode_delete(put_tag(&mut out, [kind::DELETE_RANGE, VERSION]), delete)
        }
        Command::Txn(txn) => encode_txn(put_tag(&mut out, [kind::TXN, VERSION]), txn),
        Command::Move(MovePrefix { from, to, replace, count }) => {
            let flags = u8::from(*replace) | u8::from(count.is_some()) << 1;
            out.extend_from_slice(&[kind::MOVE, VERSION, flags]);
            put_bytes(&mut out, from);
            put_bytes(&mut out, to);
            count.iter().for_each(|count| put_varint(&mut out, *count));
        }
        Command::Compact { revision } => put_varint(put_tag(&mut out, [kind::COMPACT, VERSION]), revision.0),
        Command::LeaseGrant { id, ttl_seconds } => {
            out.extend_from_slice(&[kind::LEASE_GRANT, VERSION]);
            put_varint(&mut out, zigzag(*id));
            put_varint(&mut out, zigzag(*ttl_seconds));
        }
        Command::LeaseRevoke { id } => {
            put_varint(put_tag(&mut out, [kind::LEASE_REVOKE, VERSION]), zigzag(*id))
        }
        Command::LeaseExpire { term, ids } => {
            out.extend_from_slice(&[kind::LEASE_EXPIRE, VERSION]);
            put_varint(&mut out, term.0);
            put_varint(&mut out, ids.len() as u64);
            ids.iter().for_each(|id| put_varint(&mut out, zigzag(*id)));
        }
        Command::Import(import) => encode_import(put_tag(&mut out, [kind::IMPORT, VERSION]), import),
        Command::EndImport { revision, compacted } => {
            out.extend_from_slice(&[kind::END_IMPORT, VERSION]);
            put_varint(&mut out, revision.0);
            put_varint(&mut out, compacted.0);
        }
        Command::Alarm { activate, member, alarm } => {
            out.extend_from_slice(&[kind::ALARM, VERSION, u8::from(*activate), *alarm]);
            put_varint(&mut out, *member);
        }
        Command::Authorized { authorization, command } => {
            return encode_authorized(Some(authorization), command);
        }
        Command::ChangeUsers { auth_revision: at, change } => {
            out.extend_from_slice(&[kind::CHANGE_USERS, VERSION]);
            put_varint(&mut out, at.0);
            users::encode_change(&mut out, change);
        }
    }
    out.into()
}

fn encode_import(out: &mut Vec<u8>, import: &Import) {
    put_varint(out, import.leases.len() as u64);
    for lease in &import.leases {
        put_varint(out, zigzag(lease.id));
        put_varint(out, zigzag(lease.ttl_seconds));
    }
    put_varint(out, import.changes.len() as u64);
    for change in &import.changes {
        out.push(u8::from(change.put.is_some()));
        put_varint(out, change.revision.0);
        put_varint(out, u64::from(change.sub));
        put_bytes(out, &change.key);
        if let Some(put) = &change.put {
            put_varint(out, put.create_revision.0);
            put_varint(out, put.version);
            put_varint(out, zigzag(put.lease));
            put_bytes(out, &put.value);
        }
    }
}

/// Encodes a command, wrapped in `authorization` if one is given.
#[must_use]
pub fn encode_authorized(authorization: Option<&Authorization>, command: &Command) -> Bytes {
    let Some(authorization) = authorization else { return encode(command) };
    let mut out = vec![kind::AUTHORIZED, VERSION];
    encoding::put_authorization(&mut out, authorization);
    out.extend_from_slice(&encode(command));
    out.into()
}

/// Estimates the size of the keys and values, so that a plain put is encoded with one allocation.
fn payload_len(command: &Command) -> usize {
    match command {
        Command::Put(put) => put.key.len() + put.value.len(),
        Command::DeleteRange(delete) => 2 * delete.key.len(),
        Command::LeaseExpire { ids, .. } => ids.len() * 9,
        Command::Import(import) => import
            .changes
            .iter()
            .map(|change| 32 + change.key.len() + change.put.as_ref().map_or(0, |put| put.value.len()))
            .sum(),
        Command::Authorized { command, .. } => payload_len(command),
        Command::Txn(txn) => 64 * (txn.compare.len() + txn.success.len() + txn.failure.len()),
        _ => 0,
    }
}

fn encode_end(out: &mut Vec<u8>, end: &RangeEnd) {
    match end {
        RangeEnd::Single => out.push(0),
        RangeEnd::Before(end) => put_bytes(put_tag(out, [1]), end),
        RangeEnd::Unbounded => out.push(2),
    }
}

fn encode_put(out: &mut Vec<u8>, put: &Put) {
    out.push(u8::from(put.prev_kv) | u8::from(put.ignore_value) << 1 | u8::from(put.ignore_lease) << 2);
    put_varint(out, zigzag(put.lease));
    put_bytes(out, &put.key);
    put_bytes(out, &put.value);
}

fn encode_delete(out: &mut Vec<u8>, delete: &DeleteRange) {
    out.push(u8::from(delete.prev_kv));
    put_bytes(out, &delete.key);
    encode_end(out, &delete.end);
}

fn encode_range(out: &mut Vec<u8>, query: &RangeQuery) {
    let (order, target) = (query.sort_order as u8, query.sort_target as u8);
    out.extend_from_slice(&[u8::from(query.keys_only) | u8::from(query.count_only) << 1, order, target]);
    put_varint(out, query.limit);
    for revision in [
        query.revision,
        query.min_mod_revision,
        query.max_mod_revision,
        query.min_create_revision,
        query.max_create_revision,
    ] {
        put_varint(out, revision.0);
    }
    put_bytes(out, &query.key);
    encode_end(out, &query.end);
}

fn encode_compare(out: &mut Vec<u8>, compare: &Compare) {
    out.push(compare.op as u8);
    match &compare.target {
        CompareTarget::Version(number) => put_varint(put_tag(out, [0]), zigzag(*number)),
        CompareTarget::Create(number) => put_varint(put_tag(out, [1]), zigzag(*number)),
        CompareTarget::Mod(number) => put_varint(put_tag(out, [2]), zigzag(*number)),
        CompareTarget::Value(value) => put_bytes(put_tag(out, [3]), value),
        CompareTarget::Lease(number) => put_varint(put_tag(out, [4]), zigzag(*number)),
    }
    put_bytes(out, &compare.key);
    encode_end(out, &compare.end);
}

fn encode_txn(out: &mut Vec<u8>, txn: &Txn) {
    put_varint(out, txn.compare.len() as u64);
    txn.compare.iter().for_each(|compare| encode_compare(out, compare));
    for branch in [&txn.success, &txn.failure] {
        put_varint(out, branch.len() as u64);
        for op in branch {
            match op {
                Op::Range(query) => encode_range(put_tag(out, [kind::RANGE]), query),
                Op::Put(put) => encode_put(put_tag(out, [kind::PUT]), put),
                Op::DeleteRange(delete) => encode_delete(put_tag(out, [kind::DELETE_RANGE]), delete),
                Op::Txn(txn) => encode_txn(put_tag(out, [kind::TXN]), txn),
            }
        }
    }
}

/// Decodes a command; keys and values are slices of `bytes`.
pub fn decode(bytes: &Bytes) -> Result<Command, DecodeError> {
    let mut input = KeysReader::new(bytes);
    let kind = input.byte("its kind")?;
    let version = input.byte("its version")?;
    if version != VERSION {
        return Err(DecodeError::Unknown { kind, version });
    }
    let command = match kind {
        kind::PUT => Command::Put(input.put()?),
        kind::DELETE_RANGE => Command::DeleteRange(input.delete()?),
        kind::TXN => Command::Txn(input.txn(1)?),
        kind::MOVE => {
            let flags = input.flags(3, "a move's flags")?;
            let (from, to) = (input.slice("a prefix")?, input.slice("a prefix")?);
            let count = if flags & 2 == 0 { None } else { Some(input.varint("a count")?) };
            Command::Move(MovePrefix { from, to, replace: flags & 1 == 1, count })
        }
        kind::COMPACT => Command::Compact { revision: input.revision()? },
        kind::LEASE_GRANT => {
            Command::LeaseGrant { id: input.signed("a lease")?, ttl_seconds: input.signed("a TTL")? }
        }
        kind::LEASE_REVOKE => Command::LeaseRevoke { id: input.signed("a lease")? },
        kind::LEASE_EXPIRE => {
            let term = Term(input.varint("a term")?);
            let count = input.count("leases")?;
            let ids = (0..count).map(|_| input.signed("a lease")).collect::<Result<_, _>>()?;
            Command::LeaseExpire { term, ids }
        }
        kind::ALARM => {
            let activate = input.flags(1, "an alarm's flag")? == 1;
            let alarm = input.byte("an alarm")?;
            Command::Alarm { activate, member: input.varint("a member")?, alarm }
        }
        kind::IMPORT => Command::Import(input.import()?),
        kind::END_IMPORT => Command::EndImport { revision: input.revision()?, compacted: input.revision()? },
        kind::AUTHORIZED => return input.authorized(),
        kind::CHANGE_USERS => input.change_users()?,
        _ => return Err(DecodeError::Unknown { kind, version }),
    };
    match input.remaining() {
        0 => Ok(command),
        len => Err(DecodeError::Trailing { len }),
    }
}

impl KeysReader<'_> {
    fn signed(&mut self, what: &'static str) -> Result<i64, DecodeError> {
        self.varint(what).map(unzigzag)
    }

    fn revision(&mut self) -> Result<Revision, DecodeError> {
        self.varint("a revision").map(Revision)
    }

    fn import(&mut self) -> Result<Import, DecodeError> {
        let mut import = Import::default();
        for _ in 0..self.count("leases")? {
            let (id, ttl_seconds) = (self.signed("a lease")?, self.signed("a TTL")?);
            import.leases.push(ImportedLease { id, ttl_seconds });
        }
        for _ in 0..self.count("changes")? {
            let is_put = self.flags(1, "a change's flags")? == 1;
            let revision = self.revision()?;
            let sub = self.varint("a sub-revision")?;
            let sub = u32::try_from(sub)
                .map_err(|_| DecodeError::InvalidValue { what: "a sub-revision", value: sub })?;
            let key = self.slice("a key")?;
            let put = if is_put {
                let (create, version) = (self.revision()?, self.varint("a version")?);
                let (lease, value) = (self.signed("a lease")?, self.slice("a value")?);
                Some(ImportedPut { create_revision: create, version, lease, value })
            } else {
                None
            };
            import.changes.push(ImportedChange { revision, sub, key, put });
        }
        Ok(import)
    }

    fn end(&mut self) -> Result<RangeEnd, DecodeError> {
        match self.byte("a range's end")? {
            0 => Ok(RangeEnd::Single),
            1 => Ok(RangeEnd::Before(self.slice("a range's end")?)),
            2 => Ok(RangeEnd::Unbounded),
            value => Err(DecodeError::InvalidValue { what: "a range's end", value: u64::from(value) }),
        }
    }

    fn put(&mut self) -> Result<Put, DecodeError> {
        let flags = self.flags(7, "a put's flags")?;
        Ok(Put {
            lease: self.signed("a lease")?,
            key: self.slice("a key")?,
            value: self.slice("a value")?,
            prev_kv: flags & 1 != 0,
            ignore_value: flags & 2 != 0,
            ignore_lease: flags & 4 != 0,
        })
    }

    fn delete(&mut self) -> Result<DeleteRange, DecodeError> {
        let prev_kv = self.flags(1, "a delete's flags")? == 1;
        Ok(DeleteRange { key: self.slice("a key")?, end: self.end()?, prev_kv })
    }

    fn range(&mut self) -> Result<RangeQuery, DecodeError> {
        use SortTarget::{Create, Key, Mod, Value, Version};
        let flags = self.flags(3, "a range's flags")?;
        // The order of the fields here is the order in which they are decoded.
        Ok(RangeQuery {
            keys_only: flags & 1 != 0,
            count_only: flags & 2 != 0,
            sort_order: self
                .one_of(&[SortOrder::None, SortOrder::Ascend, SortOrder::Descend], "a sort order")?,
            sort_target: self.one_of(&[Key, Version, Create, Mod, Value], "a sort target")?,
            limit: self.varint("a limit")?,
            revision: self.revision()?,
            min_mod_revision: self.revision()?,
            max_mod_revision: self.revision()?,
            min_create_revision: self.revision()?,
            max_create_revision: self.revision()?,
            key: self.slice("a key")?,
            end: self.end()?,
        })
    }

    fn compare(&mut self) -> Result<Compare, DecodeError> {
        use CompareOp::{Equal, Greater, Less, NotEqual};
        let op = self.one_of(&[Equal, Greater, Less, NotEqual], "a compare's operator")?;
        let what = "a compare's target";
        let target = match self.byte(what)? {
            0 => CompareTarget::Version(self.signed(what)?),
            1 => CompareTarget::Create(self.signed(what)?),
            2 => CompareTarget::Mod(self.signed(what)?),
            3 => CompareTarget::Value(self.slice(what)?),
            4 => CompareTarget::Lease(self.signed(what)?),
            value => return Err(DecodeError::InvalidValue { what, value: u64::from(value) }),
        };
        Ok(Compare { key: self.slice("a key")?, end: self.end()?, op, target })
    }

    fn txn(&mut self, depth: usize) -> Result<Txn, DecodeError> {
        if depth > TXN_DEPTH_MAX {
            return Err(DecodeError::TooDeep);
        }
        // The vectors grow as items are decoded, so a large count alone allocates nothing.
        let compare = (0..self.count("compares")?).map(|_| self.compare()).collect::<Result<_, _>>()?;
        let mut branch = || (0..self.count("operations")?).map(|_| self.op(depth)).collect::<Result<_, _>>();
        Ok(Txn { compare, success: branch()?, failure: branch()? })
    }

    fn op(&mut self, depth: usize) -> Result<Op, DecodeError> {
        Ok(match self.byte("an operation")? {
            kind::RANGE => Op::Range(self.range()?),
            kind::PUT => Op::Put(self.put()?),
            kind::DELETE_RANGE => Op::DeleteRange(self.delete()?),
            kind::TXN => Op::Txn(Box::new(self.txn(depth + 1)?)),
            kind => return Err(DecodeError::Unknown { kind, version: VERSION }),
        })
    }
}
