//! `meridian server`: from arguments to options, logs, threads and a running node.

use std::io::Read;
use std::path::PathBuf;

use anyhow::{Context, Result};
use clap::Args;
use meridian_options::{Loaded, Options, Sources};

use super::output::{Failure, Output};
use crate::reload::Reloader;

/// Where a configuration comes from.
#[derive(Clone, Debug, Args)]
pub(crate) struct SourceArgs {
    /// Configuration file (TOML).
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// Override a configuration key, such as `listen.grpc=off`. Can be repeated.
    #[arg(long, value_name = "KEY=VALUE", value_parser = key_and_value)]
    pub(crate) set: Vec<(String, String)>,
}

impl SourceArgs {
    /// Reads and validates the configuration.
    pub(crate) fn load(&self) -> Result<Loaded> {
        let environment = std::env::vars_os().filter_map(|(name, value)| {
            Some((name.into_string().ok()?, value.into_string().ok()?))
        });
        let sources = Sources {
            file: self.config.clone(),
            environment: environment.collect(),
            flags: self.set.clone(),
        };
        Options::load(&sources).context("invalid configuration")
    }
}

pub(crate) fn key_and_value(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').ok_or("expected section.key=value")?;
    Ok((key.to_owned(), value.to_owned()))
}

#[derive(Debug, Args)]
pub(super) struct ServerArgs {
    #[command(flatten)]
    sources: SourceArgs,
    /// Shut down cleanly when standard input closes.
    #[arg(long, hide = true)]
    stop_with_input: bool,
    /// Let the web console control the development cluster in this directory.
    #[arg(long, hide = true, value_name = "DIR")]
    dev_cluster: Option<PathBuf>,
}

pub(super) fn run(mut args: ServerArgs, output: Output) -> Result<(), Failure> {
    if output.json {
        args.sources.set.insert(0, ("telemetry.format".to_owned(), "json".to_owned()));
    }
    let mut loaded = args.sources.load()?;
    crate::wildcard::fit_to_kernel(&mut loaded.options);
    let options = &loaded.options;
    let log = crate::logging::start(&options.telemetry.level, options.telemetry.format)?;
    crate::permissions::restrict(&options.node.data_dir, &["data", "meta"]);
    raise_limits();
    let is_small = options.storage.memory_bytes < crate::allocator::HUGE_PAGES_FROM_BYTES;
    if is_small {
        crate::allocator::use_small_pages();
    }
    #[cfg(target_os = "linux")]
    crate::resident::keep_program(is_small);
    if args.stop_with_input {
        std::thread::Builder::new().name("parent".into()).spawn(stop_with_input)?;
    }
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    if let Some(threads) = options.node.worker_threads {
        builder.worker_threads(threads);
    }
    // Each thread that a burst has started keeps about 250 KiB of stack and free blocks.
    builder.thread_keep_alive(std::time::Duration::from_secs(1));
    let runtime = builder.enable_all().thread_name("serve").build()?;
    runtime.block_on(async {
        let reloader = Reloader::new(args.sources.clone(), loaded.clone(), log)?;
        let dev = args.dev_cluster.as_deref().map(crate::dev::connect_console).transpose()?;
        Box::pin(crate::server::run(loaded, reloader, dev)).await
    })?;
    Ok(())
}

/// A node whose `meridian dev` was killed must not stay behind and hold its ports.
fn stop_with_input() {
    let mut input = std::io::stdin().lock();
    let mut buffer = [0; 64];
    while matches!(input.read(&mut buffer), Ok(read) if read > 0) {}
    let itself = rustix::process::getpid();
    if let Err(error) = rustix::process::kill_process(itself, rustix::process::Signal::TERM) {
        tracing::error!(%error, "the parent process exited, but this node failed to shut down");
    }
}

/// Connections, tables and log files are all open files; the soft limit is often 1,024. So it is with locked memory. Where a
/// limit cannot be raised, it stays, and what needs more says so when it does.
pub(crate) fn raise_limits() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    for resource in [Resource::Nofile, Resource::Memlock] {
        let Rlimit { maximum, .. } = getrlimit(resource);
        let _ = setrlimit(resource, Rlimit { current: maximum, maximum });
    }
}
