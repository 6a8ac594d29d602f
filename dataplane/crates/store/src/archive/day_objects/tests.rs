//! A capture that runs for a year, with a segment each hour and a local retention of one day.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::fs;

use sluice_runtime::values::day::DAY_NS;

use super::gather::gather;
use super::update::{Folder, Updater};
use super::uploaded::Uploaded;
use crate::coverage::judge::ChannelConfig;
use crate::coverage::manifest::evidence::Evidence;
use crate::coverage::manifest::fact::{Fact, Kind};
use crate::coverage::manifest::file::{self, Manifest, SegmentEnd};
use crate::coverage::manifest::spans::{self, Subject};

const GROUPS: &str = "A=239.1.1.1:30001";

#[derive(Default)]
struct Bucket {
    objects: RefCell<HashMap<String, Vec<u8>>>,
    requests: Cell<usize>,
    written_bytes: Cell<usize>,
}

impl Folder for Bucket {
    fn get(&self, key: &str) -> Result<Option<Vec<u8>>, String> {
        self.requests.set(self.requests.get() + 1);
        Ok(self.objects.borrow().get(key).cloned())
    }

    fn put(&self, key: &str, bytes: Vec<u8>) -> Result<(), String> {
        self.requests.set(self.requests.get() + 1);
        self.written_bytes.set(self.written_bytes.get() + bytes.len());
        self.objects.borrow_mut().insert(key.into(), bytes);
        Ok(())
    }

    fn list(&self, _: &str) -> Result<Vec<String>, String> {
        Ok(Vec::new())
    }
}

fn at(hour: u64) -> i64 {
    20_000 * DAY_NS + hour as i64 * (DAY_NS / 24)
}

#[test]
fn the_work_for_one_day_does_not_grow_in_a_year() {
    let store = tempfile::tempdir().expect("a folder");
    let bucket = Bucket::default();
    let mut updater = Updater::default();
    let config =
        Evidence::ChannelConfig(ChannelConfig { hours_id: 7, timeout_ns: 1, is_quiet: false }, at(0)).fact(GROUPS);
    let hours = Evidence::Hours(7).fact("{}");
    let mut costs = Vec::new();
    for day in 0..365 {
        let mut own = Manifest { is_open: true, written_ns: at(24 * day + 24), ..Manifest::default() };
        own.facts =
            vec![Fact::new(Kind::Watched, GROUPS, (0, 0), (at(0), own.written_ns)), config.clone(), hours.clone()];
        let mut entries = spans::start(own.id);
        for hour in 24 * day..24 * day + 24 {
            own.newest = SegmentEnd { number: hour + 1, tag: 9, arrival_next: hour + 1, to_ns: at(hour + 1) - 1 };
            let records = Fact::new(Kind::Records, "", (hour, hour), (at(hour), own.newest.to_ns));
            entries.extend(Subject { edge: own.newest, file_bytes: 1, modified_ns: 0 }.entry(&[records]));
        }
        fs::write(store.path().join(spans::NAME), entries).expect("writable");
        fs::write(store.path().join(file::NAME), own.file()).expect("writable");
        let uploaded = Uploaded::fetch(&mut |key| bucket.get(key)).expect("fetched");
        updater.update(store.path(), &uploaded, &bucket, &|_| true).expect("sent");
        costs.push((bucket.requests.take(), bucket.written_bytes.take()));
    }
    assert_eq!(costs[364], costs[3]);

    let asked = (at(2_400), at(2_424) - 1);
    let gathered = gather(&mut |keys| keys.iter().map(|key| bucket.get(key)).collect(), &[asked]);
    let gathered = gathered.expect("fetched").expect("a manifest");
    assert_eq!(bucket.requests.get(), 7);
    let mut entries = spans::parse(&gathered.spans, gathered.manifest.id).0;
    let notes = entries.pop().expect("the notes").facts;
    assert!(entries.iter().map(|entry| entry.subject.edge.number).eq(2_353..=2_472));
    assert_eq!(notes, [config, hours, Fact::new(Kind::Watched, GROUPS, (0, 0), (at(0), at(2_472)))]);
}
