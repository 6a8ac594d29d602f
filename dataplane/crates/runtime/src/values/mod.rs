//! Values as people write them. One parser for each kind of value serves the command line and the TOML.
//!
//! Never does: guess. A text with two meanings is refused with an example of each.

mod address;
mod count;
pub mod day;
mod duration;
mod near;
mod number;
mod path;
mod range;
mod rate;
mod size;
mod time;

pub use address::{address, interface, listen, port_alone, socket, socket_v4};
pub use count::count;
pub use duration::{Span, duration, duration_range, nanos};
pub use near::near;
pub use path::path;
#[cfg(feature = "cli")]
pub use path::{archive_argument, is_archive_url, path_argument, with_variables};
pub use path::{local, path_or_url};
pub use range::{TimeRange, range, time_range};
pub use rate::rate;
pub use size::{Bytes, size};
pub use time::{date, time};

/// Reads a boolean with the rules of Go's flags.
///
/// # Errors
/// Any other word.
pub fn truth(text: &str) -> Result<bool, String> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(false),
        _ => Err("write true or false".into()),
    }
}

/// The most characters of a wrong text in a message.
const SHOWN_MAX: usize = 60;

/// A wrong text for a message: in quotes, shortened, with invisible characters made visible.
fn shown(text: &str) -> String {
    let text = sluice_base::wire::url_secrets::without_secrets(text);
    let cut: String = text.chars().take(SHOWN_MAX).collect();
    let more = if cut.len() < text.len() { "…" } else { "" };
    format!("\"{}{more}\"", cut.escape_debug())
}
