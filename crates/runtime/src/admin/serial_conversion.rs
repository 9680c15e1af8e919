//! What the conversion of separate serial values needs of the schema, and what `doctor` says of it.

use std::sync::Arc;

use futures::future::BoxFuture;
use meridian_service::{Aspect, CallContext, CreateTable, Finding, RequestError, Severity};
use meridian_types::Catalog;

use super::Schema;
use crate::paxos::{Progress, TableModes};
use crate::write::{TableCreator, companion_of};

impl TableCreator for Schema {
    fn create(
        self: Arc<Self>,
        context: CallContext,
        create: CreateTable,
    ) -> BoxFuture<'static, Result<(), RequestError>> {
        Box::pin(async move { self.create_table(&context, create).await.map(drop) })
    }
}

/// The tables that are still being converted, and those that have a companion.
pub(super) fn conversion_findings(catalog: &Catalog, modes: &TableModes) -> Vec<Finding> {
    let mut findings = Vec::new();
    for table in catalog.tables() {
        let name = &table.name;
        if modes.is_unconverted(table.id) {
            let old = modes.peers_before(Progress::Running).join(", ");
            findings.push(Finding {
                severity: Severity::Notice,
                aspect: Aspect::Data,
                what: format!(
                    "{name} is converting its serial values of early 0.1.0, and refuses backups, \
                     imports and watches until then"
                ),
                help: match old.is_empty() {
                    true => "keep all nodes running".to_owned(),
                    false => format!("upgrade and start {old}"),
                },
            });
        }
        if let Some(companion) = companion_of(table).filter(|it| catalog.table(it).is_some()) {
            findings.push(Finding {
                severity: Severity::Warning,
                aspect: Aspect::Data,
                what: format!(
                    "keys of {name} had different values at different consistency levels; \
                     {companion} holds those that the conversion displaced"
                ),
                help: format!("put back the values that you need, and then drop {companion}"),
            });
        }
    }
    findings
}
