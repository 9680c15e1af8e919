//! The program itself stays in memory.
//!
//! The system reads a program page by page as it is used for the first time, and takes back what was not used for long.
//! Requests that came upon such a page waited 0.3 s for a disk that was busy with other files. Cassandra and ScyllaDB lock
//! their memory for the same reason; here that is the program alone, which all its processes share.

use std::ops::Range;

use procfs::process::{MMPermissions, MMapPath, MemoryMaps, Process};

/// Locks the executable and its libraries in memory, or with `only_used` each page from its first
/// use. If the system refuses, they are only read, and the log says so.
pub(crate) fn keep_program(only_used: bool) {
    let Ok(maps) = Process::myself().and_then(|it| it.maps()) else { return };
    let refused = mapped_code(maps).filter_map(|pages| keep(&pages, only_used).err()).last();
    if let Some(error) = refused {
        tracing::info!(%error, "cannot lock the executable in memory; raise the limit to 128 MB (`ulimit -l`, LimitMEMLOCK)");
    }
}

/// The address ranges of the files that are mapped read-only.
fn mapped_code(maps: MemoryMaps) -> impl Iterator<Item = Range<usize>> {
    maps.into_iter().filter_map(|map| {
        let access = map.perms & (MMPermissions::READ | MMPermissions::WRITE);
        let is_code = access == MMPermissions::READ && matches!(map.pathname, MMapPath::Path(_));
        is_code.then_some(map.address.0.try_into().ok()?..map.address.1.try_into().ok()?)
    })
}

#[expect(unsafe_code, reason = "the calls take an address")]
fn keep(pages: &Range<usize>, only_used: bool) -> rustix::io::Result<()> {
    use rustix::mm::{Advice, MlockFlags, madvise, mlock_with};
    let start = std::ptr::with_exposed_provenance_mut(pages.start);
    let (advice, flags) = match only_used {
        true => (Advice::WillNeed, MlockFlags::ONFAULT),
        false => (Advice::LinuxPopulateRead, MlockFlags::empty()),
    };
    // SAFETY: both change nothing that the program knows of, whatever is at these addresses.
    unsafe {
        // Older kernels cannot do that; then it is read as it is used.
        let _unknown = madvise(start, pages.len(), advice);
        mlock_with(start, pages.len(), flags)
    }
}

#[cfg(test)]
mod tests {
    use procfs::FromRead;

    use super::*;

    #[test]
    fn files_that_nobody_writes_to_are_found() {
        let maps = "\
5651d6000000-5651d6200000 r--p 00000000 fe:00 1234   /usr/bin/meridian
5651d6200000-5651d7000000 r-xp 00200000 fe:00 1234   /usr/bin/meridian
5651d7000000-5651d7100000 rw-p 01000000 fe:00 1234   /usr/bin/meridian
5651d8000000-5651d8100000 r--p 00000000 00:00 0 \n\
7f0000000000-7f0000001000 ---p 00000000 fe:00 99     /usr/lib/libm.so
7ffd00000000-7ffd00001000 r-xp 00000000 00:00 0      [vdso]
";
        let maps = MemoryMaps::from_read(maps.as_bytes()).unwrap();
        let found: Vec<_> = mapped_code(maps).collect();
        assert_eq!(found, [0x5651_d600_0000..0x5651_d620_0000, 0x5651_d620_0000..0x5651_d700_0000]);
    }

    #[test]
    fn a_program_finds_itself() {
        let maps = Process::myself().unwrap().maps().unwrap();
        let itself = (keep_program as fn(bool) as *const ()).addr();
        assert!(mapped_code(maps).any(|pages| pages.contains(&itself)));
    }
}
