//! How a merge fails.

/// Why there is no merged value. Nothing was changed: the siblings are stored and readable as before.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MergeFault {
    /// A value is not of the kind that the function takes. Who writes such values must change, or
    /// the table needs another function.
    #[error("the function rejected the values: {0}")]
    NotUnderstood(String),
    /// The function stopped in the middle: a panic, a division by zero, a read outside its memory.
    #[error("the function crashed: {0}")]
    Crashed(String),
    /// The function was still at work when it had used up its steps.
    #[error("the function did not finish within {fuel} units of fuel")]
    OutOfFuel {
        /// What it had.
        fuel: u64,
    },
    /// The function asked for more memory than it may have.
    #[error("the function exceeded the memory limit of {bytes} bytes")]
    OutOfMemory {
        /// What it may have.
        bytes: usize,
    },
    /// The values together, or the merged value, are larger than the function may take or give.
    #[error("{what} of {bytes} bytes exceeds the limit of {most}")]
    TooLarge {
        /// Which of the two.
        what: &'static str,
        /// How large it is.
        bytes: usize,
        /// How large it may be.
        most: usize,
    },
    /// What came back is no answer, such as a place outside the function's memory.
    #[error("the function returned an invalid result: {0}")]
    BadAnswer(String),
    /// The function failed often of late and is left alone for a while.
    #[error("the function is suspended because it failed too often")]
    Suspended,
}

impl MergeFault {
    /// Whether the function is to blame, and not the values.
    #[must_use]
    pub fn is_defect(&self) -> bool {
        !matches!(self, Self::NotUnderstood(_) | Self::TooLarge { .. } | Self::Suspended)
    }
}
