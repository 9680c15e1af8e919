//! Runs the clients' shared cases, `crates/client/conformance`, through the Rust SDK.

mod faults;
mod features;

use std::collections::BTreeMap;
use std::ops::Bound;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use meridian_client::{
    AtomicBatch, Change, Client, ClientError, Effect, Element, End, Expiry, Item, Key, KeyChange,
    KeyPart, Kind, ListOperation, Millis, Operation, Pop, Precondition, PutItem, ReadKey,
    ReadValue, Resolved, Selection, Shows, Side, Span, Step, StepOutcome, Table, TableWrite,
    Update, Versions, Watch, WatchEvent, WatchedKeys, WatchedState,
};
use meridian_crdt::typed::estimate;
use meridian_tests::{Cluster, PATIENCE};
use serde_json::{Value, json};

const CASES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../crates/client/conformance");

fn data(value: &Value) -> Bytes {
    value.as_str().unwrap().chars().map(|it| u8::try_from(it).unwrap()).collect()
}

fn text(data: &[u8]) -> String {
    data.iter().copied().map(char::from).collect()
}

fn texts(all: &[Bytes]) -> Value {
    all.iter().map(|it| text(it)).collect()
}

fn each<T>(array: &Value, convert: impl FnMut(&Value) -> T) -> Vec<T> {
    array.as_array().unwrap().iter().map(convert).collect()
}

fn sorted(values: &[ReadValue]) -> Vec<Bytes> {
    let mut all: Vec<Bytes> = values.iter().map(|it| it.value.clone()).collect();
    all.sort();
    all
}

fn item(pair: &Value) -> PutItem {
    let (key, value) = (data(&pair[0]), pair[1].is_string().then(|| data(&pair[1])));
    PutItem { key, value, expiry: Expiry::TableDefault, context: None, write_id: None }
}

fn shown(element: &Element) -> Value {
    match element {
        Element::Value(it) | Element::Member(it) => json!(text(it)),
        Element::Versions(all) => texts(all),
        Element::Scored(member, score) => json!([text(member), score]),
        Element::On => json!(true),
        Element::Registers(..) => Value::Null,
    }
}

fn latest_values(changes: &[KeyChange]) -> Result<Value> {
    let mut states = BTreeMap::new();
    for change in changes {
        let WatchedState::Plain(values) = &change.state else { bail!("no value") };
        states.insert(text(&change.key), texts(&sorted(values)));
    }
    Ok(json!(Vec::from_iter(states)))
}

struct Runner {
    client: Client,
    table: Table,
    context: Option<Bytes>,
    item: Option<Item>,
}

impl Runner {
    async fn call(&mut self, call: &Value) -> Result<Value> {
        let (name, key) = (call[0].as_str().unwrap(), &call[1]);
        match name.split_once('.') {
            None if name == "commit" => Box::pin(self.commit(call)).await,
            None => Box::pin(self.plain(name, key, &call[2])).await,
            Some(("list", method)) => Box::pin(self.list(method, key, &call[2], &call[3])).await,
            Some(("sort_key", method)) => features::encoding(method, key),
            Some(("items", method)) => Box::pin(self.items(method, call)).await,
            Some(("index", method)) => Box::pin(self.index(method, call)).await,
            Some(("bounded", method)) => Box::pin(self.bounded(method, call)).await,
            Some(_) => {
                let (key, field) = (data(key.get(0).unwrap_or(key)), key.get(1).map(data));
                let typed = Typed { client: &self.client, table: &self.table, key, field };
                Box::pin(typed.call(name, &call[2], &call[3])).await
            }
        }
    }

    fn last_read(&self, key: &Value) -> Resolved {
        Resolved { key: data(key), value: None, siblings: 0, context: self.context.clone() }
    }

