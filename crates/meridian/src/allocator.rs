//! The binding to mimalloc.
//!
//! The `mimalloc` crate asks for an alignment in every call. That costs a pipelined `SET` 1,500
//! instructions, and often rounds a block up to the next size class.
#![expect(unsafe_code, reason = "an allocator's interface is unsafe")]

use std::alloc::{GlobalAlloc, Layout};

use libmimalloc_sys::{
    mi_free, mi_malloc, mi_malloc_aligned, mi_realloc_aligned, mi_zalloc_aligned,
};

/// As in C, a block is aligned for every basic type that fits into it.
const NATURAL_ALIGNMENT: usize = 2 * size_of::<usize>();

/// Partly used huge pages cost about 80 MiB, so a smaller memory budget does without them.
pub(crate) const HUGE_PAGES_FROM_BYTES: u64 = 1 << 30;

/// Trades up to a tenth of the speed for memory. Child processes inherit the setting.
pub(crate) fn use_small_pages() {
    #[cfg(target_os = "linux")]
    if let Err(error) = rustix::thread::disable_transparent_huge_pages(true) {
        tracing::warn!(%error, "cannot disable transparent huge pages; memory use will be higher");
    }
}

pub(crate) struct Allocator;

// SAFETY: mimalloc returns null or a block of the requested size and alignment, and does not unwind.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let (size, align) = (layout.size(), layout.align());
        let is_natural = align <= NATURAL_ALIGNMENT && align <= size;
        // SAFETY: the alignment of a layout is a power of two.
        unsafe { if is_natural { mi_malloc(size) } else { mi_malloc_aligned(size, align) } }.cast()
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: as in `alloc`.
        unsafe { mi_zalloc_aligned(layout.size(), layout.align()) }.cast()
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, _: Layout) {
        // SAFETY: the caller passes a live block of this allocator.
        unsafe { mi_free(block.cast()) }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: as in `dealloc`.
        unsafe { mi_realloc_aligned(block.cast(), size, layout.align()) }.cast()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
