//! Generators for the keys model.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_ids::Revision;
use quorate_models::accounts::{
    self, Access, FULL_NAME_BYTES_MAX, PERMISSION_KEY_BYTES_MAX, Permission, Role, User, UsersChange,
};
use quorate_models::keys::{
    self, Command, Compare, CompareOp, CompareTarget, DeleteRange, IMPORTED_PER_COMMAND_MAX, Import,
    ImportedChange, ImportedLease, ImportedPut, KeysResult, MovePrefix, Op, Put, RangeEnd, RangeQuery,
    SortOrder, SortTarget, TXN_DEPTH_MAX, Txn, USER_KEY_BYTES_MAX,
};
use quorate_models::{AUTH_LIST_MAX, AUTH_NAME_BYTES_MAX, AUTH_PASSWORD_BYTES_MAX, Authorization};
use quorate_store::Tables;

use crate::draw::Draw;
use crate::machine::TERM;

/// The default of `--max-txn-ops`.
pub(crate) const TXN_OPS_MAX: usize = 128;
/// etcd's limit on the TTL of a lease.
const LEASE_SECONDS_MAX: u64 = 9_000_000_000;
const PREFIXES: [&[u8]; 4] = [b"\0/", b"a/", b"b/", b"\xff\xff"];

generators! {
    "keys", quorate_models::Command::Keys, Command;
    Put, 12, Command::Put(_) => |draw| {
        let key = any_key(draw);
        Some(Command::Put(put(draw, key)))
    };
    DeleteRange, 2, Command::DeleteRange(_) => |draw| {
        let key = any_key(draw);
        Some(Command::DeleteRange(DeleteRange { key, end: range_end(draw), prev_kv: draw.flag() }))
    };
    Txn, 12, Command::Txn(_) => |draw| Some(Command::Txn(txn(draw)));
    Move, 2, Command::Move(_) => |draw| {
        let (from, to) = (draw.one_of(PREFIXES).into(), draw.one_of(PREFIXES).into());
        let count = draw.one_in(4).then(|| draw.number(u64::MAX));
        Some(Command::Move(MovePrefix { from, to, replace: !draw.one_in(4), count }))
    };
    Compact, 2, Command::Compact { .. } => |draw| Some(Command::Compact { revision: revision(draw) });
    LeaseGrant, 4, Command::LeaseGrant { .. } => |draw| {
        let id = Some(draw.signed()).filter(|id| *id != 0)?;
        Some(Command::LeaseGrant { id, ttl_seconds: draw.number(LEASE_SECONDS_MAX).max(1) as i64 })
    };
    LeaseRevoke, 1, Command::LeaseRevoke { .. } => |draw| Some(Command::LeaseRevoke { id: lease(draw)? });
    LeaseExpire, 1, Command::LeaseExpire { .. } => |draw| {
        let ids: BTreeSet<i64> = draw.list(1000, |draw, _| lease(draw).unwrap_or(1)).into_iter().collect();
        Some(Command::LeaseExpire { term: TERM, ids: ids.into_iter().collect() })
    };
    Import, 0, Command::Import(_) => |draw| Some(Command::Import(import(draw)));
    EndImport, 0, Command::EndImport { .. } => |draw| {
        let revision = first_imported_revision(draw) + draw.number(1 << 62);
        Some(Command::EndImport { revision: Revision(revision), compacted: Revision(draw.number(revision)) })
    };
    Alarm, 1, Command::Alarm { .. } => |draw| {
        Some(Command::Alarm { activate: draw.flag(), member: draw.number(u64::MAX), alarm: draw.one_of([1, 2]) })
    };
    Authorized, 1, Command::Authorized { .. } => |draw| {
        let (key, user) = (any_key(draw), draw.maybe(auth_name));
        let authorization = Authorization { revision: accounts::users_state(draw.tables).revision, user };
        Some(Command::Authorized { authorization, command: Box::new(Command::Put(put(draw, key))) })
    };
    PutUser, 2, Command::ChangeUsers { change: UsersChange::PutUser(_), .. } => |draw| {
        let user = user(draw);
        change_users(draw, UsersChange::PutUser(user))
    };
    RemoveUser, 1, Command::ChangeUsers { change: UsersChange::RemoveUser(_), .. } => |draw| {
        let name = draw.pick(accounts::user_names(draw.tables))?;
        change_users(draw, UsersChange::RemoveUser(name))
    };
    PutRole, 2, Command::ChangeUsers { change: UsersChange::PutRole(_), .. } => |draw| {
        let role = role(draw);
        change_users(draw, UsersChange::PutRole(role))
    };
    RemoveRole, 1, Command::ChangeUsers { change: UsersChange::RemoveRole(_), .. } => |draw| {
        let name = draw.pick(accounts::role_names(draw.tables))?;
        change_users(draw, UsersChange::RemoveRole(name))
    };
    EnableAuth, 1, Command::ChangeUsers { change: UsersChange::Enable { .. }, .. } => |draw| {
        let secret = draw.array::<{ accounts::SECRET_BYTES_MAX }>().to_vec().into();
        change_users(draw, UsersChange::Enable { secret })
    };
    DisableAuth, 1, Command::ChangeUsers { change: UsersChange::Disable, .. } => |draw| {
        change_users(draw, UsersChange::Disable)
    };
}

