//! CPU time in ns for a packet of one side, with two sides on two ports.
//!
//! From one run of f6515726 on a busy host. "cargo xtask bench peers --render" replaces this file from a record.

/// The time of the XDP program.
pub const XDP: u32 = 73;
/// The time of one core with queues, arbiter and store.
pub const TOGETHER: u32 = 155;
/// The time of one core, with `publish`.
pub const WITH_PUBLISH: u32 = 181;
/// The time of one core, with `record = "both"`.
pub const WITH_RAW: u32 = 187;
/// The time of two cores: the one with the queues.
pub const QUEUE: u32 = 189;
/// The time of two cores: the one with arbiter and store.
pub const ARBITER: u32 = 158;
/// The time of a store's own core.
pub const STORE: u32 = 126;
/// The time of a store's own core, with `zstd = 1`.
pub const ZSTD: u32 = 278;
/// The time of a store's own core, with `zstd = 1` and `record = "both"`.
pub const ZSTD_WITH_RAW: u32 = 729;
