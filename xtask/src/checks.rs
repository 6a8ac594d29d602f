//! The commands that test: what each needs, and how results are counted.

pub mod accounting;
pub mod ci;
pub mod deep;
pub mod deny;
pub mod engines;
pub mod lint;
pub mod net;
pub mod page;
pub mod refused;
pub mod released;
pub mod s3;
pub mod sim;
pub mod stellar;
pub mod steps;
pub mod tally;
pub mod test;
pub mod tiers;
pub mod times;
pub mod verify;
