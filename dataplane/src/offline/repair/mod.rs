//! Adds the messages that a store lacks, from captures, another store, or the `store serve` of another host.
//!
//! Each kind of [`source`] takes the same way. Begin with [`comparison`], which runs these steps:
//!
//! 1. The source lists its runs in an [`offer`], and [`channels`] pairs them with the channels of the store.
//! 2. The [`plan`] finds the numbers that only the source has of the asked [`days`]. [`limit`] cuts them at the edges of that time.
//! 3. [`edges`] compares the messages around each loss, and measures the offset between the clocks.
//! 4. The [`writer`] gives the messages to the store's importer, in batches of a bounded size.
//!
//! [`workers`] run the last two steps, for the parts of a store on several threads.

mod channels;
pub mod comparison;
pub mod days;
mod edges;
mod limit;
mod offer;
pub mod plan;
mod sample;
pub mod source;
mod workers;
pub mod writer;
