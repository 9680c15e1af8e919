//! Support for the tests that keep this build compatible with a release; see `tests/release/README.md`.

pub mod items;
mod load;
mod rest;
mod servers;

use std::path::{Path, PathBuf};

pub use load::Load;
pub use rest::{metric, rest, values};
pub use servers::{FakeClock, Servers, free_address};

/// When the fixture generator's clock starts, in Unix seconds (2025-01-01). A fixed date in the past
/// keeps the fixture's timestamps behind the clock of every machine that opens it.
pub const FIXTURE_TIME: u64 = 1_735_689_600;

/// The number of pending ANY writes and of keys in the fixture's half-applied atomic batch: enough for
/// each of the three nodes to own some.
pub const PENDING_KEYS: usize = 16;

/// The path of a file that was recorded from the release.
#[must_use]
pub fn frozen(file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("release/1497e2f").join(file)
}
