//! Captures as vendors deliver them: in folders of short files, with all channels, and on their own clock.

mod advice;
mod first_copies;
mod folders;

use std::collections::BTreeMap;

use super::{Folder, Ran, Timed, cme_packet, frame};
use crate::support::mold;

const SECOND_US: i64 = 1_000_000;
const MINUTE_US: i64 = 60 * SECOND_US;
const HOUR_US: i64 = 60 * MINUTE_US;
/// 2026-09-22T00:00:00Z, a Tuesday.
const TUESDAY_US: i64 = 9 * HOUR_US + 46 * MINUTE_US + 40 * SECOND_US;

impl Folder {
    /// Writes each frame into the file that `name` gives it.
    fn deliver(&self, frames: impl IntoIterator<Item = Timed>, name: impl Fn(&Timed) -> String) -> Vec<String> {
        let mut files = BTreeMap::<String, Vec<Timed>>::new();
        frames.into_iter().for_each(|frame| files.entry(name(&frame)).or_default().push(frame));

        for (name, frames) in &files {
            std::fs::create_dir_all(self.path(name).parent().expect("a folder")).expect("made");
            self.capture(name, frames.iter().cloned());
        }
        files.into_keys().collect()
    }

    fn write(&self, name: &str, text: &str) {
        std::fs::write(self.path(name), text).expect("written");
    }
}

/// The last byte of a frame's group.
fn group_of((_, frame): &Timed) -> u8 {
    frame[33]
}

/// Packets of CME with these numbers, from Tuesday's midnight on.
fn cme_packets(group: u8, numbers: impl IntoIterator<Item = u32>, step_us: i64) -> Vec<Timed> {
    let times = (0..).map(|index| TUESDAY_US + index * step_us + 1000 * i64::from(group));
    numbers.into_iter().zip(times).map(|(number, at_us)| cme_packet(group, number, at_us)).collect()
}

/// A session of Nasdaq from 07:00 to 00:05 UTC, with a trade of ITCH 5.0 each five minutes. `day` counts from Tuesday.
fn nasdaq_session(day: i64) -> Vec<Timed> {
    let session: [u8; 10] = format!("SESSION{:03}", day + 1).into_bytes().try_into().expect("ten bytes");
    let packet = |(number, minute): (u64, i64)| {
        let at_us = TUESDAY_US + 24 * day * HOUR_US + minute * MINUTE_US;
        let in_new_york_ns = (minute - 4 * 60) * MINUTE_US * 1000;
        let head = [&b"P\0\x01\0\0"[..], &in_new_york_ns.to_be_bytes()[2..], &[0; 8], b"B\0\0\0\x64AAPL    "].concat();
        let trade = [&head[..], &1_700_000_u32.to_be_bytes(), &(at_us + 1_000 * HOUR_US).to_be_bytes()].concat();

        let payload = match minute {
            ..1_445 => [&mold::header(&session, number, 1)[..], &(trade.len() as u16).to_be_bytes(), &trade].concat(),
            _ => mold::header(&session, number, u16::MAX),
        };
        (at_us + 20, frame(1, &payload))
    };
    (1..).zip((7 * 60..=1_445).step_by(5)).map(packet).collect()
}

/// Three sessions, in files of two hours, and in one subfolder of `xnas` for each UTC date.
fn nasdaq() -> Folder {
    let folder = Folder::new();
    folder.deliver((-1..=1).flat_map(nasdaq_session), |(at_us, _)| {
        let hour = (at_us - TUESDAY_US).div_euclid(HOUR_US);
        format!("xnas/{}/{:02}.pcap", 22 + hour.div_euclid(24), hour.rem_euclid(24) / 2 * 2)
    });
    folder
}

impl Ran {
    /// The line with the first next step.
    #[track_caller]
    fn next(&self) -> &str {
        self.out.lines().find_map(|line| line.trim().strip_prefix("next: ")).unwrap_or_else(|| panic!("{self:?}"))
    }

    /// The arguments of the first suggested command.
    #[track_caller]
    fn next_command(&self) -> &str {
        self.next().strip_prefix("sluice ").and_then(|rest| rest.split("  #").next()).expect("a command")
    }

    fn messages(&self) -> usize {
        self.out.matches(",message,").count()
    }
}
