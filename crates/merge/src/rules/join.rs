//! Joins validated values by their rules.

use std::cell::OnceCell;
use std::cmp::Ordering;
use std::collections::BTreeMap;

use super::{Fields, Object, Rule, order};
use crate::builtin::json::{self as deep, join_fields};
use crate::json::Json;

/// One merge, which remembers the first values that it could not compare.
#[derive(Default)]
pub(super) struct Join {
    mismatch: OnceCell<String>,
    is_strict: bool,
}

impl Join {
    /// A join in which `deep` does not compare values of different kinds either.
    pub(super) fn strict() -> Self {
        Self { is_strict: true, ..Self::default() }
    }

    pub(super) fn finish(self) -> Result<(), String> {
        self.mismatch.into_inner().map_or(Ok(()), Err)
    }

    fn checked(&self, order: Result<Ordering, String>) -> Ordering {
        order.unwrap_or_else(|why| {
            self.mismatch.get_or_init(|| why);
            Ordering::Equal
        })
    }

    /// Joins two validated objects.
    pub(super) fn objects(&self, rules: &Fields, mut mine: Object, mut theirs: Object) -> Object {
        // The fields that share a timestamp come from one side, so a tie never mixes two writes.
        let mut versions: BTreeMap<&str, [Object; 2]> = BTreeMap::new();
        if rules.0.values().any(|rule| matches!(rule, Rule::LatestBy(_))) {
            for (side, object) in [&mut mine, &mut theirs].into_iter().enumerate() {
                for (name, value) in std::mem::take(object) {
                    match rules.rule(&name) {
                        Some(Rule::LatestBy(stamp)) => {
                            versions.entry(stamp).or_default()[side].insert(name, value)
                        }
                        _ => object.insert(name, value),
                    };
                }
            }
        }
        let mut merged = join_fields(mine, theirs, |name, mine, theirs| {
            self.values(name, rules.rule(name).unwrap_or(&Rule::Deep), mine, theirs)
        });
        for (stamp, [mine, theirs]) in versions {
            let [a, b] = [&mine, &theirs].map(|version| version.get(stamp).unwrap_or(&Json::Null));
            let is_later =
                self.checked(order::by_value(stamp, a, b)).then_with(|| mine.cmp(&theirs)).is_gt();
            merged.extend(if is_later { mine } else { theirs });
        }
        merged
    }

    fn values(&self, name: &str, rule: &Rule, mine: Json, theirs: Json) -> Json {
        let total = |a: &Json, b: &Json| self.checked(order::total(name, a, b));
        match (rule, mine, theirs) {
            (_, Json::Null, value) | (_, value, Json::Null) => value,
            (Rule::Max, mine, theirs) => std::cmp::max_by(mine, theirs, total),
            (Rule::Min, mine, theirs) => std::cmp::min_by(mine, theirs, total),
            (Rule::Nested(rules), Json::Object(mine), Json::Object(theirs)) => {
                Json::Object(self.objects(rules, mine, theirs))
            }
            (Rule::Map(rule), mine, theirs) => members(mine, theirs, |mine, theirs| {
                members(mine, theirs, |mine, theirs| match (mine, theirs) {
                    (Json::Null, _) | (_, Json::Null) => Json::Null,
                    (mine, theirs) => self.values(name, rule, mine, theirs),
                })
            }),
            (Rule::Deep, mine, theirs)
                if self.is_strict
                    && let Err(why) = deep::check_kinds(name, &mine, &theirs) =>
            {
                self.mismatch.get_or_init(|| why);
                mine
            }
            // `union`, `deep` and `counter`.
            (_, mine, theirs) => deep::join(mine, theirs),
        }
    }
}

/// Joins two objects whose members all have the same rule.
fn members(mine: Json, theirs: Json, join: impl Fn(Json, Json) -> Json) -> Json {
    match (mine, theirs) {
        (Json::Object(mine), Json::Object(theirs)) => {
            Json::Object(join_fields(mine, theirs, |_, mine, theirs| join(mine, theirs)))
        }
        // Validation lets only objects through.
        (mine, theirs) => mine.max(theirs),
    }
}
