//! The protocols of feeds, compared with specifications, real packets and other decoders.

mod both_readers;
pub mod days;
pub mod deep_plus;
pub mod framings;
pub mod golden;
pub mod itch;
pub mod read_back;
pub mod recognise;
