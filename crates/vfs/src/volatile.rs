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
#[expect(unsafe_code, reason = "the slot is written through a shared mapping")]
pub(crate) mod shm {
    use std::fs::File;
    use std::os::unix::fs::{FileExt, MetadataExt};
    use std::path::{Path, PathBuf};
    use std::sync::OnceLock;
    use std::sync::atomic::{AtomicU64, Ordering};

    use rustix::fs::{Mode, OFlags, fstatfs, open};
    use rustix::mm::{MapFlags, ProtFlags, mmap, munmap};
    use rustix::process::geteuid;

    use super::VolatileSlot;

    /// `TMPFS_MAGIC` from `linux/magic.h`.
    const TMPFS: i128 = 0x0102_1994;

    type Words = [AtomicU64; 2];

    /// The two numbers of a slot's file, in memory.
    #[derive(Debug)]
    struct Mapping(*mut Words);

    // SAFETY: the mapping belongs to no thread, and holds only atomics.
    unsafe impl Send for Mapping {}
    // SAFETY: as above.
    unsafe impl Sync for Mapping {}

    impl Mapping {
        /// The file must have been written, so that an access needs no room in a full tmpfs.
        fn new(file: &File) -> Option<Self> {
            let (anywhere, access) = (std::ptr::null_mut(), ProtFlags::READ | ProtFlags::WRITE);
            // SAFETY: the kernel chooses an unused address.
            let start =
                unsafe { mmap(anywhere, size_of::<Words>(), access, MapFlags::SHARED, file, 0) };
            Some(Self(start.ok()?.cast()))
        }

        fn words(&self) -> &Words {
            // SAFETY: the page is aligned and mapped until `drop`, and the file never becomes empty.
            unsafe { &*self.0 }
        }
    }

    impl Drop for Mapping {
        fn drop(&mut self) {
            // SAFETY: this is the range that `new` mapped, and no borrow of it is left.
            let _leaked = unsafe { munmap(self.0.cast(), size_of::<Words>()) };
        }
    }

    /// A slot in `/dev/shm`.
    #[derive(Debug)]
    pub(crate) struct ShmSlot {
        path: PathBuf,
        file: File,
        /// Changes the second number, as every WAL write does. That takes 9 ns, where `pwrite`
        /// takes 1.8 µs and the WAL write itself 2.2.
        mapping: OnceLock<Option<Mapping>>,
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
            (is_ours && is_volatile).then_some(Self { path, file, mapping: OnceLock::new() })
        }
    }

    impl VolatileSlot for ShmSlot {
        fn load(&self) -> Option<[u64; 2]> {
            let mut bytes = [[0; 8]; 2];
            self.file.read_exact_at(bytes.as_flattened_mut(), 0).ok()?;
            Some(bytes.map(u64::from_le_bytes))
        }

        fn store(&self, value: [u64; 2]) {
            if let Some(Some(mapping)) = self.mapping.get()
                && mapping.words()[0].load(Ordering::Relaxed) == value[0].to_le()
            {
                return mapping.words()[1].store(value[1].to_le(), Ordering::SeqCst);
            }
            if self.file.write_all_at(value.map(u64::to_le_bytes).as_flattened(), 0).is_err() {
                return self.remove();
            }
            self.mapping.get_or_init(|| Mapping::new(&self.file));
        }

        fn remove(&self) {
            // Either call is enough to keep the next process from reading the value. One byte stays,
            // because accessing the mapping of an empty file raises SIGBUS.
            let _truncated = self.file.set_len(1);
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
            let mapped = open(dir.path());
            for value in [[7, 1], [7, 2], [8, 3], [8, 4]] {
                mapped.store(value);
                assert_eq!(open(dir.path()).load(), Some(value));
            }
            for slot in [open(dir.path()), open(other.path())] {
                slot.remove();
                assert!(slot.load().is_none() && !slot.path.exists());
            }
            mapped.store([8, 5]);
            assert!(!mapped.path.exists());
        }
    }
}
