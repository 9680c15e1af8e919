//! Checks that rules describe every field of a value, and sorts the arrays that are sets.

use std::fmt;

use super::{Fields, Object, Rule, path_of};
use crate::builtin::json::normalize;
use crate::json::Json;

/// The position of a field. It is formatted only for an error.
#[derive(Clone, Copy)]
struct Path<'a> {
    parent: Option<&'a Self>,
    name: &'a str,
}

impl<'a> Path<'a> {
    fn child(&'a self, name: &'a str) -> Self {
        Self { parent: Some(self), name }
    }

    fn mismatch(self, found: &Json, needed: &str) -> String {
        format!("`{self}` is {}, but its rule needs {needed}", found.kind())
    }

    fn object<'j>(self, value: &'j mut Json, needed: &str) -> Result<&'j mut Object, String> {
        match value {
            Json::Object(object) => Ok(object),
            other => Err(self.mismatch(other, needed)),
        }
    }
}

impl fmt::Display for Path<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&path_of(&self.parent.map(Self::to_string).unwrap_or_default(), self.name))
    }
}

pub(super) fn document(rules: &Fields, value: Json) -> Result<Object, String> {
    match value {
        Json::Object(mut object) => fields(rules, &mut object, None).map(|()| object),
        other => Err(format!("the value is {}, but the rules need an object", other.kind())),
    }
}

fn fields(rules: &Fields, object: &mut Object, parent: Option<&Path<'_>>) -> Result<(), String> {
    let is_set = |value: &Json| !matches!(value, Json::Null);
    for (name, value) in object.iter().filter(|(_, value)| is_set(value)) {
        if let Some(Rule::LatestBy(stamp)) = rules.rule(name)
            && !object.get(stamp).is_some_and(is_set)
        {
            let (path, stamp_path) = (Path { parent, name }, Path { parent, name: stamp });
            let hint = match value {
                Json::Object(inner) if inner.contains_key(stamp) => {
                    format!(
                        "; to use the one inside it, give it the rule {{\"*\": \"latest by {stamp}\"}}"
                    )
                }
                _ => String::new(),
            };
            return Err(format!("`{path}` is latest by `{stamp_path}`, which is missing{hint}"));
        }
    }
    object.iter_mut().try_for_each(|(name, value)| {
        let path = Path { parent, name };
        let missing = || format!("`{path}` has no rule; add one for it or for \"*\"");
        field(rules.rule(name).ok_or_else(missing)?, value, path)
    })
}

fn field(rule: &Rule, value: &mut Json, path: Path<'_>) -> Result<(), String> {
    let is_compared = match rule {
        Rule::LatestBy(stamp) => stamp == path.name,
        rule => matches!(rule, Rule::Max | Rule::Min),
    };
    match (rule, &*value) {
        (_, Json::Array(_) | Json::Object(_)) if is_compared => {
            return Err(path.mismatch(value, "a number, string or boolean"));
        }
        (_, Json::Null) | (Rule::Max | Rule::Min | Rule::LatestBy(_), _) => {}
        (Rule::Union, Json::Array(_)) | (Rule::Deep, _) => normalize(value),
        (Rule::Union, _) => return Err(path.mismatch(value, "an array")),
        (Rule::Nested(inner), _) => fields(inner, path.object(value, "an object")?, Some(&path))?,
        (Rule::Counter, _) => {
            for (writer, value) in path.object(value, "an object with the totals of each writer")? {
                totals(value, path.child(writer))?;
            }
        }
        (Rule::Map(inner), _) => {
            for (key, value) in path.object(value, "an object")? {
                additions(inner, value, path.child(key))?;
            }
        }
    }
    Ok(())
}

fn totals(value: &mut Json, path: Path<'_>) -> Result<(), String> {
    for (name, total) in path.object(value, r#"an object such as {"added": 3, "removed": 1}"#)? {
        let path = path.child(name);
        if name != "added" && name != "removed" {
            return Err(format!("`{path}` is not part of a counter; use `added` and `removed`"));
        }
        if !matches!(total, Json::Number(number) if number.is_count()) {
            return Err(format!("`{path}` must be an integer of at least 0, written in digits"));
        }
    }
    Ok(())
}

fn additions(rule: &Rule, value: &mut Json, path: Path<'_>) -> Result<(), String> {
    let needed = r#"an object: {"ID": VALUE} adds a value, and {"ID": null} removes it"#;
    let additions = path.object(value, needed)?;
    additions.iter_mut().try_for_each(|(id, value)| field(rule, value, path.child(id)))
}
