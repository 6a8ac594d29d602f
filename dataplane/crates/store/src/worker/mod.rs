//! Runs a live store on a core. It connects the folders below: it takes records from the arbiters and from repairs, writes them,
//! and starts the threads for files and uploads.
//!
//! Begin with [`store_worker`], which has the turn of the core. [`plan`] builds it from the configuration, and [`status`] shows it to users.

pub mod plan;
pub mod status;
pub(super) mod store_worker;
