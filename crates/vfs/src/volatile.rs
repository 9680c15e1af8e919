//! Two numbers that outlive a process but not its machine.

use std::fmt::Debug;

/// Two numbers in memory that survive the death of the process and vanish on a reboot.
///
/// A slot belongs to a directory but is not stored in it. Copying, restoring or remounting the
/// directory therefore cannot bring back an older value.
pub trait VolatileSlot: Send + Sync + Debug {
    /// Returns the last stored value, or `None` if there is none.
    fn load(&self) -> Option<[u64; 2]>;

    /// Replaces the value atomically. After a failure the slot is empty, never outdated.
    fn store(&self, value: [u64; 2]);

    /// Frees the slot. Later stores through this handle may be discarded.
    fn remove(&self);
}

#[cfg(target_os = "linux")]
pub(crate) mod shm {
    use std::fs::File;
    use std::os::unix::fs::{FileExt, MetadataExt};
    use std::path::{Path, PathBuf};

    use rustix::fs::{Mode, OFlags, fstatfs, open};
    use rustix::process::geteuid;

    use super::VolatileSlot;

    /// `TMPFS_MAGIC` from `linux/magic.h`.
    const TMPFS: i128 = 0x0102_1994;

    /// A slot in `/dev/shm`.
    #[derive(Debug)]
    pub(crate) struct ShmSlot {
        path: PathBuf,
        file: File,
    }

    impl ShmSlot {
        pub(crate) fn open(dir: &Path) -> Option<Self> {
            let dir = dir.canonicalize().ok()?;
            let name = xxhash_rust::xxh3::xxh3_128(dir.as_os_str().as_encoded_bytes());
            let path = PathBuf::from(format!("/dev/shm/meridian-{name:032x}"));
            let flags = OFlags::RDWR | OFlags::CREATE | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            let file = File::from(open(&path, flags, Mode::RUSR | Mode::WUSR).ok()?);
            // Every user can create names in this directory.
            let metadata = file.metadata().ok()?;
            let is_ours =
                metadata.is_file() && metadata.uid() == geteuid().as_raw() && metadata.nlink() == 1;
            // A file on a disk could come back with an older value after a power cut.
            let is_volatile = i128::from(fstatfs(&file).ok()?.f_type) == TMPFS;
            (is_ours && is_volatile).then_some(Self { path, file })
        }
    }

    impl VolatileSlot for ShmSlot {
        fn load(&self) -> Option<[u64; 2]> {
            let mut bytes = [[0; 8]; 2];
            self.file.read_exact_at(bytes.as_flattened_mut(), 0).ok()?;
            Some(bytes.map(u64::from_le_bytes))
        }

        fn store(&self, value: [u64; 2]) {
            if self.file.write_all_at(value.map(u64::to_le_bytes).as_flattened(), 0).is_err() {
                self.remove();
            }
        }

        fn remove(&self) {
            // Either call is enough to keep the next process from reading the value.
            let _emptied = self.file.set_len(0);
            let _unlinked = std::fs::remove_file(&self.path);
        }
    }

    #[cfg(test)]
    mod tests {
        use super::*;

        #[test]
        fn a_slot_outlives_its_handle_and_belongs_to_one_directory() {
            let (dir, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
            let open = |dir: &Path| ShmSlot::open(dir).expect("/dev/shm is a writable tmpfs");
            assert_eq!(open(dir.path()).load(), None);
            open(dir.path()).store([7, u64::MAX]);
            assert_eq!(open(&dir.path().join(".")).load(), Some([7, u64::MAX]));
            assert_eq!(open(other.path()).load(), None);
            for slot in [open(dir.path()), open(other.path())] {
                slot.remove();
                assert!(slot.load().is_none() && !slot.path.exists());
            }
        }
    }
}
