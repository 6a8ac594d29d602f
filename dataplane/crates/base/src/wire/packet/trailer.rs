//! The time that a tap or a switch wrote into a frame.
//!
//! Most devices append it: after the IP packet, the padding of a short frame and the frame's own check sequence. A new check
//! sequence follows. NICs remove it, but some captures contain it. Arista's 7280 puts the time between the addresses and the ether
//! type. No checksum covers these values, so each is compared with the recorder's own clock.

use super::{ETHERNET_BYTES, IPV4_BYTES, IPV6_BYTES, LinkType, VLAN_BYTES, tunnel};
use crate::units::{NANOS_PER_SECOND, tai_utc_seconds};

/// How a device writes its time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TrailerFormat {
    /// Arista 7130 with MetaWatch (Metamako), and cPacket, which has the same last twelve bytes: seconds u32, nanoseconds u32, flags
    /// u8, device u16, port u8 (Metamako's description of the trailer for tcpdump.org, 2018; Wireshark, `packet-metamako.c`;
    /// SolarCapture, `cpacket_offsets.h`).
    Metamako,
    /// Cisco Nexus 3550 (ExaLINK Fusion), high precision timestamps: original check sequence u32, device u8, port u8, seconds u32,
    /// binary fraction of 40 bits, flags u8 (Wireshark, `packet-exablaze.c`; Cisco's n3550-timestamp-decoder).
    Exablaze,
    /// Arista 7280 and 7500: ether type 0xd28b, subtype 1, version, then the time with 16 or 32 bits of seconds (Wireshark,
    /// `packet-avsp.c`; SolarCapture, `sc_arista7280_48bit_ts.c`).
    Arista,
}

/// Why a frame has no time of a device.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TrailerFault {
    /// No such trailer or header is in the frame, or the device has marked its time as degraded.
    Missing,
    /// The time there is this far from the recorder's, ns.
    Far(i64),
}

impl TrailerFault {
    /// A time can be at two positions. The one with the smaller error gives the message.
    fn or_nearer(self, other: TrailerFault) -> TrailerFault {
        match (self, other) {
            (TrailerFault::Far(one), TrailerFault::Far(two)) if one.saturating_abs() <= two.saturating_abs() => self,
            _ => other,
        }
    }
}

/// Frames of one source that had no usable time of a device, and so have the recorder's.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct TrailerFaults {
    /// Frames without such a trailer or header, or with a degraded time.
    pub missing: u64,
    /// Frames with a time that is too far from the recorder's.
    pub far: u64,
    /// How far the last one was, ns.
    pub apart_ns: i64,
}

impl TrailerFaults {
    /// Counts a frame.
    #[inline]
    pub fn add(&mut self, fault: TrailerFault) {
        match fault {
            TrailerFault::Missing => self.missing += 1,
            TrailerFault::Far(apart_ns) => (self.far, self.apart_ns) = (self.far + 1, apart_ns),
        }
    }

    /// Adds those of another source.
    pub fn join(&mut self, other: TrailerFaults) {
        self.missing += other.missing;
        self.far += other.far;
        self.apart_ns = if other.far > 0 { other.apart_ns } else { self.apart_ns };
    }

    pub fn frames(&self) -> u64 {
        self.missing + self.far
    }

    /// Why they have no time of the device, in words.
    pub fn reason(&self) -> String {
        if self.far == 0 {
            return "the device's time is missing at its position, or marked as degraded".into();
        }
        let (seconds, way) =
            (self.apart_ns.unsigned_abs() as f64 / 1e9, if self.apart_ns < 0 { "behind" } else { "ahead of" });
        format!("the device's time is {seconds:.1} s {way} the capture time")
    }
}

