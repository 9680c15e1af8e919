//! Keeps the current datacenter between commands, so that they fail over and return like one client
//! (`docs/reference/failover.md`).

use std::io::Write;
use std::path::PathBuf;

use anyhow::Context;
use meridian_client::Client;
use meridian_types::murmur3;
use tempfile::NamedTempFile;

use super::output::Output;

/// Reports the moves of a client. With several `addresses`, it starts where the last command ended.
pub(super) async fn follow(client: &Client, addresses: &[String], output: Output) {
    let file = LocationFile::of(addresses);
    let observed = file.clone();
    client.on_datacenter_change(move |old, new| {
        output.warn(format_args!("moved from datacenter {old} to {new}"));
        if let Some(Err(error)) = observed.as_ref().map(|file| file.save(new)) {
            output.warn(format_args!("the next command will not know of this move: {error:#}"));
        }
    });
    let Some(file) = file else { return };
    // The client ignores a name that the cluster does not have.
    let last = std::fs::read_to_string(&file.0).ok();
    client.resume(last.as_deref().map(str::trim)).await;
    // No move is reported if the first addresses are down and the cluster knows them by other names.
    if let Some(current) = client.current_datacenter().filter(|it| Some(it) != last.as_ref()) {
        // Most commands never move, and must not complain about a read-only home directory.
        drop(file.save(&current));
    }
}

#[derive(Clone)]
struct LocationFile(PathBuf);

impl LocationFile {
    fn of(addresses: &[String]) -> Option<Self> {
        let state =
            std::env::var_os("XDG_STATE_HOME").map(PathBuf::from).filter(|it| it.is_absolute());
        let state = state.or_else(|| Some(std::env::home_dir()?.join(".local/state")))?;
        // The order counts, because it selects the home datacenter.
        let name = format!("datacenter-{:032x}", murmur3::x64_128(addresses.join(",").as_bytes()));
        (addresses.len() > 1).then(|| Self(state.join("meridian").join(name)))
    }

    fn save(&self, datacenter: &str) -> anyhow::Result<()> {
        let write = || -> std::io::Result<()> {
            let directory = self.0.with_file_name("");
            std::fs::create_dir_all(&directory)?;
            let mut file = NamedTempFile::new_in(directory)?;
            file.write_all(datacenter.as_bytes())?;
            Ok(file.persist(&self.0).map(drop)?)
        };
        write().with_context(|| format!("cannot write {}", self.0.display()))
    }
}