pub(super) fn kind_of(command: &Command) -> super::Kind {
    kind_by_pattern(command)
}

pub(super) fn is_rejection(result: &KeysResult) -> bool {
    matches!(result, KeysResult::Rejected { .. } | KeysResult::StaleAuth { .. })
}

/// Returns the authorization that a client's command needs, if authentication is enabled.
pub(super) fn authorization(tables: &Tables) -> Option<Authorization> {
    let state = accounts::users_state(tables);
    state.enabled.then_some(Authorization { revision: state.revision, user: None })
}

pub(super) fn authorized(command: Command, tables: &Tables) -> Command {
    let is_exempt = matches!(
        command,
        Command::Authorized { .. } | Command::ChangeUsers { .. } | Command::LeaseExpire { .. }
    );
    match authorization(tables) {
        Some(authorization) if !is_exempt => {
            Command::Authorized { authorization, command: Box::new(command) }
        }
        _ => command,
    }
}

fn key_with_prefix(draw: &mut Draw<'_>, prefix: &[u8]) -> Bytes {
    let names = draw.one_of([4, 4, 100_000]);
    let bytes_max = draw.one_of([900, USER_KEY_BYTES_MAX - prefix.len(), USER_KEY_BYTES_MAX]);
    [prefix, draw.name(names, bytes_max).as_bytes()].concat().into()
}

fn any_key(draw: &mut Draw<'_>) -> Bytes {
    let prefix = draw.one_of(PREFIXES);
    key_with_prefix(draw, prefix)
}

fn range_end(draw: &mut Draw<'_>) -> RangeEnd {
    match draw.below(4) {
        0 => RangeEnd::Unbounded,
        1 => RangeEnd::Before(any_key(draw)),
        _ => RangeEnd::Single,
    }
}

fn lease(draw: &mut Draw<'_>) -> Option<i64> {
    draw.pick(keys::leases(draw.tables, None, 16)).map(|lease| lease.id)
}

/// Returns a recent revision, or one that is compacted or in the future.
fn revision(draw: &mut Draw<'_>) -> Revision {
    let recent = keys::current_revision(draw.tables).0.saturating_sub(draw.below(4) as u64);
    Revision(if draw.one_in(8) { draw.number(i64::MAX as u64) } else { recent })
}

fn rare_revision(draw: &mut Draw<'_>) -> Revision {
    if draw.one_in(8) && !draw.is_extreme() { revision(draw) } else { Revision::ZERO }
}

fn put(draw: &mut Draw<'_>, key: Bytes) -> Put {
    let exists = draw.tables.get(keys::tables::KEYS, &key).is_some();
    let [ignore_value, ignore_lease] = [(); 2].map(|()| exists && draw.one_in(4));
    Put {
        key,
        value: if ignore_value { Bytes::new() } else { draw.value() },
        lease: if ignore_lease || draw.flag() { 0 } else { lease(draw).unwrap_or(0) },
        prev_kv: draw.flag(),
        ignore_value,
        ignore_lease,
    }
}

fn range(draw: &mut Draw<'_>) -> RangeQuery {
    use SortTarget::{Create, Key, Mod, Value, Version};
    RangeQuery {
        key: any_key(draw),
        end: range_end(draw),
        limit: draw.number(i64::MAX as u64),
        revision: rare_revision(draw),
        sort_order: draw.one_of([SortOrder::None, SortOrder::Ascend, SortOrder::Descend]),
        sort_target: draw.one_of([Key, Version, Create, Mod, Value]),
        keys_only: draw.one_in(4),
        count_only: draw.one_in(8),
        min_mod_revision: rare_revision(draw),
        max_mod_revision: rare_revision(draw),
        min_create_revision: rare_revision(draw),
        max_create_revision: rare_revision(draw),
    }
}

fn compare(draw: &mut Draw<'_>) -> Compare {
    let target = match draw.below(5) {
        0 => CompareTarget::Version(draw.signed()),
        1 => CompareTarget::Create(draw.signed()),
        2 => CompareTarget::Mod(draw.signed()),
        3 => CompareTarget::Lease(draw.signed()),
        _ => CompareTarget::Value(draw.value()),
    };
    let op = draw.one_of([CompareOp::Equal, CompareOp::Greater, CompareOp::Less, CompareOp::NotEqual]);
    Compare { key: any_key(draw), end: range_end(draw), op, target }
}