/// Largest allowed difference between the device's and the recorder's time. A host without PTP and the buffer of a tap cause it.
pub(crate) const APART_NS_MAX: i64 = 10 * NANOS_PER_SECOND;
/// As [`APART_NS_MAX`], for Arista's header: some versions of it are 4 s late for a moment every 4 s.
const APART_NS_MAX_ARISTA: i64 = 2 * NANOS_PER_SECOND;
/// Bytes of a frame check sequence.
const FCS_BYTES: usize = 4;
/// Bytes of a trailer after the frame's original check sequence, in both formats.
const TIME_BYTES: usize = 12;
/// The position of Metamako's flags in these bytes, and two of the flags (Wireshark, `packet-metamako.c`).
const FLAGS_AT: usize = 8;
const FCS_VALID: u8 = 0x01;
const TIME_DEGRADED: u8 = 0x10;
/// Most ports whose frames a [`TapCheck`] tests: as many as one device can number.
const PORTS_MAX: usize = 256;

impl TrailerFormat {
    /// The device's time, UTC ns. `near_ns` is the recorder's time for the frame.
    ///
    /// # Errors
    /// [`TrailerFault`]: the recorder's time stays in use.
    #[inline]
    pub fn time(self, frame: &[u8], link: LinkType, near_ns: i64) -> Result<i64, TrailerFault> {
        if link != LinkType::Ethernet {
            return Err(TrailerFault::Missing);
        }
        match self {
            TrailerFormat::Metamako => {
                let (time_ns, at) = find(frame, near_ns, metamako)?;
                (frame[at + FLAGS_AT] & TIME_DEGRADED == 0).then_some(time_ns).ok_or(TrailerFault::Missing)
            }
            TrailerFormat::Exablaze => find(frame, near_ns, exablaze).map(|(time_ns, _)| time_ns),
            TrailerFormat::Arista => {
                utc(arista(frame, near_ns).ok_or(TrailerFault::Missing)?, near_ns, APART_NS_MAX_ARISTA)
            }
        }
    }
}

/// Finds frames that reached a Metamako device damaged. The device gives them a new, right check sequence, so NICs accept them.
///
/// A clear [`FCS_VALID`] alone proves nothing. cPacket has a version in that byte (SolarCapture, `cpacket_offsets.h`), and a tool
/// can leave both the flags and the original check sequence unfilled.
pub struct TapCheck {
    /// Each device and port that has set the flag.
    ports: Vec<u32>,
}

impl TapCheck {
    /// The check for one source of frames. `None` if its format has no such flag.
    pub fn of(format: Option<TrailerFormat>) -> Option<TapCheck> {
        (format == Some(TrailerFormat::Metamako)).then(|| TapCheck { ports: Vec::with_capacity(PORTS_MAX) })
    }

    /// Whether the flag is clear although the same port has set it before, and the original check sequence is indeed wrong.
    #[inline(never)]
    pub fn is_damaged(&mut self, frame: &[u8], link: LinkType, near_ns: i64) -> bool {
        let (LinkType::Ethernet, Ok((_, at))) = (link, find(frame, near_ns, metamako)) else { return false };
        let [flags, device_high, device_low, port, ..] = frame[at + FLAGS_AT..] else { return false };
        let port = u32::from_be_bytes([0, device_high, device_low, port]);
        let is_known = self.ports.contains(&port);
        if flags & FCS_VALID == 0 {
            return is_known && has_wrong_fcs(&frame[..at]);
        }
        if !is_known && self.ports.len() < PORTS_MAX {
            self.ports.push(port);
        }
        false
    }
}

/// Whether no check sequence after the IP packet fits the frame. Padding can precede it, and a trailer's extensions can follow it.
#[cold]
fn has_wrong_fcs(frame: &[u8]) -> bool {
    let Some((packet, behind)) = packet_end(frame).and_then(|at| frame.split_at_checked(at)) else { return false };
    let mut crc = flate2::Crc::new();
    crc.update(packet);
    for fcs in behind.windows(FCS_BYTES) {
        if fcs == crc.sum().to_le_bytes() {
            return false;
        }
        crc.update(&fcs[..1]);
    }
    behind.len() >= FCS_BYTES
}