    async fn plain(&mut self, name: &str, first: &Value, second: &Value) -> Result<Value> {
        let table = self.table.clone();
        Ok(match name {
            "get" => {
                let got = table.get(data(first)).await?;
                self.context = got.context;
                texts(&sorted(&got.values))
            }
            "expires" => {
                let got = table.get(data(first)).await?;
                got.values.iter().map(|it| it.expires.is_some()).collect()
            }
            "put" => table.put(data(first), data(second)).await?.applied.into(),
            "put_after" => {
                table.put_after(&self.last_read(first), data(second)).await?.applied.into()
            }
            "put_if_absent" => {
                let absent = Precondition::new(None, Some(Versions::Any));
                table.put_if(data(first), data(second), &absent).await?.applied.into()
            }
            "delete" => table.delete(data(first)).await?.applied.into(),
            "delete_after" => table.delete_after(&self.last_read(first)).await?.applied.into(),
            "touch" => {
                let now = std::time::UNIX_EPOCH.elapsed()?.as_secs();
                let after = |seconds: u64| Expiry::At(Millis((now + seconds) * 1000));
                let expiry = second.as_u64().map_or(Expiry::Never, after);
                table.touch(data(first), expiry).await?.existed.into()
            }
            "append" => {
                let append = |old: &[ReadValue]| {
                    let parts = sorted(old).into_iter().chain([data(second)]);
                    Update::Put(parts.flatten().collect())
                };
                table.update(data(first), append).await.map(|_| Value::Null)?
            }
            "update_delete" => {
                table.update(data(first), |_| Update::Delete).await.map(|_| Value::Null)?
            }
            "multi_get" => {
                let rows = table.multi_get(each(first, data)).await?;
                rows.into_iter().map(|it| texts(&sorted(&it.unwrap().values))).collect()
            }
            "batch" => {
                let done = table.batch(each(first, item)).await?;
                done.results.into_iter().map(|it| it.unwrap().applied).collect()
            }
            "atomic_batch" => {
                let writes =
                    each(first, |it| TableWrite { table: table.name().clone(), item: item(it) });
                let batch = AtomicBatch { writes, consistency: self.client.consistency() };
                self.client.atomic_batch(batch).await.map(|_| Value::Null)?
            }
            "scan" => {
                let mut pages = table.scan().prefix(data(first)).limit(2).pages();
                let mut keys: Vec<Bytes> = Vec::new();
                while let Some(page) = pages.next_page().await? {
                    keys.extend(page.rows.into_iter().map(|row| row.key));
                }
                keys.sort();
                texts(&keys)
            }
            "watch" => latest_values(&self.initial(data(first)).await?)?,
            _ => bail!("unknown operation"),
        })
    }

    async fn initial(&self, prefix: Bytes) -> Result<Vec<KeyChange>> {
        let mut watch = Watch::new(self.table.name().clone(), WatchedKeys::Prefix(prefix));
        watch.initial = true;
        let (mut watcher, mut changes) = (self.client.watch(watch).await?, Vec::new());
        loop {
            match watcher.next().await? {
                WatchEvent::Change(change) => changes.push(change),
                WatchEvent::Checkpoint(it) if it.initial_done => return Ok(changes),
                _ => {}
            }
        }
    }

    async fn list(
        &self,
        method: &str,
        key: &Value,
        first: &Value,
        second: &Value,
    ) -> Result<Value> {
        let list = self.table.list(data(key));
        let index = |it: &Value| it.as_i64().unwrap();
        Ok(match method {
            "push" => {
                let side = if second == "left" { Side::Left } else { Side::Right };
                list.push(side, each(first, data)).await?.into()
            }
            "pop" => texts(&list.pop(Side::Left, first.as_u64().unwrap()).await?),
            "move" => list
                .move_to(Side::Left, data(first), Side::Right)
                .await?
                .as_deref()
                .map(text)
                .into(),
            "range" => texts(&list.range(index(first), index(second)).await?),
            "count" => list.count().await?.into(),
            "set" => {
                let set = ListOperation::Set { index: index(first), value: data(second) };
                (list.run(set).await?.changed > 0).into()
            }
            "insert" => {
                let (pivot, value) = (data(first), data(second));
                let insert = ListOperation::Insert { side: Side::Right, pivot, value };
                (list.run(insert).await?.changed > 0).into()
            }
            "remove" => {
                let all = ListOperation::Remove { value: data(first), from: Side::Left, count: 0 };
                list.run(all).await?.changed.into()
            }
            "trim" => {
                let trim = ListOperation::Trim { start: index(first), stop: index(second) };
                list.run(trim).await?.length.into()
            }
            _ => bail!("unknown operation"),
        })
    }
}

/// A key of a typed table, or a field of its map.
struct Typed<'a> {
    client: &'a Client,
    table: &'a Table,
    key: Bytes,
    field: Option<Bytes>,
}

