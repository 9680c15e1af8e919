//! The `--set` and `--reset` flags of `table create` and `table alter`.

use std::collections::BTreeMap;

use meridian_client::operations::{AlterTableSettingsRequest, GetTableSettingsRequest};
use meridian_types::{TableName, TableSettings};

use super::connect::Session;
use super::output::Failure;

/// Parses `NAME=VALUE`. An invalid setting stops the command before it changes anything.
pub(super) fn setting(text: &str) -> Result<(String, String), String> {
    let (name, value) =
        text.split_once('=').ok_or("expected NAME=VALUE, such as block_size=16KiB")?;
    TableSettings::check(name, Some(value)).map_err(|why| why.to_string())?;
    Ok((name.to_owned(), value.to_owned()))
}

/// Changes the settings of a table, and returns whether they differ from before.
pub(super) async fn alter(
    session: &Session,
    table: &TableName,
    set: Vec<(String, String)>,
    reset: Vec<String>,
) -> Result<bool, Failure> {
    if set.is_empty() && reset.is_empty() {
        return Ok(false);
    }
    let (table, set) = (table.to_string(), set.into_iter().collect());
    Ok(session.admin(None, &AlterTableSettingsRequest { table, set, reset }).await?.changed)
}

/// The settings of a table; `None` if the node is too old or the user may not see them.
pub(super) async fn get(session: &Session, table: &TableName) -> Option<BTreeMap<String, String>> {
    let request = GetTableSettingsRequest { table: table.to_string() };
    Some(session.admin(None, &request).await.ok()?.settings)
}