/// The keys that a transaction writes. The API rejects one that puts a key twice, or puts and deletes it.
struct TxnWrites {
    put_prefix: &'static [u8],
    delete_prefix: &'static [u8],
    put_keys: BTreeSet<Bytes>,
}

pub(super) fn txn(draw: &mut Draw<'_>) -> Txn {
    let area = draw.below(PREFIXES.len());
    let delete_prefix = PREFIXES[(area + 1) % PREFIXES.len()];
    let mut writes = TxnWrites { put_prefix: PREFIXES[area], delete_prefix, put_keys: BTreeSet::new() };
    let txn = nested_txn(draw, &mut writes, 2);
    let wrappers = if draw.is_extreme() { TXN_DEPTH_MAX - 3 } else { 0 };
    (0..wrappers).fold(txn, |txn, _| Txn {
        compare: Vec::new(),
        success: vec![Op::Txn(Box::new(txn))],
        failure: Vec::new(),
    })
}

fn nested_txn(draw: &mut Draw<'_>, writes: &mut TxnWrites, depth_left: usize) -> Txn {
    Txn {
        compare: draw.rare_list(TXN_OPS_MAX, |draw, _| compare(draw)),
        success: draw.list(TXN_OPS_MAX, |draw, _| op(draw, writes, depth_left)),
        failure: draw.rare_list(TXN_OPS_MAX, |draw, _| op(draw, writes, depth_left)),
    }
}

fn op(draw: &mut Draw<'_>, writes: &mut TxnWrites, depth_left: usize) -> Op {
    match draw.below(12) {
        0 if depth_left > 0 => Op::Txn(Box::new(nested_txn(draw, writes, depth_left - 1))),
        1 => {
            let end = draw.one_of([RangeEnd::Single, RangeEnd::for_prefix(writes.delete_prefix)]);
            // The last prefix has no successor, but no key that is put comes after it.
            Op::DeleteRange(DeleteRange {
                key: key_with_prefix(draw, writes.delete_prefix),
                end,
                prev_kv: draw.flag(),
            })
        }
        2..5 => Op::Range(range(draw)),
        _ => {
            let key = key_with_prefix(draw, writes.put_prefix);
            if writes.put_keys.insert(key.clone()) { Op::Put(put(draw, key)) } else { Op::Range(range(draw)) }
        }
    }
}

/// Returns a revision that is above those of the imports at earlier log indexes.
fn first_imported_revision(draw: &Draw<'_>) -> u64 {
    draw.index.0 * 2 * IMPORTED_PER_COMMAND_MAX as u64
}

fn import(draw: &mut Draw<'_>) -> Import {
    let first = first_imported_revision(draw);
    let leases = draw.list(IMPORTED_PER_COMMAND_MAX / 2, |draw, index| ImportedLease {
        id: (first + index as u64) as i64,
        ttl_seconds: draw.number(LEASE_SECONDS_MAX).max(1) as i64,
    });
    let changes = draw.list(IMPORTED_PER_COMMAND_MAX / 2, |draw, index| {
        let revision = Revision(first + index as u64);
        let put = (!draw.one_in(4)).then(|| ImportedPut {
            create_revision: Revision(draw.number(revision.0)),
            version: draw.number(1 << 62).max(1),
            lease: draw.one_of([0, first as i64]),
            value: draw.value(),
        });
        ImportedChange {
            revision,
            sub: draw.number_u32(),
            key: format!("a/n{}", draw.below(100)).into(),
            put,
        }
    });
    Import { leases, changes }
}

pub(super) fn auth_name(draw: &mut Draw<'_>) -> String {
    draw.name(8, AUTH_NAME_BYTES_MAX)
}

fn change_users(draw: &Draw<'_>, change: UsersChange) -> Option<Command> {
    Some(Command::ChangeUsers { auth_revision: accounts::users_state(draw.tables).revision, change })
}

fn user(draw: &mut Draw<'_>) -> User {
    let roles = draw.list(AUTH_LIST_MAX, |draw, index| draw.name(index + 4, AUTH_NAME_BYTES_MAX));
    User {
        name: auth_name(draw),
        password: draw.maybe(|draw| draw.text(AUTH_PASSWORD_BYTES_MAX)),
        roles: BTreeSet::from_iter(roles).into_iter().collect(),
        full_name: draw.text(FULL_NAME_BYTES_MAX),
        is_disabled: draw.flag(),
    }
}

fn role(draw: &mut Draw<'_>) -> Role {
    let permissions = draw.list(AUTH_LIST_MAX, |draw, index| Permission {
        access: draw.one_of([Access::Read, Access::Write, Access::ReadWrite]),
        key: format!("{index:04}{}", draw.text(PERMISSION_KEY_BYTES_MAX - 4)).into(),
        end: draw.text(PERMISSION_KEY_BYTES_MAX).into(),
    });
    Role { name: auth_name(draw), permissions }
}
