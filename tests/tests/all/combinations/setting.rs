//! The dimensions that stay fixed while a scenario runs.

use std::collections::BTreeSet;

use meridian_base::random::mix;
use meridian_types::ConsistencyLevel as Level;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Policy {
    Siblings,
    Merge,
    Lww,
    Typed,
}

impl Policy {
    pub(super) const ALL: [Self; 4] = [Self::Siblings, Self::Merge, Self::Lww, Self::Typed];

    pub(super) fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Protocol {
    Resp,
    Rest,
    Grpc,
}

impl Protocol {
    pub(super) const ALL: [Self; 3] = [Self::Resp, Self::Rest, Self::Grpc];
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Setting {
    pub(super) policy: Policy,
    pub(super) level: Level,
    pub(super) protocol: Protocol,
    pub(super) session: bool,
    /// Whether the contacted node is a replica of the first key, or else of the second.
    pub(super) on_replica: bool,
}

impl Setting {
    pub(super) fn all() -> Vec<Self> {
        let mut all = Vec::new();
        for policy in Policy::ALL {
            for level in Level::EVERY {
                for protocol in Protocol::ALL {
                    for variant in 0..4 {
                        let (session, on_replica) = (variant & 1 != 0, variant & 2 != 0);
                        all.push(Self { policy, level, protocol, session, on_replica });
                    }
                }
            }
        }
        all
    }

    /// The combinations of dimensions that a sample must contain.
    fn interactions(self) -> [[u8; 4]; INTERACTIONS] {
        let (policy, level, protocol) = (self.policy as u8, self.level as u8, self.protocol as u8);
        let (session, on_replica) = (u8::from(self.session), u8::from(self.on_replica));
        // The levels from ONE to ALL differ in their quorums; the others take different paths.
        let class = u8::from(self.level == Level::Any) + 2 * u8::from(is_serial(self.level));
        [
            [0, policy, level, 0],
            [1, policy, class, protocol],
            [2, policy, class, session],
            [3, policy, class, on_replica],
            [4, policy, session, on_replica],
        ]
    }
}

const INTERACTIONS: usize = 5;

/// Greedily picks a few settings that have all the interactions of the candidates. Each seed gives
/// another sample.
pub(super) fn sample(candidates: Vec<Setting>, seed: u64) -> Vec<Setting> {
    let mut shuffled = Vec::from_iter((seed << 32..).map(mix).zip(candidates));
    shuffled.sort_by_key(|it| it.0);
    let (mut covered, mut picked) = (BTreeSet::new(), Vec::new());
    for gain in (1..=INTERACTIONS).rev() {
        for &(_, setting) in &shuffled {
            let interactions = setting.interactions();
            if interactions.iter().filter(|it| !covered.contains(*it)).count() >= gain {
                covered.extend(interactions);
                picked.push(setting);
            }
        }
    }
    picked
}

/// Whether a datacenter's commands have one order at this level.
pub(super) fn is_quorum(level: Level) -> bool {
    matches!(level, Level::LocalQuorum | Level::Quorum | Level::EachQuorum | Level::All)
}

pub(super) fn is_serial(level: Level) -> bool {
    matches!(level, Level::Serial | Level::LocalSerial)
}
