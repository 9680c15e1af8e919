//! Gives readers of an imported table the values that the exported table's merge function gave, and
//! keeps out those that the table's own function rejects.

use std::sync::Arc;

use anyhow::anyhow;
use bytes::Bytes;
use meridian_merge::{Strength, builtin};
use meridian_transfer::{Header, Merge, MergeFn};
use meridian_types::catalog::Version;
use meridian_types::{TableDef, TableOptions, TableSettings};

use crate::cli::connect::Session;
use crate::cli::merge::{
    Function, active_function, active_module, all_functions, fetch_module, modules_of,
};
use crate::cli::output::Failure;
use crate::cli::{kv, table_settings};

/// The function that must merge an export's siblings for a table with these options. `None` if that
/// table merges them in the same way, or the exported one did not.
pub(super) async fn function_for(
    session: &Session,
    header: &Header,
    target: &TableOptions,
) -> Result<Option<Merge>, Failure> {
    let Some(name) = header.options.merge.as_ref().map(|it| &it.function) else { return Ok(None) };
    let modules = modules_of(session, name).await?;
    let active = active_module(&modules);
    // Older exports name no module.
    let exported = match &header.merge_module {
        Some(id) => modules.iter().find(|module| module.id.to_string() == *id),
        None => active,
    };
    let refuse = |why: &str| {
        let table = &header.table;
        Failure::from(anyhow!(
            "{table} was exported with the merge function {name}, {why}, or pass \
             --allow-other-merge to import the siblings as they are; nothing was written"
        ))
    };
    if header.merge_module.is_some() && exported.is_none() {
        return Err(refuse("and this cluster lacks that version; register it"));
    }
    if target.merge.as_ref().is_some_and(|it| it.function == *name) {
        return match exported == active {
            true => Ok(None),
            false => Err(refuse("and another version is active here; activate the exported one")),
        };
    }
    let (function, strength) = match (exported, builtin(name)) {
        (Some(module), _) => (fetch_module(session, name, module).await?.0, module.strength),
        (None, Some(builtin)) => (Function::Builtin(builtin), builtin.strength),
        (None, None) => return Err(refuse("which is not registered here; register it")),
    };
    let merge = callable(function);
    let function = Arc::new(move |siblings: &[Bytes]| match siblings {
        // Readers of a lattice get equal siblings as they were written.
        [first, ..] if strength == Strength::Lattice && siblings.iter().all(|it| it == first) => {
            Ok(first.clone())
        }
        _ => merge(siblings),
    });
    Ok(Some(Merge { function, now: kv::now()? }))
}

/// The function of a table that gets the export of one with another policy. Nodes validate only
/// the puts of clients.
pub(super) async fn validator(
    session: &Session,
    export: Option<&Header>,
    table: Option<&TableDef>,
) -> Result<Option<Arc<MergeFn>>, Failure> {
    let name_of = |options: &TableOptions| options.merge.as_ref().map(|it| it.function.clone());
    let (Some(header), Some(table)) = (export, table) else { return Ok(None) };
    let Some(name) =
        name_of(&table.options).filter(|it| name_of(&header.options).as_ref() != Some(it))
    else {
        return Ok(None);
    };
    let settings = table_settings::get(session, &table.name).await?.unwrap_or_default();
    if !TableSettings::new(settings, Version::default()).validates() {
        return Ok(None);
    }
    let function = active_function(session, &name, &all_functions(session).await?).await?;
    Ok(function.map(callable))
}

fn callable(function: Function) -> Arc<MergeFn> {
    Arc::new(move |siblings: &[_]| {
        function.merge_fn().merge(siblings).map_err(|fault| fault.to_string())
    })
}
