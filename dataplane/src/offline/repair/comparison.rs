//! Compares a store with its source, and adds the difference. The source is asked for its runs once, also on a good day.

use std::path::Path;

use sluice_base::wire::framing::segment::Protocol;
use sluice_runtime::values::day::{DAY_NS, Day};
use sluice_store::coverage::{self, ALL_TIMES, Cause, Question, Report};
use sluice_store::repair::difference::runs::{CLOCKS_APART_NS, Times, common, hull, moved, widened};
use sluice_store::some_keys;

use super::channels::{self, Pair, Paired};
use super::days::{self, Days};
use super::offer::{Offer, OfferedChannel};
use super::plan::{Plan, Wanted};
use super::source::{Access, Source};
use super::workers::Workers;
use super::writer::{self, Added};
use crate::offline::Failure;
use crate::offline::arbitrate::error::MergeError;
use crate::offline::finding::Finding;
use crate::offline::shown::failure;

pub struct Comparison<'a> {
    store: &'a Path,
    question: &'a Question,
    pub source: Source,
    /// Without its channels, which are in `paired`.
    offer: Offer,
    /// The time for which the source was asked.
    offered: Option<Times>,
    paired: Paired,
    days: Days,
    /// How far the source's clock is ahead, if a plan must know that.
    offset_ns: i64,
    /// The time of the store's oldest message.
    oldest_ns: i64,
}

impl<'a> Comparison<'a> {
    /// `verdict` is the store's answer to the question. `named` is the protocol that the user has given.
    pub fn new(
        store: &'a Path,
        mut source: Source,
        question: &'a Question,
        verdict: &Report,
        named: Option<Protocol>,
    ) -> Result<Comparison<'a>, MergeError> {
        let whole =
            coverage::answer(store, &Question { times: None, day: None, ..question.clone() }).map_err(failure)?;
        let days = Days::new(store, question, verdict, &whole, source.is_local()).map_err(failure)?;

        // A lost beginning or end of a session can lie up to a day from its span.
        let (from_ns, to_ns) = widened(days.compared, DAY_NS);
        let offered = (days.compared != ALL_TIMES && source.has_index()).then_some((from_ns.max(0), to_ns));
        let mut offer = source.offer(offered)?;

        let channels = std::mem::take(&mut offer.channels);
        let paired = if whole.channels.is_empty() && question.without.is_empty() {
            Paired { pairs: channels.into_iter().map(Pair::unchanged).collect(), ..Paired::default() }
        } else {
            let paired = channels::pair(channels, &mut source, store, &whole, named)?;
            source.keep(paired.pairs.iter().map(|pair| &pair.offered))?;
            paired
        };

