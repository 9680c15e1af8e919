//! The `items` workload: each object is one partition of a table with sort keys.

use bytes::Bytes;
use meridian_wire::v1::item_write::Action;
use meridian_wire::v1::{
    Condition, ItemWrite, ReadItemsRequest, SortKeyRange, WriteItemsRequest, WriteItemsResponse,
};

use super::accounts::unsent;
use super::mix::Choice;
use super::request::{Connection, MAX_PAGES, Target, foreign, number, text};
use crate::history::{Command, DataType, Failure, Op, Reply};
use crate::sim::Draw;

/// Enough for a range delete to find more than 16 items, from which on it writes a range tombstone.
const ITEMS: u8 = 32;
const BATCH: u8 = 12;
const PAGE_ITEMS: u32 = 7;

pub(super) fn draw(choice: Choice, draw: &mut Draw) -> Vec<Command> {
    let mut item = || u8::try_from(draw.below(ITEMS.into())).unwrap_or_default();
    let (a, b, value) = (item(), item(), Op::value(choice.nth));
    let ops = match (choice.reads, draw.below(12)) {
        (true, ..6) => vec![Op::Read],
        (true, _) => vec![Op::ReadRange(a, b)],
        (false, 0) => vec![Op::RemoveRange(a.min(b), a.max(b))],
        (false, 1) => vec![Op::RemoveRange(a % 3, ITEMS - 1 - b % 3)],
        (false, 2 | 3) => vec![Op::Remove(a)],
        (false, 4 | 5) => vec![Op::Assign(a, value)],
        (false, _) => (a..a + BATCH).map(|item| Op::Assign(item % ITEMS, value)).collect(),
    };
    ops.into_iter().map(|op| Command { key: 0, data: DataType::Partition, op }).collect()
}

impl Target {
    pub(super) async fn run_items(
        &self,
        connection: &impl Connection,
        commands: &[Command],
    ) -> Result<Vec<Reply>, Failure> {
        let mut writes = Vec::new();
        for &Command { op, .. } in commands {
            writes.push(match op {
                Op::Assign(item, value) => write(item, Some(Action::Put(text(value)))),
                Op::Remove(item) => write(item, Some(Action::Delete(true))),
                Op::RemoveRange(first, last) => {
                    return Ok(vec![self.delete_range(connection, first, last).await?]);
                }
                _ => return Ok(vec![self.read_items(connection, op).await?]),
            });
        }
        let applied = self.write_items(connection, writes).await?.applied;
        Ok(vec![if applied { Reply::Done } else { foreign() }; commands.len()])
    }

    /// Deletes a range on the condition that the items which were just absent still are. That
    /// proves which writes the delete has not seen, and so must spare.
    async fn delete_range(
        &self,
        connection: &impl Connection,
        first: u8,
        last: u8,
    ) -> Result<Reply, Failure> {
        let is_absent = |item| {
            let mut check = write(item, None);
            check.set_condition(Condition::Absent);
            check
        };
        let probe = self.write_items(connection, (first..=last).map(is_absent).collect());
        let failed = probe.await.map_err(unsent)?.failed;
        let (present, absent): (Vec<_>, Vec<_>) =
            (first..=last).partition(|item| failed.contains(&u32::from(item - first)));
        let delete = ItemWrite {
            action: Some(Action::DeleteRange(range(first, last))),
            ..Default::default()
        };
        let writes = absent.into_iter().map(is_absent).chain([delete]).collect();
        match self.write_items(connection, writes).await?.applied {
            true => Ok(Reply::Elements(present.into_iter().map(|item| (item, 0)).collect())),
            false => Err(Failure::ABORTED),
        }
    }

    async fn write_items(
        &self,
        connection: &impl Connection,
        writes: Vec<ItemWrite>,
    ) -> Result<WriteItemsResponse, Failure> {
        let mut request = WriteItemsRequest::default();
        (request.table, request.consistency) = self.table_and_level();
        (request.partition, request.writes) = (self.object.key_name(0).into(), writes);
        connection.send_data(self, request).await
    }

    async fn read_items(&self, connection: &impl Connection, op: Op) -> Result<Reply, Failure> {
        let (mut request, mut all) = (ReadItemsRequest::default(), Vec::new());
        (request.table, request.consistency) = self.table_and_level();
        request.partition = self.object.key_name(0).into();
        if let Op::ReadRange(from, to) = op {
            request.range = Some(range(from.min(to), from.max(to)));
            (request.reverse, request.limit) = (from > to, PAGE_ITEMS);
        }
        for _ in 0..MAX_PAGES {
            let page = connection.send_data(self, request.clone()).await?;
            for item in page.items {
                let ([name], [_, ..]) = (&*item.sort_key, &*item.values) else {
                    return Ok(foreign());
                };
                let start = all.len();
                all.extend(item.values.iter().map(|it| (*name, number(&it.value))));
                all[start..].sort_unstable();
            }
            request.cursor = page.next;
            if request.cursor.is_none() {
                return Ok(Reply::Elements(all));
            }
        }
        Ok(foreign())
    }
}

fn sort_key(item: u8) -> Bytes {
    vec![item].into()
}

fn write(item: u8, action: Option<Action>) -> ItemWrite {
    let mut write = ItemWrite::default();
    (write.sort_key, write.action) = (sort_key(item), action);
    write
}

/// A range that reaches the first or the last item is open at that end.
fn range(first: u8, last: u8) -> SortKeyRange {
    SortKeyRange {
        start: if first > 0 { sort_key(first) } else { Bytes::new() },
        end: (last < ITEMS - 1).then(|| sort_key(last + 1)),
        ..Default::default()
    }
}
