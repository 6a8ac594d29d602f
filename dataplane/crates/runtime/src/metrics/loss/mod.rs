//! The losses of a running process, as one typed list.
//!
//! Each job lists its losses since the start. The verdict, the health, the daily report and the exit code all come from that list.

mod book;
mod kind;
mod signs;

pub use self::book::DayStart;
pub(super) use self::book::{Dated, LossBook, Step};
pub use self::kind::{Alarm, Effect, LossKind};
pub use self::signs::signs;

/// Data of one kind that one part has lost since the start.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Loss {
    pub kind: LossKind,
    /// The name of the feed, store, queue or other part.
    pub name: String,
    /// Tells apart the losses of one kind and part, for example by their cause.
    pub key: String,
    /// In the unit of its kind. Without a unit, it only shows when the loss grows.
    pub count: u64,
    /// The words after the amount, such as `not stored`.
    pub state: String,
    pub cause: String,
    pub next_step: String,
    /// Its section in the manual's page on troubleshooting, or nothing.
    pub anchor: &'static str,
    /// The first and the last time, UTC ns, if the job knows them.
    pub times: Option<(i64, i64)>,
    /// The job's own sentence for it, if other outputs of the job have one.
    pub sentence: Option<String>,
}

/// Identifies a loss over time.
pub type LossId = (LossKind, String, String);

impl Loss {
    /// A loss with the usual words of its kind.
    pub fn new(kind: LossKind, name: impl Into<String>, count: u64) -> Loss {
        let words = kind.words();
        Loss {
            kind,
            name: name.into(),
            key: String::new(),
            count,
            state: words.state.into(),
            cause: words.cause.into(),
            next_step: words.next_step.into(),
            anchor: words.anchor,
            times: None,
            sentence: None,
        }
    }

    /// The same with another cause and next step.
    #[must_use]
    pub fn because(self, cause: impl Into<String>, next_step: impl Into<String>) -> Loss {
        Loss { cause: cause.into(), next_step: next_step.into(), ..self }
    }

    pub fn id(&self) -> LossId {
        (self.kind, self.name.clone(), self.key.clone())
    }

    /// For example `store main`.
    pub fn subject(&self) -> String {
        self.kind.subject(&self.name)
    }

    /// For example `1,200 records not stored`.
    pub fn text(&self, count: u64) -> String {
        let Some(unit) = self.kind.words().unit else { return self.state.clone() };
        let bound = if self.kind == LossKind::ReaderLapped { "at least " } else { "" };
        let plural = if count == 1 { "" } else { "s" };
        format!("{bound}{} {unit}{plural} {}", super::number_text::grouped(count), self.state)
    }

    /// The whole loss in one line, with its cause and the next step.
    pub fn line(&self) -> String {
        let usual = || format!("{}: {}: {}: {}", self.subject(), self.text(self.count), self.cause, self.next_step);
        self.sentence.clone().unwrap_or_else(usual)
    }
}

/// Leaves out the counts of 0, and adds up the losses with the same id. The parts of a store have such losses.
pub(super) fn joined(all: Vec<Loss>) -> Vec<Loss> {
    let mut losses: Vec<Loss> = Vec::new();
    let mut indexes = std::collections::BTreeMap::new();
    for loss in all.into_iter().filter(|loss| loss.count > 0) {
        let index = *indexes.entry(loss.id()).or_insert(losses.len());
        match losses.get_mut(index) {
            Some(known) => {
                known.count = known.count.saturating_add(loss.count);
                // The sentence has the count of one part.
                known.sentence = None;
            }
            None => losses.push(loss),
        }
    }
    losses
}
