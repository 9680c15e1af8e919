//! The operations on sort keys, indexes and bounded counters.

use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use meridian_client::operations::{CreateIndexRequest, DropIndexRequest, ListIndexesRequest};
use meridian_client::{
    BoundedRefusal, Condition, IndexQuery, IndexValue, Item, ItemWrite, Partition, SortKey,
    SortKeyPart, SortKeyRange, WatchedState,
};
use serde_json::{Value, json};

use super::{Runner, data, each, shown, sorted, text, texts};

const PAGE_ROWS: usize = 2;

fn part(value: &Value) -> SortKeyPart {
    let Some((kind, it)) = value.as_object().and_then(|it| it.iter().next()) else {
        return match value {
            Value::String(it) => it.clone().into(),
            Value::Bool(it) => (*it).into(),
            _ => value.as_i64().unwrap().into(),
        };
    };
    let digits = it.as_str().unwrap_or_default();
    match kind.as_str() {
        "bytes" => data(it).into(),
        "integer" if digits.starts_with('-') => digits.parse::<i64>().unwrap().into(),
        "integer" => digits.parse::<u64>().unwrap().into(),
        "float" => digits.parse::<f64>().unwrap().into(),
        _ => {
            let millis = value["time"].as_i64().unwrap();
            let distance = Duration::from_millis(millis.unsigned_abs());
            SortKeyPart::from(if millis < 0 {
                UNIX_EPOCH - distance
            } else {
                UNIX_EPOCH + distance
            })
        }
    }
}

fn tuple(parts: Vec<SortKeyPart>) -> SortKey {
    parts.into_iter().fold(SortKey::new(), SortKey::with)
}

fn tuple_of(value: &Value) -> SortKey {
    if value.is_array() { tuple(each(value, part)) } else { SortKey::of(part(value)) }
}

fn sort_key(value: &Value) -> Bytes {
    if value.is_string() { data(value) } else { tuple_of(value).into() }
}

fn range(options: &Value) -> SortKeyRange {
    let fields = options.as_object().unwrap().iter();
    fields.fold(SortKeyRange::all(), |range, (name, it)| match name.as_str() {
        "start" if it.is_string() => range.start(data(it)),
        "start" => range.start(tuple_of(it)),
        "end" if it.is_string() => range.end(data(it)),
        "end" => range.end(tuple_of(it)),
        "prefix" if it.is_array() => range.prefix(tuple_of(it)),
        "prefix" => range.prefix(sort_key(it)),
        _ => range,
    })
}

/// The size of the next page, after so many results.
fn page_size(options: &Value, found: usize) -> usize {
    let limit = options["limit"].as_u64().map_or(usize::MAX, |it| usize::try_from(it).unwrap());
    PAGE_ROWS.min(limit - found)
}

async fn values_in(partition: &Partition, options: &Value) -> Result<Value> {
    let (mut query, mut found) = (partition.range(range(options)), Vec::new());
    if options["reverse"] == true {
        query = query.reverse();
    }
    while page_size(options, found.len()) > 0 {
        query = query.limit(page_size(options, found.len()));
        let page = query.fetch().await?;
        found.extend(page.items.iter().flat_map(|it| sorted(&it.values)));
        let Some(next) = page.next else { break };
        query = query.after(next);
    }
    Ok(texts(&found))
}

async fn matching_keys(mut query: IndexQuery, options: &Value) -> Result<Value> {
    for (name, bound) in options.as_object().unwrap() {
        let bound = bound.as_str().map_or_else(|| IndexValue::json(bound.to_string()), Into::into);
        query = match name.as_str() {
            "eq" => query.eq(bound),
            "gt" => query.gt(bound),
            "gte" => query.gte(bound),
            "lt" => query.lt(bound),
            "lte" => query.lte(bound),
            _ => query,
        };
    }
    let mut found = Vec::new();
    while page_size(options, found.len()) > 0 {
        query = query.limit(page_size(options, found.len()));
        let page = query.fetch().await?;
        found.extend(page.items.into_iter().map(|it| it.key));
        let Some(next) = page.next else { break };
        query = query.after(next);
    }
    Ok(texts(&found))
}

pub(super) fn encoding(method: &str, key: &Value) -> Result<Value> {
    let bytes = sort_key(key);
    let again = SortKey::decode(&bytes).map(|parts| Bytes::from(tuple(parts)));
    Ok(match method {
        "is_tuple" => again.is_some().into(),
        "encode" => {
            ensure!(again.as_ref() == Some(&bytes), "decoded to {again:?}");
            format!("{bytes:x}").into()
        }
        _ => bail!("unknown operation"),
    })
}

impl Runner {
    fn item_write(&self, given: &Value) -> ItemWrite {
        if let Some(options) = given.get("delete_range") {
            return ItemWrite::delete_range(range(options));
        }
        let (key, last) = (sort_key(&given["sort_key"]), || self.item.clone().unwrap());
        let write = match given.get("put") {
            Some(value) => ItemWrite::put(key, data(value)),
            None if given["delete"] == true => ItemWrite::delete(key),
            None => ItemWrite::check(key),
        };
        given.as_object().unwrap().iter().fold(write, |write, (name, it)| match name.as_str() {
            "if_absent" => write.condition(Condition::Absent),
            "if_present" => write.condition(Condition::Present),
            "if_version" => write.if_version(last().version),
            "context" => write.context(last().context),
            "ttl" => write.ttl(Duration::from_secs(it.as_u64().unwrap())),
            _ => write,
        })
    }

