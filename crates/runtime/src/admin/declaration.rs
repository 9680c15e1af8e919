//! Compares what a request with `if_not_exists` declares with what exists already.

use std::collections::BTreeMap;
use std::time::Duration;

use humantime::format_duration;
use meridian_service::RequestError;
use meridian_types::{Catalog, KeyspaceDef, OnMergeFault, TableName, TableOptions};

use crate::env::invalid;

/// A table as a request describes it.
pub(super) struct Declaration<'a> {
    pub(super) name: &'a TableName,
    /// With a sort key, the options of the items.
    pub(super) options: &'a TableOptions,
    pub(super) has_sort_key: bool,
    /// False if the policy in `options` is only the default.
    pub(super) names_policy: bool,
}

impl Declaration<'_> {
    /// Refuses an existing table that would treat the data otherwise than the request says.
    pub(super) fn check(&self, catalog: &Catalog) -> Result<(), RequestError> {
        let Self { name, options, has_sort_key, names_policy } = *self;
        let Some(def) = catalog.table(name) else { return Ok(()) };
        let of_items = catalog.table_settings(name).item_policy();
        let policy = of_items.unwrap_or(def.options.policy);
        let present = TableOptions { policy, ..def.options.clone() };
        let (has, wants) = (present.policy_name(), options.policy_name());
        let why = if has_sort_key && of_items.is_none() {
            "without a sort key; choose another name".to_owned()
        } else if names_policy && !has_sort_key && of_items.is_some() {
            "with a sort key; declare that too, or choose another name".to_owned()
        } else if names_policy && has != wants {
            format!("with the policy {has}, not {wants}; declare {has}, or choose another name")
        } else if let (Some(has), Some(wants)) = (&present.merge, &options.merge)
            && ![has.on_fault, OnMergeFault::default()].contains(&wants.on_fault)
        {
            format!(
                "with the merge fallback {}, not {}; change it with `meridian table alter`",
                has.on_fault.name(),
                wants.on_fault.name()
            )
        } else if options.default_ttl_ms.is_some_and(|it| Some(it) != present.default_ttl_ms) {
            let [has, wants] = [&present, options].map(|it| ttl_text(it.default_ttl_ms));
            format!("with {has}, not {wants}; change it with `meridian table alter --ttl`")
        } else {
            return Ok(());
        };
        Err(invalid("options", format!("`{name}` already exists {why}")))
    }
}

fn ttl_text(millis: Option<u64>) -> String {
    let text = |millis| format!("a TTL of {}", format_duration(Duration::from_millis(millis)));
    millis.map_or_else(|| "no TTL".to_owned(), text)
}

/// Refuses an existing keyspace with fewer replicas than declared. It may have more, because an
/// application must still start after its cluster has grown.
pub(super) fn check_replicas(
    def: &KeyspaceDef,
    declared: &BTreeMap<String, u8>,
) -> Result<(), RequestError> {
    for (dc, &wants) in declared {
        let has = def.replicas().get(dc).copied().unwrap_or(0);
        if has < wants {
            let why = format!(
                "`{}` already exists with the factor {has} in {dc}, not {wants}; change it with \
                 `meridian layout set-replication`",
                def.name
            );
            return Err(invalid("replication", why));
        }
    }
    Ok(())
}

/// Refuses a default TTL for shared documents.
pub(super) fn check_document_ttl(options: &TableOptions) -> Result<(), RequestError> {
    if options.has_documents() && options.default_ttl_ms.is_some() {
        let why = "a shared document cannot have a default TTL, which would expire its oldest \
                   updates first; give all its updates the same deadline instead";
        return Err(RequestError::InvalidArgument { what: "ttl", why: why.to_owned() });
    }
    Ok(())
}
