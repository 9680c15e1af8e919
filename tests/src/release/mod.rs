//! Support for the tests that keep this build compatible with a release; see `tests/release/README.md`.

pub mod items;
mod load;
mod rest;
mod servers;

use std::path::{Path, PathBuf};

use anyhow::Result;

use crate::Node;
use crate::sockets::http;

pub use load::Load;
pub use rest::{metric, rest, values};
pub use servers::{FakeClock, Servers, free_address};

/// When the fixture generator's clock starts, in Unix seconds (2025-01-01). A fixed date in the past
/// keeps the fixture's timestamps behind the clock of every machine that opens it.
pub const FIXTURE_TIME: u64 = 1_735_689_600;

/// The number of pending ANY writes and of keys in the fixture's half-applied atomic batch: enough for
/// each of the three nodes to own some.
pub const PENDING_KEYS: usize = 16;

/// A released commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Release {
    commit: &'static str,
    items: usize,
}

impl Release {
    /// The release without lists, users, watches, backups and splits.
    pub const FIRST: Self = Self { commit: "1497e2f", items: 29 };
    /// The newest release.
    pub const LATEST: Self = Self { commit: "0bb8e917", items: 37 };
    /// Every release, oldest first.
    pub const ALL: [Self; 2] = [Self::FIRST, Self::LATEST];

    /// The newest release whose features a node has.
    ///
    /// # Errors
    /// The node does not answer.
    pub fn supported_by(node: &Node) -> Result<Self> {
        let (status, ..) = http(&node.rest, "GET /v1/vnodes", "")?;
        Ok(if status == 404 { Self::FIRST } else { Self::LATEST })
    }

    /// The items that it supports, which its fixtures contain.
    #[must_use]
    pub const fn items(self) -> &'static [items::Item] {
        items::ALL_ITEMS.split_at(self.items).0
    }

    /// The path of a file that was recorded from it.
    #[must_use]
    pub fn file(self, name: &str) -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR")).join("release").join(self.commit).join(name)
    }
}

/// The path of a file that was recorded from the first release.
#[must_use]
pub fn frozen(file: &str) -> PathBuf {
    Release::FIRST.file(file)
}
