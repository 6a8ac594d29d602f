//! What all commands share: arguments, output files, logs and metrics.

mod container;
pub mod deploy;
pub mod doctor;
pub mod help;
mod init;
pub mod interrupt;
pub mod log;
pub mod metrics;
pub mod names;
pub mod operator_input;
pub mod output;
pub mod output_files;
mod paths;
pub mod released_data;
pub mod slow_clients;
mod text_files;
mod url_secrets;
pub mod values;
