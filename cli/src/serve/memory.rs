//! The program's allocator, and how a node returns memory to the system.
//!
//! A large object passes through a node in small pieces, on many threads. The C library's allocator keeps freed memory
//! in per-thread arenas. With that allocator, a node grew by 100 MiB although its buffers never totalled 30 MiB. So we
//! use jemalloc: it shares free memory between threads, and its background thread returns unused pages to the system
//! (jemalloc(3), `dirty_decay_ms`, `background_thread`).
//!
//! The background thread wakes ten times a second, and in between an upload frees tens of MiB. So buffers of 256 KiB or
//! more come from one arena, where every thread can reuse them. Small writes never need buffers that large. This size is
//! jemalloc's `oversize_threshold`. It is set in .cargo/config.toml, because jemalloc reads it before the program runs.

use tikv_jemalloc_ctl::{Access as _, AsName as _, Result, background_thread};

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// How long freed pages are kept for reuse, in milliseconds. A value of 0 roughly doubles the nodes' CPU time for small
/// writes from 256 clients. With jemalloc's default of 10 seconds, an upload keeps all its memory until the upload
/// ends.
const KEEP_MS: isize = 50;
/// The jemalloc options that are set to `KEEP_MS`: one for the initial arena, and one for all arenas created later.
const DECAYS: [&[u8]; 2] = [b"arena.0.dirty_decay_ms\0", b"arenas.dirty_decay_ms\0"];

/// Starts a background thread that returns freed memory to the system, so that allocations need not wait for that work.
///
/// Call this function once, before other threads are started.
pub(crate) fn give_back() -> Result<()> {
    DECAYS.iter().try_for_each(|name| name.name().write(KEEP_MS))?;
    background_thread::write(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_freed_is_not_kept_for_long() {
        give_back().expect("jemalloc knows these names");
        for name in DECAYS {
            let keep_ms: isize = name.name().read().expect("it is read");
            assert_eq!(keep_ms, KEEP_MS);
        }
        assert!(background_thread::read().expect("it is read"));
        let at_once: usize = b"opt.oversize_threshold\0"[..].name().read().expect("it is read");
        assert_eq!(at_once, 256 << 10);
    }
}
