//! Several connections of one subscription: which one has the next message of the ledger, and which messages to ignore.
//!
//! Chunk *i* of a ledger comes on connection *i* mod N; BEGIN and END come on all. Each connection is in order. A server may begin a
//! ledger again on one of them, and then that connection repeats its chunks. So the next chunk is always the next message of one
//! known connection. The client reads only from that one and needs no queue: the rest waits in the sockets.
//!
//! If a source restarts and cuts a ledger into other chunks, only the ledger's length and checksum show the difference.

use sluice_base::wire::ledger::{End, Message};

use super::assemble::AssemblyError;

/// The field of the answer that offers several connections. Only sluice sends it.
pub const FLOWS_FIELD: &str = "Sluice-Flows";
/// Most connections that a client requests. Several connections are useful only if the network limits one of them, for example to 5 Gbit/s.
/// No link for ledgers has room for more.
pub const FLOWS_MAX: usize = 16;
/// Longest name of a subscription: a UUID, with some room.
const ID_BYTES_MAX: usize = 64;

/// The value of [`FLOWS_FIELD`]: `max=M; id=X`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FlowOffer {
    /// Most connections of one subscription.
    pub max: usize,
    /// The name of this subscription, for its further connections.
    pub id: String,
}

impl FlowOffer {
    /// Parses the value; `None` if it is not correct.
    pub fn parse(value: &str) -> Option<FlowOffer> {
        let part = |name: &str| {
            let mut pairs = value.split(';').filter_map(|pair| pair.split_once('='));
            pairs.find(|(key, _)| key.trim() == name).map(|(_, value)| value.trim())
        };
        let (max, id) = (part("max")?.parse().ok()?, part("id")?);
        let legal = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_' || byte == b'.';
        let legal = (1..=ID_BYTES_MAX).contains(&id.len()) && id.bytes().all(legal);
        (max > 0 && legal).then(|| FlowOffer { max, id: id.into() })
    }
}

/// The decision about a message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MergeDecision {
    /// Use it: it is the ledger's next message.
    Take,
    /// Ignore it: another connection had it already, or this one before it began the ledger again.
    Drop,
    /// Ignore it: the connection begins the open ledger again.
    Again,
}

/// The position of one connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum FlowPosition {
    Between,
    /// Inside a ledger, after this many of its chunks.
    Inside {
        sequence: u32,
        chunks: u32,
    },
}

/// Puts the messages of several connections into the ledger's order.
#[derive(Debug)]
pub struct Merge {
    flows: Vec<FlowPosition>,
    /// The open ledger.
    open: Option<u32>,
    /// The next chunk of the open ledger.
    next: u32,
    /// END of the last ledger, which the other connections still repeat.
    ended: Option<End>,
}

impl Merge {
    /// For this many connections. Panics for 0.
    pub fn new(flows: usize) -> Merge {
        assert!((1..=FLOWS_MAX).contains(&flows), "a subscription has flows");
        Merge { flows: vec![FlowPosition::Between; flows], open: None, next: 0, ended: None }
    }

    /// The number of connections.
    pub fn flows(&self) -> usize {
        self.flows.len()
    }

    /// The connection that has the next message.
    pub fn due(&self) -> usize {
        self.next as usize % self.flows.len()
    }

    /// Decides about the next message of a connection.
    ///
    /// # Errors
    /// A message that is not correct at its place, or that differs from another connection's.
    pub fn judge(&mut self, flow: usize, message: &Message<'_>) -> Result<MergeDecision, AssemblyError> {
        assert_eq!(flow, self.due(), "only the next connection is read");
        match message {
            Message::Begin(begin) => self.begin(flow, begin.sequence),
            Message::Chunk(header, _) => self.chunk(flow, header.sequence, header.index),
            Message::End(end) => self.end(flow, end),
        }
    }

    fn begin(&mut self, flow: usize, found: u32) -> Result<MergeDecision, AssemblyError> {
        let again = match self.flows[flow] {
            FlowPosition::Inside { sequence, .. } if sequence != found => {
                return Err(AssemblyError::OtherBegin { open: sequence, found });
            }
            FlowPosition::Inside { .. } => true,
            FlowPosition::Between => false,
        };
        let verdict = match self.open {
            // The last ledger: the other connections were faster.
            _ if again && self.open != Some(found) => MergeDecision::Drop,
            // A connection that had no chunk of the last ledgers is read only now, and is still at a completed one.
            Some(open) if found < open => MergeDecision::Drop,
            Some(open) if open != found => return Err(AssemblyError::OtherBegin { open, found }),
            Some(_) if again => MergeDecision::Again,
            Some(_) => MergeDecision::Drop,
            None => {
                (self.open, self.next) = (Some(found), 0);
                MergeDecision::Take
            }
        };
        self.flows[flow] = FlowPosition::Inside { sequence: found, chunks: 0 };
        Ok(verdict)
    }

