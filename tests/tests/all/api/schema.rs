//! Validates JSON against the document's schemas. It is stricter than JSON Schema: an undescribed
//! property is an error, and so is a keyword that it does not implement.

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};

pub(super) fn check(document: &Value, schema: &Value, value: &Value) -> Result<()> {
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
            "enum" => list().contains(value),
            "minimum" => value.as_f64().is_none_or(|number| Some(number) >= argument.as_f64()),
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
                    let described = described.with_context(|| format!("{name} is undescribed"))?;
                    check(document, described, property).with_context(|| name.clone())?;
                }
                true
            }
            "description" | "title" | "format" | "default" => true,
            other => bail!("the keyword {other} is not implemented"),
        };
        ensure!(holds, "{value} violates {keyword} {argument}");
    }
    Ok(())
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
