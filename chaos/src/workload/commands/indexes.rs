//! The `index-queries` workload. Each object has its own keys and its own range of field values.

use meridian_service::{Delete, Expiry, Put, PutItem, Request};
use meridian_wire::v1::QueryIndexRequest;
use serde_json::{Value, json};

use super::mix::Choice;
use super::request::{Connection, FOREIGN, MAX_PAGES, Target, foreign};
use crate::history::{Command, DataType, Failure, Object, Op, Reply};
use crate::sim::Draw;

/// The name of the indexed field, and of the index.
pub(crate) const FIELD: &str = "rank";

const KEYS: [u8; 6] = [0, 1, 2, 3, 4, 5];
const PAGE_KEYS: u32 = 3;

pub(super) fn draw(choice: Choice, draw: &mut Draw) -> Vec<Command> {
    let key = draw.pick(&KEYS).copied().unwrap_or_default();
    let mut earlier =
        || Op::value(u32::try_from(draw.between(0, choice.nth.into())).unwrap_or_default());
    let (a, b) = (earlier(), earlier());
    let op = match (choice.reads, draw.below(4)) {
        (true, 0) => Op::Query(a, a),
        (true, 1) => Op::Query(a.min(b), a.max(b)),
        (true, _) => Op::Query(a.min(b), Op::value(Object::MAX_CALLS)),
        (false, 0) => Op::Remove(key),
        (false, _) => Op::Assign(key, Op::value(choice.nth)),
    };
    vec![Command { key: 0, data: DataType::Indexed, op }]
}

impl Target {
    pub(super) async fn run_indexed(
        &self,
        connection: &impl Connection,
        op: Op,
    ) -> Result<Reply, Failure> {
        let (table, consistency) = (self.table.name.clone(), self.consistency);
        let (context, write_id) = (None, None);
        let request = match op {
            Op::Assign(key, value) => {
                let key = self.object.key_name(key).into();
                let value =
                    Some(json!({ FIELD: self.field(value), "value": value }).to_string().into());
                let item = PutItem { key, value, expiry: Expiry::Never, context, write_id };
                Request::Put(Put { table, item, condition: None, consistency, with_context: false })
            }
            Op::Remove(key) => {
                let (key, report_existed) = (self.object.key_name(key).into(), false);
                Request::Delete(Delete {
                    table,
                    key,
                    context,
                    write_id,
                    consistency,
                    report_existed,
                })
            }
            Op::Query(low, high) => return self.query(connection, low, high).await,
            _ => return self.query(connection, 0, Op::value(Object::MAX_CALLS)).await,
        };
        connection.send(self.context, request).await.map(|_| Reply::Done)
    }

    fn field(&self, value: i64) -> i64 {
        i64::from(self.object.number) * 100 + (value >> Object::MAX_CALLS)
    }

    async fn query(
        &self,
        connection: &impl Connection,
        low: i64,
        high: i64,
    ) -> Result<Reply, Failure> {
        let (mut request, mut all) = (QueryIndexRequest::default(), Vec::new());
        (request.table, request.consistency) = self.table_and_level();
        (request.index, request.limit) = (FIELD.to_owned(), PAGE_KEYS);
        let bound = |value| Some(self.field(value).to_string());
        if low == high {
            request.eq = bound(low);
        } else {
            (request.gte, request.lte) = (bound(low), bound(high));
        }
        let value = |json: &[u8]| serde_json::from_slice::<Value>(json).ok()?["value"].as_i64();
        for _ in 0..MAX_PAGES {
            let page = connection.send_data(self, request.clone()).await?;
            for found in page.matches {
                let key = KEYS.into_iter().find(|key| found.key == self.object.key_name(*key));
                let (Some(key), [_, ..]) = (key, &*found.values) else { return Ok(foreign()) };
                all.extend(
                    found.values.iter().map(|it| (key, value(&it.value).unwrap_or(FOREIGN))),
                );
            }
            request.cursor = page.next;
            if request.cursor.is_none() {
                all.sort_unstable();
                return Ok(Reply::Elements(all));
            }
        }
        Ok(foreign())
    }
}
