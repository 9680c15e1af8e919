//! Rewrites the SSTables whose filters lack the prefixes of their tree.
//!
//! It runs when no tree needs a compaction, and takes one SSTable of the database at a time. Each
//! result is durable by itself, so the work continues after a restart.

use std::collections::BTreeMap;

use crate::compaction::choice::{Action, Choice};
use crate::compaction::view::Claim;
use crate::db::{Core, Db};
use crate::error::Error;
use crate::table::prefix::PrefixRule;
use crate::tree::{Tree, View};

impl Db {
    /// Adds the prefixes of `rule` to a tree's filters, so that a scan within one prefix skips the
    /// SSTables that lack it. Existing SSTables are rewritten in the background. No result changes.
    ///
    /// # Errors
    /// The tree belongs to another database.
    #[doc(hidden)]
    pub fn filter_prefixes(&self, tree: &Tree, rule: PrefixRule) -> Result<(), Error> {
        if !tree.belongs_to(&self.core.shared) {
            return Err(Error::invalid(format!("{} belongs to another database", tree.name())));
        }
        if tree.view().prefix_rule != Some(rule) {
            tree.update(|view| View { prefix_rule: Some(rule), ..view.clone() });
            self.core.jobs.notify();
        }
        Ok(())
    }
}

/// The rewrites that a tree needs, from the top level down: small runs gain the most for their size.
fn rewrites(tree: &Tree) -> Vec<Choice> {
    let view = tree.view();
    let Some(rule) = view.prefix_rule else { return Vec::new() };
    let mut choices = Vec::new();
    for (output, tables) in view.version.levels().iter().enumerate() {
        for table in tables.iter().filter(|it| it.properties.prefix_rule != Some(rule)) {
            choices.push(Choice { inputs: vec![table.record.id], output, action: Action::Merge });
        }
    }
    choices
}

impl Core {
    /// The next rewrite, unless one of the `running` compactions already replaces such an SSTable.
    pub(super) fn next_refilter(
        &self,
        trees: &[&Tree],
        running: &BTreeMap<u32, Vec<Claim>>,
    ) -> Option<(Tree, Choice, Claim)> {
        let claims = |tree: &Tree| running.get(&tree.id()).map_or(&[][..], Vec::as_slice);
        let due: Vec<_> = trees.iter().map(|tree| (*tree, rewrites(tree))).collect();
        let is_running = due.iter().any(|(tree, choices)| {
            let inputs = || claims(tree).iter().flat_map(|claim| &claim.inputs);
            choices.iter().any(|choice| inputs().any(|id| choice.inputs.contains(id)))
        });
        if is_running {
            return None;
        }
        due.into_iter().filter(|(_, choices)| !choices.is_empty()).find_map(|(tree, choices)| {
            let view = self.levels_view(tree, claims(tree));
            let choice = choices.into_iter().find(|choice| view.allows(choice))?;
            let claim = view.claim(&choice);
            Some((tree.clone(), choice, claim))
        })
    }
}
