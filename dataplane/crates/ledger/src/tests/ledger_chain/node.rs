//! A network with two histories, and a node that writes each ledger before it commits it.

use std::collections::VecDeque;

use rand::RngExt;
use rand_pcg::Pcg64Mcg;
use sha2::{Digest, Sha256};

use super::Tools;
use crate::meta_stream::mark;

/// The last ledger of both histories.
const LAST: u32 = 60;
/// Where a meta of version 1 has its header's hash.
const HASH_AT: std::ops::Range<usize> = 8..40;

/// The beginnings of all metas, by their sequence: of the right history, and of one that differs from `fork` on.
pub(super) struct Network {
    histories: [Vec<Vec<u8>>; 2],
    fork: u32,
}

impl Network {
    pub(super) fn new(random: &mut Pcg64Mcg) -> Network {
        let fork = random.random_range(2..15);
        let history = |is_other: bool| {
            let mut metas: Vec<Vec<u8>> = vec![vec![0; HASH_AT.end]];
            for sequence in 1..=LAST {
                let transactions = [u8::from(is_other && sequence >= fork); 32];
                let close_time = (u64::from(sequence) * 5).to_be_bytes();
                let previous = &metas[metas.len() - 1][HASH_AT];
                // Protocol, previous hash, value, two hashes, sequence, the other fields.
                let parts: [&[u8]; 7] = [
                    &[0, 0, 0, 23],
                    previous,
                    &transactions,
                    &close_time,
                    &[0; 72],
                    &sequence.to_be_bytes(),
                    &[0; 172],
                ];
                let header = parts.concat();
                let parts: [&[u8]; 3] = [&[0, 0, 0, 1, 0, 0, 0, 0], &Sha256::digest(&header), &header];
                metas.push(parts.concat());
            }
            metas
        };
        Network { histories: [history(false), history(true)], fork }
    }

    /// Whether these bytes are that ledger of the right history.
    pub(super) fn has(&self, sequence: u32, ledger: &[u8]) -> bool {
        ledger.starts_with(&self.histories[0][sequence as usize])
    }
}

pub(super) struct Node {
    /// The last commit of the right node.
    committed: u32,
    /// That of a node of the other history, if it runs instead.
    other: Option<u32>,
    /// The bytes of the current ledger that are not in the pipe yet.
    writing: Option<VecDeque<u8>>,
    pub(super) pipe: Vec<u8>,
    pub(super) is_dead: bool,
    /// The last ledger that this process has committed.
    pub(super) last_commit: Option<u32>,
}

impl Node {
    pub(super) fn new() -> Node {
        Node { committed: 1, other: None, writing: None, pipe: Vec::new(), is_dead: false, last_commit: None }
    }

    pub(super) fn is_other(&self) -> bool {
        self.other.is_some()
    }

    /// A new process, for a server with this latest ledger.
    pub(super) fn restart(&mut self, latest: u32, tools: &mut Tools<'_>) {
        *self = Node { committed: self.committed, ..Node::new() };
        match tools.random.random_range(0..8) {
            // A new database begins at a later checkpoint.
            0 | 1 => self.committed = LAST.min(self.committed + tools.random.random_range(1..5)),
            // An older database.
            2 | 3 => self.committed = self.committed.saturating_sub(tools.random.random_range(1..9)).max(1),
            // No hash could tell another history after a gap, or one that begins after the stored ledgers.
            4 if latest >= tools.network.fork => self.other = Some(tools.random.random_range(1..=latest)),
            _ => {}
        }
    }

    /// Writes some bytes, or commits. It may die before each step.
    pub(super) fn turn(&mut self, tools: &mut Tools<'_>) {
        self.is_dead |= tools.one_in(80);
        if self.is_dead {
            return;
        }
        let next = self.other.unwrap_or(self.committed) + 1;
        match &mut self.writing {
            Some(bytes) if bytes.is_empty() => self.commit(),
            Some(bytes) => self.pipe.extend(bytes.drain(..bytes.len().min(tools.random.random_range(1..900)))),
            None if next <= LAST => {
                // Only the header is the same each time.
                let mut meta = tools.network.histories[usize::from(self.other.is_some())][next as usize].clone();
                meta.resize(meta.len() + tools.random.random_range(0..200), tools.random.random());
                self.writing = Some([&mark(meta.len())[..], &meta].concat().into());
            }
            None => {}
        }
    }

    fn commit(&mut self) {
        let committed = self.other.as_mut().unwrap_or(&mut self.committed);
        *committed += 1;
        (self.last_commit, self.writing) = (Some(*committed), None);
    }

    /// SIGTERM does not interrupt a ledger.
    pub(super) fn terminate(&mut self) {
        if let Some(rest) = self.writing.take().filter(|_| !self.is_dead) {
            self.pipe.extend(rest);
            self.commit();
        }
        self.is_dead = true;
    }
}
