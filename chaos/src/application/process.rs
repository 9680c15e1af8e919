//! Tells the application's clients apart by their processes, because no protocol names a client.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;

/// The process that has connected from `client` to `server`. Only Linux tells, and only about the
/// user's own processes.
pub(super) fn of_connection(client: SocketAddr, server: SocketAddr) -> Option<u32> {
    let ends = [client, server].map(|it| format!(":{:04X}", it.port()));
    let inode = ["/proc/net/tcp", "/proc/net/tcp6"].into_iter().find_map(|table| {
        fs::read_to_string(table).ok()?.lines().find_map(|line| {
            let columns = Vec::from_iter(line.split_whitespace());
            let inode = columns.get(9).filter(|inode| **inode != "0")?;
            let matches = columns[1].ends_with(&ends[0]) && columns[2].ends_with(&ends[1]);
            matches.then(|| (*inode).to_owned())
        })
    })?;
    let socket = format!("socket:[{inode}]");
    let names = fs::read_dir("/proc").ok()?.flatten().map(|entry| entry.file_name());
    let processes = Vec::from_iter(names.filter_map(|name| name.to_str()?.parse::<u32>().ok()));
    // The application is among the latest.
    processes.into_iter().rev().find(|process| {
        let mut files = fs::read_dir(format!("/proc/{process}/fd")).into_iter().flatten().flatten();
        files.any(|file| fs::read_link(file.path()).is_ok_and(|it| it == Path::new(&socket)))
    })
}
