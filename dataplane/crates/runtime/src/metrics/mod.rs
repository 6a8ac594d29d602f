//! Counters, and everything that reads them: metrics, health, status, texts, the HTTP server.
//!
//! Never does: write a counter of a job.

pub mod before_start;
#[cfg(feature = "cli")]
pub mod client;
pub mod counter;
pub mod counter_table;
pub mod fields;
pub mod health;
pub mod health_sign;
pub mod history;
pub mod http;
pub mod last_day;
pub mod loop_counter;
pub mod loss;
pub mod number_text;
#[cfg(feature = "cli")]
pub mod overview;
pub mod page;
pub mod process;
pub mod rates;
pub mod refusal_log;
pub mod refused;
pub mod server;
#[cfg(feature = "cli")]
pub mod summary;
pub mod table;
#[cfg(feature = "cli")]
pub mod tables;
pub mod text;
