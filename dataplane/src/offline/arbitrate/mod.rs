//! Merges the two lines of a feed from captures or stores, and stores the result if asked. Begin with [`run`].

pub(super) mod doubts;
mod equal_packets;
pub mod error;
pub mod for_gaps;
pub(super) mod for_repair;
pub(super) mod layout;
mod limits;
pub mod merge;
pub(super) mod output;
pub mod report;
pub mod settings;
pub(super) mod stored;
pub(super) mod tap;
mod timed;

use std::fs::Metadata;
use std::path::Path;

use sluice_base::sys::process::stop;
use sluice_base::units::Side;
use sluice_feed::arbiter::findings::Findings;
use sluice_feed::arbiter::unplaced::Reason;
use sluice_feed::arbiter::{ArbiterReport, Residue, StreamReport};
use sluice_feed::truth::compare;
use sluice_runtime::config::Feed;
use sluice_store::coverage::FileNotes;
use sluice_store::repair::import::Importer;
use sluice_store::repair::import::target::{Mornings, store_around};
use sluice_store::{StoreError, archive, split_run};

use self::doubts::Doubt;
use self::error::MergeError;
use self::layout::Layout;
use self::merge::{Found, Input, Merge};
use self::output::{Output, open_output};
use self::report::Report;
use self::settings::Settings;
use self::stored::Store;
use self::tap::Tap;
use super::capture_file::has_cpus;
use super::finding::Finding;
use super::inputs::{self, Inputs};
use super::protocol::{self, Transport};
use super::{Failure, listen_for_stop};
use crate::appliance::import_inputs::ImportInputs;

/// The result of a merge.
pub struct Merged {
    pub report: Report,
    pub found: Found,
    /// For each input that is a capture.
    pub read: Vec<Inputs>,
    /// For each side that is a store: what it had.
    pub stores_read: [Option<String>; 2],
    /// Side B was given, or was found in the only input.
    pub has_side_b: bool,
    /// If the store has failed, the report shows the messages until then.
    pub store_error: Option<StoreError>,
    /// What the manifest would have, if the store is a single file.
    pub file_notes: FileNotes,
    /// Counters that do not balance, which is a bug.
    pub residues: Vec<Residue>,
}

impl Merged {
    /// Whether all that was read was merged and stored.
    pub fn covers_input(&self) -> bool {
        self.report.findings.iter().all(|finding| !finding.fault)
            && !self.report.interrupted
            && self.store_error.is_none()
    }

    /// Whether all of the input was read too.
    pub fn is_whole(&self) -> bool {
        self.covers_input() && self.read.iter().all(Inputs::complete)
    }
}

/// Refuses a directory that looks like a store, but must get no records. `argument` is the name under which the user has given it.
pub fn check_target(out: &Path, argument: &str) -> Result<(), Failure> {
    let name = out.display();
    if let Some(store) = store_around(out) {
        let remedy = format!("give {argument} {}, and each channel goes to its part", store.display());
        return Err(Failure::usage(format!("{name} is only one part of a store: {remedy}")));
    }
    if archive::is_upload(out) {
        return Err(Failure::usage(format!(
            "{name} is an archive, and its capture would no longer recognise it after a change: repair the capture's own store, \
             which then uploads the added messages"
        )));
    }
    Ok(())
}

/// Merges the inputs. After SIGINT or SIGTERM, the result covers what was read until then.
pub fn run(settings: &Settings) -> Result<Merged, MergeError> {
    listen_for_stop()?;
    let out = settings.out.as_deref();
    let paths = &settings.paths;
    let mut stores = [Store::open(Side::A, &paths[0], out)?, Store::open(Side::B, &paths[1], out)?];
    let layout = layout::find(settings, &mut stores)?;
    merge_inputs(settings, stores, layout, None)
}

