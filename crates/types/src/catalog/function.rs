//! Merge functions that users brought: a name, and the modules that have stood behind it.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::Version;
use crate::Millis;
use crate::spelling::is_spelling_of;

/// Names a module by the BLAKE3 of its bytes, so it is the same function on every node for ever.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ModuleId(pub [u8; 32]);

impl fmt::Display for ModuleId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl fmt::Debug for ModuleId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ModuleId({self})")
    }
}

impl From<ModuleId> for String {
    fn from(id: ModuleId) -> Self {
        id.to_string()
    }
}

impl TryFrom<String> for ModuleId {
    type Error = NoModuleId;

    fn try_from(text: String) -> Result<Self, NoModuleId> {
        text.parse()
    }
}

impl FromStr for ModuleId {
    type Err = NoModuleId;

    fn from_str(text: &str) -> Result<Self, NoModuleId> {
        hex::FromHex::from_hex(text).map(Self).or(Err(NoModuleId))
    }
}

/// A text that names no module.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a module id must be a BLAKE3 hash of 64 hexadecimal digits")]
pub struct NoModuleId;

/// What a merge function claims to be, and so what it may be used for.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
#[serde(rename_all = "snake_case")]
pub enum Strength {
    /// A pure view over the siblings at read time. Deterministic.
    Resolver,
    /// A join: deterministic, idempotent, commutative and associative. Replicas that merge the same
    /// values in any order, any number of times, hold the same bytes in the end.
    #[default]
    Lattice,
}

impl Strength {
    /// Its name on the command line and in answers.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Resolver => "resolver",
            Self::Lattice => "lattice",
        }
    }
}

impl fmt::Display for Strength {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Strength {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        [Self::Resolver, Self::Lattice]
            .into_iter()
            .find(|strength| is_spelling_of(strength.name(), text))
            .ok_or_else(|| format!("unknown strength `{text}`; use one of lattice, resolver"))
    }
}

/// A module that was registered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ModuleDef {
    /// Which.
    pub id: ModuleId,
    /// Its size.
    pub bytes: u32,
    /// What it was checked as.
    pub strength: Strength,
    /// When, and by which node.
    pub registered: Version,
}

impl ModuleDef {
    /// Whether both are the same code with the same strength.
    #[must_use]
    pub fn is_same_version(&self, other: &Self) -> bool {
        (self.id, self.strength) == (other.id, other.strength)
    }
}

/// The module that answers readers, and the one before it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ActiveModule {
    /// The one that does. Its `registered` may be as late as its first activation; see
    /// [`FunctionDef::promote`].
    pub module: ModuleDef,
    /// The one that did: where a way back leads.
    pub before: Option<ModuleDef>,
    /// When that was decided. Of two decisions the later one holds.
    pub version: Version,
}

impl ActiveModule {
    /// Releases up to 0.1.2 kept using the previous module for so long after the decision, so stored
    /// values from that time may be its results.
    const TAKES_OVER_AFTER_MS: u64 = 1_000;

    /// When the previous module was last in use. The first module of a function has none.
    fn since(&self) -> Millis {
        let decided = self.version.stamp.millis();
        match self.before {
            Some(_) => decided.plus(Self::TAKES_OVER_AFTER_MS),
            None => decided,
        }
    }
}

/// A merge function that users brought.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FunctionDef {
    /// Its name: what stands behind `merge:` in a policy.
    pub name: String,
    /// The modules that were registered last. INVARIANT: the oldest first, none twice, at most
    /// [`Self::MAX_MODULES`].
    pub modules: Vec<ModuleDef>,
    /// Which of them, or of those before them, answers readers.
    pub active: ActiveModule,
}

impl FunctionDef {
    /// Most modules that are kept besides the active one and the one before it. Of more the oldest go.
    pub const MAX_MODULES: usize = 8;

    /// A function with its first module, which answers readers.
    #[must_use]
    pub fn first(name: &str, module: ModuleDef) -> Self {
        let version = module.registered;
        let active = ActiveModule { module: module.clone(), before: None, version };
        Self { name: name.to_owned(), modules: vec![module], active }
    }

