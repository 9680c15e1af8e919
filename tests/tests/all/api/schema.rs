//! Validates JSON against the document's schemas. It is stricter than JSON Schema: an undescribed
//! property is an error, and so is a keyword that it does not implement.

use std::io::Write;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};

pub(super) fn check(document: &Value, schema: &Value, value: &Value) -> Result<()> {
    validate(document, schema, value, false)
}

/// A condition, such as the argument of `not`, describes only some properties.
fn validate(document: &Value, schema: &Value, value: &Value, is_condition: bool) -> Result<()> {
    let check = |document, schema, value| validate(document, schema, value, is_condition);
    let meets = |condition| validate(document, condition, value, true).is_ok();
    let length = value.as_str().map(|it| it.chars().count() as u64);
    let items = value.as_array().map(|it| it.len() as u64);
    let Some(keywords) = schema.as_object() else {
        ensure!(schema == true, "{value} is not allowed");
        return Ok(());
    };
    for (keyword, argument) in keywords {
        let list = || argument.as_array().map_or(std::slice::from_ref(argument), Vec::as_slice);
        let failures = || list().iter().filter_map(|it| check(document, it, value).err());
        let holds = match keyword.as_str() {
            "$ref" => {
                let pointer = argument.as_str().and_then(|it| it.strip_prefix('#'));
                let target =
                    pointer.and_then(|it| document.pointer(it)).context("a broken $ref")?;
                check(document, target, value).map(|()| true)?
            }
            "anyOf" | "oneOf" | "allOf" => {
                let failures: Vec<_> = failures().collect();
                let passed = list().len() - failures.len();
                let wanted = match keyword.as_str() {
                    "anyOf" => 1..=list().len(),
                    "oneOf" => 1..=1,
                    _ => list().len()..=list().len(),
                };
                ensure!(wanted.contains(&passed), "{passed} of {keyword} match: {failures:?}");
                true
            }
            "type" => list().iter().any(|name| has_type(value, name)),
            "const" => value == argument,
            "enum" => list().contains(value),
            "minimum" => value.as_f64().is_none_or(|number| Some(number) >= argument.as_f64()),
            "maximum" => value.as_f64() <= argument.as_f64(),
            "minLength" => length.is_none() || length >= argument.as_u64(),
            "maxLength" => length <= argument.as_u64(),
            "minItems" => items.is_none() || items >= argument.as_u64(),
            "maxItems" => items <= argument.as_u64(),
            "pattern" => value.as_str().is_none_or(|it| matches(argument.as_str().unwrap(), it)),
            "not" => !meets(argument),
            "if" => !meets(argument) || meets(&schema["then"]),
            "required" => {
                let is_present =
                    |name: &Value| name.as_str().and_then(|it| value.get(it)).is_some();
                !value.is_object() || list().iter().all(is_present)
            }
            "items" => {
                let mut items = value.as_array().into_iter().flatten();
                items.try_for_each(|item| check(document, argument, item)).map(|()| true)?
            }
            "properties" | "additionalProperties" => {
                for (name, property) in value.as_object().into_iter().flatten() {
                    let described = schema["properties"].get(name);
                    let described = described.or(schema.get("additionalProperties"));
                    let described = described.or(is_condition.then_some(&Value::Bool(true)));
                    let described = described.with_context(|| format!("{name} is undescribed"))?;
                    check(document, described, property).with_context(|| name.clone())?;
                }
                true
            }
            "description" | "title" | "format" | "default" | "then" => true,
            other => bail!("the keyword {other} is not implemented"),
        };
        ensure!(holds, "{value} violates {keyword} {argument}");
    }
    Ok(())
}

/// The document's patterns are also POSIX extended expressions.
fn matches(pattern: &str, text: &str) -> bool {
    let mut grep = Command::new("grep");
    let mut grep =
        grep.args(["-Eq", pattern]).env("LC_ALL", "C").stdin(Stdio::piped()).spawn().unwrap();
    writeln!(grep.stdin.take().unwrap(), "{text}").unwrap();
    grep.wait().unwrap().success()
}

fn has_type(value: &Value, name: &Value) -> bool {
    match value {
        Value::Null => name == "null",
        Value::Bool(_) => name == "boolean",
        Value::Number(number) => name == "number" || (name == "integer" && !number.is_f64()),
        Value::String(_) => name == "string",
        Value::Array(_) => name == "array",
        Value::Object(_) => name == "object",
    }
}

#[test]
fn each_kind_of_mismatch_is_found() {
    let document = json!({ "id": { "type": "integer", "minimum": 0 } });
    let ids = json!({ "type": "array", "items": { "$ref": "#/id" } });
    let state = json!({ "anyOf": [{ "enum": ["up"] }, { "type": "null" }] });
    let schema = json!({ "required": ["ids"], "properties": { "ids": ids, "state": state } });
    check(&document, &schema, &json!({ "ids": [1], "state": null })).unwrap();
    for wrong in [
        json!({}),
        json!({ "ids": [-1] }),
        json!({ "ids": [1.5] }),
        json!({ "ids": [], "state": "down" }),
        json!({ "ids": [], "extra": 1 }),
    ] {
        assert!(check(&document, &schema, &wrong).is_err(), "{wrong}");
    }
}
