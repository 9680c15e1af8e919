//! What nodes show readers of keys with several rows or values, once everything had its time to heal.

use std::sync::Arc;
use std::time::Duration;

use meridian_runtime::Node;
use meridian_service::{CallContext, Outcome, Service};
use meridian_types::{ConsistencyLevel, RequestId};

use super::words::Doing;
use super::{Clients, typed};
use crate::history::{Key, KeyRow, Shown, What};
use crate::sim::Micros;

/// How long a node has for one answer.
const ANSWERS_WITHIN: Micros = Micros::from_secs(1);

impl Clients {
    /// Has every node that runs tell what it shows, at ONE, so that each tells what it has itself. By
    /// when all have; `None` where there are no such keys.
    pub(crate) fn read_everywhere(&self) -> Option<Micros> {
        let setting = &self.cluster.setting;
        let merges = |key: &Key| setting.tables.get(&key.table).is_some_and(|table| table.merges);
        let keys = setting.keys.keys().filter(|key| key.row == KeyRow::Head || merges(key));
        let keys: Vec<Key> = keys.copied().collect();
        for (id, (owner, node)) in self.doors.all() {
            for &key in &keys {
                let (clients, node) = (self.clone(), Arc::clone(&node));
                self.spawner.spawn(owner, async move {
                    let shown = clients.shown(&node, key).await;
                    clients.record.tell(What::Shown { node: id, key, shown });
                });
            }
        }
        let has_objects = self.read_objects(ANSWERS_WITHIN);
        // Of some keys two things are asked, one after the other.
        (has_objects || !keys.is_empty())
            .then(|| self.agenda.now() + ANSWERS_WITHIN + ANSWERS_WITHIN)
    }

    /// What a node shows of a key; `None` where it does not say.
    async fn shown(&self, node: &Arc<Node>, key: Key) -> Option<Shown> {
        if key.row == KeyRow::Only {
            let Outcome::Got(got) = self.ask(node, Doing::Get(key)).await? else { return None };
            let values = got.values.into_iter().map(|value| (key, value.value));
            let count = values.len() as u64;
            return Some(Shown { rows: values.collect(), count });
        }
        let Outcome::Key(all) = self.ask(node, Doing::Elements(key)).await? else { return None };
        let Outcome::Key(counted) = self.ask(node, Doing::Count(key)).await? else { return None };
        Some(Shown { rows: typed::rows(key, &all), count: counted.count })
    }

    async fn ask(&self, node: &Arc<Node>, doing: Doing) -> Option<Outcome> {
        let request = doing.request(ConsistencyLevel::One, 0, &self.cluster)?;
        let timeout = Duration::from_micros(ANSWERS_WITHIN.0);
        let context = CallContext { id: RequestId::from_bytes([0; 16]), timeout };
        node.call(context, request).await.ok()
    }
}
