//! The allocator: mimalloc for small blocks, and the system's for large ones.
//!
//! mimalloc keeps freed large blocks for each thread and size class. With 600 clients that wrote
//! values of 200 KB, that took 500 MiB. The `mimalloc` crate would also ask for an alignment in every
//! call, which is slower and often rounds a block up to the next size class.
#![expect(unsafe_code, reason = "an allocator's interface is unsafe")]

use std::alloc::{GlobalAlloc, Layout, System};

use libmimalloc_sys::{
    mi_free, mi_malloc, mi_malloc_aligned, mi_realloc_aligned, mi_zalloc_aligned,
};

// The crate declares this only with a feature that adds a dependency.
unsafe extern "C" {
    safe fn mi_collect(force: bool);
}

/// As in C, a block is aligned for every basic type that fits into it.
const NATURAL_ALIGNMENT: usize = 2 * size_of::<usize>();

/// The free memory that may stay at the end of the system's heap until [`release_free_pages`].
const KEPT_FREE_BYTES: usize = 16 << 20;

/// Partly used huge pages cost about 80 MiB, so a smaller memory budget does without them.
pub(crate) const HUGE_PAGES_FROM_BYTES: u64 = 1 << 30;

/// Trades up to a tenth of the speed for memory. Child processes inherit the setting.
pub(crate) fn use_small_pages() {
    #[cfg(target_os = "linux")]
    if let Err(error) = rustix::thread::disable_transparent_huge_pages(true) {
        tracing::warn!(%error, "cannot disable transparent huge pages; memory use will be higher");
    }
}

/// Lets all threads reuse each other's large blocks. Call it before any thread starts.
pub(crate) fn share_large_blocks() {
    // SAFETY: the call only sets a limit.
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    unsafe {
        libc::mallopt(libc::M_ARENA_MAX, 1);
    }
    // glibc keeps free pages up to twice the largest block that was ever freed (see mallopt(3)).
    // With less, the buffers of each bulk request would be returned and faulted in again.
    drop(std::hint::black_box(Vec::<u8>::with_capacity(KEPT_FREE_BYTES / 2)));
}

/// Returns the pages of freed blocks to the system. Using them again costs page faults.
pub(crate) fn release_free_pages() {
    mi_collect(true);
    // SAFETY: the call touches no live block.
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    unsafe {
        libc::malloc_trim(0);
    }
}

/// Memtables align their chunks to huge pages, which would fragment the system's heap.
const fn is_large(layout: Layout) -> bool {
    layout.size() >= 64 << 10 && layout.align() <= NATURAL_ALIGNMENT
}

pub(crate) struct Allocator;

// SAFETY: both allocators return null or a block of the requested size and alignment, and do not
// unwind. The layout of a block tells which of them owns it.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let (size, align) = (layout.size(), layout.align());
        if is_large(layout) {
            // SAFETY: the caller's contract is the same.
            return unsafe { System.alloc(layout) };
        }
        let is_natural = align <= NATURAL_ALIGNMENT && align <= size;
        // SAFETY: the alignment of a layout is a power of two.
        unsafe { if is_natural { mi_malloc(size) } else { mi_malloc_aligned(size, align) } }.cast()
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: as in `alloc`.
        unsafe {
            match is_large(layout) {
                true => System.alloc_zeroed(layout),
                false => mi_zalloc_aligned(layout.size(), layout.align()).cast(),
            }
        }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: the caller passes a live block of this allocator.
        unsafe {
            if is_large(layout) { System.dealloc(block, layout) } else { mi_free(block.cast()) }
        }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: as in `dealloc`, and `size` is valid with the block's alignment.
        unsafe {
            let new = Layout::from_size_align_unchecked(size, layout.align());
            match (is_large(layout), is_large(new)) {
                (false, false) => mi_realloc_aligned(block.cast(), size, layout.align()).cast(),
                (true, true) => System.realloc(block, layout, size),
                _ => {
                    let moved = self.alloc(new);
                    if !moved.is_null() {
                        moved.copy_from_nonoverlapping(block, size.min(layout.size()));
                        self.dealloc(block, layout);
                    }
                    moved
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_keeps_its_bytes_between_the_allocators() {
        let layout = |size| Layout::from_size_align(size, 8).unwrap();
        // SAFETY: the block always has at least eight bytes, and is freed once.
        unsafe {
            let mut block = Allocator.alloc_zeroed(layout(8));
            block.add(7).write(42);
            for sizes in [8, 100, 1 << 16, 1 << 20, 2 << 20, 3 << 20, 8].windows(2) {
                block = Allocator.realloc(block, layout(sizes[0]), sizes[1]);
                assert_eq!((block.read(), block.add(7).read()), (0, 42));
            }
            Allocator.dealloc(block, layout(8));
        }
    }

    #[test]
    fn blocks_of_every_size_are_aligned() {
        for (size, align) in (1..2_100).flat_map(|size| [8, 16, 64].map(|align| (size, align))) {
            let layout = Layout::from_size_align(size, align).unwrap();
            // SAFETY: the size is not zero, and each block is freed once.
            unsafe {
                for block in [(); 4].map(|()| Allocator.alloc(layout)) {
                    assert_eq!(block.addr() % align, 0, "{layout:?}");
                    Allocator.dealloc(block, layout);
                }
            }
        }
    }
}
