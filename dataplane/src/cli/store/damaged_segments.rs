//! The step of `sluice store repair --check` that tests the segments of the judged time, and salvages the damaged ones.

use std::path::Path;

use indicatif::HumanBytes;

use super::coverage::print;
use super::{failure, progress_bar};
use crate::cli::{Exit, Failure};
use crate::store::StoreError;
use crate::store::coverage::{self, Question};
use crate::store::read::verify::Verification;
use crate::store::salvage::{Salvage, is_salvaged_since, salvage};
use crate::store::scan::Damage;
use crate::sys::clock;
use crate::sys::process::stop;

#[derive(Default)]
pub(super) struct Tested {
    /// The store can lack further messages now.
    pub has_salvaged: bool,
    /// Why a segment is still damaged. The verdict can still be `Complete`.
    pub failure: Option<Failure>,
}

pub(super) fn salvage_all(store: &Path, question: &Question, threads: usize) -> Result<Tested, Failure> {
    let mut tested = Tested::default();
    let began_ns = clock::utc_ns();
    for damage in find(store, question, threads)? {
        eprintln!("sluice: damage: {damage}");
        let segment = damage.file.display();
        let stays = |why: &str, exit| {
            Some(Failure { message: format!("{segment} stays damaged, even if the verdict is Complete: {why}"), exit })
        };

        match salvage(&damage.file, &stop::asked) {
            Ok(Salvage::Done(original)) => {
                print(&[format!(
                    "salvaged the readable chunks of {segment}, and kept the original as {}",
                    original.display()
                )])?;
                tested.has_salvaged = true;
            }
            // During the test, the upload has salvaged the segment, or retention has deleted it.
            Ok(Salvage::NotNeeded) if is_salvaged_since(&damage.file, began_ns) => tested.has_salvaged = true,
            Err(error) if error.is_not_found() && !damage.file.exists() => {}

            Ok(Salvage::NotNeeded) => {
                tested.failure = stays("its checksums are right, so a salvage cannot help", Exit::Damage)
            }
            Ok(Salvage::Refused(why)) => tested.failure = stays(why, Exit::Damage),
            Err(error) => tested.failure = stays(&failure(error).message, Exit::Host),
        }
    }
    Ok(tested)
}

fn find(store: &Path, question: &Question, threads: usize) -> Result<Vec<Damage>, Failure> {
    let day = coverage::answer(store, question).map_err(failure)?.day;
    let Some(times) = day.map_or(question.times, |day| day.times_ns) else { return Ok(Vec::new()) };
    let verification = match Verification::open(store, Some(times)) {
        Err(StoreError::NoStore(_)) => return Ok(Vec::new()),
        opened => opened.map_err(failure)?,
    };

    let bar = progress_bar(true);
    bar.set_length(verification.bytes());
    let damaged = verification.damaged_segments(threads, &|done| {
        bar.set_position(done);
        !stop::asked()
    });
    bar.finish_and_clear();

    let damaged = damaged.map_err(failure)?;
    print(&[format!("tested the checksums of {} in sealed segments", HumanBytes(bar.position()))])?;
    Ok(damaged)
}
