//! Which read quorums are certain to find everything that a session has seen.

use meridian_types::{ConsistencyLevel, DcId};

const EACH: u32 = 1;
const GLOBAL: u32 = 2;
const LOCAL: u32 = 4;
const DC_SHIFT: u32 = 3;

/// The read quorums that intersect the replicas holding some rows. The default names none, so only
/// a read of all replicas is certain to find the rows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Quorums {
    /// `EACH_QUORUM`: for each row, a majority of some datacenter holds it.
    each: bool,
    /// `QUORUM`: a majority of all replicas holds each row.
    global: bool,
    /// `LOCAL_QUORUM` in this datacenter, a majority of which holds each row.
    local: Option<DcId>,
}

impl Quorums {
    /// The quorums that find a row after a successful read or write at `level`, coordinated in `dc`.
    #[must_use]
    pub fn after(level: ConsistencyLevel, dc: DcId) -> Self {
        use ConsistencyLevel as L;
        match level {
            L::LocalQuorum => Self { each: true, global: false, local: Some(dc) },
            // A majority of all replicas includes a majority of at least one datacenter.
            L::Quorum => Self { each: true, global: true, local: None },
            L::EachQuorum | L::All => Self { each: true, global: true, local: Some(dc) },
            L::Any | L::One | L::LocalOne | L::Two | L::Three | L::Serial | L::LocalSerial => {
                Self::default()
            }
        }
    }

    /// The cheapest level that satisfies `level` and finds the rows, for a read coordinated in `dc`.
    #[must_use]
    pub fn read_level(self, level: ConsistencyLevel, dc: DcId) -> ConsistencyLevel {
        use ConsistencyLevel as L;
        match level {
            L::LocalOne | L::LocalQuorum if self.local == Some(dc) => L::LocalQuorum,
            L::One | L::Quorum if self.global => L::Quorum,
            L::LocalOne | L::LocalQuorum | L::One | L::Quorum | L::EachQuorum if self.each => {
                L::EachQuorum
            }
            _ => L::All,
        }
    }

    /// The quorums that find both sets of rows.
    pub(crate) fn intersection(self, other: Self) -> Self {
        Self {
            each: self.each && other.each,
            global: self.global && other.global,
            local: self.local.filter(|_| self.local == other.local),
        }
    }

    /// The encoding in a token; `None` for the default, which is not encoded.
    pub(crate) fn to_number(self) -> Option<u32> {
        let local = self.local.map_or(0, |dc| LOCAL | u32::from(dc.0) << DC_SHIFT);
        self.each.then_some(EACH | if self.global { GLOBAL } else { 0 } | local)
    }

    /// The inverse of [`Self::to_number`].
    pub(crate) fn from_number(number: u32) -> Option<Self> {
        let dc = DcId(u16::try_from(number >> DC_SHIFT).ok()?);
        let has = |flag: u32| number & flag != 0;
        let quorums =
            Self { each: has(EACH), global: has(GLOBAL), local: has(LOCAL).then_some(dc) };
        (quorums.to_number() == Some(number)).then_some(quorums)
    }
}
