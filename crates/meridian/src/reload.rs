//! SIGHUP: reads the configuration again and applies what can change in a running node.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result};
use meridian_options::Loaded;
use meridian_server::Password;
use meridian_tls::NodeTls;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::cli::SourceArgs;
use crate::logging::LogLevel;

/// What a reload can replace in the listeners.
pub(crate) struct Replaceable {
    pub(crate) password: Option<Password>,
    pub(crate) tls: Option<NodeTls>,
}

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
    pub(crate) async fn run(mut self, running: Replaceable) {
        while self.hangup.recv().await.is_some() {
            if let Err(error) = tokio::task::block_in_place(|| self.apply(&running)) {
                tracing::error!("cannot reload; the configuration is unchanged: {error:#}");
            }
        }
    }

    fn apply(&self, running: &Replaceable) -> Result<()> {
        // This logs its own errors, and does not depend on a valid configuration.
        drop(running.tls.as_ref().map(NodeTls::reload));
        let new = self.sources.load()?;
        let mut keys = changed_keys(&self.started, &new);
        let level = &new.options.telemetry.level;
        self.log.set(level)?;
        keys.remove("telemetry.level");
        if let (Some(password), Some(new)) = (&running.password, &new.options.doors.password) {
            password.set(new.expose().to_owned());
            keys.retain(|key| !["listen.password", "listen.password_file"].contains(key));
        }
        tracing::info!(log_level = level, "reloaded the configuration");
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
        ("cluster.accepted_secret", old.cluster.accepted_secret != new.cluster.accepted_secret),
        ("cluster.topology", old.cluster.shape != new.cluster.shape),
        ("listen.password", old.doors.password != new.doors.password),
    ];
    listed.chain(hidden.into_iter().filter_map(|(key, changed)| changed.then_some(key))).collect()
}
