//! A node's wall clock, shifted by libfaketime. The monotonic clock is left alone.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use meridian_chaos::fault::{Fault, NodeFault};
use meridian_chaos::scenario::Scenario;
use meridian_chaos::schedule::Schedule;
use meridian_types::NodeId;
use parking_lot::Mutex;

/// A drifting clock is stepped at this interval.
const DRIFT_STEP: Duration = Duration::from_millis(100);

pub(super) struct Clock {
    library: PathBuf,
    /// libfaketime reads the offset from here at every call.
    file: PathBuf,
    micros_ahead: Mutex<i64>,
}

impl Clock {
    /// The clock of a node, if the scenario skews it or the schedule has a fault for it.
    pub(super) fn of(
        scenario: &Scenario,
        schedule: &Schedule,
        id: NodeId,
        folder: &Path,
    ) -> Result<Option<Arc<Self>>> {
        let fault = schedule.planned().iter().find_map(|planned| match &planned.fault {
            Fault::Node {
                node,
                what: what @ (NodeFault::ClockStep { .. } | NodeFault::ClockDrift { .. }),
            } if *node == id => Some(what.kind()),
            _ => None,
        });
        let skew = scenario.node.clock_skew.map_or(Ok(0), |skew| i64::try_from(skew.0))?;
        let Some(needed_by) = fault.or((skew > 0).then_some("clock_skew")) else { return Ok(None) };
        let library = library().with_context(|| {
            format!("`{needed_by}` needs libfaketime; install the `faketime` package")
        })?;
        let clock = Self { library, file: folder.join("clock"), micros_ahead: Mutex::new(0) };
        // Neighbouring nodes are behind, exact and ahead in turn.
        clock.step(skew * (i64::from(id.0 % 3) - 1))?;
        Ok(Some(Arc::new(clock)))
    }

    /// The variables that make a process use this clock.
    pub(super) fn environment(&self) -> [(&'static str, String); 4] {
        [
            ("LD_PRELOAD", self.library.display().to_string()),
            ("FAKETIME_TIMESTAMP_FILE", self.file.display().to_string()),
            ("FAKETIME_NO_CACHE", "1".to_owned()),
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
        ]
    }

    pub(super) fn step(&self, micros: i64) -> Result<()> {
        let mut ahead = self.micros_ahead.lock();
        *ahead = ahead.saturating_add(micros);
        let (sign, size) = (if *ahead < 0 { '-' } else { '+' }, ahead.unsigned_abs());
        let offset = format!("{sign}{}.{:06}", size / 1_000_000, size % 1_000_000);
        let next = self.file.with_extension("next");
        let written =
            std::fs::write(&next, offset).and_then(|()| std::fs::rename(next, &self.file));
        written.with_context(|| format!("cannot write {}", self.file.display()))
    }

    /// Gains `ppm` microseconds a second until the future is dropped.
    pub(super) async fn drift(self: Arc<Self>, ppm: i64) {
        let mut steps = tokio::time::interval(DRIFT_STEP);
        let mut gained = 0;
        for tenths in 0..i64::MAX {
            steps.tick().await;
            let due = tenths.saturating_mul(ppm) / 10;
            // The next step that can be written includes one that could not.
            let _ = self.step(due - gained);
            gained = due;
        }
    }
}

fn library() -> Option<PathBuf> {
    let multiarch = format!("/usr/lib/{}-linux-gnu", std::env::consts::ARCH);
    let folders = [&multiarch, "/usr/lib64", "/usr/lib", "/usr/local/lib"];
    let paths = folders.map(|folder| Path::new(folder).join("faketime/libfaketimeMT.so.1"));
    paths.into_iter().find(|path| path.exists())
}
