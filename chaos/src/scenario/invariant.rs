//! The names of what must hold.

use std::fmt;

use serde::{Deserialize, Serialize};

/// What must hold. Each is a file of `check/`, which says what precisely and from which source.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum InvariantName {
    /// No acknowledged write is lost.
    Acknowledged,
    /// Replicas are equal after healing, and whenever their clocks are.
    Convergence,
    /// Every concurrent write is a sibling, and nothing else is.
    Siblings,
    /// What was deleted does not come back.
    Deletes,
    /// A read at a quorum sees what a quorum has acknowledged.
    Regular,
    /// Reads at a quorum do not go back.
    Monotonic,
    /// Both of these at LOCAL_QUORUM, within a datacenter.
    Local,
    /// Sessions read what they wrote and were shown, and write after it.
    Sessions,
    /// An atomic batch is written whole, or not at all.
    Batches,
    /// A dot names one write, ever; a retry applies once.
    Counters,
    /// What was added to a number counts once.
    Numbers,
    /// An addition wins over what has not seen it, and a removal over what it has.
    Members,
    /// Nodes count what they show.
    Counts,
    /// Readers of a table with a merge function are shown one value of all writes.
    Merges,
    /// A typed key is gone after its end, and what is written then is there.
    Ends,
    /// A key's register does one thing at a time.
    Registers,
    /// Every hint is accounted for.
    Hints,
    /// One answer to each request, and a true one.
    Answers,
    /// Lives that have ended are closed, and counted no more.
    Lives,
    /// After the last fault everything works again.
    Liveness,
    /// Something happened at all: otherwise nothing is known.
    Vacuous,
    /// A request succeeds when enough healthy replicas are reachable.
    Availability,
    /// A command sees every write that a read at its level would have seen.
    Visibility,
    /// The commands of one datacenter are linearizable.
    Order,
    /// A command or transaction is all or nothing.
    Atomicity,
    /// A datacenter shows the writes that its reported lag promises.
    Completeness,
    /// The user's application passes, and its data has no finding that the scenario rules out.
    Application,
}

impl InvariantName {
    /// Those that the simulator checks, in the order of the list above.
    pub const EVERY: [Self; 26] = [
        Self::Acknowledged,
        Self::Convergence,
        Self::Siblings,
        Self::Deletes,
        Self::Regular,
        Self::Monotonic,
        Self::Local,
        Self::Sessions,
        Self::Batches,
        Self::Counters,
        Self::Numbers,
        Self::Members,
        Self::Counts,
        Self::Merges,
        Self::Ends,
        Self::Registers,
        Self::Hints,
        Self::Answers,
        Self::Lives,
        Self::Liveness,
        Self::Vacuous,
        Self::Availability,
        Self::Visibility,
        Self::Order,
        Self::Atomicity,
        Self::Completeness,
    ];

    /// Its name in files and verdicts.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Acknowledged => "acknowledged",
            Self::Convergence => "convergence",
            Self::Siblings => "siblings",
            Self::Deletes => "deletes",
            Self::Regular => "regular",
            Self::Monotonic => "monotonic",
            Self::Local => "local",
            Self::Sessions => "sessions",
            Self::Batches => "batches",
            Self::Counters => "counters",
            Self::Numbers => "numbers",
            Self::Members => "members",
            Self::Counts => "counts",
            Self::Merges => "merges",
            Self::Ends => "ends",
            Self::Registers => "registers",
            Self::Hints => "hints",
            Self::Answers => "answers",
            Self::Lives => "lives",
            Self::Liveness => "liveness",
            Self::Vacuous => "vacuous",
            Self::Availability => "availability",
            Self::Visibility => "visibility",
            Self::Order => "order",
            Self::Atomicity => "atomicity",
            Self::Completeness => "completeness",
            Self::Application => "application",
        }
    }
}

impl fmt::Display for InvariantName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}
