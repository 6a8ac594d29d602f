//! The store: its files, its commands, and its readers.

pub mod backlog;
pub mod commands;
mod compressor;
pub mod files;
mod formats;
pub mod handover;
pub mod history;
pub mod inbox;
pub mod index;
pub mod live;
pub mod manifest;
pub mod operation;
pub mod past;
pub mod reading;
mod repair;
pub mod restore;
mod ring_records;
pub mod segments;
mod sent_datagrams;
pub mod serve;
pub mod streams;
