//! Finds the numbers that one copy of a feed has and another lacks, from the spans of their verdicts.
//!
//! Begin with [`runs`], which matches the runs of both copies. A [`window`] is a range that a repair then reads.
//! Never does: read a message or a file.

pub mod runs;
pub mod window;
