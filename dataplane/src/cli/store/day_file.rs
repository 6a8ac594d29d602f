//! Puts a day file of Nasdaq's ITCH into a store. The position of a message is its sequence, and the file's name has the date.

use std::path::Path;

use jiff::civil::Date;
use jiff::tz::TimeZone;

use super::{failure, progress_bar};
use crate::capture::source::day_file::DayFile;
use crate::cli::feed::capture_file::has_cpus;
use crate::cli::{Exit, Failure, Outcome, listen_for_stop};
use crate::store::{Codec, RecordMeta, SyncSettings, SyncStore};
use crate::sys::process::stop;
use crate::units::{NANOS_PER_SECOND, Side, StreamId};

/// The rule of New York since 2007. ITCH 5.0 is younger.
const NEW_YORK: &str = "EST5EDT,M3.2.0,M11.1.0";
const DAY_NS: i64 = 86_400 * NANOS_PER_SECOND;
/// Messages between two checks for a signal.
const CHECKED: u64 = 1 << 16;

/// Nasdaq's names are `01302020.NASDAQ_ITCH50`, `20200130.BX_ITCH_50` and `S013020-v50.txt`.
fn date_in(name: &str) -> Option<Date> {
    let numbers = name.split(|c: char| !c.is_ascii_digit());
    let mut dates = numbers.flat_map(|digits| match digits.len() {
        8 => vec![(&digits[4..], &digits[..4]), (&digits[..4], &digits[4..])],
        6 => vec![(&digits[4..], &digits[..4])],
        _ => Vec::new(),
    });
    dates.find_map(|(year, day)| {
        let year = year.parse::<i16>().ok()? + if year.len() == 2 { 2000 } else { 0 };
        Date::new(year, day[..2].parse().ok()?, day[2..].parse().ok()?).ok().filter(|_| (2007..2100).contains(&year))
    })
}

/// The date, and a letter for the two other exchanges whose files have this form. Their numbers of orders and stocks repeat.
fn session(name: &str, date: Date) -> String {
    let has = |word: &str| name.to_ascii_uppercase().split(|c: char| !c.is_ascii_alphabetic()).any(|own| own == word);
    let exchange = [("BX", "B"), ("PSX", "P")].into_iter().find(|(word, _)| has(word)).map_or("", |(_, letter)| letter);
    format!("{}{exchange}", date.strftime("%Y%m%d"))
}

/// Returns [`Exit::Damage`] if the file lacks its end.
pub(super) fn store(mut file: DayFile, path: &Path, out: &Path) -> Outcome {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let date = date_in(&name).ok_or_else(|| {
        let next = "give it a name such as 01302020.NASDAQ_ITCH50, for January 30, 2020";
        Failure::usage(format!(
            "{}: ITCH messages have no date, and the name of this file has none: {next}",
            path.display()
        ))
    })?;
    let midnight =
        TimeZone::posix(NEW_YORK).and_then(|zone| zone.to_timestamp(date.into())).expect("a date of this century");
    let midnight_ns = midnight.as_second() * NANOS_PER_SECOND;
    listen_for_stop()?;
    // A whole day would take 25 GB without compression.
    let settings = SyncSettings { codec: Codec::Zstd, zstd_level: 1, ..SyncSettings::default() };
    let mut store = SyncStore::create(out, settings).map_err(failure)?;
    if has_cpus(2) {
        file.read_ahead();
        store.pack_on_thread();
    }
    store.stream_begin_key(StreamId(0), &format!("moldudp64/{}/r0", session(&name, date)));
    let (bar, mut sequence, mut time_ns, mut has_end) = (progress_bar(false), 0, 0, false);
    let mut has_more = false;
    while let Some(message) = file.message()? {
        // They are of another day, whose date is unknown.
        if has_end {
            has_more = true;
            break;
        }
        // Each message has its time since midnight in bytes 5 to 10 (TotalView-ITCH 5.0, §1).
        let own = message.get(5..11).map(|bytes| bytes.iter().fold(0, |high, byte| high << 8 | i64::from(*byte)));
        (sequence, time_ns) = (sequence + 1, own.filter(|own| *own < DAY_NS).unwrap_or(time_ns));
        has_end = message.len() == 12 && (message[0], message[11]) == (b'S', b'C');
        store
            .append(&RecordMeta::message(StreamId(0), Side::A, sequence, midnight_ns + time_ns), message)
            .map_err(failure)?;
        if sequence.is_multiple_of(CHECKED) {
            let (read, all) = file.progress();
            bar.update(|state| _ = (state.set_len(all.unwrap_or(read)), state.set_pos(read)));
            if stop::asked() {
                return Err(Failure { message: "interrupted".into(), exit: Exit::Damage });
            }
        }
    }
    bar.finish_and_clear();
    let closed = store.close().map_err(failure)?;
    if !closed.losses.is_empty() {
        return Err(Failure::host(format!(
            "the temporary store in {} is missing messages: make room there",
            out.display()
        )));
    }
    let no_end = || (!has_end).then(|| "it ends before the event \"end of messages\"".to_string());
    let more = has_more.then(|| "more messages follow the event \"end of messages\"".to_string());
    let Some(what) = more.or_else(|| file.damage()).or_else(no_end) else { return Ok(Exit::Done) };
    eprintln!("sluice: {}: the file is read only up to message {sequence}: {what}", path.display());
    Ok(Exit::Damage)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_name_of_nasdaq_gives_its_session() {
        for (name, want) in [
            ("01302020.NASDAQ_ITCH50.gz", Some("20200130")),
            ("12302019.NASDAQ_ITCH50", Some("20191230")),
            ("20191230.BX_ITCH_50.gz", Some("20191230B")),
            ("20200130.PSX_ITCH_50", Some("20200130P")),
            ("S081321-v50.txt.gz", Some("20210813")),
            ("13302020.NASDAQ_ITCH50", None),
            ("itch50", None),
        ] {
            assert_eq!(date_in(name).map(|date| session(name, date)).as_deref(), want, "{name}");
        }
    }
}
