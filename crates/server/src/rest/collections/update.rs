//! Updates of typed keys. Each body becomes the steps of one atomic change.

use std::collections::BTreeMap;
use std::fmt;
use std::marker::PhantomData;

use axum::Json;
use axum::body::Bytes as Body;
use axum::extract::State;
use axum::extract::rejection::BytesRejection;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use meridian_crdt::typed::{Element, Kind, Operation};
use meridian_service::{
    Change, End, Expiry, KeyElement, Outcome, Pop, Request, RequestError, Shows, Step, StepOutcome,
};
use meridian_types::Hlc;
use schemars::JsonSchema;
use serde::de::value::{MapAccessDeserializer, SeqAccessDeserializer};
use serde::de::{DeserializeOwned, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

use super::contents::{Score, finite};
use super::read::{Counter, number};
use super::{IN_FIELD, KeyContents};
use crate::rest::Desk;
use crate::rest::extract::{Call, Refusal};
use crate::rest::kv::answer;
use crate::rest::problem::invalid;
use crate::rest::text::JsonBytes;

/// A step with its result.
pub(super) type Done = (Step, StepOutcome);

/// The body of an update.
pub(super) trait Update: DeserializeOwned + JsonSchema + Send + 'static {
    type Response: Serialize + JsonSchema;

    fn steps(self) -> Result<Vec<Step>, RequestError>;

    /// The members to pop instead of running steps.
    fn pop(&self) -> Option<Pop> {
        None
    }

    /// `None` if the results do not fit the steps.
    fn response(done: Vec<Done>) -> Option<Self::Response>;
}

pub(super) async fn update<U: Update>(
    State(desk): State<Desk>,
    call: Call,
    body: Result<Body, BytesRejection>,
) -> Response {
    let change = body.map_err(Refusal::from).and_then(|body| {
        let update: U = call.json(&body)?;
        let pop = update.pop();
        Ok(change(&call, update.steps()?, pop)?)
    });
    let steps = change.as_ref().map(|change| change.steps.clone()).unwrap_or_default();
    let pops = change.as_ref().ok().and_then(|change| change.pop.and(change.kind));
    answer(&desk, &call, change.map(Request::Change), |outcome| {
        let Outcome::Changed(changed) = outcome else { return None };
        if let Some(kind) = pops {
            return Some(Json(Updated::popped(kind, changed.steps)).into_response());
        }
        let done = steps.into_iter().zip(changed.steps);
        let done = done.filter(|(step, _)| !matches!(step.operation, Operation::Expire(_)));
        Some(Json(U::response(done.collect())?).into_response())
    })
    .await
}

fn change(call: &Call, mut steps: Vec<Step>, pop: Option<Pop>) -> Result<Change, RequestError> {
    if steps.is_empty() && pop.is_none() {
        return Err(invalid("body", "the update is empty".to_owned()));
    }
    if pop.is_some() && !steps.is_empty() {
        return Err(invalid("pop", "cannot be combined with other parts of an update".to_owned()));
    }
    if let Some(field) = call.own(&IN_FIELD)? {
        if pop.is_some() {
            return Err(invalid("pop", "cannot be used on a map field".to_owned()));
        }
        steps.iter_mut().for_each(|step| step.field = Some(field.clone()));
    }
    // Steps that only clear fields would match a key of any type.
    let kind = steps.iter().any(|step| step.field.is_some()).then_some(Kind::Map);
    let popped = pop.map(|it| if it.end == End::Random { Kind::Set } else { Kind::SortedSet });
    let shows = if steps.iter().any(is_increment) { Shows::After } else { Shows::Nothing };
    match call.expiry()? {
        Expiry::TableDefault | Expiry::Keep => {}
        _ if pop.is_some() => {
            let why = "cannot be combined with `ttl` or `expires`; set the expiry with `:touch`";
            return Err(invalid("pop", why.to_owned()));
        }
        Expiry::Never => steps.push(Step::new(Operation::Expire(None))),
        Expiry::At(at) => steps.push(Step::new(Operation::Expire(Some(at)))),
    }
    Ok(Change {
        table: call.table()?,
        key: call.key()?,
        kind: popped.or(kind),
        replaces: false,
        condition: None,
        steps,
        pop,
        shows,
        consistency: call.consistency,
        write_id: call.write_id()?,
    })
}

