//! Encodes the rows of an export as row groups of Parquet, on a second thread.

use std::io;
use std::sync::mpsc::{Receiver, Sender, SyncSender, channel, sync_channel};
use std::thread::JoinHandle;

use super::parquet::{Group, OpenGroup};
use crate::tables::cells::Rows;
use crate::tables::columns::Table;

/// A row group ends after rows that had so many bytes in memory. Until then it keeps about half of that.
const GROUP_BYTES: usize = 48 << 20;
/// The reading waits when so many batches wait for the thread. So memory stays small if the encoding is slower.
const BATCHES_AHEAD: usize = 4;

pub struct Encoder {
    rows: SyncSender<Rows>,
    groups: Receiver<io::Result<Group>>,
    thread: JoinHandle<()>,
}

impl Encoder {
    pub(super) fn start(table: Table) -> io::Result<Encoder> {
        let ((rows, batches), (encoded, groups)) = (sync_channel(BATCHES_AHEAD), channel());
        let work = move || {
            if let Err(error) = encode(&table, &batches, &encoded) {
                _ = encoded.send(Err(error));
            }
        };
        Ok(Encoder { rows, groups, thread: std::thread::Builder::new().name("sluice-encode".into()).spawn(work)? })
    }

    /// Returns the groups that are complete by now. If the thread has ended early, the last result says why.
    pub(super) fn add(&self, rows: Rows) -> impl Iterator<Item = io::Result<Group>> {
        _ = self.rows.send(rows);
        self.groups.try_iter()
    }

    /// Returns the other groups.
    pub(super) fn finish(self) -> impl Iterator<Item = io::Result<Group>> {
        drop(self.rows);
        self.thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        self.groups.into_iter()
    }
}

fn encode(table: &Table, batches: &Receiver<Rows>, encoded: &Sender<io::Result<Group>>) -> io::Result<()> {
    while let Ok(first) = batches.recv() {
        let mut bytes = first.bytes();
        let mut group = OpenGroup::new(table, vec![first])?;
        while bytes < GROUP_BYTES
            && let Ok(rows) = batches.recv()
        {
            bytes += rows.bytes();
            group.add(table, rows)?;
        }
        _ = encoded.send(Ok(group.close()?));
    }
    Ok(())
}
