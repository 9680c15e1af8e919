//! The rules for requests that their types do not express: names, ranges, sizes and exclusions.
//!
//! They are added to the derived schemas, because many depend on the node's limits, and the types of
//! admin operations are generated. JSON Schema counts characters where the limits count bytes.

use meridian_crdt::typed::Selection;
use meridian_crdt::typed::items::MAX_SORT_KEY_BYTES;
use meridian_service::Pop;
use meridian_types::{Limits, TableName};
use serde_json::{Value, json};

use crate::rest::parameters::TTL_PATTERN;
use crate::validate::MAX_SHOWN;

/// Keywords, and the places that get them, separated by spaces. A place is a schema's name and a
/// path of properties, in which `*` stands for the elements of an array or map. A final `!` makes
/// the property required.
type Rule = (Value, &'static str);

const BASE64: &str = "([A-Za-z0-9+/]{4})*([A-Za-z0-9+/]{2}==|[A-Za-z0-9+/]{3}=)?";
const TOKEN: &str = "[A-Za-z0-9_-]*={0,2}";

fn matching(pattern: &str) -> Value {
    json!({ "pattern": format!("^{pattern}$") })
}

fn name() -> String {
    format!("[a-z0-9_-]{{1,{}}}", TableName::MAX_PART)
}

fn table() -> Value {
    matching(&format!(r"{0}\.{0}", name()))
}

fn key(limits: &Limits) -> Value {
    json!({ "minLength": 1, "maxLength": limits.key_bytes })
}

/// Matches an object in which a property is neither missing, null nor empty.
fn has(property: &str) -> Value {
    let is_set = json!({ "not": { "enum": [null, false, "", [], {}] } });
    json!({ "required": [property], "properties": { property: is_set } })
}

fn has_any(properties: &[&str]) -> Value {
    json!({ "anyOf": Vec::from_iter(properties.iter().map(|it| has(it))) })
}

fn data_rules(limits: &Limits) -> Vec<Rule> {
    let without_tables = json!({ "properties": { "items": { "items": { "not": has("table") } } } });
    let or_pop = |parts: &[&str]| json!({ "oneOf": [has("pop"), has_any(parts)] });
    vec![
        (key(limits), "BatchItem/key Touch/key MultiGet/keys/* ListUpdate/move/destination"),
        (
            json!({ "maxLength": limits.value_bytes }),
            "BatchItem/value Named_Bytes/value ListUpdate/push/values/* ListUpdate/set/value \
             ListUpdate/insert/value",
        ),
        (json!({ "minItems": 1 }), "Batch/items MultiGet/keys"),
        (
            json!({ "maxItems": limits.batch_keys }),
            "Batch/items MultiGet/keys ListUpdate/push/values SetUpdate/add SetUpdate/remove \
             MapUpdate/remove SortedSetUpdate/remove",
        ),
        (matching(BASE64), "Base64/base64"),
        (matching(TOKEN), "BatchItem/context Verify/cursor"),
        (json!({ "format": "uuid" }), "BatchItem/write_id"),
        (json!({ "minimum": 1 }), "ListUpdate/remove/count"),
        (json!({ "maximum": Pop::MAX_COUNT }), "SetUpdate/pop ScoredPop/lowest ScoredPop/highest"),
        (json!({ "not": { "allOf": [has("ttl_ms"), has("expires")] } }), "BatchItem Touch"),
        (json!({ "if": { "not": has("atomic") }, "then": without_tables }), "Batch"),
        (satisfying(&or_pop(&["add", "remove"])), "SetUpdate"),
        (satisfying(&or_pop(&["add", "remove", "increment"])), "SortedSetUpdate"),
        (satisfying(&has_any(&["set", "remove", "increment"])), "MapUpdate"),
    ]
}

fn item_rules(limits: &Limits) -> Vec<Rule> {
    let set = |name: &str| json!({ "required": [name], "properties": { name: { "not": { "enum": [null, false] } } } });
    let any = |names: &[&str]| json!({ "anyOf": Vec::from_iter(names.iter().map(|it| set(it))) });
    let expiries = ["ttl", "ttl_ms", "expires"];
    let expiry_needs = |action: Value| {
        let only_one = json!({ "oneOf": expiries.map(set) });
        json!({ "if": any(&expiries), "then": { "allOf": [action, only_one] } })
    };
    let changes = ["put", "delete", "touch"];
    let actions = any(&["put", "delete", "touch", "condition", "if_version"]);
    let rules = [
        json!({ "oneOf": [set("sort_key"), set("delete_range")] }),
        json!({ "oneOf": [actions, set("delete_range")] }),
        json!({ "if": set("context"), "then": set("sort_key") }),
        json!({ "if": any(&changes), "then": { "oneOf": changes.map(set) } }),
        expiry_needs(any(&["put", "touch"])),
    ];
    let step_actions = ["put", "delete", "item", "add"].map(set);
    let step_rules = [
        json!({ "oneOf": step_actions }),
        json!({ "if": set("context"), "then": any(&["put", "delete"]) }),
        expiry_needs(set("put")),
    ];
    vec![
        (
            json!({ "minItems": 1, "maxItems": limits.batch_keys }),
            "ItemBatch/writes AtomicBatch/steps",
        ),
        (json!({ "maxLength": MAX_SORT_KEY_BYTES }), "ItemWrite/sort_key"),
        (json!({ "maxLength": limits.value_bytes }), "ItemWrite/put BatchStep/put"),
        (matching(TOKEN), "ItemWrite/context BatchStep/context"),
        (matching("[0-9a-fA-F]{1,16}"), "ItemWrite/if_version"),
        (json!({ "pattern": TTL_PATTERN }), "ItemWrite/ttl BatchStep/ttl"),
        (satisfying(&json!({ "allOf": rules })), "ItemWrite"),
        (table(), "BatchStep/table"),
        (key(limits), "BatchStep/key"),
        (satisfying(&json!({ "allOf": step_rules })), "BatchStep"),
    ]
}

/// Wraps alternatives, which client generators would otherwise turn into a union type.
fn satisfying(condition: &Value) -> Value {
    json!({ "not": { "not": condition } })
}

fn admin_rules() -> Vec<Rule> {
    vec![
        (
            matching(&name()),
            "NewKeyspace/name BatchItem/table Verify/keyspace Verify/table LossToAccept/keyspace \
             Registration/name LayoutEdit/replicas/keyspace v1.DropKeyspaceRequest/name! \
             v1.SetResidencyRequest/keyspace!",
        ),
        (
            table(),
            "NewTable/name v1.InspectKeyRequest/table! v1.CompactRequest/table! \
             v1.GetTableSettingsRequest/table! v1.AlterTableSettingsRequest/table! \
             v1.InvalidateCacheRequest/table! v1.WarmCacheRequest/table! \
             v1.CreateSortedTableRequest/table! v1.CreateIndexRequest/table! \
             v1.DropIndexRequest/table! v1.ListIndexesRequest/table! v1.ReclaimBoundedRequest/table! \
             v1.ExportRowsRequest/table! v1.ImportRowsRequest/table! \
             v1.GetReplicaLagsRequest/table! v1.ListConflictsRequest/table! \
             v1.ResolveConflictRequest/table! v1.ExportDiscardedRequest/table! \
             v1.ImportDiscardedRequest/table!",
        ),
        (
            matching("[A-Za-z0-9_.@-]{1,64}"),
            "v1.CreateUserRequest/name! v1.AlterUserRequest/name! v1.DropUserRequest/name! \
             v1.CreateTokenRequest/user! v1.LimitUserRequest/name!",
        ),
        (
            matching(BASE64),
            "v1.InspectKeyRequest/key_base64 v1.InvalidateCacheRequest/keys_base64/* \
             v1.WarmCacheRequest/keys_base64/*",
        ),
        (
            json!({ "minLength": 1 }),
            "v1.InspectKeyRequest/key_base64! v1.RevokeTokenRequest/id! \
             v1.CreateIndexRequest/name! v1.CreateIndexRequest/field! v1.DropIndexRequest/name!",
        ),
        (
            json!({ "maxLength": 1_024 }),
            "v1.CreateUserRequest/password v1.AlterUserRequest/password",
        ),
        (json!({ "maxLength": 128 }), "v1.CreateTokenRequest/label"),
        (matching("[0-9a-fA-F]{64}"), "v1.ExportModuleRequest/id!"),
        (
            matching("(reachable|all|local|local-quorum)"),
            "v1.PrepareExportRequest/replicas! v1.ExportRowsRequest/replicas!",
        ),
        (matching("(LOCAL_QUORUM|QUORUM|EACH_QUORUM|ALL)"), "v1.ImportRowsRequest/consistency!"),
        (
            json!({}),
            "v1.ListChangesRequest/range! v1.ReportBackupRequest/status! v1.RunBackupTaskRequest/id!",
        ),
        (json!({ "minimum": 1 }), "v1.SplitVnodesRequest/vnodes!"),
        (json!({ "maximum": 16 }), "NewKeyspace/replication/* LayoutEdit/replicas/replicas"),
        (json!({ "minimum": 1, "maximum": 1_000_000 }), "LayoutEdit/weigh/thousandths"),
        (
            satisfying(&has_any(&["password", "remove_password", "grant", "revoke"])),
            "v1.AlterUserRequest",
        ),
        (
            satisfying(&json!({ "oneOf": [has("all"), has_any(&["keys", "keys_base64"])] })),
            "v1.InvalidateCacheRequest v1.WarmCacheRequest",
        ),
    ]
}

/// Adds the rules to the schemas of a document.
pub(super) fn constrain_schemas(schemas: &mut Value, limits: &Limits) {
    bound_integers(schemas);
    for (keywords, places) in [data_rules(limits), item_rules(limits), admin_rules()].concat() {
        for place in places.split(' ') {
            let applied = apply(schemas, place, &keywords);
            debug_assert!(applied.is_some(), "no schema has {place}");
        }
    }
}

/// Adds the rules for a parameter of the operation at `path`.
pub(super) fn constrain_parameter(parameter: &mut Value, path: &str, limits: &Limits) {
    let keywords = match parameter["name"].as_str().unwrap_or_default() {
        "table" if !path.contains("{keyspace}") => table(),
        "keyspace" | "table" | "name" => matching(&name()),
        "key" => key(limits),
        "start" | "end" | "prefix" | "equals" if path.starts_with("/v1/items/") => {
            json!({ "maxLength": MAX_SORT_KEY_BYTES + 1 })
        }
        "prefix" => json!({ "maxLength": limits.key_bytes }),
        "cursor" | "Meridian-Context" | "Last-Event-ID" => matching(TOKEN),
        "limit" if path == "/v1/hot" => json!({ "maximum": MAX_SHOWN }),
        "limit" if path.starts_with("/v1/sorted-sets/") => {
            json!({ "maximum": Selection::MAX_COUNT })
        }
        "limit" => json!({ "maximum": limits.page_rows }),
        _ => return,
    };
    extend(&mut parameter["schema"], &keywords);
}

fn apply(schemas: &mut Value, place: &str, keywords: &Value) -> Option<()> {
    let mut path = place.split('/');
    let mut schema = schemas.get_mut(path.next()?)?;
    for step in path {
        let property = step.trim_end_matches('!');
        if property != step {
            let required = schema.as_object_mut()?.entry("required").or_insert_with(|| json!([]));
            required.as_array_mut()?.push(property.into());
        }
        schema = child(schema, property)?;
    }
    extend(schema, keywords);
    Some(())
}

fn child<'a>(schema: &'a mut Value, property: &str) -> Option<&'a mut Value> {
    schema.as_object_mut()?.iter_mut().find_map(|(keyword, value)| match keyword.as_str() {
        "items" | "additionalProperties" if property == "*" => Some(value),
        "properties" => value.get_mut(property),
        "oneOf" => value.as_array_mut()?.iter_mut().find_map(|it| child(it, property)),
        _ => None,
    })
}

fn extend(schema: &mut Value, keywords: &Value) {
    for (keyword, value) in keywords.as_object().into_iter().flatten() {
        schema[keyword] = value.clone();
    }
}

/// Validators do not know the unsigned formats.
fn bound_integers(schema: &mut Value) {
    match schema["format"].as_str() {
        Some("uint8") => schema["maximum"] = u8::MAX.into(),
        Some("uint32") => schema["maximum"] = u32::MAX.into(),
        _ => {}
    }
    match schema {
        Value::Object(members) => members.values_mut().for_each(bound_integers),
        Value::Array(items) => items.iter_mut().for_each(bound_integers),
        _ => {}
    }
}