fn is_increment(step: &Step) -> bool {
    matches!(
        step.operation,
        Operation::Add(_) | Operation::Grow(_) | Operation::AddFloat(_) | Operation::Raise(..)
    )
}

/// Values by name: an object, or a list if some names are not UTF-8.
#[derive(JsonSchema)]
#[schemars(untagged)]
#[schemars(rename = "ByName_{V}")]
enum ByName<V> {
    Object(BTreeMap<String, V>),
    List(Vec<Named<V>>),
}

// A derived untagged enum buffers its input, which loses a score's digits and a value's error.
impl<'de, V: Deserialize<'de>> Deserialize<'de> for ByName<V> {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        input.deserialize_any(ByNameVisitor(PhantomData))
    }
}

struct ByNameVisitor<V>(PhantomData<V>);

impl<'de, V: Deserialize<'de>> Visitor<'de> for ByNameVisitor<V> {
    type Value = ByName<V>;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("an object, or a list of {\"name\", \"value\"}")
    }

    fn visit_map<A: MapAccess<'de>>(self, object: A) -> Result<ByName<V>, A::Error> {
        BTreeMap::deserialize(MapAccessDeserializer::new(object)).map(ByName::Object)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, list: A) -> Result<ByName<V>, A::Error> {
        Vec::deserialize(SeqAccessDeserializer::new(list)).map(ByName::List)
    }
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Named_{V}")]
struct Named<V> {
    name: JsonBytes,
    value: V,
}

fn pairs<V>(entries: Option<ByName<V>>) -> Result<Vec<(Bytes, V)>, RequestError> {
    match entries {
        None => Ok(Vec::new()),
        Some(ByName::Object(all)) => Ok(all.into_iter().map(|(k, v)| (k.into(), v)).collect()),
        Some(ByName::List(all)) => {
            all.into_iter().map(|it| Ok((it.name.into_bytes("name")?, it.value))).collect()
        }
    }
}

pub(super) fn each(
    names: Vec<JsonBytes>,
    step: impl Fn(Bytes) -> Step,
) -> Result<Vec<Step>, RequestError> {
    names.into_iter().map(|name| name.into_bytes("name").map(&step)).collect()
}

/// The amount to add.
#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(super) enum CounterUpdate {
    /// An integer. The counter must hold an integer.
    Increment(i64),
    /// Any number, added in exact decimal arithmetic.
    IncrementFloat(#[serde(deserialize_with = "finite")] f64),
}

impl Update for CounterUpdate {
    type Response = Counter;

    fn steps(self) -> Result<Vec<Step>, RequestError> {
        Ok(vec![Step::new(match self {
            Self::Increment(amount) => Operation::Add(amount),
            Self::IncrementFloat(amount) => Operation::AddFloat(amount),
        })])
    }

    fn response(done: Vec<Done>) -> Option<Counter> {
        Some(Counter { value: number(done.first()?.1.element.as_ref()?)?, expires: None })
    }
}

/// Removes members, then adds members.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct SetUpdate {
    #[serde(default)]
    remove: Vec<JsonBytes>,
    #[serde(default)]
    add: Vec<JsonBytes>,
    /// Removes and returns up to so many random members. It excludes other changes.
    pop: Option<usize>,
}

impl Update for SetUpdate {
    type Response = Updated;

    fn steps(self) -> Result<Vec<Step>, RequestError> {
        let mut steps = each(self.remove, |member| Step::new(Operation::Remove(member)))?;
        steps.extend(each(self.add, |member| Step::new(Operation::Insert(member)))?);
        Ok(steps)
    }

    fn pop(&self) -> Option<Pop> {
        self.pop.map(|count| Pop { end: End::Random, count })
    }

    fn response(done: Vec<Done>) -> Option<Updated> {
        Some(Updated::new(Kind::Set, done))
    }
}

