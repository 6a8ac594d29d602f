//! `sluice run` on a live interface.

pub mod bench_nic;
pub mod cores;
pub mod ipv6;
pub mod job;
mod lost_interface;
pub mod nic;
mod nic_clock;
mod other_program;
pub mod recover;
pub mod restart;
mod strategies;
pub mod timestamps;
mod two_ports;
pub mod vlan;
