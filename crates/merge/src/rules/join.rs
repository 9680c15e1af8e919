//! Validates values against rules and joins them.

use std::collections::BTreeMap;

use super::{Fields, Rule, order, path_of};
use crate::builtin::json as deep;
use crate::json::Json;

type Object = BTreeMap<String, Json>;

/// Checks that the rules describe every field, and sorts the arrays that are sets.
pub(super) fn validate(rules: &Fields, object: Object, parent: &str) -> Result<Object, String> {
    let is_set = |value: &Json| *value != Json::Null;
    for (name, _) in object.iter().filter(|(_, value)| is_set(value)) {
        if let Some(Rule::LatestBy(stamp)) = rules.rule(name)
            && !object.get(stamp).is_some_and(is_set)
        {
            let (path, stamp_path) = (path_of(parent, name), path_of(parent, stamp));
            let hint = match object.get(name) {
                Some(Json::Object(inner)) if inner.contains_key(stamp) => {
                    format!(
                        "; to use the one inside it, give it the rule {{\"*\": \"latest by {stamp}\"}}"
                    )
                }
                _ => String::new(),
            };
            return Err(format!("`{path}` is latest by `{stamp_path}`, which is missing{hint}"));
        }
    }
    let field = |(name, value): (String, Json)| {
        let value = validate_field(rules, &name, value, parent)?;
        Ok((name, value))
    };
    object.into_iter().map(field).collect()
}

fn validate_field(rules: &Fields, name: &str, value: Json, parent: &str) -> Result<Json, String> {
    let path = || path_of(parent, name);
    let Some(rule) = rules.rule(name) else {
        return Err(format!("`{}` has no rule; add one for it or for \"*\"", path()));
    };
    let wrong = |found: &Json, needed| {
        Err(format!("`{}` is {}, but its rule needs {needed}", path(), found.kind()))
    };
    let is_compared = match rule {
        Rule::LatestBy(stamp) => stamp == name,
        rule => matches!(rule, Rule::Max | Rule::Min),
    };
    match (rule, value) {
        (_, Json::Null) => Ok(Json::Null),
        (_, value @ (Json::Array(_) | Json::Object(_))) if is_compared => {
            wrong(&value, "a number, string or boolean")
        }
        (Rule::Max | Rule::Min | Rule::LatestBy(_), value) => Ok(value),
        (Rule::Union, value @ Json::Array(_)) | (Rule::Deep, value) => Ok(deep::normal(value)),
        (Rule::Union, value) => wrong(&value, "an array"),
        (Rule::Nested(inner), Json::Object(object)) => {
            validate(inner, object, &path()).map(Json::Object)
        }
        (Rule::Nested(_), value) => wrong(&value, "an object"),
    }
}

/// Joins two validated objects.
pub(super) fn objects(rules: &Fields, mine: Object, theirs: Object) -> Object {
    let mut merged = Object::new();
    // The fields that share a timestamp come from one side, so a tie never mixes two writes.
    let mut versions: BTreeMap<&str, [Object; 2]> = BTreeMap::new();
    for (side, object) in [mine, theirs].into_iter().enumerate() {
        for (name, value) in object {
            match rules.rule(&name) {
                Some(Rule::LatestBy(stamp)) => {
                    versions.entry(stamp).or_default()[side].insert(name, value);
                }
                rule => {
                    let value = match (rule, merged.remove(&name)) {
                        (Some(rule), Some(earlier)) => values(rule, earlier, value),
                        _ => value,
                    };
                    merged.insert(name, value);
                }
            }
        }
    }
    for (stamp, [mine, theirs]) in versions {
        let [a, b] = [&mine, &theirs].map(|version| version.get(stamp).unwrap_or(&Json::Null));
        let is_later = order::by_value(a, b).then_with(|| mine.cmp(&theirs)).is_gt();
        merged.extend(if is_later { mine } else { theirs });
    }
    merged
}

fn values(rule: &Rule, mine: Json, theirs: Json) -> Json {
    match (rule, mine, theirs) {
        (_, Json::Null, value) | (_, value, Json::Null) => value,
        (Rule::Max, mine, theirs) => std::cmp::max_by(mine, theirs, order::total),
        (Rule::Min, mine, theirs) => std::cmp::min_by(mine, theirs, order::total),
        (Rule::Nested(rules), Json::Object(mine), Json::Object(theirs)) => {
            Json::Object(objects(rules, mine, theirs))
        }
        // `union` and `deep`.
        (_, mine, theirs) => deep::join(mine, theirs),
    }
}
