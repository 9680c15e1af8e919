//! Observes the writes of a command inside a transaction, and labels each key with its events.

use std::collections::BTreeMap;

use meridian_crdt::typed::label::ONLY_EXPIRY;
use meridian_crdt::typed::list::Side;
use meridian_crdt::typed::stream::Section;
use meridian_service::{
    ChangeOutcome, End, ListCommand, ListOperation, ListOutcome, PutOutcome, StreamAccess,
};

use super::names;
use crate::commands::db::request::Target;
use crate::commands::db::slot::{Access, Accessed, Served, SlotCalls};
use crate::commands::prelude::*;
use crate::commands::spec::find_command;

type Serve<'a> = &'a mut dyn FnMut(&TableName, Access) -> Served;

/// What a command did to one key.
#[derive(Default)]
pub(super) struct Written {
    /// Whether it is the command's first argument, in the selected table.
    pub(super) is_first: bool,
    /// Whether it existed before, if that matters.
    pub(super) existed: Option<bool>,
    /// Whether the condition of a write held.
    pub(super) is_applied: bool,
    pub(super) is_changed: bool,
    /// Whether it has lost an element, which may have been its last.
    pub(super) has_shrunk: bool,
    /// The events that follow from the writes, whatever the command.
    pub(super) events: Vec<&'static str>,
    /// How often `MSET` names it.
    pub(super) mentions: usize,
    /// The number of keys that were written before it.
    order: usize,
}

impl Written {
    fn add(&mut self, event: &'static str, has_happened: bool) {
        if has_happened && !self.events.contains(&event) {
            self.events.push(event);
        }
    }

    fn put(&mut self, item: &PutItem, done: &PutOutcome) {
        self.is_applied |= done.applied;
        self.has_shrunk |= item.value.is_none() && done.existed == Some(true);
        self.add("gexpire", matches!(item.expiry, Expiry::At(_)));
    }

    fn change(&mut self, change: &Change, done: &ChangeOutcome) {
        for (step, done) in change.steps.iter().zip(&done.steps) {
            self.is_applied |= done.applied;
            self.is_changed |= done.changed;
            match step.operation {
                Operation::Expire(Some(_)) => self.add("gexpire", done.existed),
                Operation::Expire(None) => self.add("gpersist", done.changed),
                Operation::Clear
                | Operation::Delete
                | Operation::Remove(_)
                | Operation::Unscore(_) => self.has_shrunk |= done.changed,
                _ => {}
            }
        }
        match change.pop.filter(|_| !done.steps.is_empty()).map(|pop| pop.end) {
            Some(End::Random) => self.pop("sspop"),
            Some(End::Lowest) => self.pop("zzpopmin"),
            Some(End::Highest) => self.pop("zzpopmax"),
            None => {}
        }
    }

    fn pop(&mut self, event: &'static str) {
        (self.is_applied, self.has_shrunk) = (true, true);
        self.add(event, true);
    }

    fn push(&mut self, side: Side) {
        self.is_applied = true;
        self.add(if side == Side::Left { "llpush" } else { "lrpush" }, true);
    }
}

/// As [`SlotCalls::drive`], for a command that writes.
pub(crate) fn drive(
    cx: &Ctx<'_>,
    calls: &SlotCalls,
    (words, plan): (&[Bytes], Plan),
    serve: Serve<'_>,
) -> Result<Replied, RequestError> {
    let args = Args::Words(words);
    let command = find_command(args.get(0)).map_or("", |it| it.name);
    let classes = cx.shared.notifier.classes();
    let needs_existence =
        classes.has(b'n') || names::of_store(command).is_some() || command == "getex";
    let mut recorder = Recorder { serve, command, needs_existence, keys: BTreeMap::new() };
    let replied = calls
        .drive(|table, access| recorder.observe(table, &access), plan.evaluate(cx.db(calls)))?;
    for key in words.iter().skip(1).step_by(2).filter(|_| command.starts_with("mset")) {
        recorder
            .keys
            .entry((cx.session.table.clone(), key.clone()))
            .and_modify(|it| it.mentions += 1);
    }
    let mut keys = Vec::from_iter(std::mem::take(&mut recorder.keys));
    for ((table, key), written) in &mut keys {
        written.is_first = *table == cx.session.table && key == args.get(1);
    }
    // A renamed key is deleted last, but reported first.
    let is_rename = matches!(command, "rename" | "renamenx" | "move");
    keys.sort_by_key(|(_, written)| (!(is_rename && written.is_first), written.order));
    for ((table, key), written) in keys.into_iter().filter(|_| replied.is_ok()) {
        let mut events = names::of(command, args, &written, || recorder.exists(&table, &key));
        if command == "bitfield" && names::has_set_no_bits(args, &replied) {
            events.retain(|event| *event != "$setbit");
        }
        if !classes.covers_commands() && !events.contains(&"xexpired") {
            events = vec![ONLY_EXPIRY];
        }
        drop((recorder.serve)(&table, Access::Label(key, events.join(" ").into())));
    }
    Ok(replied)
}

/// It ignores the errors of its own steps, because one that matters aborts the transaction anyway.
struct Recorder<'a> {
    serve: Serve<'a>,
    command: &'static str,
    needs_existence: bool,
    keys: BTreeMap<(TableName, Bytes), Written>,
}

