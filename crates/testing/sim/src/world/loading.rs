//! Loads the values that results and events reference by location from a member's store.

use quorate_models::keys::{self, KeyEvent, KeyValue, KeysError, KeysResult, OpResult, RangeResult, Value};
use quorate_store::Store;

fn load_value(store: &Store, value: Value) -> Result<Value, KeysError> {
    match value {
        location @ Value::Stored(_) => keys::load_value(store, &location).map(Value::Inline),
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

pub(super) fn load_range(store: &Store, reply: RangeResult) -> Result<RangeResult, KeysError> {
    let kvs: Result<Vec<_>, _> = reply.kvs.into_iter().map(|kv| load_kv(store, kv)).collect();
    Ok(RangeResult { kvs: kvs?, ..reply })
}

fn load_op(store: &Store, reply: OpResult) -> Result<OpResult, KeysError> {
    Ok(match reply {
        OpResult::Range(range) => OpResult::Range(load_range(store, range)?),
        OpResult::Put(mut put) => {
            put.previous = put.previous.map(|kv| load_kv(store, kv)).transpose()?;
            OpResult::Put(put)
        }
        OpResult::DeleteRange(mut delete) => {
            delete.previous =
                delete.previous.into_iter().map(|kv| load_kv(store, kv)).collect::<Result<_, _>>()?;
            OpResult::DeleteRange(delete)
        }
        OpResult::Txn(mut txn) => {
            txn.responses =
                txn.responses.into_iter().map(|op| load_op(store, op)).collect::<Result<_, _>>()?;
            OpResult::Txn(txn)
        }
    })
}

/// Reads the keys of a deferred result, and loads every value that the result references.
pub(super) fn load_reply(store: &Store, reply: KeysResult) -> Result<KeysResult, KeysError> {
    Ok(match reply.complete(store)? {
        KeysResult::Put(put) => match load_op(store, OpResult::Put(put))? {
            OpResult::Put(put) => KeysResult::Put(put),
            _ => unreachable!("loading a put returns a put"),
        },
        KeysResult::DeleteRange(delete) => match load_op(store, OpResult::DeleteRange(delete))? {
            OpResult::DeleteRange(delete) => KeysResult::DeleteRange(delete),
            _ => unreachable!("loading a delete returns a delete"),
        },
        KeysResult::Txn(txn) => match load_op(store, OpResult::Txn(txn))? {
            OpResult::Txn(txn) => KeysResult::Txn(txn),
            _ => unreachable!("loading a transaction returns a transaction"),
        },
        other => other,
    })
}