/// Removes fields, then sets fields, then increments fields.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct MapUpdate {
    #[serde(default)]
    remove: Vec<JsonBytes>,
    set: Option<ByName<JsonBytes>>,
    increment: Option<ByName<i64>>,
}

impl Update for MapUpdate {
    type Response = Updated;

    fn steps(self) -> Result<Vec<Step>, RequestError> {
        let mut steps = each(self.remove, |field| Step::of_field(field, Operation::Clear))?;
        for (field, value) in pairs(self.set)? {
            steps.push(Step::of_field(field, Operation::Set(value.into_bytes("value")?)));
        }
        let increments = pairs(self.increment)?.into_iter();
        steps.extend(increments.map(|(field, by)| Step::of_field(field, Operation::Add(by))));
        Ok(steps)
    }

    fn response(done: Vec<Done>) -> Option<Updated> {
        Some(Updated::new(Kind::Map, done))
    }
}

/// Removes members, then sets scores, then increments scores.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct SortedSetUpdate {
    #[serde(default)]
    remove: Vec<JsonBytes>,
    add: Option<ByName<Score>>,
    increment: Option<ByName<Score>>,
    /// Removes and returns members. It excludes other changes.
    pop: Option<ScoredPop>,
}

/// The maximum number of members to pop from one end.
#[derive(Clone, Copy, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
enum ScoredPop {
    Lowest(usize),
    Highest(usize),
}

impl Update for SortedSetUpdate {
    type Response = Updated;

    fn steps(self) -> Result<Vec<Step>, RequestError> {
        let mut steps = each(self.remove, |member| Step::new(Operation::Unscore(member)))?;
        let scores = pairs(self.add)?.into_iter();
        steps.extend(scores.map(|(member, to)| Step::new(Operation::Score(member, to.into()))));
        let increments = pairs(self.increment)?.into_iter();
        steps.extend(increments.map(|(member, by)| Step::new(Operation::Raise(member, by.into()))));
        Ok(steps)
    }

    fn pop(&self) -> Option<Pop> {
        self.pop.map(|pop| match pop {
            ScoredPop::Lowest(count) => Pop { end: End::Lowest, count },
            ScoredPop::Highest(count) => Pop { end: End::Highest, count },
        })
    }

    fn response(done: Vec<Done>) -> Option<Updated> {
        Some(Updated::new(Kind::SortedSet, done))
    }
}

/// The result of an update.
#[derive(Serialize, JsonSchema)]
pub(super) struct Updated {
    /// The number of members or fields that were created.
    added: usize,
    /// The number of members or fields that were removed.
    removed: usize,
    /// The incremented fields or members with their new values.
    #[serde(skip_serializing_if = "Option::is_none")]
    incremented: Option<KeyContents>,
    /// The members that a pop removed.
    #[serde(skip_serializing_if = "Option::is_none")]
    popped: Option<KeyContents>,
}

impl Updated {
    fn popped(kind: Kind, steps: Vec<StepOutcome>) -> Self {
        let member = |element| KeyElement { field: None, element, stamp: Hlc::ZERO };
        let members: Vec<_> = steps.into_iter().filter_map(|it| it.element).map(member).collect();
        let popped = Some(KeyContents::of(kind, &members));
        Self { added: 0, removed: members.len(), incremented: None, popped }
    }

    pub(super) fn new(kind: Kind, done: Vec<Done>) -> Self {
        let (mut added, mut removed, mut sums) = (0, 0, Vec::new());
        for (step, StepOutcome { existed, element, .. }) in done {
            match step.operation {
                Operation::Clear | Operation::Remove(_) | Operation::Unscore(_) => {
                    removed += usize::from(existed);
                }
                _ => added += usize::from(!existed),
            }
            let sum: Option<Element> = element.filter(|_| is_increment(&step));
            sums.extend(sum.map(|it| KeyElement {
                field: step.field,
                element: it,
                stamp: Hlc::ZERO,
            }));
        }
        Self {
            added,
            removed,
            incremented: (!sums.is_empty()).then(|| KeyContents::of(kind, &sums)),
            popped: None,
        }
    }
}
