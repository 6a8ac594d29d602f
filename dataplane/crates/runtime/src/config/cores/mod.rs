//! What follows for the cores from the whole configuration: the parts of a feed, and the behaviour without work.

mod idle;
mod only;
pub mod parts;
