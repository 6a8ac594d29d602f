//! The program's allocator. It uses huge pages, and the system's allocator does not (docs/decisions.md#huge-pages).
//!
//! This module belongs to `main.rs`. A program that uses the library chooses its own allocator.

use std::ffi::CStr;

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// All memory uses huge pages. There is one arena, so that its pages are full.
/// Free memory stays with the process for a minute, so that ledgers do not return and request it each time.
const SETTINGS: &CStr =
    c"thp:always,metadata_thp:always,narenas:1,oversize_threshold:0,dirty_decay_ms:60000,muzzy_decay_ms:0";

/// jemalloc reads this variable at its start. `MALLOC_CONF` in the environment overrides it (jemalloc(3), "TUNING").
// SAFETY: jemalloc's own symbol is weak, and is a pointer to a C string too (`je_malloc_conf` in its src/jemalloc.c).
#[allow(unsafe_code)]
#[unsafe(export_name = "malloc_conf")]
static MALLOC_CONF: &u8 = &SETTINGS.to_bytes_with_nul()[0];