    pub(super) async fn commit(&self, call: &Value) -> Result<Value> {
        let (table, mut batch) = (&self.table, self.table.atomic_batch());
        let stock = self.client.table(&format!("{}-stock", table.name()))?;
        for step in &call.as_array().unwrap()[1..] {
            let key = data(&step["key"]);
            batch = match (step["add"].as_i64(), step.get("item"), step.get("put")) {
                (Some(amount), ..) => batch.add_bounded(&stock, key, amount),
                (_, Some(write), _) => batch.item(table, key, self.item_write(write)),
                (.., Some(value)) => batch.put(table, key, data(value)),
                _ => batch.delete(table, key),
            };
        }
        let done = batch.commit().await?;
        Ok(json!([done.failed, done.refusal.map(|it| it.to_string().replace(' ', "_"))]))
    }

    pub(super) async fn items(&mut self, method: &str, call: &Value) -> Result<Value> {
        let (partition, first) = (self.table.partition(data(&call[1])), &call[2]);
        Ok(match method {
            "get" => {
                self.item = partition.get(sort_key(first)).await?;
                self.item.as_ref().map(|it| texts(&sorted(&it.values))).into()
            }
            "expires" => {
                let item = partition.get(sort_key(first)).await?.context("no item")?;
                item.values.iter().map(|it| it.expires.is_some()).collect()
            }
            "get_many" => {
                let items = partition.get_many(each(first, sort_key)).await?;
                items.iter().map(|it| texts(&sorted(&it.values))).collect()
            }
            "count" => partition.count(range(first)).await?.into(),
            "touch" => {
                let ttl = call[3].as_u64().map(Duration::from_secs);
                partition.touch(sort_key(first), ttl).await?.into()
            }
            "put" => partition.put(sort_key(first), data(&call[3])).await?.into(),
            "delete" => partition.delete(sort_key(first)).await?.into(),
            "delete_range" => partition.delete_range(range(first)).await?.into(),
            "range" => Box::pin(values_in(&partition, first)).await?,
            "batch" => partition.write(each(first, |it| self.item_write(it))).await?.failed.into(),
            "watch" => {
                let changes = self.initial(data(&call[1])).await?;
                let items = changes.iter().filter_map(Item::changed).flatten();
                let mut latest: BTreeMap<_, _> = items.map(|it| (it.sort_key, it.values)).collect();
                latest.retain(|_, values| !values.is_empty());
                latest.iter().map(|(key, it)| json!([text(key), texts(&sorted(it))])).collect()
            }
            _ => bail!("unknown operation"),
        })
    }

    pub(super) async fn index(&self, method: &str, call: &Value) -> Result<Value> {
        let table = self.table.name().to_string();
        let [name, field] = [1_usize, 2].map(|at| call[at].as_str().unwrap_or_default().to_owned());
        let list = ListIndexesRequest { table: table.clone(), local: false };
        Ok(match method {
            "create" => {
                let create = CreateIndexRequest { table, name, field, if_not_exists: false };
                self.client.admin(&create).await?.changed.into()
            }
            "drop" => {
                let drop = DropIndexRequest { table, name, if_exists: false };
                self.client.admin(&drop).await?.changed.into()
            }
            "list" => {
                let listed = self.client.admin(&list).await?;
                listed.indexes.iter().map(|it| json!([it.name, it.field])).collect()
            }
            "wait" => {
                let is_ready = || async {
                    let listed = self.client.admin(&list).await.unwrap();
                    listed.indexes.iter().any(|it| it.name == name && it.ready)
                };
                meridian_tests::eventually("the index is built", is_ready).await?.into()
            }
            "items" => {
                let query = self.table.index(name).eq(IndexValue::json(call[2].to_string()));
                let rows = query.fetch().await?.items.into_iter().map(|it| {
                    json!([text(&it.key), it.sort_key.as_deref().map(text), it.version.is_some()])
                });
                rows.collect()
            }
            "query" => Box::pin(matching_keys(self.table.index(name), &call[2])).await?,
            _ => bail!("unknown operation"),
        })
    }

    pub(super) async fn bounded(&self, method: &str, call: &Value) -> Result<Value> {
        let mut counter = self.table.bounded(data(&call[1]));
        if let Some(bound) = call[3].as_str() {
            counter = counter.with_bound(bound.parse()?);
        }
        let amount = call[2].as_str().unwrap_or("0").parse()?;
        Ok(match method {
            "increment" => counter.add(amount).await?.value.to_string().into(),
            "decrement" => match counter.take(amount).await? {
                Ok(state) => state.value.to_string().into(),
                Err(BoundedRefusal::SoldOut) => "sold_out".into(),
                Err(_) => "none_left_here".into(),
            },
            "get" => counter.get().await?.map_or(Value::Null, |it| {
                let shares: u64 = it.shares.values().sum();
                json!([it.value.to_string(), it.bound.to_string(), shares.to_string()])
            }),
            "watch" => {
                let change = self.initial(data(&call[1])).await?.pop().context("no change")?;
                let WatchedState::Typed(page) = &change.state else { bail!("no counter") };
                page.elements.iter().skip(1).map(|it| shown(&it.element)).collect()
            }
            _ => bail!("unknown operation"),
        })
    }
}
