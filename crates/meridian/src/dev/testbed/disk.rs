//! A node's disk, slowed by a preloaded library. That needs no privileges, and works on any release.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use meridian_chaos::fault::{Edge, Fault, NodeFault};
use meridian_chaos::schedule::Schedule;
use meridian_types::NodeId;
use parking_lot::Mutex;

/// The delay of a stalled disk: a day.
const STALLED_MS: u64 = 86_400_000;

pub(super) struct Disk {
    library: PathBuf,
    /// A sparse file whose size is the delay.
    control: PathBuf,
    delay_ms: Mutex<u64>,
}

impl Disk {
    /// The disk of a node, if the schedule slows or stalls it.
    pub(super) fn of(schedule: &Schedule, id: NodeId, folder: &Path) -> Result<Option<Self>> {
        let mut faults = schedule.planned().iter().map(|planned| &planned.fault);
        let is_delay = |it: &&Fault| matches!(it, Fault::Node { node, what } if *node == id && delay_ms(what).is_some());
        let Some(fault) = faults.find(is_delay) else { return Ok(None) };
        let folder = std::path::absolute(folder)?;
        let (source, library) = (folder.join("disk.c"), folder.join("disk.so"));
        ensure!(
            !library.to_string_lossy().contains([' ', ':']),
            "`{}` needs a directory without spaces or colons in its path",
            fault.kind()
        );
        fs::write(&source, include_str!("disk.c"))
            .with_context(|| format!("cannot write {}", source.display()))?;
        let compiled =
            Command::new("cc").args(["-shared", "-fPIC", "-o"]).args([&library, &source]).output();
        let compiled =
            compiled.with_context(|| format!("`{}` needs a C compiler (`cc`)", fault.kind()))?;
        ensure!(
            compiled.status.success(),
            "cannot compile {}: {}",
            source.display(),
            String::from_utf8_lossy(&compiled.stderr)
        );
        Ok(Some(Self { library, control: folder.join("disk-delay"), delay_ms: Mutex::new(0) }))
    }

    /// Adds the variables that make a process use this disk.
    pub(super) fn preload(&self, environment: &mut Vec<(&'static str, String)>) {
        let library = self.library.display().to_string();
        match environment.iter_mut().find(|(name, _)| *name == "LD_PRELOAD") {
            Some((_, others)) => *others = format!("{others}:{library}"),
            None => environment.push(("LD_PRELOAD", library)),
        }
        environment.push(("CHAOS_DISK_CONTROL", self.control.display().to_string()));
    }

    /// Begins or ends a fault. The delays of overlapping ones add up.
    pub(super) fn apply(&self, fault: &NodeFault, edge: Edge) -> Result<()> {
        let (mut total, delay) = (self.delay_ms.lock(), delay_ms(fault).unwrap_or(0));
        *total = if edge == Edge::Begin { *total + delay } else { total.saturating_sub(delay) };
        let file = File::options().append(true).create(true).open(&self.control);
        file.and_then(|it| it.set_len(*total))
            .with_context(|| format!("cannot write {}", self.control.display()))
    }
}

fn delay_ms(fault: &NodeFault) -> Option<u64> {
    match fault {
        NodeFault::SlowDisk { by } => Some(by.to_millis().clamp(1, STALLED_MS)),
        NodeFault::StallDisk {} => Some(STALLED_MS),
        _ => None,
    }
}
