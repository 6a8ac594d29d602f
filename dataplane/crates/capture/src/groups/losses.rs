//! The losses that only the groups of a live feed show.

use sluice_runtime::metrics::loss::{DayStart, Loss, LossKind};

use super::{GroupWatch, named};

/// Packets of one group that were kept with a wrong checksum after right ones.
pub struct KeptDamaged {
    /// The index in the feed's listed channels.
    pub channel: usize,
    pub packets: u64,
    /// The first and the last capture time.
    pub times: (i64, i64),
}

impl GroupWatch {
    /// The current trading day.
    pub(crate) fn day(&self) -> DayStart {
        // An end mark must be seen before the first gap of the next session is.
        self.check();
        DayStart { feed: self.feed.name.clone(), after_ns: self.watched().day.after_ns }
    }

    pub(crate) fn losses(&self, out: &mut Vec<Loss>) {
        let feed = &self.feed.name;
        for doubted in self.doubts() {
            let mut loss = Loss::new(LossKind::Refused, feed, 1);
            loss.key = doubted.cause.text().into();
            loss.state += &format!(" in {}", doubted.line);
            loss.times = Some((doubted.first_ns, doubted.last_ns));
            out.push(loss);
        }
        let watched = self.watched();
        for end in &watched.tails.ends {
            let mut unnamed = end.channels.clone();
            let groups = watched.groups().filter(|group| unnamed.remove(&group.channel));
            let groups = named(groups.map(|group| group.address)).unwrap_or_default();
            let until = if end.is_close { "the close" } else { "the next session" };
            let mut loss = Loss::new(LossKind::SilentEnd, feed, 1);
            loss.key = end.found_ns.to_string();
            loss.state += &format!(" in {groups}: silent until {until}");
            out.push(loss);
        }
        let queues = watched.groups().flat_map(|group| &group.heard);
        out.push(Loss::new(LossKind::KeptDamaged, feed, queues.map(|(heard, _)| heard.damaged.packets()).sum()));
    }

    /// The damaged packets that were kept since the last call.
    pub fn take_damaged(&self) -> Vec<KeptDamaged> {
        let mut all = Vec::new();
        for group in self.watched().groups() {
            let new = group.heard.iter().filter_map(|(heard, _)| heard.damaged.take());
            all.extend(new.map(|(packets, times)| KeptDamaged { channel: group.channel, packets, times }));
        }
        all
    }
}