impl Recorder<'_> {
    fn read(&mut self, table: &TableName, key: &Bytes, part: KeyPart) -> KeyOutcome {
        let read = Target { table, level: ConsistencyLevel::One }.read(key.clone(), part);
        match (self.serve)(table, Access::Request(Request::ReadKey(read))) {
            Ok(Accessed::Request(Outcome::Key(found))) => found,
            _ => KeyOutcome::default(),
        }
    }

    fn exists(&mut self, table: &TableName, key: &Bytes) -> bool {
        self.read(table, key, KeyPart::Kind).kind.is_some()
    }

    /// The first call for a key must come before its first write.
    fn key(&mut self, table: &TableName, key: &Bytes) -> &mut Written {
        let (name, order) = ((table.clone(), key.clone()), self.keys.len());
        let existed = (self.needs_existence && !self.keys.contains_key(&name))
            .then(|| self.exists(table, key));
        self.keys.entry(name).or_insert_with(|| Written { existed, order, ..Written::default() })
    }

    fn observe(&mut self, table: &TableName, access: &Access) -> Served {
        if !access.writes() {
            return (self.serve)(table, access.clone());
        }
        self.before(table, access);
        let accessed = (self.serve)(table, access.clone())?;
        match (access, &accessed) {
            (Access::Request(request), Accessed::Request(done)) => self.after(table, request, done),
            (Access::List(command), Accessed::List(done)) => self.after_list(table, command, done),
            (Access::Stream(key, StreamAccess::Remove(..)), Accessed::Stream(done))
                if matches!(self.command, "xadd" | "xtrim") =>
            {
                let key = self.key(table, key);
                key.is_applied = true;
                key.add("txtrim", done.length > 0);
            }
            (Access::Stream(key, _), _) => self.key(table, key).is_applied = true,
            (Access::Bounded(key, _), Accessed::Bounded(done)) => {
                self.key(table, key).is_applied = done.refusal.is_none()
            }
            _ => {}
        }
        Ok(accessed)
    }

    /// Reads what the outcome of a write will not tell.
    fn before(&mut self, table: &TableName, access: &Access) {
        match access {
            Access::Request(Request::Put(put)) => _ = self.key(table, &put.item.key),
            Access::Request(Request::Delete(delete)) => _ = self.key(table, &delete.key),
            Access::Request(Request::Batch(batch)) => {
                batch.items.iter().for_each(|item| _ = self.key(table, &item.key))
            }
            // Across slots, its steps have no outcomes.
            Access::Request(Request::Change(Change { key, steps, .. }))
                if self.command == "smove" =>
            {
                if let [Step { operation: Operation::Insert(member), .. }] = &steps[..] {
                    let found =
                        self.read(table, key, KeyPart::Members(Kind::Set, vec![member.clone()]));
                    self.key(table, key).is_changed = found.elements.is_empty();
                } else {
                    let source = self.key(table, key);
                    (source.is_changed, source.has_shrunk) = (true, true);
                }
            }
            Access::Request(Request::Change(Change { key, .. })) | Access::Bounded(key, _) => {
                _ = self.key(table, key)
            }
            // Redis reports the destination of a move first.
            Access::List(command) => Vec::from_iter(command.keys())
                .into_iter()
                .rev()
                .for_each(|key| _ = self.key(table, key)),
            Access::Stream(key, StreamAccess::Write(rows)) => self.before_stream(table, key, rows),
            _ => {}
        }
    }

    fn before_stream(&mut self, table: &TableName, key: &Bytes, rows: &[(Bytes, Bytes)]) {
        self.key(table, key);
        if let Some((at, value)) =
            rows.iter().find(|(at, _)| Section::of(at) == Some(Section::Consumer))
        {
            let found =
                (self.serve)(table, Access::Stream(key.clone(), StreamAccess::Get(at.clone())));
            let existed = matches!(found, Ok(Accessed::Stream(found)) if !found.rows.is_empty());
            let key = self.key(table, key);
            key.is_changed |= existed;
            key.add("txgroup-createconsumer", !existed && !value.is_empty());
        }
    }

    fn after(&mut self, table: &TableName, request: &Request, outcome: &Outcome) {
        match (request, outcome) {
            (Request::Put(put), Outcome::Put(done)) => {
                self.key(table, &put.item.key).put(&put.item, done)
            }
            (Request::Batch(batch), Outcome::Batch(done)) => {
                for (item, done) in batch.items.iter().zip(&done.results) {
                    done.iter().for_each(|done| self.key(table, &item.key).put(item, done));
                }
            }
            (Request::Delete(delete), Outcome::Put(done)) => {
                let key = self.key(table, &delete.key);
                key.is_applied |= done.existed == Some(true);
                key.has_shrunk = true;
            }
            (Request::Touch(touch), Outcome::Touched(done)) => {
                let key = self.key(table, &touch.key);
                key.is_applied |= done.existed;
                match touch.expiry {
                    Expiry::At(_) => key.add("gexpire", true),
                    _ => key.add("gpersist", done.changed),
                }
            }
            (Request::Change(change), Outcome::Changed(done)) => {
                self.key(table, &change.key).change(change, done)
            }
            _ => {}
        }
    }

    fn after_list(&mut self, table: &TableName, command: &ListCommand, done: &ListOutcome) {
        let is_changed = done.changed > 0 || !done.values.is_empty();
        if let (ListOperation::Move { destination, to, .. }, true) =
            (&command.operation, is_changed)
        {
            self.key(table, destination).push(*to);
        }
        let key = self.key(table, &command.key);
        key.is_applied |= is_changed || done.length > 0;
        key.is_changed |= is_changed;
        match command.operation {
            _ if !is_changed => {}
            ListOperation::Push { side, .. } => key.push(side),
            ListOperation::Pop { side, .. } | ListOperation::Move { from: side, .. } => {
                key.pop(if side == Side::Left { "llpop" } else { "lrpop" })
            }
            _ => key.has_shrunk = true,
        }
    }
}
