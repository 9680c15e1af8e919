//! A shopping cart whose concurrent versions merge without losing or restoring an item.
//!
//! For each item and datacenter, the cart counts the units that were added there and how many of
//! those were removed. Both counts only grow, so their maximum merges two versions. A datacenter
//! raises only its own `added` count, and `Table::update` orders its changes.

use std::collections::BTreeMap;
use std::fmt;

use anyhow::{Context, Result};
use meridian_client::ReadValue;

/// `(added, removed)` by item and datacenter, stored as JSON.
type Counts = BTreeMap<String, BTreeMap<String, (u64, u64)>>;

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Cart(Counts);

impl Cart {
    /// Merges a key's siblings. A missing key is an empty cart.
    pub(crate) fn merge(siblings: &[ReadValue]) -> Result<Self> {
        let mut merged = Counts::new();
        for sibling in siblings {
            let counts: Counts =
                serde_json::from_slice(&sibling.value).context("the stored value is not a cart")?;
            for (item, by_datacenter) in counts {
                let known = merged.entry(item).or_default();
                for (datacenter, (added, removed)) in by_datacenter {
                    let known = known.entry(datacenter).or_default();
                    *known = (known.0.max(added), known.1.max(removed));
                }
            }
        }
        Ok(Self(merged))
    }

    pub(crate) fn encode(&self) -> Result<Vec<u8>> {
        Ok(serde_json::to_vec(&self.0)?)
    }

    pub(crate) fn add(&mut self, item: &str, units: u32, datacenter: &str) {
        let by_datacenter = self.0.entry(item.to_owned()).or_default();
        let (added, _) = by_datacenter.entry(datacenter.to_owned()).or_default();
        *added = added.saturating_add(units.into());
    }

    /// Removes the units that this version knows. Those added concurrently stay.
    pub(crate) fn remove(&mut self, item: &str) {
        for (added, removed) in self.0.get_mut(item).into_iter().flat_map(BTreeMap::values_mut) {
            *removed = *added;
        }
    }
}

impl fmt::Display for Cart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let lines = self.0.iter().filter_map(|(item, by_datacenter)| {
            let left =
                by_datacenter.values().map(|(added, removed)| added.saturating_sub(*removed));
            let units = left.fold(0, u64::saturating_add);
            (units > 0).then(|| format!("{units} {}", item.escape_debug()))
        });
        match Vec::from_iter(lines).join(", ").as_str() {
            "" => f.write_str("empty"),
            text => f.write_str(text),
        }
    }
}