/// The time of a trailer, UTC ns, and the position of its [`TIME_BYTES`] in the frame.
#[inline]
fn find(frame: &[u8], near_ns: i64, read: impl Fn(&[u8]) -> Option<i64>) -> Result<(i64, usize), TrailerFault> {
    let mut fault = TrailerFault::Missing;
    let end = packet_end(frame).ok_or(fault)?;
    // Without the new check sequence, then with it.
    for fcs_bytes in [0, FCS_BYTES] {
        let Some(at) = frame.len().checked_sub(TIME_BYTES + fcs_bytes).filter(|at| *at >= end) else { break };
        let Some(time_ns) = read(&frame[at..at + TIME_BYTES]) else { continue };
        match utc(time_ns, near_ns, APART_NS_MAX) {
            Ok(time_ns) => return Ok((time_ns, at)),
            Err(far) => fault = fault.or_nearer(far),
        }
    }
    Err(fault)
}

fn u32_at(bytes: &[u8], at: usize) -> Option<i64> {
    Some(u32::from_be_bytes(*bytes.get(at..)?.first_chunk()?).into())
}

fn u16_at(bytes: &[u8], at: usize) -> Option<u16> {
    Some(u16::from_be_bytes(*bytes.get(at..)?.first_chunk()?))
}

/// The time in these two fields; none if one of them is impossible, as in padding.
fn time(seconds: i64, nanoseconds: i64) -> Option<i64> {
    (seconds > 0 && nanoseconds < NANOS_PER_SECOND).then_some(seconds * NANOS_PER_SECOND + nanoseconds)
}

fn metamako(trailer: &[u8]) -> Option<i64> {
    time(u32_at(trailer, 0)?, u32_at(trailer, 4)?)
}

fn exablaze(trailer: &[u8]) -> Option<i64> {
    let fraction = u32_at(trailer, 6)? << 8 | i64::from(*trailer.get(10)?);
    // 2^40 × 10^9 is less than 2^70.
    let nanoseconds = (i128::from(fraction) * i128::from(NANOS_PER_SECOND)) >> 40;
    time(u32_at(trailer, 2)?, nanoseconds as i64)
}

/// The time of Arista's header, which is TAI or UTC by its version.
fn arista(frame: &[u8], near_ns: i64) -> Option<i64> {
    let fields = frame.get(ETHERNET_BYTES - 2..)?;
    if u16_at(fields, 0)? != tunnel::ARISTA || u16_at(fields, 2)? != tunnel::ARISTA_TIME {
        return None;
    }
    match tunnel::arista_time_bytes(u16_at(fields, 4)?)? {
        8 => time(u32_at(fields, 6)?, u32_at(fields, 10)?),
        _ => {
            // The last 16 bits of the seconds: those that are nearest to the recorder's time.
            let near = near_ns.div_euclid(NANOS_PER_SECOND);
            let apart = u16_at(fields, 6)?.wrapping_sub(near as u16) as i16;
            time(near + i64::from(apart), u32_at(fields, 8)?)
        }
    }
}

/// Reads a device's time as UTC, or as TAI if that is nearer to the recorder's time.
fn utc(time_ns: i64, near_ns: i64, apart_ns_max: i64) -> Result<i64, TrailerFault> {
    let apart_ns = time_ns.saturating_sub(near_ns);
    let tai_ns = tai_utc_seconds(near_ns) * NANOS_PER_SECOND;
    if apart_ns.saturating_abs() <= apart_ns_max {
        Ok(time_ns)
    } else if apart_ns.saturating_sub(tai_ns).saturating_abs() <= apart_ns_max {
        Ok(time_ns - tai_ns)
    } else {
        Err(TrailerFault::Far(apart_ns))
    }
}

