//! An expiry that may be relative to the time of its write.

use meridian_service::{Expiry, RequestError};
use meridian_types::Millis;

use crate::invalid;

/// The expiry that a client has asked for. The replica that evaluates the write supplies the time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lifetime {
    /// It does not depend on the time.
    Fixed(Expiry),
    /// So many milliseconds after the write.
    After(u64),
    /// Milliseconds without a kind. Ignoring them would let the value outlive its TTL.
    Ambiguous(u64),
    /// A kind that this version does not know.
    Unknown(i32),
}

impl Lifetime {
    /// That of a write that names none.
    pub const DEFAULT: Self = Self::Fixed(Expiry::TableDefault);

    pub(crate) fn resolve(self, now: Millis) -> Result<Expiry, RequestError> {
        match self {
            Self::Fixed(expiry) => Ok(expiry),
            Self::After(millis) => Ok(Expiry::At(now.plus(millis))),
            Self::Ambiguous(_) => Err(invalid("expiry", "`millis` needs KIND_AT or KIND_AFTER")),
            Self::Unknown(kind) => {
                let why = format!("unknown enumeration value {kind}; see enum Expiry.Kind");
                Err(invalid("expiry", why))
            }
        }
    }
}
