//! Runs a capture from memory through the pipeline, at full speed or at a fixed rate, and measures each stage.

mod stages;

use hdrhistogram::Histogram;
use sluice_base::measure::percentiles::time_histogram;
use sluice_base::measure::schedule::Schedule;
use sluice_base::sys::clock;
use sluice_base::sys::process::{cpu, stop};
use sluice_base::units::{Side, StreamId};
use sluice_base::wire::framing::segment::{Protocol, Segment, SessionKey};
use sluice_base::wire::framing::{emdi, iextp, moldudp64, sola};
use sluice_base::wire::packet::checksum::Usual;
use sluice_base::wire::packet::lent::{LENT_MAX, LentFrame};
use sluice_base::wire::packet::{self, LinkType};
use sluice_feed::arbiter::lanes::{Pass, Path};
use sluice_feed::arbiter::{Arbiter, ArbiterSettings, Arrival, Sink};
use sluice_feed::gap::{GapScanner, GapSettings};

use self::stages::{Ahead, decode_all, find_payloads, scan};
use super::source::file::FilePacket;

/// Packets that are timed together. Two readings of the clock take about 50 ns, so this adds less than 0.5 ns to a packet.
const BATCH_PACKETS: usize = 128;
/// Packets that are sent together under `--rate`, as in a turn of a busy queue.
const PACED_BATCH_PACKETS: usize = 32;
/// Time between the last packet of a pass and the first one of the next.
const PAUSE_NS: i64 = 1_000_000;
/// Longest time of a pass: a day.
const PASS_NS_MAX: i64 = 86_400_000_000_000;

/// A capture in memory: one allocation, packets in order.
#[derive(Clone)]
pub struct Image {
    bytes: Vec<u8>,
    packets: Vec<Packet>,
    /// For each packet. A pass does not read them, so they are apart.
    numbers: Vec<Numbers>,
    protocol: Protocol,
    /// Frames without a packet of the protocol. They are left out.
    pub skipped: u64,
    /// Damage that the file had.
    pub damage: u64,
    sessions: Vec<SessionKey>,
    spans: Vec<(u64, u64)>,
}

#[derive(Clone, Copy)]
struct Packet {
    start: usize,
    bytes: u32,
    /// Where the packet begins in the payload: 0, unless a datagram has several.
    begins: u32,
    capture_ns: i64,
    link: LinkType,
}

/// The numbers of a packet, and the place of its UDP payload in the frame.
#[derive(Clone, Copy)]
struct Numbers {
    payload_offset: u32,
    payload_bytes: u32,
    session: u32,
    /// Sequence and offset in the first pass. The runs of the file follow each other without a restart.
    first: u64,
    offset: u64,
}

