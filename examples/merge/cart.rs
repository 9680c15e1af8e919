//! A shopping cart that two datacenters may fill at the same time. To build it, run
//! `meridian merge new cart --lang rust` and replace the project's `src/lib.rs` with this file.
//!
//! Quantities cannot be merged: given 3 and 4, was one item added, or one removed and two added? So
//! each device counts its own additions. A removal is counted under the device that *added* the
//! item, whichever device removes it. Two devices that remove the same tea then write the same
//! count, and a tea that neither has seen stays. The counts only grow, so the greater one is newer.
//! The quantity is the sum of `added - removed`. This cart has two milks:
//!
//! ```json
//! {"milk": {"phone": {"added": 2, "removed": 0}, "laptop": {"added": 1, "removed": 1}}}
//! ```

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// How many of an article one device added, and how many of those any device removed.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Count {
    added: u64,
    removed: u64,
}

/// Counts by article and device. The maps are ordered, so equal carts have equal bytes.
type Cart = BTreeMap<String, BTreeMap<String, Count>>;

pub(crate) fn merge(siblings: Vec<Cart>) -> Result<Cart, String> {
    let mut merged = Cart::new();
    for (article, devices) in siblings.into_iter().flatten() {
        let counts = merged.entry(article.clone()).or_default();
        for (device, theirs) in devices {
            if theirs.removed > theirs.added {
                return Err(format!("{article}: more removed than {device} added"));
            }
            let mine = counts.entry(device).or_default();
            mine.added = mine.added.max(theirs.added);
            mine.removed = mine.removed.max(theirs.removed);
        }
    }
    Ok(merged)
}

pub(crate) const SAMPLES: [&str; 2] = [
    r#"{"milk":{"phone":{"added":2,"removed":0}}}"#,
    r#"{"milk":{"laptop":{"added":1,"removed":1}},"tea":{"phone":{"added":1,"removed":0}}}"#,
];

meridian_merge_guest::export!(merge, samples = [SAMPLES[0], SAMPLES[1]]);

#[cfg(test)]
mod tests {
    use super::*;

    // A client changes and reads a cart like these three functions.
    fn add(mut cart: Cart, article: &str, device: &str) -> Cart {
        cart.entry(article.into()).or_default().entry(device.into()).or_default().added += 1;
        cart
    }

    fn remove(mut cart: Cart, article: &str) -> Cart {
        let counts = cart.entry(article.into()).or_default();
        if let Some(count) = counts.values_mut().find(|count| count.removed < count.added) {
            count.removed += 1;
        }
        cart
    }

    fn quantity(cart: &Cart, article: &str) -> u64 {
        cart[article].values().map(|count| count.added - count.removed).sum()
    }

    #[test]
    fn removing_the_one_tea_on_both_sides_leaves_none() {
        let cart = add(Cart::new(), "tea", "phone");
        let mut sides = vec![remove(cart.clone(), "tea"), remove(cart.clone(), "tea")];
        assert_eq!(quantity(&merge(sides.clone()).unwrap(), "tea"), 0);
        sides.push(add(cart, "tea", "laptop"));
        assert_eq!(quantity(&merge(sides).unwrap(), "tea"), 1);
    }

    #[test]
    fn a_negative_quantity_is_rejected() {
        let counts = [("laptop".into(), Count { added: 0, removed: 1 })];
        assert!(merge(vec![[("tea".into(), counts.into())].into()]).is_err());
    }
}
