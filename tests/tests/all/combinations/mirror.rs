//! A copy of the lattice tables that is built only from the events of watches with deltas.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex};

use bytes::Bytes;
use meridian_client::{Client, Item, Watch, WatchEvent, WatchedKeys, WatchedState};
use meridian_service::{KeyChange, ReadValue};
use meridian_tests::PATIENCE;

use super::operation::number;

/// The value of each key and sort key. No two tables have the same key.
type Values = BTreeMap<(Bytes, Bytes), Option<u64>>;

#[derive(Default)]
pub(super) struct Mirror {
    values: Mutex<Values>,
    changed: Condvar,
    pub(super) has_deltas: AtomicBool,
}

impl Mirror {
    pub(super) async fn follow(
        self: Arc<Self>,
        client: &Client,
        table: &str,
    ) -> anyhow::Result<()> {
        let mut watch = Watch::new(table.parse()?, WatchedKeys::ALL);
        watch.deltas = true;
        let mut watcher = client.watch(watch).await?;
        tokio::spawn(async move {
            loop {
                match watcher.next().await.unwrap() {
                    WatchEvent::Change(change) => self.apply(&change, false),
                    WatchEvent::Delta(change) => self.apply(&change, true),
                    _ => {}
                }
            }
        });
        Ok(())
    }

    fn apply(&self, change: &KeyChange, is_delta: bool) {
        let mut all = self.values.lock().unwrap();
        let mut store = |sort_key, values: &[ReadValue]| {
            let copy = all.entry((change.key.clone(), sort_key)).or_default();
            let numbers = values.iter().map(|it| number(&it.value).unwrap());
            // The tables merge with `max`.
            *copy = numbers.chain(copy.filter(|_| is_delta)).max();
        };
        match (&change.state, Item::changed(change)) {
            (_, Some(items)) => items.into_iter().for_each(|it| store(it.sort_key, &it.values)),
            (WatchedState::Plain(values), _) => store(Bytes::new(), values),
            _ => store(Bytes::new(), &[]),
        }
        self.has_deltas.fetch_or(is_delta, Ordering::Relaxed);
        self.changed.notify_all();
    }

    /// Waits until a key or item has the expected value, and returns the value that it has then.
    pub(super) fn wait_for(
        &self,
        (key, sort_key): (&str, &str),
        expected: Option<u64>,
    ) -> Option<u64> {
        let name = (Bytes::from(key.to_owned()), Bytes::from(sort_key.to_owned()));
        let value = |all: &Values| all.get(&name).copied().flatten();
        let all = self.values.lock().unwrap();
        value(
            &self
                .changed
                .wait_timeout_while(all, PATIENCE, |all| value(all) != expected)
                .unwrap()
                .0,
        )
    }
}