impl Typed<'_> {
    fn handle(&self) -> Key {
        let key = self.table.key(self.key.clone());
        match self.field.clone() {
            Some(field) => key.field(field),
            None => key,
        }
    }

    async fn call(&self, name: &str, first: &Value, second: &Value) -> Result<Value> {
        let key = self.handle();
        let float = |it: &Value| it.as_f64().unwrap();
        let steps =
            |operation: fn(Bytes) -> Operation| each(first, |it| self.step(operation(data(it))));
        Ok(match name {
            "counter.increment" => {
                key.add(first.as_str().unwrap().parse()?).await?.to_string().into()
            }
            "counter.increment_float" => self.apply(Operation::AddFloat(float(first))).await?,
            "grow_only_counter.increment" => {
                self.apply(Operation::Grow(u32::try_from(first.as_u64().unwrap())?)).await?
            }
            "register.set" => self.apply(Operation::Assign(data(first))).await?,
            "flag.set" => self.apply(Operation::Switch(first.as_bool().unwrap())).await?,
            "set.add" => key.insert(each(first, data)).await?.into(),
            "set.remove" => key.remove(each(first, data)).await?.into(),
            "set.pop" => {
                let mut members = self.pop(Kind::Set, End::Random, first).await?;
                members.sort_by(|a, b| a.as_str().cmp(&b.as_str()));
                members.into()
            }
            "grow_only_set.add" => self.count(steps(Operation::InsertForGood), false).await?,
            "hyperloglog.add" => self.count(steps(Operation::Observe), false).await?,
            "map.set" => {
                let set = |it: &Value| Step::of_field(data(&it[0]), Operation::Set(data(&it[1])));
                self.count(each(first, set), false).await?
            }
            "map.remove" => {
                self.count(each(first, |it| Step::of_field(data(it), Operation::Clear)), true)
                    .await?
            }
            "sorted_set.add" => {
                key.score(each(first, |it| (data(&it[0]), float(&it[1])))).await?.into()
            }
            "sorted_set.increment" => {
                self.apply(Operation::Raise(data(first), float(second))).await?[1].clone()
            }
            "sorted_set.remove" => self.count(steps(Operation::Unscore), true).await?,
            "sorted_set.pop" => self.pop(Kind::SortedSet, End::Lowest, first).await?.into(),
            _ => Box::pin(self.query(name, first)).await?,
        })
    }

    async fn query(&self, name: &str, argument: &Value) -> Result<Value> {
        let key = self.handle();
        Ok(match name {
            "counter.get" => text(&key.get().await?.unwrap_or(Bytes::from_static(b"0"))).into(),
            "grow_only_counter.get" => self.only(Kind::GCounter, json!("0")).await?,
            "register.get" => self.only(Kind::MvRegister, json!([])).await?,
            "flag.get" => self.only(Kind::Flag, json!(false)).await?,
            "set.contains" => key.contains(data(argument)).await?.into(),
            "set.members" | "grow_only_set.members" => texts(&key.members().await?),
            "set.count" | "map.count" | "sorted_set.count" => key.count().await?.into(),
            "map.get" => key.field(data(argument)).get().await?.as_deref().map(text).into(),
            "map.fields" => {
                let mut fields = BTreeMap::new();
                for it in key.elements().await? {
                    let value = matches!(it.element, Element::Value(_)).then(|| shown(&it.element));
                    fields.insert(it.field.as_deref().map(text), value);
                }
                json!(Vec::from_iter(fields))
            }
            "sorted_set.score" => {
                let member = KeyPart::Members(Kind::SortedSet, vec![data(argument)]);
                self.read(member).await?[0][1].clone()
            }
            "sorted_set.range" => {
                let bound = |it: &Value| it.as_f64().map_or(Bound::Unbounded, Bound::Included);
                let selection = Selection {
                    span: Span::Scores(bound(&argument["min"]), bound(&argument["max"])),
                    reversed: argument["reverse"].as_bool().unwrap_or(false),
                    skip: argument["offset"].as_u64().unwrap_or(0),
                    count: argument["limit"].as_u64().unwrap_or(1000),
                };
                self.read(KeyPart::Selected(Kind::SortedSet, selection)).await?
            }
            "hyperloglog.estimate" => {
                let elements = key.elements().await?;
                let rows = elements.iter().filter_map(|it| match &it.element {
                    Element::Registers(_, registers) => Some(&**registers),
                    _ => None,
                });
                estimate(rows).into()
            }
            _ => bail!("unknown operation"),
        })
    }

    fn step(&self, operation: Operation) -> Step {
        Step { field: self.field.clone(), ..Step::new(operation) }
    }

    /// Returns the element as the operation left it.
    async fn apply(&self, operation: Operation) -> Result<Value> {
        let done = self.change(vec![self.step(operation)], None).await?;
        Ok(done[0].element.as_ref().map_or(Value::Null, shown))
    }

    /// Runs the steps, and counts those whose element `existed` or did not.
    async fn count(&self, steps: Vec<Step>, existed: bool) -> Result<Value> {
        let done = self.change(steps, None).await?;
        Ok(done.iter().filter(|it| it.existed == existed).count().into())
    }

    async fn pop(&self, kind: Kind, end: End, count: &Value) -> Result<Vec<Value>> {
        let pop = Pop { end, count: usize::try_from(count.as_u64().unwrap())? };
        let done = self.change(Vec::new(), Some((kind, pop))).await?;
        Ok(done.iter().filter_map(|it| it.element.as_ref()).map(shown).collect())
    }

    async fn change(&self, steps: Vec<Step>, pop: Option<(Kind, Pop)>) -> Result<Vec<StepOutcome>> {
        let (kind, pop) = pop.unzip();
        let change = Change {
            table: self.table.name().clone(),
            key: self.key.clone(),
            kind,
            replaces: false,
            condition: None,
            shows: if steps.len() == 1 { Shows::After } else { Shows::Nothing },
            steps,
            pop,
            consistency: self.client.consistency(),
            write_id: None,
        };
        Ok(self.client.change(change).await?.steps)
    }

    async fn only(&self, kind: Kind, missing: Value) -> Result<Value> {
        let found = self.read(KeyPart::Members(kind, Vec::new())).await?;
        Ok(found.get(0).cloned().unwrap_or(missing))
    }

    async fn read(&self, part: KeyPart) -> Result<Value> {
        let (table, key, field) = (self.table.name().clone(), self.key.clone(), self.field.clone());
        let read = ReadKey { table, key, field, part, consistency: self.client.consistency() };
        Ok(self.client.read_key(read).await?.elements.iter().map(|it| shown(&it.element)).collect())
    }
}

