//! Reads an answer in a thread, a little ahead of the program. So Ctrl-C never waits for the disk.

use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, PoisonError};

use pyo3::prelude::*;
use sluice::store::scan::Damage;
use sluice::store::{Answer, QueryResult};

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
    skip_damage: bool,
    /// The end, once it has come. It is repeated, so that no later call takes a failure for a normal end.
    end: Option<Option<Failure>>,
    pid: u32,
}

impl<T: Send + 'static> Parts<T> {
    /// Starts the thread. It passes each batch through `convert`.
    pub fn start(
        answer: Answer,
        skip_damage: bool,
        damage: DamageList,
        convert: impl Fn(Rows) -> T + Send + 'static,
    ) -> PyResult<Parts<T>> {
        let (sender, receiver) = sync_channel(BATCHES_AHEAD);
        let work = move || _ = read(answer, skip_damage, &convert, &sender);
        std::thread::Builder::new().name("sluice-query".into()).spawn(work).map_err(failed)?;
        Ok(Parts { receiver, damage, skip_damage, end: None, pid: std::process::id() })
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
        match self.skip_damage {
            true => Part::Skipped(damage),
            false => Part::Failed(Failure::Damage(format!("{damage}; skip_damage=True reads the rest"))),
        }
    }
}

/// Sends the parts of an answer in their order. `None`: the receiver is closed.
fn read<T>(
    mut answer: Answer,
    skip_damage: bool,
    convert: &impl Fn(Rows) -> T,
    out: &SyncSender<Part<T>>,
) -> Option<()> {
    let mut rows = Rows::default();
    loop {
        let after_rows = match answer.step() {
            Ok(Some(QueryResult::Record(found))) if rows.push(&found) => None,
            Ok(Some(QueryResult::Record(_))) => continue,
            Ok(Some(QueryResult::Damage(damage))) if damage.records == Some(0) => continue,
            Ok(Some(QueryResult::Damage(damage))) => Some(Part::Skipped(damage)),
            Ok(None) => Some(Part::End),
            Err(error) => Some(Part::Failed(Failure::Host(error.to_string()))),
        };
        if !rows.rows.is_empty() {
            out.send(Part::Rows(convert(std::mem::take(&mut rows)))).ok()?;
        }
        let Some(part) = after_rows else { continue };
        let continues = skip_damage && matches!(part, Part::Skipped(_));
        out.send(part).ok()?;
        if !continues {
            return Some(());
        }
    }
}
