//! A simulated disk that a crash can leave in any state.

use std::collections::BTreeMap;

use sluice::internal::ledger::archive::format::Segment;

use super::*;

pub(super) struct SimSegment {
    pub(super) bytes: Vec<u8>,
    pub(super) durable: usize,
    deleted: bool,
}

/// Segments by number. A deleted segment stays readable for a reader that has it open.
#[derive(Default)]
pub struct Disk {
    pub(super) segments: BTreeMap<u64, SimSegment>,
    /// What is under way, and the turns that it takes.
    pub(super) under_way: Option<(DiskOperation, u32)>,
    pub full: bool,
}

impl Disk {
    /// An operation takes effect; of a write, its first `most` bytes.
    pub(super) fn apply(&mut self, op: &DiskOperation, most: usize) {
        let place = |segment: &mut SimSegment, at: u64, bytes: &[u8]| {
            let end = at as usize + bytes.len();
            segment.bytes.resize(segment.bytes.len().max(end), 0);
            segment.bytes[at as usize..end].copy_from_slice(bytes);
        };
        match op {
            DiskOperation::Create { segment, header } => {
                let bytes = header[..most.min(header.len())].to_vec();
                let durable = bytes.len();
                self.segments.insert(*segment, SimSegment { bytes, durable, deleted: false });
            }
            DiskOperation::Write { segment, offset, head, frames } => {
                let mut bytes = head.clone();
                frames.iter().for_each(|frame| bytes.extend_from_slice(frame.frame()));
                bytes.truncate(most);
                place(self.segment(*segment), *offset, &bytes);
            }
            DiskOperation::Sync { segment } => {
                let segment = self.segment(*segment);
                segment.durable = segment.bytes.len();
            }
            DiskOperation::Seal { segment, end, table } => {
                let segment = self.segment(*segment);
                segment.bytes.truncate(*end as usize);
                segment.durable = segment.durable.min(*end as usize);
                place(segment, *end, &table[..most.min(table.len())]);
                if most >= table.len() {
                    segment.durable = segment.bytes.len();
                }
            }
            DiskOperation::Delete { segment } => {
                // One whose creation failed is not there.
                if let Some(segment) = self.segments.get_mut(segment) {
                    segment.deleted = true;
                }
            }
        }
    }

    pub(super) fn segment(&mut self, number: u64) -> &mut SimSegment {
        self.segments.get_mut(&number).expect("created before")
    }

    /// What a crash leaves, opened.
    pub(super) fn crash(&mut self, tools: &mut Tools) -> Vec<Segment> {
        // What was under way is there in part.
        if let Some((op, _)) = self.under_way.take() {
            let part = tools.random.random_range(0..10_000);
            if !matches!(op, DiskOperation::Sync { .. } | DiskOperation::Delete { .. }) {
                self.apply(&op, part);
            }
        }
        let mut opened = Vec::new();
        for segment in self.segments.values_mut() {
            let keep = tools.random.random_range(segment.durable..=segment.bytes.len());
            match tools.random.random::<bool>() {
                true => segment.bytes.truncate(keep),
                // The file's length came through, its bytes did not.
                false => segment.bytes[keep..].fill(0),
            }
            segment.durable = segment.bytes.len();
            if segment.deleted {
                continue;
            }
            match retention::open(&segment.bytes[..]) {
                Ok(mut found) => {
                    tools.tally.torn += u64::from(found.damage.is_some());
                    if tools.bug == Bug::TornIsWhole && found.damage.is_some() {
                        // The header of a torn record is believed.
                        if let Some(mut torn) = found.records.last().copied() {
                            torn.stored.sequence += 1;
                            torn.stored.offset = found.end;
                            found.records.push(torn);
                        }
                    }
                    opened.push(found);
                }
                // Its creation was under way.
                Err(_) => segment.deleted = true,
            }
        }
        opened
    }
}
