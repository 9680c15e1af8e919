//! What the REST updates of typed keys do, for the journal.

use serde_json::Value;

use super::rest::bytes;
use crate::application::grants::Row;
use crate::application::journal::{Adds, Again, Effect, Note, Removal, Type};

/// An update of a key, or of a field of a map.
pub(super) struct Update<'a> {
    /// The name of the type in the path.
    pub(super) kind: &'a str,
    pub(super) row: &'a Row,
    pub(super) field: Option<&'a [u8]>,
}

impl Update<'_> {
    /// `None` if a part of the body is not modelled.
    pub(super) fn notes(&self, body: &Value) -> Option<Vec<Note>> {
        let mut parts = Vec::from_iter(body.as_object()?.iter().filter(|it| !it.1.is_null()));
        // The node applies them in this order.
        parts.sort_by_key(|(verb, _)| (*verb != "remove", *verb == "increment"));
        let notes = parts.into_iter().map(|(verb, value)| self.part(verb, value));
        Some(notes.collect::<Option<Vec<_>>>()?.concat())
    }

    fn part(&self, verb: &str, value: &Value) -> Option<Vec<Note>> {
        use Again::{Applies, Nothing, Unknown};
        let Self { kind, row, field } = *self;
        let is_field = field.is_some() || kind == "maps";
        let place = |name: Option<&[u8]>| {
            Some(field.or(name).map_or_else(|| row.clone(), |it| row.item(it)))
        };
        let update = |value: &Value, adds, again, of| {
            Effect::update(format!("{verb} {value}").as_bytes(), adds, again).of_type(of, is_field)
        };
        let add = |adds, again, of| vec![(place(None), update(value, adds, again, of))];
        let step = |again| add(Adds::No, again, Type::Value);
        let remove = |removal| vec![(place(None), Effect::Remove(removal))];
        let pop = |removal| {
            let effects = Effect::pop(Some(format!("{verb} {value}").as_bytes()), removal);
            Vec::from_iter(effects.into_iter().map(|it| (place(None), it)))
        };
        let each = |effect: &dyn Fn(&Value) -> Effect| {
            Vec::from_iter(entries(value).map(|(name, it)| (place(Some(&name)), effect(it))))
        };
        let text = |it: &Value| bytes(it).unwrap_or_else(|| it.to_string().into_bytes());
        Some(match (kind, verb) {
            ("counters", "increment" | "increment_float") => add(Adds::Yes, Applies, Type::Value),
            ("grow-only-counters", "increment") => add(Adds::Yes, Applies, Type::GrowOnlyCounter),
            ("bounded-counters", "amount") => vec![(place(None), Effect::bounded(&text(value)))],
            // It applies only when the counter is created.
            ("bounded-counters", "bound") => Vec::new(),
            ("registers", "set") => add(Adds::Yes, Nothing, Type::Register),
            ("flags", "on") if value == true => add(Adds::Yes, Nothing, Type::Flag),
            ("flags", "on") => remove(Removal::Partial),
            // An item that is already counted writes nothing.
            ("hyperloglogs", "add") => add(Adds::Maybe, Nothing, Type::HyperLogLog),
            ("sets", "add") => each(&|it| update(it, Adds::Yes, Nothing, Type::Set)),
            ("grow-only-sets", "add") => {
                each(&|it| update(it, Adds::Yes, Nothing, Type::GrowOnlySet))
            }
            ("maps", "set") => {
                each(&|it| Effect::put(Some(&text(it)), None).of_type(Type::Value, true))
            }
            ("maps", "increment") => each(&|it| update(it, Adds::Yes, Applies, Type::Value)),
            ("sorted-sets", "add") if !is_field => each(&|it| Effect::score(&text(it))),
            ("sorted-sets", "increment") => {
                each(&|it| update(it, Adds::Yes, Applies, Type::SortedSet))
            }
            ("sets" | "sorted-sets", "remove") if is_field => {
                each(&|_| Effect::Remove(Removal::Partial))
            }
            ("sets" | "sorted-sets" | "maps", "remove") => each(&|_| Effect::put(None, None)),
            ("sets" | "sorted-sets", "pop") => pop(Removal::Partial),
            ("lists", "push") => add(Adds::Yes, Applies, Type::List),
            ("lists", "insert") => add(Adds::Maybe, Applies, Type::List),
            ("lists", "pop") => pop(Removal::Popped),
            ("lists", "move") => {
                let to = Row::new(&row.table, &bytes(&value["destination"])?);
                let push = (Some(to), update(value, Adds::Maybe, Nothing, Type::List));
                [vec![push], pop(Removal::Popped)].concat()
            }
            ("lists", "remove" | "trim") => [step(Unknown), remove(Removal::Partial)].concat(),
            _ => return None,
        })
    }
}

/// The entries of an object, or of a list of names and values. A member is its own value.
fn entries(all: &Value) -> impl Iterator<Item = (Vec<u8>, &Value)> {
    let named = all.as_object().into_iter().flatten();
    let listed = all.as_array().into_iter().flatten().filter_map(|it| match bytes(it) {
        Some(member) => Some((member, it)),
        None => Some((bytes(&it["name"])?, &it["value"])),
    });
    named.map(|(name, value)| (name.clone().into_bytes(), value)).chain(listed)
}