impl Image {
    /// Reads an input. Leaves out frames without a packet of `protocol`, and counts them. `read` passes on each frame, and returns
    /// the number of damaged places.
    pub fn load<E>(
        protocol: Protocol,
        read: impl FnOnce(&mut dyn FnMut(&FilePacket<'_>)) -> Result<u64, E>,
    ) -> Result<Image, E> {
        let mut image = Image {
            bytes: Vec::new(),
            packets: Vec::new(),
            numbers: Vec::new(),
            protocol,
            skipped: 0,
            damage: 0,
            sessions: Vec::new(),
            spans: Vec::new(),
        };
        let mut runs: Vec<Laid> = Vec::new();
        let damage = read(&mut |packet| {
            let Ok(view) = packet::udp(packet.data, packet.link) else {
                image.skipped += 1;
                return;
            };
            let (start, before) = (image.bytes.len(), image.packets.len());
            let mut rest = Some(view.payload);
            while let Some(payload) = rest {
                rest = protocol.next(payload);
                let Ok(segment) = protocol.parse(payload) else { continue };
                let session = image.session(&segment.session, &mut runs);
                let (first, offset) = runs[session].lay(&segment);
                image.packets.push(Packet {
                    start,
                    bytes: packet.data.len() as u32,
                    begins: (view.payload.len() - payload.len()) as u32,
                    capture_ns: packet.capture_ns,
                    link: packet.link,
                });
                image.numbers.push(Numbers {
                    payload_offset: view.payload_offset,
                    payload_bytes: view.payload.len() as u32,
                    session: session as u32,
                    first,
                    offset,
                });
            }
            if image.packets.len() == before {
                image.skipped += 1;
                return;
            }
            image.bytes.extend_from_slice(packet.data);
        })?;
        image.damage = damage;
        image.spans = runs.iter().map(|laid| (laid.next - laid.start, laid.offset)).collect();
        Ok(image)
    }

    fn session(&mut self, key: &SessionKey, runs: &mut Vec<Laid>) -> usize {
        self.sessions.iter().position(|known| known == key).unwrap_or_else(|| {
            self.sessions.push(*key);
            runs.push(Laid::default());
            runs.len() - 1
        })
    }

    /// Packets.
    pub fn packets(&self) -> usize {
        self.packets.len()
    }

    /// Their bytes.
    pub fn bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Gives each packet its sequence and offset for pass `pass`, so that the passes follow each other without a gap or a restart.
    /// Capture times and the send times of IEX-TP continue too.
    fn rewrite(&mut self, pass: u64) {
        let later_ns = match &self.packets[..] {
            [first, .., last] if pass > 0 => {
                last.capture_ns.saturating_sub(first.capture_ns).clamp(0, PASS_NS_MAX) + PAUSE_NS
            }
            _ => 0,
        };
        for (packet, numbers) in self.packets.iter_mut().zip(&self.numbers) {
            packet.capture_ns = packet.capture_ns.saturating_add(later_ns);
            let (sequences, offsets) = self.spans[numbers.session as usize];
            let start = packet.start + numbers.payload_offset as usize;
            let payload = &mut self.bytes[start + packet.begins as usize..start + numbers.payload_bytes as usize];
            let first = numbers.first + pass * sequences;
            match self.protocol {
                Protocol::IexTp => {
                    iextp::delay(payload, later_ns);
                    iextp::rewrite(payload, first, numbers.offset + pass * offsets)
                }
                Protocol::MoldUdp64 => moldudp64::rewrite(payload, first),
                Protocol::Described(plan) => plan.get().rewrite(payload, first),
                Protocol::T7Fast => emdi::rewrite(payload, first),
                Protocol::Sola => sola::rewrite(payload, first),
            };
        }
    }

    #[inline(always)]
    fn frame(&self, packet: &Packet) -> &[u8] {
        &self.bytes[packet.start..packet.start + packet.bytes as usize]
    }
}

/// Numbers the runs of a session continuously, so that a restart in the file is no restart in the replay.
#[derive(Default)]
struct Laid {
    started: bool,
    start: u64,
    /// Added to the numbers of the current run.
    shift: i128,
    offset_shift: i128,
    next: u64,
    offset: u64,
}

impl Laid {
    fn lay(&mut self, segment: &Segment<'_>) -> (u64, u64) {
        let offset = segment.offset.unwrap_or(0);
        if !self.started {
            self.started = true;
            (self.start, self.next) = (segment.first, segment.first);
            self.offset_shift = -i128::from(offset);
        } else if segment.first == 1 && offset == 0 && self.next > 1 {
            self.shift = i128::from(self.next) - 1;
            self.offset_shift = i128::from(self.offset);
        }
        let first = (i128::from(segment.first) + self.shift) as u64;
        let laid_offset = (i128::from(offset) + self.offset_shift) as u64;
        self.next = self.next.max(first + u64::from(segment.count));
        self.offset = self.offset.max(laid_offset + segment.block.len() as u64);
        (first, laid_offset)
    }
}

/// The settings of a replay.
#[derive(Clone, Copy, Debug)]
pub struct ReplaySettings {
    /// Passes over the capture.
    pub loops: u64,
    /// Packets per second; `None`: at full speed.
    pub rate: Option<f64>,
    /// Merge two sides: each packet comes on A, then on B.
    pub arbiter: bool,
}

/// A stage's time per packet.
pub type StageTimes = Histogram<u64>;

/// The result of one core.
pub struct CoreReplay {
    /// The CPU; `None`: it could not be pinned.
    pub cpu: Option<usize>,
    /// Packets.
    pub packets: u64,
    /// Messages decoded.
    pub messages: u64,
    /// Gaps found (0 unless the file has some).
    pub gaps: u64,
    /// Messages that the arbiter passed on.
    pub emitted: u64,
    /// Time without the changes between passes.
    pub wall_ns: i64,
    /// (stage, picoseconds per packet, one value a batch).
    pub stages: Vec<(&'static str, StageTimes)>,
    /// With a rate: ns from the scheduled time of a packet to the end of its processing.
    pub latency: Option<Histogram<u64>>,
    /// A sum over decoded fields, so that the compiler cannot remove the decoding.
    pub checksum: u64,
}

/// Runs `image` on the calling thread, pinned to `cpu`.
pub fn replay(mut image: Image, cpu: Option<usize>, settings: &ReplaySettings) -> CoreReplay {
    let cpu = cpu.filter(|&cpu| cpu::pin(cpu));
    let mut run = Run::new(&image, settings);
    let mut wall_ns = 0;
    for pass in 0..settings.loops {
        if pass > 0 && stop::asked() {
            break;
        }
        image.rewrite(pass);
        let started = clock::monotonic_ns();
        run.pass(&image, settings.rate);
        wall_ns += clock::monotonic_ns() - started;
    }
    run.finish(cpu, wall_ns)
}

/// Time between two checks for a signal, each of which is a system call.
const LOOK_EVERY_NS: i64 = 200 * sluice_base::units::NANOS_PER_MILLI;

/// Spins until `due_ns`. Returns false if a signal has come.
fn wait_until(due_ns: i64, look_at: &mut i64) -> bool {
    loop {
        let now = clock::monotonic_ns();
        if now >= *look_at {
            *look_at = now + LOOK_EVERY_NS;
            if stop::asked() {
                return false;
            }
        }
        if now >= due_ns {
            return true;
        }
        std::hint::spin_loop();
    }
}

struct Counting {
    emitted: u64,
}

impl Sink for Counting {
    fn stream_begin(&mut self, _: StreamId, _: &SessionKey, _: u32, _: u64) {}
    fn emit_arrival(&mut self, _: StreamId, _: &Arrival<'_>, from: u64, to: u64, _: bool, _: bool) {
        self.emitted += to - from;
    }
    fn emit_held(&mut self, _: StreamId, _: u64, _: Side, _: i64, _: i64, _: &[u8]) {
        self.emitted += 1;
    }
    fn emit_late_copy(&mut self, _: StreamId, _: u64, _: Side, _: i64, _: i64, _: &[u8]) {
        self.emitted += 1;
    }
    fn gap(&mut self, _: StreamId, _: u64, _: u64) {}
    fn stream_end(&mut self, _: StreamId) {}
    fn side_state(&mut self, _: &SessionKey, _: Side, _: bool) {}
}

/// Gives each packet to the arbiter on side A, then on side B. It takes a lane if it can, as in a capture.
fn merge(arbiter: &mut Arbiter, image: &Image, (packets, payloads): (&[Packet], &[&[u8]]), sink: &mut Counting) {
    let mut frames = [LentFrame::new(&[], 0, 0); LENT_MAX];
    for (copies, packet) in frames.as_chunks_mut().0.iter_mut().zip(packets) {
        let bytes = if packet.link == LinkType::Ethernet { image.frame(packet) } else { &[] };
        *copies = [0, 1].map(|side| LentFrame::new(bytes, packet.capture_ns, side));
    }
    let (frames, protocol) = (&mut frames[..2 * packets.len()], image.protocol);
    let mut pass = Pass::of_files(protocol, i64::MIN, &[Usual::Any], None);
    let (mut done, mut opened) = (0, None);
    loop {
        done += arbiter.pass(&mut frames[done..], &mut pass);
        arbiter.emit_all(pass.now, sink);
        let Some(frame @ &LentFrame { capture_ns, input, .. }) = frames.get(done) else { break };
        let (side, is_new) = (Side(input as u8), opened.replace(done) != Some(done));
        if !is_new || arbiter.open_lane(frame, protocol, Path { side, ..Path::default() }).is_none() {
            let segment = protocol.parse(payloads[done / 2]).expect("parsed at the load");
            arbiter.on_segment(&Arrival { side, capture_ns, segment }, capture_ns, sink);
            done += 1;
        }
    }
    sink.emitted += pass.new;
}

struct Run {
    scanner: GapScanner,
    arbiter: Option<Arbiter>,
    sink: Counting,
    parse: StageTimes,
    gap: StageTimes,
    decode: StageTimes,
    arbitrate: StageTimes,
    latency: Option<Histogram<u64>>,
    packets: u64,
    messages: u64,
    checksum: u64,
}

impl Run {
    fn new(image: &Image, settings: &ReplaySettings) -> Run {
        let arbiter = settings.arbiter.then(|| {
            Arbiter::new(ArbiterSettings {
                streams_max: image.sessions.len().max(1) + 8,
                send_skew_max_ns: None,
                ..ArbiterSettings::files(2)
            })
        });
        Run {
            scanner: GapScanner::new(GapSettings::default()),
            arbiter,
            sink: Counting { emitted: 0 },
            parse: time_histogram(),
            gap: time_histogram(),
            decode: time_histogram(),
            arbitrate: time_histogram(),
            latency: settings.rate.map(|_| time_histogram()),
            packets: 0,
            messages: 0,
            checksum: 0,
        }
    }

    fn pass(&mut self, image: &Image, rate: Option<f64>) {
        let batch = if rate.is_some() { PACED_BATCH_PACKETS } else { BATCH_PACKETS };
        let mut payloads = [&[][..]; BATCH_PACKETS];
        let schedule = rate.map(|rate| Schedule::new(rate, clock::monotonic_ns()));
        let mut done = 0_u64;
        let mut look_at = clock::monotonic_ns() + LOOK_EVERY_NS;
        for (number, packets) in image.packets.chunks(batch).enumerate() {
            if !wait_until(schedule.map_or(i64::MIN, |schedule| schedule.due_ns(done)), &mut look_at) {
                break;
            }
            self.batch(image, packets, Ahead::of(image, (number + 1) * batch, batch), &mut payloads);
            if let (Some(schedule), Some(latency)) = (schedule, &mut self.latency) {
                let now = clock::monotonic_ns();
                for index in 0..packets.len() as u64 {
                    latency.saturating_record((now - schedule.due_ns(done + index)).max(0) as u64);
                }
            }
            done += packets.len() as u64;
        }
        self.packets += done;
    }

    fn batch<'a>(&mut self, image: &'a Image, packets: &[Packet], ahead: Ahead<'_>, payloads: &mut [&'a [u8]]) {
        let payloads = &mut payloads[..packets.len()];
        let start = clock::monotonic_ns();
        let ahead = find_payloads(image, packets, payloads, ahead);
        let parsed = clock::monotonic_ns();
        let ahead = scan(&mut self.scanner, image.protocol, (packets, payloads), ahead);
        let scanned = clock::monotonic_ns();
        let (messages, sum) = decode_all(image.protocol, payloads, ahead);
        (self.messages, self.checksum) = (self.messages + messages, self.checksum.wrapping_add(sum));
        let decoded = clock::monotonic_ns();
        if let Some(arbiter) = &mut self.arbiter {
            for batch in packets.chunks(LENT_MAX / 2).zip(payloads.chunks(LENT_MAX / 2)) {
                merge(arbiter, image, batch, &mut self.sink);
            }
        }
        let arbitrated = if self.arbiter.is_some() { clock::monotonic_ns() } else { decoded };
        let per_packet = |from: i64, to: i64, packets: usize| (to - from).max(0) as u64 * 1_000 / packets as u64;
        self.parse.saturating_record(per_packet(start, parsed, packets.len()));
        self.gap.saturating_record(per_packet(parsed, scanned, packets.len()));
        self.decode.saturating_record(per_packet(scanned, decoded, packets.len()));
        if self.arbiter.is_some() {
            self.arbitrate.saturating_record(per_packet(decoded, arbitrated, 2 * packets.len()));
        }
    }

    fn finish(mut self, cpu: Option<usize>, wall_ns: i64) -> CoreReplay {
        self.scanner.finish();
        let gaps = self.scanner.streams().iter().map(|stream| stream.gaps.len() as u64).sum();
        let mut stages = vec![("parse", self.parse), ("gap", self.gap), ("decode", self.decode)];
        if self.arbiter.is_some() {
            stages.push(("arbiter (per side)", self.arbitrate));
        }
        CoreReplay {
            cpu,
            packets: self.packets,
            messages: self.messages,
            gaps,
            emitted: self.sink.emitted,
            wall_ns,
            stages,
            latency: self.latency,
            checksum: self.checksum,
        }
    }
}
