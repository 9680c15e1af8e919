//! The convergent types of the `crdts` crate as built-ins.
//!
//! A value is the state as `serde_json` writes it, with strings as actors and set members. That
//! crate trusts its input, so each state is validated before it is merged.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use crdts::{CmRDT, CvRDT, GCounter, MVReg, Orswot, PNCounter, VClock, mvreg};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::Builtin;
use crate::json::Json;
use crate::{MergeFault, Strength};

/// The maximum number of clock comparisons in one merge. The crate's merges of sets and registers
/// take quadratic time.
const MAX_STEPS: usize = 20_000_000;

pub(super) const BUILTINS: [Builtin; 4] = [
    Builtin {
        name: "crdts-gcounter",
        strength: Strength::Lattice,
        about: "a grow-only counter: `crdts::GCounter<String>` as JSON",
        samples: &[br#"{"inner":{"dots":{"a":2}}}"#, br#"{"inner":{"dots":{"a":1,"b":7}}}"#],
        function: join::<GCounter<String>>,
    },
    Builtin {
        name: "crdts-pncounter",
        strength: Strength::Lattice,
        about: "a counter that also decreases: `crdts::PNCounter<String>` as JSON",
        samples: &[
            br#"{"p":{"inner":{"dots":{"a":2}}},"n":{"inner":{"dots":{}}}}"#,
            br#"{"p":{"inner":{"dots":{"b":5}}},"n":{"inner":{"dots":{"a":1}}}}"#,
        ],
        function: join::<PNCounter<String>>,
    },
    Builtin {
        name: "crdts-orswot",
        strength: Strength::Lattice,
        about: "an add-wins set: `crdts::Orswot<String, String>` as JSON",
        samples: &[
            br#"{"clock":{"dots":{"a":1}},"entries":{"x":{"dots":{"a":1}}},"deferred":{}}"#,
            br#"{"clock":{"dots":{"a":1,"b":2}},"entries":{"y":{"dots":{"b":2}}},"deferred":{}}"#,
            br#"{"clock":{"dots":{"a":2,"b":1}},"entries":{"x":{"dots":{"a":2,"b":1}}},"deferred":{}}"#,
        ],
        function: orswot,
    },
    Builtin {
        name: "crdts-mvreg",
        strength: Strength::Lattice,
        about: "a multi-value register: `crdts::MVReg<V, String>` as JSON, for any `V`",
        samples: &[
            br#"{"vals":[[{"dots":{"a":1}},"x"]]}"#,
            br#"{"vals":[[{"dots":{"a":1,"b":1}},{"n":1.50}],[{"dots":{"a":2}},"y"]]}"#,
        ],
        function: register,
    },
];

fn invalid(why: impl std::fmt::Display) -> MergeFault {
    MergeFault::NotUnderstood(format!("invalid CRDT state: {:.200}", why.to_string()))
}

/// The state with its fields in order.
fn canonical(state: &impl Serialize) -> Result<Json, MergeFault> {
    Json::read(&serde_json::to_vec(state).map_err(invalid)?)
}

/// Decodes a state, and rejects a value with parts that the type would silently drop.
fn decode<T: Serialize + DeserializeOwned>(value: &[u8]) -> Result<T, MergeFault> {
    let written = Json::read_strict(value)?;
    let state = serde_json::from_slice(value).map_err(invalid)?;
    if canonical(&state)? != written {
        return Err(invalid("the value has fields that the type does not have"));
    }
    Ok(state)
}

fn join<T>(siblings: &[Bytes]) -> Result<Bytes, MergeFault>
where
    T: CvRDT + Default + Serialize + DeserializeOwned,
{
    let mut merged = T::default();
    for sibling in siblings {
        merged.merge(decode(sibling)?);
    }
    Ok(canonical(&merged)?.to_bytes())
}

fn check_steps(steps: usize) -> Result<(), MergeFault> {
    if steps > MAX_STEPS {
        let why = "the CRDT states have too many actors and entries to merge";
        return Err(MergeFault::NotUnderstood(why.to_owned()));
    }
    Ok(())
}

/// Whether a clock can belong to a member or value: it has dots, and they start at 1.
fn has_dots(clock: &VClock<String>) -> bool {
    !clock.is_empty() && clock.dots.values().all(|&counter| counter > 0)
}

/// The private fields of an [`Orswot`].
#[derive(Deserialize)]
struct SetFields {
    clock: VClock<String>,
    entries: BTreeMap<String, VClock<String>>,
}

/// `Orswot::validate_merge` is not used, because it rejects the states that `add_all` makes.
fn orswot(siblings: &[Bytes]) -> Result<Bytes, MergeFault> {
    let (mut members, mut actors) = (BTreeSet::new(), BTreeSet::new());
    let (mut all_members, mut all_actors) = (0_usize, 0_usize);
    for sibling in siblings {
        let SetFields { clock, entries } = serde_json::from_slice(sibling).map_err(invalid)?;
        let is_seen = |added: &VClock<String>| {
            has_dots(added) && added.iter().all(|dot| dot.counter <= clock.get(dot.actor))
        };
        if let Some((member, _)) = entries.iter().find(|(_, added)| !is_seen(added)) {
            return Err(invalid(format_args!("the set's clock does not cover {member:?}")));
        }
        all_members += entries.len();
        all_actors += clock.dots.len();
        members.extend(entries.into_keys());
        actors.extend(clock.dots.into_keys());
    }
    check_steps(members.len().saturating_mul(all_actors))?;
    check_steps(actors.len().saturating_mul(all_members))?;
    join::<Orswot<String, String>>(siblings)
}

/// The private field of an [`MVReg`], with values that keep every digit.
#[derive(Serialize, Deserialize)]
struct RegisterFields {
    vals: Vec<(VClock<String>, Box<RawValue>)>,
}

/// `MVReg` keeps its values in arrival order, and drops one of two values with equal clocks. Here
/// it only decides which clocks survive; all their values stay, in order.
fn register(siblings: &[Bytes]) -> Result<Bytes, MergeFault> {
    let mut versions: BTreeMap<BTreeMap<String, u64>, BTreeSet<Json>> = BTreeMap::new();
    for sibling in siblings {
        for (clock, value) in decode::<RegisterFields>(sibling)?.vals {
            if !has_dots(&clock) {
                return Err(invalid("a value has an empty clock or a counter of 0"));
            }
            versions.entry(clock.dots).or_default().insert(Json::read(value.get().as_bytes())?);
        }
    }
    check_steps(versions.len().saturating_mul(versions.keys().map(BTreeMap::len).sum()) * 4)?;
    let mut register = MVReg::new();
    for version in &versions {
        register.apply(mvreg::Op::Put { clock: VClock { dots: version.0.clone() }, val: version });
    }
    let mut vals = Vec::new();
    for (dots, values) in register.read().val {
        let clock = canonical(&VClock { dots: dots.clone() })?;
        vals.extend(values.iter().map(|value| Json::Array(vec![clock.clone(), value.clone()])));
    }
    Ok(Json::Object([("vals".to_owned(), Json::Array(vals))].into()).to_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{MergeFn, builtin};

    fn merged<T: Serialize + DeserializeOwned>(name: &str, states: [&T; 2]) -> T {
        let siblings = states.map(|state| serde_json::to_vec(state).unwrap().into());
        serde_json::from_slice(&builtin(name).unwrap().merge(&siblings).unwrap()).unwrap()
    }

    #[test]
    fn counters_are_exact_beyond_64_bits() {
        let (mut us, mut eu) = (PNCounter::new(), PNCounter::new());
        us.apply(us.inc_many("us".to_owned(), u64::MAX));
        eu.apply(eu.inc_many("eu".to_owned(), u64::MAX));
        eu.apply(eu.dec("eu".to_owned()));
        let sum = merged("crdts-pncounter", [&us, &eu]).read();
        assert_eq!(sum.to_string(), (2 * u128::from(u64::MAX) - 1).to_string());

        let (mut us, mut eu) = (GCounter::new(), GCounter::new());
        us.apply(us.inc("us".to_owned()));
        eu.apply(eu.inc_many("eu".to_owned(), 2));
        assert_eq!(merged("crdts-gcounter", [&us, &eu]).read().to_string(), "3");
    }

    #[test]
    fn a_set_keeps_removals_and_concurrent_additions() {
        let mut us = Orswot::<String, String>::new();
        let both = ["tea", "milk"].map(str::to_owned);
        us.apply(us.add_all(both.clone(), us.read_ctx().derive_add_ctx("us".to_owned())));
        let mut eu = us.clone();
        us.apply(us.rm_all(both, us.read_ctx().derive_rm_ctx()));
        eu.apply(eu.add("tea".to_owned(), eu.read_ctx().derive_add_ctx("eu".to_owned())));
        assert_eq!(Vec::from_iter(merged("crdts-orswot", [&us, &eu]).read().val), ["tea"]);
    }

    #[test]
    fn a_register_keeps_concurrent_values_even_under_one_clock() {
        let write = |old: &MVReg<u128, String>, actor: &str, value| {
            let mut new = old.clone();
            new.apply(new.write(value, new.read_ctx().derive_add_ctx(actor.to_owned())));
            new
        };
        let first = write(&MVReg::new(), "us", 1);
        let (second, large) = (write(&first, "us", 2), u128::MAX);
        let read = |other| merged("crdts-mvreg", [&second, other]).read().val;
        assert_eq!(read(&first), [2]);
        let (concurrent, same_actor) = (write(&first, "eu", large), write(&first, "us", large));
        assert_eq!(read(&concurrent), [large, 2]);
        assert_eq!(read(&same_actor), [2, large]);
    }

    #[test]
    fn a_malformed_state_is_a_fault_and_is_not_dropped() {
        let set = |entries| {
            format!(r#"{{"clock":{{"dots":{{"a":1}}}},"entries":{entries},"deferred":{{}}}}"#)
        };
        for (name, value) in [
            ("crdts-gcounter", "7"),
            ("crdts-gcounter", r#"{"inner":{"dots":{"a":-1}}}"#),
            ("crdts-gcounter", r#"{"inner":{"dots":{"a":18446744073709551616}}}"#),
            ("crdts-gcounter", r#"{"inner":{"dots":{"a":9,"a":1}}}"#),
            ("crdts-gcounter", r#"{"inner":{"dots":{}},"note":"keep me"}"#),
            ("crdts-pncounter", r#"{"inner":{"dots":{"a":1}}}"#),
            ("crdts-orswot", set(r#"{"x":{"dots":{}}}"#).as_str()),
            ("crdts-orswot", set(r#"{"x":{"dots":{"a":2}}}"#).as_str()),
            ("crdts-mvreg", r#"{"vals":[[{"dots":{}},"x"]]}"#),
            ("crdts-mvreg", r#"{"vals":[],"note":1}"#),
        ] {
            let function = builtin(name).unwrap();
            let merged = function.merge(&[function.samples().remove(0), value.to_owned().into()]);
            assert!(matches!(merged, Err(MergeFault::NotUnderstood(_))), "{value}: {merged:?}");
        }
    }

    #[test]
    fn states_that_would_take_too_long_are_rejected() {
        let vals: Vec<_> = (0..3_000).map(|n| format!(r#"[{{"dots":{{"{n}":1}}}},0]"#)).collect();
        let fault = register(&[format!(r#"{{"vals":[{}]}}"#, vals.join(",")).into()]).unwrap_err();
        assert!(fault.to_string().contains("too many actors"), "{fault}");
    }
}