    /// Every module that this function needs, once each.
    pub fn needed(&self) -> impl Iterator<Item = &ModuleDef> {
        let mut seen = BTreeSet::new();
        self.modules.iter().chain(self.chosen()).filter(move |module| seen.insert(module.id))
    }

    /// The version of the last registration or promotion.
    pub(super) fn latest_version(&self) -> Version {
        self.modules.iter().map(|module| module.registered).fold(self.active.version, Version::max)
    }

    /// Adds a module. One that is there already counts as registered anew.
    pub fn add(&mut self, module: ModuleDef) {
        match self.modules.iter_mut().find(|known| known.id == module.id) {
            Some(known) if known.registered >= module.registered => {}
            Some(known) => *known = module,
            None => self.modules.push(module),
        }
        self.modules.sort_by_key(|module| (module.registered, module.id));
        let surplus = self.modules.len().saturating_sub(Self::MAX_MODULES);
        self.modules.drain(..surplus);
    }

    /// Covers every time at which a module was active since its registration, if the function still
    /// has it.
    #[must_use]
    pub fn active_period(&self, id: ModuleId) -> Option<RangeInclusive<Millis>> {
        let module = self.chosen().chain(&self.modules).find(|it| it.id == id)?;
        let is_active = self.active.module.id == id;
        let end = if is_active { Millis(u64::MAX) } else { self.active.since() };
        Some(module.registered.stamp.millis()..=end)
    }

    /// The active module, and the one before it.
    fn chosen(&self) -> impl Iterator<Item = &ModuleDef> {
        std::iter::once(&self.active.module).chain(&self.active.before)
    }

    /// Has another module answer readers.
    ///
    /// A rollback must know when the replaced module first became active. Released catalogs have no
    /// field for that, so it takes the place of the registration, which [`Self::modules`] keeps.
    pub fn promote(&mut self, mut module: ModuleDef, version: Version) {
        if version <= self.active.version {
            return;
        }
        if let Some(earlier) = self.chosen().find(|it| it.id == module.id) {
            module.registered = earlier.registered;
        } else if module.registered > self.active.version {
            // An older module may have been active before the last two.
            module.registered = version;
        }
        let before = Some(self.active.module.clone());
        self.active = ActiveModule { module, before, version };
    }

    /// Takes what another node knows of the same function. A join: the order does not matter, and once is
    /// as good as twice.
    pub(super) fn join(&mut self, other: &Self) {
        for module in &other.modules {
            self.add(module.clone());
        }
        if other.active.version > self.active.version {
            self.active = other.active.clone();
        }
    }

