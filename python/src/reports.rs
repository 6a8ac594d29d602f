//! How a loop reports losses to its program. `sluice/_reports.py` has the classes.

use pyo3::prelude::*;

/// The choice of the program, and the warning and the exception of the package.
#[derive(FromPyObject)]
#[pyo3(from_item_all)]
pub struct Reports {
    /// Gaps and other events are records of the loop.
    pub events: bool,
    /// Takes the text of a loss.
    warn: Py<PyAny>,
    /// The class of the exception for damage.
    error: Py<PyAny>,
}

impl Reports {
    /// Warns of a loss. The program can have made this an exception.
    pub fn loss(&self, py: Python<'_>, text: String) -> PyResult<()> {
        self.warn.call1(py, (text,)).map(drop)
    }

    /// The exception for records that a store should have.
    pub fn damage(&self, py: Python<'_>, text: String) -> PyErr {
        self.error.bind(py).call1((text,)).map_or_else(|error| error, PyErr::from_value)
    }
}

/// The text of the warning for a gap.
pub fn gap_text(stream: &str, first: u64, last: u64, not_held: bool) -> String {
    let messages = sluice::internal::units::message_range(first, last);
    match not_held {
        true => format!("neither the ring nor the store has the {messages} of {stream}"),
        false => format!("the feed has a gap: the capture lost the {messages} of {stream}"),
    }
}
