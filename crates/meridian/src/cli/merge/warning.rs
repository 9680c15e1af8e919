//! Tells the user that a table's merge function failed on a read, or that a write could not
//! remove what it saw.

use std::sync::Arc;

use meridian_client::{Client, MergeFailure, PartialContext};
use parking_lot::Mutex;
use serde_json::{Map, Value, json};

use crate::cli::output::Output;
use crate::cli::show;

/// The report of the latest read on which a merge function failed.
#[derive(Clone, Default)]
pub(crate) struct MergeWarning(Arc<Mutex<Option<MergeFailure>>>);

impl MergeWarning {
    /// Returns a client whose reads are observed.
    pub(crate) fn observe(&self, client: &Client) -> Client {
        let latest = Arc::clone(&self.0);
        client.on_merge_failure(move |failure| *latest.lock() = Some(failure))
    }

    /// Prints a pending report on standard error, and returns its JSON form.
    pub(crate) fn print(&self, output: Output) -> Option<Value> {
        let failure = self.0.lock().take()?;
        Some(warn_of_failure(failure, output))
    }
}

/// Prints a report on standard error, and returns its JSON form.
pub(crate) fn warn_of_failure(failure: MergeFailure, output: Output) -> Value {
    let MergeFailure { function, keys, key, reason, .. } = failure;
    let others = and_more(keys);
    let text = format!(
        "merge function `{function}` failed on key `{}`{others}: {}; the siblings stay stored",
        show::text(&key),
        show::text(reason.as_bytes()),
    );
    let mut report = Map::new();
    show::put_bytes(&mut report, "key", &key);
    let mut report = Value::from(report);
    (report["function"], report["keys"]) = (function.into(), keys.into());
    report["reason"] = reason.into();
    output.warn_with(text, json!({ "merge_fault": report }));
    report
}

/// Prints a report on standard error.
pub(crate) fn warn_of_partial_context(report: PartialContext, output: Output) {
    let PartialContext { table, keys, key, .. } = report;
    let text = format!(
        "the context of key `{}`{} covers only part of a final fold, so removed data stays; read \
         the key and write it again",
        show::text(&key),
        and_more(keys),
    );
    let mut report = Map::new();
    show::put_bytes(&mut report, "key", &key);
    let mut report = Value::from(report);
    (report["table"], report["keys"]) = (table.into(), keys.into());
    output.warn_with(text, json!({ "partial_context": report }));
}

fn and_more(keys: u64) -> String {
    match keys {
        0 | 1 => String::new(),
        keys => format!(" and {} more", keys - 1),
    }
}