    fn chunk(&mut self, flow: usize, found: u32, index: u32) -> Result<MergeDecision, AssemblyError> {
        let count = self.flows.len() as u64;
        let expected = self.place(flow, "CHUNK", found)?;
        let FlowPosition::Inside { chunks, .. } = &mut self.flows[flow] else { unreachable!("it is inside a ledger") };
        if u64::from(index) != flow as u64 + u64::from(*chunks) * count {
            return Err(AssemblyError::ChunkIndex { sequence: found, expected, found: index });
        }
        *chunks += 1;
        if self.open != Some(found) || index < self.next {
            return Ok(MergeDecision::Drop);
        }
        self.next = index.saturating_add(1);
        Ok(MergeDecision::Take)
    }

    fn end(&mut self, flow: usize, end: &End) -> Result<MergeDecision, AssemblyError> {
        let sequence = end.sequence;
        let received = self.place(flow, "END", sequence)?;
        // A connection that has sent all its chunks would have its next one after the last chunk.
        if received < end.chunks {
            return Err(AssemblyError::ChunkCount { sequence, stated: end.chunks, received });
        }
        self.flows[flow] = FlowPosition::Between;
        if self.open == Some(sequence) {
            if self.next != end.chunks {
                return Err(AssemblyError::ChunkCount { sequence, stated: end.chunks, received: self.next });
            }
            (self.open, self.next, self.ended) = (None, 0, Some(*end));
            return Ok(MergeDecision::Take);
        }
        let facts = |end: &End| (end.sequence, end.chunks, end.bytes, end.xxh64);
        match &self.ended {
            Some(ended) if facts(ended) == facts(end) => Ok(MergeDecision::Drop),
            // An earlier ledger, verified already with the messages of the others.
            Some(ended) if sequence < ended.sequence => Ok(MergeDecision::Drop),
            _ => Err(AssemblyError::EndsDiffer { sequence }),
        }
    }

    /// The next chunk of a connection inside ledger `found`.
    fn place(&self, flow: usize, name: &'static str, found: u32) -> Result<u32, AssemblyError> {
        match self.flows[flow] {
            FlowPosition::Between => Err(AssemblyError::NotOpen { name, found }),
            FlowPosition::Inside { sequence, .. } if sequence != found => {
                Err(AssemblyError::OtherLedger { name, open: sequence, found })
            }
            FlowPosition::Inside { chunks, .. } => {
                let next = flow as u64 + u64::from(chunks) * self.flows.len() as u64;
                Ok(u32::try_from(next).unwrap_or(u32::MAX))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use sluice_base::wire::ledger::{Begin, ChunkHeader, Codec};

    use super::*;

    fn begin(sequence: u32) -> Message<'static> {
        Message::Begin(Begin { sequence, emit_start_ns: 0 })
    }

    fn chunk(sequence: u32, index: u32) -> Message<'static> {
        Message::Chunk(ChunkHeader { sequence, index, codec: Codec::Raw }, &[])
    }

    fn end(sequence: u32, chunks: u32) -> Message<'static> {
        Message::End(End { sequence, chunks, bytes: 0, emit_end_ns: 0, xxh64: u64::from(sequence) })
    }

