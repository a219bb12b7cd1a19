//! Values that answers and events name by where they lie, read from a member's store.

use quorate_models::keys::{self, Event as KeyEvent, KeyValue, KeysError, OpReply, RangeReply, Reply, Value};
use quorate_store::Store;

fn load_value(store: &Store, value: Value) -> Result<Value, KeysError> {
    match value {
        at @ Value::At(_) => keys::load_value(store, &at).map(Value::Here),
        other => Ok(other),
    }
}

fn load_kv(store: &Store, kv: KeyValue) -> Result<KeyValue, KeysError> {
    Ok(KeyValue { value: load_value(store, kv.value)?, ..kv })
}

pub(super) fn load_event(store: &Store, event: KeyEvent) -> Result<KeyEvent, KeysError> {
    let previous = event.previous.map(|kv| load_kv(store, kv)).transpose()?;
    Ok(KeyEvent { kv: load_kv(store, event.kv)?, previous, ..event })
}

pub(super) fn load_range(store: &Store, reply: RangeReply) -> Result<RangeReply, KeysError> {
    let kvs: Result<Vec<_>, _> = reply.kvs.into_iter().map(|kv| load_kv(store, kv)).collect();
    Ok(RangeReply { kvs: kvs?, ..reply })
}

fn load_op(store: &Store, reply: OpReply) -> Result<OpReply, KeysError> {
    Ok(match reply {
        OpReply::Range(range) => OpReply::Range(load_range(store, range)?),
        OpReply::Put(mut put) => {
            put.previous = put.previous.map(|kv| load_kv(store, kv)).transpose()?;
            OpReply::Put(put)
        }
        OpReply::DeleteRange(mut delete) => {
            delete.previous =
                delete.previous.into_iter().map(|kv| load_kv(store, kv)).collect::<Result<_, _>>()?;
            OpReply::DeleteRange(delete)
        }
        OpReply::Txn(mut txn) => {
            txn.responses =
                txn.responses.into_iter().map(|op| load_op(store, op)).collect::<Result<_, _>>()?;
            OpReply::Txn(txn)
        }
    })
}

/// Loads every value that an answer carries.
pub(super) fn load_reply(store: &Store, reply: Reply) -> Result<Reply, KeysError> {
    Ok(match reply {
        Reply::Put(put) => match load_op(store, OpReply::Put(put))? {
            OpReply::Put(put) => Reply::Put(put),
            _ => unreachable!("a put stays one"),
        },
        Reply::DeleteRange(delete) => match load_op(store, OpReply::DeleteRange(delete))? {
            OpReply::DeleteRange(delete) => Reply::DeleteRange(delete),
            _ => unreachable!("a delete stays one"),
        },
        Reply::Txn(txn) => match load_op(store, OpReply::Txn(txn))? {
            OpReply::Txn(txn) => Reply::Txn(txn),
            _ => unreachable!("a transaction stays one"),
        },
        other => other,
    })
}