        let offset_ns = channels::clock_offset(&paired.pairs, &mut source, store, &whole)?;
        let oldest_ns = days::stored_times(&whole).map(|times| times.0).min().unwrap_or(i64::MAX);
        Ok(Comparison { store, question, source, offer, offered, paired, days, offset_ns, oldest_ns })
    }

    /// Whether each message of the source is compared with the store, and not only the numbers of both.
    pub fn compares_stored(&self) -> bool {
        !self.source.has_index()
    }

    /// Whether the store gets all that the source has, with its unplaced packets.
    fn takes_whole_source(&self) -> bool {
        self.source.is_local() && self.question.times.is_none() && self.question.day.is_none()
    }

    /// Names the source's channels that the store does not take.
    pub fn channels_left_out(&self) -> Vec<Finding> {
        let Paired { pairs, others, misread } = &self.paired;
        let names = |channels: &[OfferedChannel]| some_keys(&Vec::from_iter(channels.iter().map(OfferedChannel::name)));
        let mut findings =
            Vec::from_iter(self.offer.warnings.iter().map(|text| Finding::note(format!("the source: {text}"))));
        if !others.is_empty() {
            findings.push(Finding::note(format!("left out the source's other channels: {}", names(others))));
        }

        if !misread.is_empty() {
            let why = "the store has another protocol for these groups: check the source, or repair from its pcap export without --protocol";
            findings.push(Finding::fault(format!("left out {}: {why}", names(misread))));
        } else if pairs.is_empty() {
            let remedy = "\"sluice feed arbitrate SOURCE --out STORE\" adds new channels. With a changed description, use a new store";
            findings.push(Finding::fault(format!(
                "the source has none of this store's channels: check that it is of the same feed. {remedy}"
            )));
        }
        findings
    }

    /// From the source's first message of the store's channels to its last one, by the source's clock.
    fn offered_times(&self) -> Option<Times> {
        self.paired.pairs.iter().flat_map(|pair| pair.offered.runs.all()).map(|run| run.times).reduce(hull)
    }

    /// The time of the source's first message, if the repair leaves it out because it lies before the store's first trading day.
    pub fn older_from_ns(&self) -> Option<i64> {
        let first_day_ns = self.days.first_day_ns.filter(|_| self.days.kept_from_ns.is_none())?;
        let (first_ns, _) = moved(self.offered_times()?, self.offset_ns.saturating_neg());
        let is_older = first_ns.saturating_add(CLOCKS_APART_NS.1) < self.oldest_ns;
        (is_older && first_ns.max(self.days.compared.0) < first_day_ns).then_some(first_ns)
    }

    /// The question for all days before the judged one together.
    pub fn earlier_days(&self) -> Option<Question> {
        let times = self.days.earlier.iter().map(|(_, times)| *times).reduce(hull)?;
        Some(Question { times: Some(times), day: None, ..self.question.clone() })
    }

    /// Those of these days that are neither complete nor pruned.
    pub fn incomplete_days(&self) -> Result<Vec<Day>, Failure> {
        let mut incomplete = Vec::new();
        for &(date, _) in &self.days.earlier {
            let verdict = coverage::answer(self.store, &days::for_date(self.question, date)).map_err(failure)?;
            if !verdict.complete && verdict.all_spans().all(|span| span.cause != Cause::Pruned) {
                incomplete.push(date);
            }
        }
        Ok(incomplete)
    }

    /// Adds what only the source has of a question's time. After a failure, `added` has the result until then.
    pub fn repair(&mut self, question: &Question, threads: usize, added: &mut Added) -> Result<(), MergeError> {
        let verdict = coverage::answer(self.store, question).map_err(failure)?;
        let own = coverage::read(self.store, self.offered).map_err(failure)?;
        let (from_ns, to_ns) = days::asked_times(question, &verdict);
        let wanted = Wanted {
            times: (from_ns.max(self.days.first_day_ns.unwrap_or(i64::MIN)), to_ns),
            verdict: &verdict,
            marks: &coverage::marks(self.store).map_err(failure)?,
            first_day_ns: self.days.first_day_ns,
            kept_from_ns: self.days.kept_from_ns,
            compares_stored: self.compares_stored(),
            is_whole: self.takes_whole_source(),
            offset_ns: self.offset_ns,
        };
        let Plan { rounds, mut findings, has_left_out } = Plan::new(&wanted, &own, &self.paired.pairs, &self.offer);
        added.findings.append(&mut findings);

        let access = if wanted.is_whole && wanted.compares_stored { Access::Everything } else { Access::ByTime };
        let doubts = Vec::from_iter(
            self.offer.doubts.iter().copied().filter(|doubt| access != Access::Everything || !doubt.is_of_unplaced),
        );
        let workers = Workers { store: self.store, limit: self.days.limit, access, threads, doubts: &doubts };
        let mut result = workers.run(rounds, &mut self.source, added);
        if wanted.is_whole && access == Access::ByTime {
            result = result.and_then(|()| workers.add_unplaced(&mut self.source, added));
        }
        added.sum_up();
        result?;

        let mut laps = Vec::from_iter(days::laps(&verdict).filter(|&lap| self.is_source_complete(lap, &own)));
        if !verdict.unnamed.is_empty() {
            laps.extend(self.refilled_unnamed(question, &wanted)?);
        }
        if laps.is_empty() || has_left_out || added.findings.iter().any(|finding| finding.fault) {
            return Ok(());
        }
        writer::end_laps(&laps, self.store, added)
    }

    /// The times of the unnamed losses in which the source is complete, and has no message that the store still lacks.
    fn refilled_unnamed(&self, question: &Question, wanted: &Wanted<'_>) -> Result<Vec<Times>, Failure> {
        let mut unnamed = coverage::answer(self.store, question).map_err(failure)?.unnamed;
        let own = coverage::read(self.store, self.offered).map_err(failure)?;

        unnamed.retain(|&times| {
            let wanted = Wanted { times, verdict: &Report::default(), first_day_ns: None, ..*wanted };
            self.is_source_complete(times, &own)
                && Plan::new(&wanted, &own, &self.paired.pairs, &self.offer).adds_nothing()
        });
        Ok(unnamed)
    }

    /// Whether the source has all messages of all the store's channels in a time.
    fn is_source_complete(&self, times: Times, own: &Report) -> bool {
        let Paired { pairs, .. } = &self.paired;
        let times = moved(times, self.offset_ns);
        let is_proved =
            |pair: &Pair| pair.offered.unproved.iter().all(|&time| common(widened(time, -1), times).is_none());

        // A verdict for a time also judges the hours before the first message and behind the last.
        let judged = self.offered.and_then(|asked| common(asked, self.offer.proved.unwrap_or(asked)));
        let judged = judged.into_iter().chain(self.offered_times()).reduce(hull);
        let mut of_feeds = own.channels.iter().filter(|channel| !channel.channel.starts_with("raw/"));
        judged.is_some_and(|judged| common(judged, times) == Some(times))
            && of_feeds.all(|channel| pairs.iter().any(|pair| pair.has(channel)))
            && pairs.iter().all(is_proved)
    }
}