    /// Whether it keeps the rules of one that was made here.
    pub(super) fn is_sound(&self) -> bool {
        let mut again = Self { modules: Vec::new(), ..self.clone() };
        self.modules.iter().for_each(|module| again.add(module.clone()));
        crate::key::check_function_name(&self.name).is_ok() && again == *self
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::{Hlc, NodeId};

    fn version(stamp: u64) -> Version {
        Version { stamp: Hlc(stamp), node: NodeId(1) }
    }

    fn module(id: u8, stamp: u64) -> ModuleDef {
        let id = ModuleId([id; 32]);
        ModuleDef { id, bytes: 1, strength: Strength::Lattice, registered: version(stamp) }
    }

    /// What a node may know: modules and a decision, each with a time of its own.
    fn known() -> impl Strategy<Value = FunctionDef> {
        let modules = prop::collection::vec((0u8..20, 0u64..50), 1..20);
        (modules, 0u8..20, 0u64..50).prop_map(|(modules, active, at)| {
            // A time belongs to one event: one module, or one decision.
            let unique = |id: u8, at: u64| module(id, at * 20 + u64::from(id));
            let mut function = FunctionDef::first("f", unique(modules[0].0, modules[0].1));
            modules.iter().for_each(|&(id, at)| function.add(unique(id, at)));
            function.active.module = unique(active, 0);
            function.active.version = version(at * 20 + u64::from(active));
            function
        })
    }

    fn joined(a: &FunctionDef, b: &FunctionDef) -> FunctionDef {
        let mut a = a.clone();
        a.join(b);
        a
    }

    proptest! {
        #[test]
        fn what_nodes_know_joins_in_any_order(a in known(), b in known(), c in known()) {
            prop_assert_eq!(joined(&a, &a), a.clone());
            prop_assert_eq!(joined(&a, &b), joined(&b, &a));
            prop_assert_eq!(joined(&joined(&a, &b), &c), joined(&a, &joined(&b, &c)));
            prop_assert!(joined(&a, &b).is_sound());
        }
    }

    #[test]
    fn the_oldest_go_and_the_active_one_stays_needed() {
        let mut function = FunctionDef::first("cart", module(0, 0));
        (1..20).for_each(|n| function.add(module(n, u64::from(n))));
        assert_eq!(function.modules.len(), FunctionDef::MAX_MODULES);
        assert!(function.needed().any(|needed| needed.id == module(0, 0).id));
        function.promote(module(19, 19), version(20));
        assert_eq!(function.active.before, Some(module(0, 0)));
        assert_eq!(function.needed().count(), FunctionDef::MAX_MODULES + 1, "none twice");
        function.promote(module(3, 3), version(19));
        assert_eq!(function.active.module, module(19, 20), "an older decision changes nothing");
    }

    #[test]
    fn the_last_command_wins_although_its_clock_is_behind() {
        let mut ahead = crate::Catalog::default();
        ahead.register_module("f", module(1, 900)).unwrap();
        let mut behind = ahead.clone();
        behind.register_module("f", module(2, 5)).unwrap();
        let newest = behind.function("f").unwrap().modules.last().unwrap().clone();
        // The second promotion must not replace the way back.
        for at in [6, 7] {
            behind.promote_module("f", newest.clone(), version(at));
        }
        ahead.join(&behind);
        let active = &ahead.function("f").unwrap().active;
        assert_eq!((active.module.id, &active.before), (module(2, 5).id, &Some(module(1, 900))));
    }

    #[test]
    fn the_period_of_a_rolled_back_module_starts_at_its_promotion() {
        let at = |millis| Hlc::new(Millis(millis), 0).0;
        let period = |function: &FunctionDef, id| {
            function.active_period(ModuleId([id; 32])).map(|it| (it.start().0, it.end().0))
        };
        let mut function = FunctionDef::first("cart", module(1, at(10)));
        function.add(module(2, at(20)));
        function.promote(module(2, at(20)), version(at(5_000)));
        assert_eq!(period(&function, 2), Some((5_000, u64::MAX)));
        function.promote(module(1, at(10)), version(at(7_000)));
        assert_eq!(period(&function, 2), Some((5_000, 8_000)));
        assert_eq!(function.modules[1], module(2, at(20)), "the registration stays");

        function.add(module(3, at(9_000)));
        function.promote(module(3, at(9_000)), version(at(9_500)));
        assert_eq!(period(&function, 2), Some((20, 10_500)), "only the last two are exact");
        assert_eq!(period(&function, 4), None);
    }

    #[test]
    fn the_period_of_a_module_covers_each_of_its_activations() {
        let at = |millis| Hlc::new(Millis(millis), 0).0;
        let start =
            |function: &FunctionDef| *function.active_period(module(2, 0).id).unwrap().start();
        let mut function = FunctionDef::first("cart", module(1, at(10)));
        function.add(module(2, at(20)));
        for (id, time) in [(2_u8, 100), (1, 200), (2, 300), (1, 400), (2, 500)] {
            let registered = function.modules[usize::from(id) - 1].clone();
            function.promote(registered, version(at(time)));
            assert_eq!(start(&function), Millis(100), "after the promotion at {time}");
        }

        function.add(module(3, at(600)));
        for (module, time) in [(module(3, at(600)), 700), (module(1, at(10)), 800)] {
            function.promote(module, version(at(time)));
        }
        function.promote(module(2, at(20)), version(at(900)));
        assert_eq!(start(&function), Millis(20), "its first activation is no longer known");
    }

    #[test]
    fn a_module_has_a_name_of_64_digits() {
        let id = ModuleId([0xab; 32]);
        assert_eq!(id.to_string().parse(), Ok(id));
        for bad in ["", "ab", &"é".repeat(32), &"g".repeat(64)] {
            assert_eq!(bad.parse::<ModuleId>(), Err(NoModuleId), "{bad}");
        }
    }
}
