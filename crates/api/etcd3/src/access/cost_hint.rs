//! Recognizes the commands whose cost depends on the number of keys in a range.

use quorate_models::keys::{Command, Op, RangeEnd, Txn};
use quorate_net::fairness::CostHint;

pub(super) fn cost_hint(command: &Command) -> CostHint {
    let scans = match command {
        Command::DeleteRange(delete) => is_range(&delete.end),
        Command::Txn(txn) => may_scan(txn),
        _ => false,
    };
    if scans { CostHint::Scan } else { CostHint::Ordinary }
}

fn may_scan(txn: &Txn) -> bool {
    txn.compare.iter().any(|compare| is_range(&compare.end))
        || txn.success.iter().chain(&txn.failure).any(|op| match op {
            Op::DeleteRange(delete) => is_range(&delete.end),
            Op::Txn(nested) => may_scan(nested),
            // Ranges are read outside the apply stage.
            Op::Range(_) | Op::Put(_) => false,
        })
}

fn is_range(end: &RangeEnd) -> bool {
    !matches!(end, RangeEnd::Single)
}

#[cfg(test)]
mod tests {
    use quorate_models::keys::{Compare, CompareOp, CompareTarget, DeleteRange};

    use super::*;

    #[test]
    fn range_comparisons_and_deletes_are_scans_at_any_depth() {
        for (end, expected) in [(RangeEnd::Single, CostHint::Ordinary), (RangeEnd::Unbounded, CostHint::Scan)]
        {
            let delete = DeleteRange { key: "a".into(), end: end.clone(), prev_kv: false };
            let compare =
                Compare { key: "a".into(), end, op: CompareOp::Equal, target: CompareTarget::Create(0) };
            let comparing = Txn { compare: vec![compare], success: vec![], failure: vec![] };
            assert_eq!(cost_hint(&Command::DeleteRange(delete.clone())), expected);
            for op in [Op::DeleteRange(delete), Op::Txn(Box::new(comparing))] {
                let txn = Txn { compare: vec![], success: vec![], failure: vec![op] };
                assert_eq!(cost_hint(&Command::Txn(txn)), expected);
            }
        }
    }
}