/// The second reading. A `tap` gets the merged messages in place of a store.
fn merge_inputs(
    settings: &Settings,
    mut stores: [Option<Store>; 2],
    layout: Layout,
    tap: Option<&mut tap::Take<'_>>,
) -> Result<Merged, MergeError> {
    let out = settings.out.as_deref();
    let paths = &settings.paths;

    // The inputs are opened first, so that a wrong one leaves no store behind.
    let mut import = ImportInputs::default();
    stores.iter().flatten().flat_map(|store| store.answer.readers()).for_each(|part| import.add_store(part));
    let mut doubts = Vec::new();
    for (files, _) in paths.iter().zip(&stores).filter(|(_, store)| store.is_some() && out.is_some()) {
        doubts.extend(Doubt::of_store(Path::new(&files[0])).map_err(MergeError::Store)?);
    }
    let mut inputs = open_inputs(settings, &mut stores, &layout)?;
    let files = paths
        .iter()
        .flat_map(|files| files.iter())
        .map(|input| std::fs::metadata(input).ok().filter(Metadata::is_file));
    let input_bytes = files.map(|file| Some(file?.len())).sum();
    let mut output = open_output(out, settings.zstd, input_bytes, Mornings::OwnRun).map_err(MergeError::Store)?;
    begin_import(settings, &mut inputs, &mut import, &mut output).map_err(MergeError::Store)?;
    doubts.into_iter().for_each(|doubt| output.add_doubt(doubt));

    let mut arbiter = settings.arbiter();
    arbiter.continue_after(output.stored_runs.clone(), Feed::resume_max_default().nanos());
    let mut merge = Merge::new(&mut arbiter, &mut output, layout, settings);
    if let Some(take) = tap {
        merge.set_tap(Tap::new(take));
    }
    let read = merge.run(inputs);
    let found = merge.finish();
    let interrupted = stop::asked();
    let counts = arbiter.report();
    let mut findings = Findings::default();
    arbiter.findings(&mut findings);

    // A wrong protocol finds either no packet, or only packets without a number.
    let without_feed = found.nothing(paths, &stores);
    let is_misread = counts.streams.iter().all(|stream| stream.counts.offered == 0)
        && findings.unplaced.reasons().any(|(reason, packets)| reason == Reason::Unnumbered && packets > 0);
    let has_feed = without_feed.is_empty() && !is_misread;

    let is_read = !interrupted && read.iter().all(|read| read.unread.is_empty());
    let finished = output.finish(is_read, has_feed);
    let file_notes = output.file_notes();
    let is_waiting = output.is_waiting();
    let stored = if is_waiting {
        // A failure here leaves no report: the importer has counted the records that wait, and not those that the store has got.
        finished.map_err(MergeError::NothingAdded)?;
        Ok(if has_feed { output.deliver(is_read.then_some(&import))? } else { Some(0) })
    } else {
        finished.and(output.close(out))
    };

    // Only the whole input can show that it has no feed, or the wrong one.
    if !interrupted {
        if !without_feed.is_empty() {
            stored.map_err(MergeError::Store)?;
            let has_stored_packets = out.is_some() && !is_waiting && findings.unplaced != Default::default();
            return Err(MergeError::NoFeed { inputs: without_feed, has_stored_packets });
        }
        read.iter().try_for_each(|read| protocol::check_piped(settings.protocol, &read.piped))?;
        found.shared_session(paths)?;
    }

    let truth = settings.truth.as_ref().map(|truth| compare(truth, &counts));
    let ArbiterReport { mut streams, unattributed, .. } = counts;
    let mut lines = Vec::from_iter(findings.lines().into_iter().map(Finding::from));
    lines.extend(found.lines(&streams, &findings, settings));
    lines.extend(found.other_feeds().filter(|_| settings.protocol == Transport::Auto).map(Finding::fault));
    lines.extend(stores.iter().flatten().flat_map(Store::lines));
    if is_misread {
        lines.push(Finding::fault("no packet contains a message with a sequence number: check the protocol".into()));
    }
    if let Some(importer) = &output.importer {
        lines.extend(stored.iter().flat_map(|&stored| importer.lines_after(stored.unwrap_or(0))).map(Finding::from));
        // The times of gaps are found by the arbiter's names.
        streams.iter_mut().filter(|_| !settings.keeps_gap_times).for_each(|stream| name_as_stored(stream, importer));
    }
    lines.append(&mut output.lines);

    let report = Report {
        streams: streams.into_iter().map(|stream| found.named(stream)).collect(),
        unattributed,
        ended_streams: findings.summed.runs,
        leads: report::leads(&arbiter.leads()),
        unplaced: findings.unplaced.reasons().map(|(reason, packets)| (reason.label(), packets)).collect(),
        findings: lines,
        frames: found.frames(),
        left_out: [0, 1].map(|side| found.left_out(side)),
        truth,
        stored: stored.as_ref().ok().copied().flatten(),
        damage: read.iter().flat_map(|read| read.damage.clone()).collect(),
        unread: read.iter().flat_map(|read| read.unread.clone()).collect(),
        interrupted,
    };
    Ok(Merged {
        report,
        has_side_b: found.has_side_b(paths),
        found,
        read,
        stores_read: stores.map(|store| store.as_ref().map(Store::told)),
        store_error: stored.err(),
        file_notes,
        residues: arbiter.check_conservation(),
    })
}

/// Opens the second reading of each side.
fn open_inputs<'a>(
    settings: &Settings,
    stores: &'a mut [Option<Store>; 2],
    layout: &Layout,
) -> Result<Vec<Input<'a>>, Failure> {
    let paths = &settings.paths;
    let captures = |files| {
        let opened = inputs::open(files, settings.trailer)?.checking_clocks(layout.protocol);
        Ok::<_, Failure>(Input::Captures(Box::new(opened)))
    };

    let mut inputs = Vec::new();
    for (files, store) in paths.iter().zip(stores).filter(|(files, _)| !files.is_empty()) {
        inputs.push(match store {
            Some(store) => Input::Store(Box::new(store.records())),
            None => captures(files)?,
        });
    }
    if layout.reads_sides_apart() {
        inputs.push(captures(&paths[0])?);
    }
    Ok(inputs)
}

/// Prepares the store for these inputs, if there is one.
fn begin_import(
    settings: &Settings,
    inputs: &mut [Input<'_>],
    import: &mut ImportInputs,
    output: &mut Output,
) -> Result<(), StoreError> {
    let Some(store) = &mut output.store else { return Ok(()) };
    if has_cpus(2) && !settings.has_pipe() {
        store.pack_on_thread();
    }

    for input in inputs {
        match input {
            Input::Captures(files) => files.add_to(import),
            Input::Store(records) => {
                output.equal_packets = Some(Default::default());
                output.has_unknown_ends |= records.has_unknown_ends();
            }
        }
    }
    output.begin_import(import)
}

/// Gives a stream of the report the run that it has in the store.
fn name_as_stored(stream: &mut StreamReport, importer: &Importer) {
    if let Some((session, run)) = split_run(&stream.stream)
        && let Some(run) = importer.stored_run(stream.key, run)
    {
        stream.stream = format!("{session}/r{run}");
    }
}
