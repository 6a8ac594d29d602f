//! The running process: privileges, restarts, faults and health.

mod alerts;
mod checks;
pub mod clock_step;
mod compressor;
mod disks;
pub mod faults;
mod groups;
pub mod health;
mod host;
mod host_loss;
mod hours;
mod inbox;
mod loop_disk;
mod manual;
mod not_running;
mod other_kernel;
pub mod privilege;
pub mod refusals;
mod repair_shares;
pub mod restart;
mod rss_table;
pub mod stall;
mod unplaced;
