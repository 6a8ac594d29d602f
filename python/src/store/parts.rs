//! Reads an answer in a thread, a little ahead of the program. So Ctrl-C never waits for the disk.

use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::sync::{Arc, Mutex, PoisonError};

use pyo3::prelude::*;
use sluice::internal::store::Answer;
use sluice::internal::store::scan::Damage;

use super::rows::Rows;
use crate::failed;
use crate::wait::PART;

/// Batches that are read ahead.
const BATCHES_AHEAD: usize = 2;
/// Damaged parts that are listed: about 2 MB.
const LISTED_MAX: usize = 10_000;

/// The damaged parts that a program has passed so far.
pub type DamageList = Arc<Mutex<Vec<Damage>>>;

/// The reason why a result is incomplete.
#[derive(Clone)]
pub enum Failure {
    /// The store lacks records.
    Damage(String),
    /// The host could not read them.
    Host(String),
}

/// The next piece of an answer.
pub enum Part<T> {
    Rows(T),
    /// Records are missing here, and the program has asked for the rest.
    Skipped(Box<Damage>),
    Failed(Failure),
    End,
}

/// The receiving end.
pub struct Parts<T> {
    receiver: Receiver<Part<T>>,
    damage: DamageList,
    partial: bool,
    /// The end, once it has come. It is repeated, so that no later call takes a failure for a normal end.
    end: Option<Option<Failure>>,
    pid: u32,
}

impl<T: Send + 'static> Parts<T> {
    /// Starts the thread. It passes each batch through `convert`.
    pub fn start(
        mut answer: Answer,
        partial: bool,
        damage: DamageList,
        convert: impl Fn(Rows) -> T + Send + 'static,
    ) -> PyResult<Parts<T>> {
        let mut after_rows = None;
        Parts::of(
            move || after_rows.take().unwrap_or_else(|| read(&mut answer, &convert, &mut after_rows)),
            partial,
            damage,
        )
    }

    /// Starts the thread, which calls `next` until the answer ends.
    pub fn of(
        mut next: impl FnMut() -> Part<T> + Send + 'static,
        partial: bool,
        damage: DamageList,
    ) -> PyResult<Parts<T>> {
        let (sender, receiver) = sync_channel(BATCHES_AHEAD);
        let work = move || loop {
            let part = next();
            let continues = matches!(part, Part::Rows(_)) || partial && matches!(part, Part::Skipped(_));
            if sender.send(part).is_err() || !continues {
                return;
            }
        };
        std::thread::Builder::new().name("sluice-query".into()).spawn(work).map_err(failed)?;
        Ok(Parts { receiver, damage, partial, end: None, pid: std::process::id() })
    }

    /// Waits a short time for the next part. `None`: the caller checks for signals, and calls again.
    pub fn poll(&mut self) -> Option<Part<T>> {
        if let Some(end) = &self.end {
            return Some(end.clone().map_or(Part::End, Part::Failed));
        }
        let stopped = |text: &str| Part::Failed(Failure::Host(text.into()));
        let part = match self.receiver.recv_timeout(PART) {
            Ok(Part::Skipped(damage)) => self.note(damage),
            Ok(part) => part,
            Err(RecvTimeoutError::Timeout) if std::process::id() == self.pid => return None,
            Err(RecvTimeoutError::Timeout) => {
                stopped("the parent process began this query: begin it again in the child")
            }
            Err(RecvTimeoutError::Disconnected) => stopped("sluice has a bug: a query ended before its last record"),
        };
        match &part {
            Part::Failed(failure) => self.end = Some(Some(failure.clone())),
            Part::End => self.end = Some(None),
            Part::Rows(_) | Part::Skipped(_) => {}
        }
        Some(part)
    }

    /// Ends the result as incomplete.
    pub fn fail(&mut self, failure: Failure) {
        self.end = Some(Some(failure));
    }

    fn note(&self, damage: Box<Damage>) -> Part<T> {
        let mut list = self.damage.lock().unwrap_or_else(PoisonError::into_inner);
        if list.len() < LISTED_MAX {
            list.push((*damage).clone());
        }
        match self.partial {
            true => Part::Skipped(damage),
            false => Part::Failed(Failure::Damage(format!("{damage}; partial=True reads the rest"))),
        }
    }
}

/// The next part of an answer. What has ended a batch is left in `after_rows`.
fn read<T>(answer: &mut Answer, convert: &impl Fn(Rows) -> T, after_rows: &mut Option<Part<T>>) -> Part<T> {
    let mut rows = Rows::default();
    let end = loop {
        match answer.next_batch(rows.room()) {
            Ok(Some(Ok(batch))) => {
                batch.iter().for_each(|found| rows.push(&found));
                if rows.room() == 0 {
                    return Part::Rows(convert(rows));
                }
            }
            Ok(Some(Err(damage))) => break Part::Skipped(damage),
            Ok(None) => break Part::End,
            Err(error) => break Part::Failed(Failure::Host(error.to_string())),
        }
    };
    if rows.rows.is_empty() {
        return end;
    }
    *after_rows = Some(end);
    Part::Rows(convert(rows))
}