    /// Judges messages, each on the connection that must be next.
    fn judge(merge: &mut Merge, messages: &[(usize, Message<'_>, MergeDecision)]) {
        for (flow, message, verdict) in messages {
            assert_eq!(merge.due(), *flow, "{message:?}");
            assert_eq!(merge.judge(*flow, message), Ok(*verdict), "{message:?}");
        }
    }

    #[test]
    fn a_connection_that_is_ledgers_behind_catches_up() {
        use MergeDecision::{Drop, Take};
        let mut merge = Merge::new(3);
        judge(&mut merge, &[(0, begin(7), Take), (0, chunk(7, 0), Take), (1, begin(7), Drop), (1, end(7, 1), Take)]);
        judge(&mut merge, &[(0, end(7, 1), Drop), (0, begin(8), Take), (0, chunk(8, 0), Take)]);
        judge(&mut merge, &[(1, begin(8), Drop), (1, end(8, 1), Take), (0, end(8, 1), Drop)]);
        // The third connection has its first chunk now, after two ledgers without one.
        judge(&mut merge, &[(0, begin(9), Take), (0, chunk(9, 0), Take), (1, begin(9), Drop), (1, chunk(9, 1), Take)]);
        judge(&mut merge, &[(2, begin(7), Drop), (2, end(7, 1), Drop), (2, begin(8), Drop), (2, end(8, 1), Drop)]);
        judge(&mut merge, &[(2, begin(9), Drop), (2, chunk(9, 2), Take), (0, end(9, 3), Take)]);
        assert!(merge.judge(0, &begin(9)).is_ok(), "repeated on another connection");
    }

    #[test]
    fn a_connection_that_is_ahead_is_an_error() {
        let mut merge = Merge::new(2);
        judge(&mut merge, &[(0, begin(7), MergeDecision::Take), (0, chunk(7, 0), MergeDecision::Take)]);
        assert_eq!(merge.judge(1, &begin(8)), Err(AssemblyError::OtherBegin { open: 7, found: 8 }));
    }

    /// The messages of one connection for a ledger.
    fn share(sequence: u32, chunks: u32, flow: u32, flows: u32) -> Vec<Message<'static>> {
        let own = (flow..chunks).step_by(flows as usize).map(|index| chunk(sequence, index));
        std::iter::once(begin(sequence)).chain(own).chain([end(sequence, chunks)]).collect()
    }

    #[test]
    fn offers_are_read() {
        let offer = |max, id: &str| Some(FlowOffer { max, id: id.into() });
        for (value, expected) in [
            ("max=8; id=00ff", offer(8, "00ff")),
            ("id=a-b_c.D;max=1", offer(1, "a-b_c.D")),
            (" max = 2 ; more=x; id = 7 ", offer(2, "7")),
            ("max=0; id=7", None),
            ("max=x; id=7", None),
            ("max=-1; id=7", None),
            ("max=8", None),
            ("id=7", None),
            ("max=8; id=", None),
            ("max=8; id=a b", None),
            ("max=8; id=a&start=3", None),
            ("", None),
        ] {
            assert_eq!(FlowOffer::parse(value), expected, "{value:?}");
        }
        assert_eq!(FlowOffer::parse(&format!("max=2; id={}", "x".repeat(ID_BYTES_MAX + 1))), None);
    }

    /// A small generator, so that a seed replays a run.
    struct Random(u64);

    impl Random {
        fn below(&mut self, bound: usize) -> usize {
            self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (self.0 >> 33) as usize % bound
        }
    }

    /// Connections that begin ledgers again at random still give each ledger once, in order.
    #[test]
    fn each_ledger_comes_once_although_connections_begin_it_again() {
        for seed in 0..2_000 {
            let mut random = Random(seed);
            let flows = 1 + random.below(5) as u32;
            let ledgers: Vec<(u32, u32)> = (7..11).map(|sequence| (sequence, random.below(12) as u32)).collect();
            let mut sent: Vec<std::collections::VecDeque<Message<'static>>> = Vec::new();
            for flow in 0..flows {
                let mut all = Vec::new();
                for &(sequence, chunks) in &ledgers {
                    let whole = share(sequence, chunks, flow, flows);
                    // A single connection is not put in order here, but by the client.
                    while flows > 1 && random.below(3) == 0 {
                        all.extend_from_slice(&whole[..1 + random.below(whole.len() - 1)]);
                    }
                    all.extend(whole);
                }
                sent.push(all.into());
            }
            let mut merge = Merge::new(flows as usize);
            let mut taken = Vec::new();
            while let Some(message) = sent[merge.due()].pop_front() {
                let due = merge.due();
                let verdict = merge.judge(due, &message).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
                if verdict == MergeDecision::Take {
                    taken.push(message);
                }
            }
            let expected: Vec<_> = ledgers.iter().flat_map(|&(s, chunks)| share(s, chunks, 0, 1)).collect();
            assert_eq!(taken, expected, "seed {seed}, {flows} flows");
        }
    }

    #[test]
    fn a_message_out_of_order_is_an_error() {
        /// Judges messages in turn; the first error.
        fn first_error(flows: usize, messages: &[Message<'_>]) -> Result<(), AssemblyError> {
            let mut merge = Merge::new(flows);
            messages.iter().try_for_each(|message| merge.judge(merge.due(), message).map(drop))
        }
        let cases = [
            (vec![chunk(1, 0)], AssemblyError::NotOpen { name: "CHUNK", found: 1 }),
            (vec![end(1, 0)], AssemblyError::NotOpen { name: "END", found: 1 }),
            (vec![begin(1), begin(2)], AssemblyError::OtherBegin { open: 1, found: 2 }),
            (vec![begin(1), chunk(1, 0), begin(2)], AssemblyError::OtherBegin { open: 1, found: 2 }),
            (vec![begin(1), chunk(2, 0)], AssemblyError::OtherLedger { name: "CHUNK", open: 1, found: 2 }),
            (vec![begin(1), chunk(1, 1)], AssemblyError::ChunkIndex { sequence: 1, expected: 0, found: 1 }),
            (
                vec![begin(1), chunk(1, 0), begin(1), chunk(1, 2)],
                AssemblyError::ChunkIndex { sequence: 1, expected: 1, found: 2 },
            ),
            (vec![begin(1), end(1, 1)], AssemblyError::ChunkCount { sequence: 1, stated: 1, received: 0 }),
            (
                vec![begin(1), chunk(1, 0), begin(1), end(1, 0)],
                AssemblyError::ChunkCount { sequence: 1, stated: 0, received: 1 },
            ),
        ];
        for (messages, error) in cases {
            assert_eq!(first_error(2, &messages), Err(error), "{messages:?}");
        }
        // Connection 1 ends ledger 1. Connection 0 then sends an END with another length.
        let mut merge = Merge::new(2);
        for message in [begin(1), chunk(1, 0), begin(1), end(1, 1)] {
            merge.judge(merge.due(), &message).expect("legal");
        }
        let other = Message::End(End { sequence: 1, chunks: 1, bytes: 0, emit_end_ns: 0, xxh64: 99 });
        assert_eq!(merge.judge(0, &other), Err(AssemblyError::EndsDiffer { sequence: 1 }));
    }
}
