//! `sluice run` on a live interface.

pub mod bench_nic;
pub mod cores;
pub mod ipv6;
pub mod job;
pub mod nic;
pub mod recover;
pub mod restart;
pub mod timestamps;
pub mod vlan;