fn check(step: &Value, result: Result<Value>) -> Result<()> {
    let Some(code) = step["error"].as_str() else {
        let found = result?;
        ensure!(step.get("expect").is_none_or(|it| *it == found), "got {found}");
        return Ok(());
    };
    let error = result.err().context("the call succeeded")?.downcast::<ClientError>()?;
    let found = error.as_request_error().map(|it| it.code().id);
    ensure!(found == Some(code) && error.effect() == Effect::NotApplied, "got {error}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_rust_sdk_passes_the_shared_cases() -> Result<()> {
    let mut cases: Vec<Value> = Vec::new();
    for entry in std::fs::read_dir(CASES)? {
        let path = entry?.path();
        if path.extension().is_some_and(|it| it == "json") && !path.ends_with("faults.json") {
            cases.extend(serde_json::from_slice::<Vec<Value>>(&std::fs::read(path)?)?);
        }
    }
    ensure!(!cases.is_empty(), "{CASES} has no cases");
    let cluster = Cluster::start("one-node").await?;
    let client = cluster.client(&cluster.nodes()?[0].datacenter).await?;
    for case in cases {
        let name = format!("conformance.{}", case["name"].as_str().unwrap());
        let policy = case["policy"].as_str().unwrap();
        let mut create = vec!["table", "create", &name, "--policy", policy];
        create.extend(case.get("sort_key").map(|_| "--sort-key"));
        cluster.meridian(&create)?;
        if case["stock"] == true {
            cluster.meridian(&[
                "table",
                "create",
                &format!("{name}-stock"),
                "--policy",
                "typed",
            ])?;
        }
        let mut runner = Runner {
            client: client.clone(),
            table: client.table(&name)?,
            context: None,
            item: None,
        };
        for step in case["steps"].as_array().unwrap() {
            let place = || format!("{name}: {step}");
            let result = tokio::time::timeout(PATIENCE, runner.call(&step["call"])).await;
            check(step, result.with_context(place)?).with_context(place)?;
        }
    }
    Ok(())
}
