//! The verdicts in a daily report: those of `sluice STORE --day DATE`, for each store of a live feed.

use std::path::PathBuf;

use sluice_base::units::NANOS_PER_SECOND;
use sluice_capture::quality::{Day, DayCoverage};
use sluice_runtime::config::Config;
use sluice_runtime::values::day::DAY_NS;
use sluice_store::StoreError;
use sluice_store::coverage::{self, AskedDay, Question, Report};

use super::coverage_summary::Summary;

/// The stores of live feeds. The times of capture files are not those of the day.
#[derive(Default)]
pub(crate) struct LiveStores {
    stores: Vec<LiveStore>,
    day_begins_ns: i64,
}

struct LiveStore {
    name: String,
    path: PathBuf,
}

impl LiveStores {
    pub fn of(config: &Config) -> LiveStores {
        let live = config.stores.iter().filter_map(|store| {
            let mut feeds =
                config.feeds.iter().filter(|feed| !feed.is_files() && feed.store.as_ref() == Some(&store.name));
            feeds.next().map(|_| LiveStore { name: store.name.clone(), path: store.path.clone() })
        });
        LiveStores {
            stores: live.collect(),
            day_begins_ns: i64::from(config.report.day_begins.seconds) * NANOS_PER_SECOND,
        }
    }

    /// Reads files, so the caller holds no lock.
    pub fn coverage(&self, day: Day) -> Vec<DayCoverage> {
        let of_store = |store: &LiveStore| {
            let (complete, lines) = match self.verdicts(store, day) {
                Ok(verdicts) => (
                    verdicts.iter().all(|verdict| verdict.complete),
                    verdicts.iter().flat_map(|verdict| Summary::new(verdict, None).lines()).collect(),
                ),
                Err(error) => (false, vec![format!("The coverage is unknown: {error}")]),
            };
            DayCoverage { store: store.name.clone(), complete, lines }
        };
        self.stores.iter().map(of_store).collect()
    }

    /// The worst one first. With `day_begins`, the next trading day can also close within the report's time.
    fn verdicts(&self, store: &LiveStore, day: Day) -> Result<Vec<Report>, StoreError> {
        let judge =
            |date| coverage::answer(&store.path, &Question { day: Some(AskedDay::Date(date)), ..Question::default() });
        let mut verdicts = vec![judge(day)?];

        if self.day_begins_ns > 0 {
            let next = judge(Day(day.0 + 1))?;
            let close_ns = next.day.as_ref().and_then(|next| next.close_ns.or(next.times_ns.map(|(_, to_ns)| to_ns)));
            if close_ns.is_some_and(|close_ns| close_ns <= (day.0 + 1) * DAY_NS + self.day_begins_ns) {
                verdicts.push(next);
            }
        }
        verdicts.sort_by_key(|verdict| std::cmp::Reverse(verdict.state));
        Ok(verdicts)
    }

    /// Replaces the saved verdicts of these stores with the present ones. Returns whether one has changed.
    pub fn revise(&self, day: Day, saved: &mut [DayCoverage]) -> bool {
        let mut has_changed = false;
        for present in self.coverage(day) {
            if let Some(saved) = saved.iter_mut().find(|saved| saved.store == present.store) {
                has_changed |= *saved != present;
                *saved = present;
            }
        }
        has_changed
    }

    /// The coverage while a disk does not answer.
    pub fn unknown(&self) -> Vec<DayCoverage> {
        let of_store = |store: &LiveStore| {
            let command = sluice_store::coverage::verdict_command(&store.path);
            let line = format!("The coverage is unknown: the disk did not answer in time. Run \"{command}\".");
            DayCoverage { store: store.name.clone(), complete: false, lines: vec![line] }
        };
        self.stores.iter().map(of_store).collect()
    }
}
