//! A shopping cart that two datacenters may fill at the same time. To build it, run
//! `meridian merge new cart --lang rust` and replace the project's `src/lib.rs` with this file.
//!
//! Quantities cannot be merged: given 3 and 4, was one item added, or one removed and two added? So
//! each device counts its own additions and removals. These counts only grow, so the greater one is
//! newer, and the quantity is their sum. This cart has two milks:
//!
//! ```json
//! {"milk": {"phone": {"added": 2, "removed": 0}, "laptop": {"added": 1, "removed": 1}}}
//! ```

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// What one device did with one article.
#[derive(Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Count {
    added: u64,
    removed: u64,
}

/// Counts by article and device. The maps are ordered, so equal carts have equal bytes.
type Cart = BTreeMap<String, BTreeMap<String, Count>>;

pub(crate) fn merge(siblings: Vec<Cart>) -> Cart {
    let mut merged = Cart::new();
    for (article, devices) in siblings.into_iter().flatten() {
        let counts = merged.entry(article).or_default();
        for (device, theirs) in devices {
            let mine = counts.entry(device).or_default();
            mine.added = mine.added.max(theirs.added);
            mine.removed = mine.removed.max(theirs.removed);
        }
    }
    merged
}

pub(crate) const SAMPLES: [&str; 2] = [
    r#"{"milk":{"phone":{"added":2,"removed":0}}}"#,
    r#"{"milk":{"laptop":{"added":1,"removed":1}},"tea":{"phone":{"added":1,"removed":0}}}"#,
];

meridian_merge_guest::export!(merge, samples = [SAMPLES[0], SAMPLES[1]]);
