//! SIGHUP: reads the configuration again and applies what can change in a running node.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result};
use meridian_options::Loaded;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::cli::SourceArgs;
use crate::logging::LogLevel;

/// The keys that a reload applies.
const RELOADED: [&str; 1] = ["telemetry.level"];

/// Reloads the configuration on each SIGHUP.
pub(crate) struct Reloader {
    hangup: Signal,
    sources: SourceArgs,
    /// The configuration that the node started with.
    started: Loaded,
    log: LogLevel,
}

impl Reloader {
    /// From now on SIGHUP no longer ends the process. Needs a runtime.
    pub(crate) fn new(sources: SourceArgs, started: Loaded, log: LogLevel) -> Result<Self> {
        let hangup = signal(SignalKind::hangup()).context("cannot install signal handler")?;
        Ok(Self { hangup, sources, started, log })
    }

    /// Serves signals for as long as it is polled.
    pub(crate) async fn run(mut self) {
        while self.hangup.recv().await.is_some() {
            if let Err(error) = tokio::task::block_in_place(|| self.apply()) {
                tracing::error!("cannot reload; the configuration is unchanged: {error:#}");
            }
        }
    }

    fn apply(&self) -> Result<()> {
        let new = self.sources.load()?;
        let level = &new.options.telemetry.level;
        self.log.set(level)?;
        tracing::info!(log_level = level, "reloaded the configuration");
        let mut keys = changed_keys(&self.started, &new);
        keys.retain(|key| !RELOADED.contains(key));
        if !keys.is_empty() {
            let keys = Vec::from_iter(keys).join(", ");
            tracing::warn!(keys, "changed configuration keys need a restart");
        }
        Ok(())
    }
}

fn changed_keys<'a>(old: &'a Loaded, new: &'a Loaded) -> BTreeSet<&'a str> {
    let values = |loaded: &'a Loaded| -> BTreeMap<&'a str, &'a str> {
        loaded.effective.iter().map(|it| (it.key.as_str(), it.value.trim_matches('"'))).collect()
    };
    let (before, after) = (values(old), values(new));
    let keys = before.keys().chain(after.keys()).copied();
    let listed = keys.filter(|key| before.get(key) != after.get(key));
    // The listing shows neither secrets nor the contents of files.
    let (old, new) = (&old.options, &new.options);
    let hidden = [
        ("cluster.secret", old.cluster.secret != new.cluster.secret),
        ("cluster.topology", old.cluster.shape != new.cluster.shape),
        ("listen.password", old.doors.password != new.doors.password),
    ];
    listed.chain(hidden.into_iter().filter_map(|(key, changed)| changed.then_some(key))).collect()
}
