//! Limits the requests that the threads of one command have open at one server.

use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};

/// The default of the server's `--clients`.
const OPEN_MAX: usize = 4;
/// After so many answers in a row, one more request may be open again. Another client can have kept the server busy.
const ANSWERS_PER_RISE: u64 = 64;

#[derive(Default)]
pub(super) struct Gate {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    open: usize,
    /// So many of [`OPEN_MAX`] are too many for this server.
    withheld: usize,
    begun: u64,
    answers_in_a_row: u64,
    /// Why the command has given up. The other threads need not each wait for the same failure.
    failure: Option<String>,
}

/// An open request.
pub(super) struct Turn<'a> {
    gate: &'a Gate,
    /// The requests that had ended when it began.
    ended_before: u64,
}

impl Gate {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until a request may begin. The open ones have time limits, and end at a signal.
    pub fn enter(&self) -> Result<Turn<'_>, String> {
        let waited = self.changed.wait_while(self.state(), |state| state.open + state.withheld >= OPEN_MAX);
        let mut state = waited.unwrap_or_else(PoisonError::into_inner);
        if let Some(failure) = &state.failure {
            return Err(failure.clone());
        }

        state.open += 1;
        state.begun += 1;
        Ok(Turn { gate: self, ended_before: state.begun - state.open as u64 })
    }
}

impl Turn<'_> {
    /// Call it if the server is busy. Returns whether the command's other requests can be the cause. The next turn then waits for one of them.
    pub fn gives_way(&self) -> bool {
        let mut state = self.gate.state();
        state.answers_in_a_row = 0;
        state.withheld = state.withheld.max(OPEN_MAX - (state.open - 1).max(1));
        state.begun - self.ended_before > 1
    }

    pub fn note_answer(&self) {
        let mut state = self.gate.state();
        state.answers_in_a_row += 1;
        if state.answers_in_a_row.is_multiple_of(ANSWERS_PER_RISE) {
            state.withheld = state.withheld.saturating_sub(1);
        }
    }

    pub fn note_failure(&self, why: &str) {
        self.gate.state().failure.get_or_insert_with(|| why.into());
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.gate.state().open -= 1;
        self.gate.changed.notify_all();
    }
}
