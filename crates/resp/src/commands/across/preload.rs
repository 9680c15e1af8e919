//! Has the replicas load the declared keys of a transaction across slots. Its dry runs follow one
//! another, so each would otherwise wait for the disk in turn.

use std::collections::BTreeMap;
use std::future::pending;
use std::pin::pin;

use futures::future::select;
use meridian_service::Transaction;

use crate::commands::db::SlotId;
use crate::commands::db::caller::Caller;
use crate::commands::db::request::Target;
use crate::commands::db::window::Window;
use crate::commands::prelude::*;

/// Fewer keys save too little to pay for more requests, whose keys are usually cached.
const MIN_KEYS: usize = 8;

/// More would push each other out of a small cache.
const MAX_KEYS: usize = 1_024;

/// One empty transaction for the keys of each slot. It has the level of a dry run, and so its replica.
pub(super) fn loads_of(
    table: &TableName,
    keys: &[Bytes],
    slot_of: impl Fn(&Bytes) -> SlotId,
) -> Vec<Transaction> {
    let mut slots = BTreeMap::<SlotId, Vec<Bytes>>::new();
    if keys.len() >= MIN_KEYS {
        for key in keys.iter().take(MAX_KEYS) {
            slots.entry(slot_of(key)).or_default().push(key.clone());
        }
    }
    let target = Target { table, level: ConsistencyLevel::One };
    slots.into_values().map(|keys| target.requests(keys, Vec::new())).collect()
}

/// Runs `loads` while `run` lasts. It never waits for them, because a declared key may stay unused.
pub(super) async fn beside<T>(
    caller: &Caller<'_>,
    loads: Vec<Transaction>,
    run: impl Future<Output = T>,
) -> T {
    let load_all = async {
        let principal = &*caller.rights();
        let mut requests = Vec::with_capacity(loads.len());
        for load in loads {
            requests.push((0, caller.front.transact(principal, caller.context, load)));
        }
        let mut window = Window::new(requests);
        // A dry run reports the error, if it needs the slot.
        while window.next().await.is_some() {}
        pending::<T>().await
    };
    select(pin!(run), pin!(load_all)).await.factor_first().0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_keys_are_loaded_with_one_read_for_each_slot() {
        let table = "a.b".parse().unwrap();
        let keys = Vec::from_iter((0..2 * MAX_KEYS).map(|n| Bytes::from(n.to_string())));
        let loads =
            |count: usize| loads_of(&table, &keys[..count], |key| SlotId::Key(key.slice(..1)));
        assert!(loads(MIN_KEYS - 1).is_empty());
        assert_eq!(loads(MIN_KEYS).len(), MIN_KEYS);
        let all = loads(keys.len());
        assert_eq!((all.len(), all.iter().map(|it| it.keys.len()).sum::<usize>()), (10, MAX_KEYS));
        assert!(all.iter().all(|it| it.read_only && it.consistency == ConsistencyLevel::One));
    }
}