/// Where the outermost IP packet ends; `None` in a frame without one.
#[inline]
fn packet_end(frame: &[u8]) -> Option<usize> {
    let mut at = ETHERNET_BYTES;
    loop {
        match u16_at(frame, at - 2)? {
            tunnel::IPV4 => {
                let bytes = usize::from(u16_at(frame, at + 2)?);
                return (bytes >= IPV4_BYTES).then_some(at + bytes);
            }
            tunnel::IPV6 => return Some(at + IPV6_BYTES + usize::from(u16_at(frame, at + 4)?)),
            tunnel::ARISTA => at += 6 + tunnel::arista_time_bytes(u16_at(frame, at + 2)?)?,
            kind if tunnel::is_vlan(kind) => at += VLAN_BYTES,
            _ => return None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::packet::{UdpHeader, VLAN_NONE};

    const NOW: i64 = 1_766_570_400_123_456_789;
    const S: i64 = NANOS_PER_SECOND;

    /// A frame with `payload` bytes, padded as on the wire, with its check sequence, a trailer, and the new check sequence.
    fn framed(vlan: u16, payload: usize, trailer: &[u8], fcs: bool) -> Vec<u8> {
        let header: UdpHeader = UdpHeader {
            src_mac: [2; 6],
            vlan,
            src: [10, 0, 0, 1].into(),
            dst: [239, 1, 1, 1].into(),
            src_port: 1,
            dst_port: 2,
            identification: 0,
        };
        let mut frame = Vec::new();
        header.write_frame(&vec![0x5a; payload], &mut frame);
        frame.resize(frame.len().max(60), 0);
        frame.extend([0xde, 0xad, 0xbe, 0xef]);
        frame.extend(trailer);
        frame.extend(if fcs { &[0x12, 0x34, 0x56, 0x78][..] } else { &[] });
        frame
    }

    fn metamako_trailer(time_ns: i64) -> Vec<u8> {
        let (seconds, nanoseconds) = ((time_ns / S) as u32, (time_ns % S) as u32);
        [&seconds.to_be_bytes()[..], &nanoseconds.to_be_bytes(), &[1, 0x12, 0x34, 7]].concat()
    }

    fn exablaze_trailer(time_ns: i64) -> Vec<u8> {
        let fraction = ((i128::from(time_ns % S) << 40) / i128::from(S)) as u64 + 1;
        [&[3, 7], &((time_ns / S) as u32).to_be_bytes()[..], &fraction.to_be_bytes()[3..], &[0]].concat()
    }

    fn read(format: TrailerFormat, frame: &[u8], near_ns: i64) -> Result<i64, TrailerFault> {
        format.time(frame, LinkType::Ethernet, near_ns)
    }

    #[test]
    fn a_trailer_is_read_behind_every_frame_with_and_without_its_check_sequence() {
        for format in [TrailerFormat::Metamako, TrailerFormat::Exablaze] {
            let trailer = |time_ns| match format {
                TrailerFormat::Exablaze => exablaze_trailer(time_ns),
                _ => metamako_trailer(time_ns),
            };
            for payload in [0, 1, 17, 18, 19, 400, 1_472] {
                for (vlan, fcs) in [(VLAN_NONE, false), (VLAN_NONE, true), (100, false), (100, true)] {
                    let frame = framed(vlan, payload, &trailer(NOW + 1_500), fcs);
                    assert_eq!(read(format, &frame, NOW), Ok(NOW + 1_500), "{format:?} {payload} {vlan} {fcs}");
                    // TAI has been 37 s ahead of UTC since 2017.
                    let frame = framed(vlan, payload, &trailer(NOW + 37 * S - 800), fcs);
                    assert_eq!(read(format, &frame, NOW), Ok(NOW - 800), "{format:?} counts TAI");
                }
            }
        }
    }

    #[test]
    fn a_nexus_counts_binary_fractions_of_a_second() {
        let seconds = ((NOW / S) as u32).to_be_bytes();
        for (fraction, nanoseconds) in [([0x40, 0, 0, 0, 0], 250_000_000), ([0xff; 5], 999_999_999), ([0; 5], 0)] {
            let trailer = [&[3, 7], &seconds[..], &fraction, &[0]].concat();
            let frame = framed(VLAN_NONE, 84, &trailer, false);
            assert_eq!(read(TrailerFormat::Exablaze, &frame, NOW), Ok(NOW / S * S + nanoseconds));
        }
    }

    #[test]
    fn what_is_no_trailer_or_far_from_the_clock_leaves_the_recorders_time() {
        let metamako = |frame: &[u8]| read(TrailerFormat::Metamako, frame, NOW);
        // The payload itself may end with a time: it is no trailer.
        let mut plain = framed(VLAN_NONE, 400, &[], false);
        let end = plain.len() - 4;
        plain[end - 12..end].copy_from_slice(&metamako_trailer(NOW));
        assert_eq!(metamako(&plain), Err(TrailerFault::Missing));
        assert_eq!(metamako(&plain[..end]), Err(TrailerFault::Missing));
        assert_eq!(metamako(&framed(VLAN_NONE, 0, &[], false)), Err(TrailerFault::Missing), "padding");
        for bytes in 0..plain.len().min(64) {
            assert_eq!(metamako(&plain[..bytes]), Err(TrailerFault::Missing), "{bytes} bytes");
        }
        let far = |apart: i64| metamako(&framed(VLAN_NONE, 9, &metamako_trailer(NOW + apart), true));
        assert_eq!(far(-10 * S), Ok(NOW - 10 * S));
        assert_eq!(far(-11 * S), Err(TrailerFault::Far(-11 * S)));
        assert_eq!(far(3_600 * S), Err(TrailerFault::Far(3_600 * S)));
        let trailer = framed(VLAN_NONE, 9, &metamako_trailer(NOW), false);
        assert_eq!(TrailerFormat::Metamako.time(&trailer, LinkType::Raw, NOW), Err(TrailerFault::Missing));
    }

    #[test]
    fn aristas_header_has_the_time_in_front_of_the_packet() {
        let framed = |version: u16, time: &[u8]| {
            let mut frame = framed(VLAN_NONE, 30, &[], false);
            let header = [&[0xd2, 0x8b, 0, 1][..], &version.to_be_bytes(), time].concat();
            frame.splice(12..12, header);
            frame
        };
        let fields = |time_ns: i64| {
            let nanoseconds = ((time_ns % S) as u32).to_be_bytes();
            let seconds = ((time_ns / S) as u32).to_be_bytes();
            ([&seconds[..], &nanoseconds].concat(), [&seconds[2..], &nanoseconds].concat())
        };
        let arista = |frame: &[u8], near| read(TrailerFormat::Arista, frame, near);
        // The last second before the short form begins again at 0.
        let last = (NOW / S) | 0xffff;
        for near in [NOW, last * S + 999_999_000, (last + 1) * S + 5] {
            let ((utc, short_utc), (tai, short_tai)) = (fields(near - 700), fields(near - 700 + 37 * S));
            for (version, time) in [(0x110, &utc), (0x111, &utc), (0x10, &tai), (0x11, &tai)] {
                assert_eq!(arista(&framed(version, time), near), Ok(near - 700), "{version:#x}");
            }
            for (version, time) in [(0x120, &short_utc), (0x121, &short_utc), (0x20, &short_tai), (0x21, &short_tai)] {
                assert_eq!(arista(&framed(version, time), near), Ok(near - 700), "{version:#x}");
            }
        }
        let late = fields(NOW + 4 * S).0;
        assert_eq!(arista(&framed(0x110, &late), NOW), Err(TrailerFault::Far(4 * S)));
        assert_eq!(arista(&framed(0x130, &late), NOW), Err(TrailerFault::Missing));
        assert_eq!(arista(&super::tests::framed(VLAN_NONE, 30, &[], false), NOW), Err(TrailerFault::Missing));
    }
}
