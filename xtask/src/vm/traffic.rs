//! The frames that the tests send, and the messages in them. This file reads and writes IEX-TP by its specification, without
//! sluice's code. So the expected messages do not depend on the program under test.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddrV4;
use std::path::Path;

use crate::shell;

/// An Ethernet frame without its check sequence.
pub type Frame = Vec<u8>;

/// The bytes of each message, by channel, session and sequence number.
pub type Messages = BTreeMap<(u32, u32, u64), Vec<u8>>;

const ETHERNET_BYTES: usize = 14;
const TAG_BYTES: usize = 4;
/// The headers of IPv4 without options, and of UDP.
const IP_UDP_BYTES: usize = 28;
const IEX_BYTES: usize = 40;
/// The smallest generated IP packet: one message of two bytes, behind its length.
const PACKET_MIN: usize = IP_UDP_BYTES + IEX_BYTES + 4;
/// Generated channels. Each has its own group and sender, so a NIC spreads them over its queues.
const CHANNELS: usize = 8;
const SESSION: u32 = 0x4b21_0000;
/// The largest capture file, unpacked. An emulated guest takes a few thousand frames a second.
const FILE_BYTES_MAX: u64 = 256 << 20;

/// Makes packets that continue their channels.
#[derive(Default)]
pub struct Exchange {
    /// Messages and bytes of each channel so far.
    sent: [(u64, u64); CHANNELS],
    packets: usize,
    pub vlan: Option<u16>,
}

impl Exchange {
    pub fn groups() -> Vec<SocketAddrV4> {
        (0..CHANNELS).map(group).collect()
    }

    /// Frames with IP packets of every length up to 1,500. Above it: every 31st length, and the 40 up to the MTU.
    pub fn up_to(&mut self, mtu: usize) -> Vec<Frame> {
        let lengths = (PACKET_MIN..=mtu).filter(|bytes| *bytes <= 1_500 || bytes % 31 == 0 || bytes + 40 > mtu);
        lengths.map(|bytes| self.frame(bytes)).collect()
    }

    /// A few frames for each channel, from the MTU downwards.
    pub fn some(&mut self, mtu: usize) -> Vec<Frame> {
        (PACKET_MIN..=mtu).rev().step_by(mtu / 150).map(|bytes| self.frame(bytes)).collect()
    }

    fn frame(&mut self, packet_bytes: usize) -> Frame {
        let channel = self.packets % CHANNELS;
        self.packets += 1;
        let (messages, bytes) = self.sent[channel];
        let (mut payload, mut count) = (Vec::new(), 0_u16);
        let payload_bytes = packet_bytes - IP_UDP_BYTES - IEX_BYTES;
        while payload.len() < payload_bytes {
            let left = payload_bytes - payload.len();
            let length = if left < 500 { left - 2 } else { 400 };
            payload.extend((length as u16).to_le_bytes());
            // A type that IEX does not use. The other bytes differ in each message.
            payload.push(b'x');
            let mut state = (self.packets as u64) << 16 | u64::from(count);
            payload.extend((1..length).map(|_| {
                state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                (state >> 56) as u8
            }));
            count += 1;
        }
        self.sent[channel] = (messages + u64::from(count), bytes + payload_bytes as u64);
        let send_ns = 1_700_000_000_000_000_000 + self.packets as u64 * 1_000;
        let header = [
            &[1, 0, 0x04, 0x80][..],
            &(101 + channel as u32).to_le_bytes(),
            &SESSION.to_le_bytes(),
            &(payload_bytes as u16).to_le_bytes(),
            &count.to_le_bytes(),
            &bytes.to_le_bytes(),
            &(messages + 1).to_le_bytes(),
            &send_ns.to_le_bytes(),
        ];
        datagram(channel, self.vlan, &[header.concat(), payload].concat())
    }
}

fn group(channel: usize) -> SocketAddrV4 {
    SocketAddrV4::new([239, 77, 3 + 29 * channel as u8, 250 - 31 * channel as u8].into(), 10_378)
}

/// A frame to the group of a channel. Its UDP checksum is 0, which means none (RFC 768).
fn datagram(channel: usize, vlan: Option<u16>, payload: &[u8]) -> Frame {
    let (to, port) = (group(channel).ip().octets(), group(channel).port().to_be_bytes());
    let from = [198, 51, 100, [7, 201, 94, 163, 58, 240, 129, 35][channel]];
    let length = |header: usize| ((header + payload.len()) as u16).to_be_bytes();
    let mut ip = [&[0x45, 0][..], &length(IP_UDP_BYTES), &[0, 0, 0x40, 0, 16, 17, 0, 0], &from, &to].concat();
    let sum: u32 = ip.chunks(2).map(|word| u32::from(word[0]) << 8 | u32::from(word[1])).sum();
    ip[10..12].copy_from_slice(&(!(((sum - 1) % 0xffff + 1) as u16)).to_be_bytes());
    let ethernet = [1, 0, 0x5e, to[1] & 0x7f, to[2], to[3], 2, 0, 0, 0, 0, 1];
    let tag = vlan.map_or(Vec::new(), |vlan| [[0x81, 0], vlan.to_be_bytes()].concat());
    [&ethernet[..], &tag, &[8, 0], &ip, &port, &port, &length(8), &[0, 0], payload].concat()
}

/// Real packets for all groups of [`Exchange`]. Each group gets a run of up to `each` frames from another part of the capture,
/// as a channel of its own. The groups take turns.
pub fn on_all_groups(frames: &[Frame], each: usize) -> Vec<Frame> {
    let apart = frames.len() / CHANNELS;
    let moved = |at: usize| {
        let channel = at % CHANNELS;
        let mut packet = udp(&frames[channel * apart + at / CHANNELS])?.1.to_vec();
        packet.get_mut(4..8)?.copy_from_slice(&(201 + channel as u32).to_le_bytes());
        Some(datagram(channel, None, &packet))
    };
    (0..CHANNELS * each.min(apart)).filter_map(moved).collect()
}

/// A little-endian number of `bytes` bytes.
fn number(data: &[u8], at: usize, bytes: usize) -> Option<u64> {
    Some(data.get(at..at + bytes)?.iter().rev().fold(0, |number, byte| number << 8 | u64::from(*byte)))
}

/// The destination and the payload of a frame with IPv4 and UDP.
fn udp(frame: &[u8]) -> Option<(SocketAddrV4, &[u8])> {
    let tag = if frame.get(12..14)? == [0x81, 0] { TAG_BYTES } else { 0 };
    let (kind, ip) = frame.get(tag + ETHERNET_BYTES - 2..)?.split_at_checked(2)?;
    let (headers, payload) = ip.split_first_chunk::<IP_UDP_BYTES>()?;
    let to = [headers[16], headers[17], headers[18], headers[19]];
    let to = SocketAddrV4::new(to.into(), u16::from_be_bytes([headers[22], headers[23]]));
    (kind == [8, 0] && headers[0] == 0x45 && headers[9] == 17).then_some((to, payload))
}

/// The groups of these frames.
pub fn groups(frames: &[Frame]) -> BTreeSet<SocketAddrV4> {
    frames.iter().filter_map(|frame| Some(udp(frame)?.0)).collect()
}

/// Adds the messages of these frames.
pub fn add_messages(frames: &[Frame], to: &mut Messages) -> Result<(), String> {
    for (at, frame) in frames.iter().enumerate() {
        let read = || {
            let (_, packet) = udp(frame).filter(|(_, packet)| packet.first() == Some(&1))?;
            let (channel, session) = (number(packet, 4, 4)? as u32, number(packet, 8, 4)? as u32);
            let (count, first, mut rest) = (number(packet, 14, 2)?, number(packet, 24, 8)?, packet.get(IEX_BYTES..)?);
            let message = |index| {
                let body;
                (body, rest) = rest.get(2..)?.split_at_checked(number(rest, 0, 2)? as usize)?;
                Some(((channel, session, first.checked_add(index)?), body))
            };
            (0..count).map(message).collect::<Option<Vec<_>>>()
        };
        for (key, body) in
            read().ok_or_else(|| format!("frame {} is not a complete packet of IEX-TP over IPv4", at + 1))?
        {
            if to.insert(key, body.to_vec()).is_some_and(|earlier| earlier != body) {
                return Err(format!(
                    "frame {} repeats number {} with other bytes: use a capture without a restart",
                    at + 1,
                    key.2
                ));
            }
        }
    }
    Ok(())
}

/// Sides A and B. Each lacks every 50th packet, but never the same as the other. So a complete result needs both.
pub fn lossy_sides(frames: &[Frame]) -> [Vec<Frame>; 2] {
    let side = |lost| frames.iter().enumerate().filter(move |(at, _)| at % 50 != lost).map(|(_, frame)| frame.clone());
    [side(19).collect(), side(43).collect()]
}

/// The frames of a little-endian pcap or pcapng file, plain or gzip.
pub fn read(path: &Path) -> Result<Vec<Frame>, String> {
    let failed = |what: &str| format!("{}: {what}", path.display());
    let file = std::fs::File::open(path).map_err(|error| failed(&error.to_string()))?;
    let unpack = format!("set -o pipefail; gzip --decompress --force --stdout | head --bytes={FILE_BYTES_MAX}");
    let output = shell::command("bash").args(["-c", &unpack]).stdin(file).output();
    let output = output.map_err(|error| failed(&error.to_string()))?;
    if output.stdout.len() as u64 == FILE_BYTES_MAX {
        return Err(failed(&format!("it has {} MiB or more: use a part of it", FILE_BYTES_MAX >> 20)));
    }
    let frames = frames_of(&output.stdout).filter(|frames| output.status.success() && !frames.is_empty());
    frames.ok_or_else(|| failed("this is not a complete pcap or pcapng file with frames, plain or gzip"))
}

fn frames_of(data: &[u8]) -> Option<Vec<Frame>> {
    const ENHANCED_PACKET_BLOCK: u64 = 6;
    let classic = match number(data, 0, 4)? {
        0xa1b2_c3d4 | 0xa1b2_3c4d => true,
        0x0a0d_0d0a => false,
        _ => return None,
    };
    let (mut rest, mut frames) = (data.get(if classic { 24.. } else { 0.. })?, Vec::new());
    while !rest.is_empty() {
        let length = if classic { 16 + number(rest, 8, 4)? } else { number(rest, 4, 4)?.max(12) };
        let record;
        (record, rest) = rest.split_at_checked(length as usize)?;
        if classic {
            frames.push(record[16..].to_vec());
        } else if number(record, 0, 4)? == ENHANCED_PACKET_BLOCK {
            frames.push(record.get(28..28 + number(record, 20, 4)? as usize)?.to_vec());
        }
    }
    Some(frames)
}

/// Writes a pcap file with one frame in each millisecond.
pub fn write(path: &Path, frames: &[Frame]) -> Result<(), String> {
    let mut data = [0xa1b2_c3d4_u32, 0x0004_0002, 0, 0, 65_535, 1].map(u32::to_le_bytes).concat();
    for (at, frame) in (0_u32..).zip(frames) {
        let length = frame.len() as u32;
        data.extend([1_700_000_000 + at / 1_000, at % 1_000 * 1_000, length, length].map(u32::to_le_bytes).concat());
        data.extend(frame);
    }
    std::fs::write(path, data).map_err(|error| format!("{}: {error}", path.display()))
}

/// Compares the output of `sluice store query --format jsonl` with the sent messages.
pub fn compare(records: &str, sent: &Messages) -> Result<(), String> {
    let (mut stored, mut wrong, mut twice) = (BTreeSet::new(), 0, 0);
    for line in records.lines() {
        let record: serde_json::Value = serde_json::from_str(line).map_err(|error| format!("{error}: {line}"))?;
        if record["kind"] != "message" {
            continue;
        }
        let key = key_of(&record).ok_or_else(|| format!("this is no message of IEX-TP: {line}"))?;
        let hex = |body: &Vec<u8>| body.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
        wrong += u64::from(sent.get(&key).map(hex).as_deref() != record["body"].as_str());
        twice += u64::from(!stored.insert(key));
    }
    let missing: Vec<_> = sent.keys().filter(|key| !stored.contains(key)).collect();
    if missing.is_empty() && wrong + twice == 0 {
        return Ok(());
    }
    let first = missing.first().map(|(channel, _, number)| format!(" (the first: {number} of channel {channel})"));
    let (all, missing, first) = (sent.len(), missing.len(), first.unwrap_or_default());
    Err(format!("of {all} messages, {missing} are not in the store{first}; {wrong} are wrong; {twice} are there twice"))
}

/// A stream's key ends with channel, session and run.
fn key_of(record: &serde_json::Value) -> Option<(u32, u32, u64)> {
    let mut parts = record["stream"].as_str()?.rsplit('/').skip(1);
    let session = u32::from_str_radix(parts.next()?.trim_start_matches("0x"), 16).ok()?;
    Some((parts.next()?.parse().ok()?, session, record["sequence"].as_u64()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_have_every_length_up_to_the_mtu() {
        let frames = Exchange::default().up_to(1_500);
        assert_eq!(frames.iter().map(Vec::len).collect::<Vec<_>>(), (86..=1_514).collect::<Vec<_>>());
        let tagged = Exchange { vlan: Some(100), ..Exchange::default() }.some(9_000);
        assert_eq!((tagged[0].len(), groups(&tagged)), (9_018, Exchange::groups().into_iter().collect()));
        let sum = |frame: &Frame| frame[14..34].chunks(2).map(|w| u32::from(w[0]) << 8 | u32::from(w[1])).sum::<u32>();
        assert!(frames.iter().all(|frame| sum(frame) % 0xffff == 0), "the checksum of RFC 791");
    }

    /// Another decoder wrote one row for each message of the fixture. Its numbers begin again at frame 996.
    #[test]
    fn a_capture_has_the_messages_of_its_golden_file() {
        let fixtures = shell::root().join("dataplane/fixtures");
        let (frames, mut messages) = (read(&fixtures.join("tops-2000.pcapng.gz")).unwrap(), Messages::new());
        assert!(add_messages(&frames, &mut Messages::new()).unwrap_err().starts_with("frame 996 repeats number 1"));
        add_messages(&frames[..995], &mut messages).unwrap();
        let golden = fixtures.join("golden/tops-2000.pcapng.messages.csv.gz");
        let golden = shell::output(shell::command("zcat").arg(golden)).unwrap();
        assert_eq!(messages.len(), golden.lines().filter(|row| row.split(',').nth(2) == Some("0")).count());
        assert!(read(&fixtures.join("README.md")).unwrap_err().contains("not a complete pcap"));
    }

    #[test]
    fn a_missing_a_wrong_and_a_doubled_message_are_found() {
        let sent = Messages::from([((1, 0xab, 1), vec![1, 0xfe]), ((1, 0xab, 2), vec![2])]);
        let line = |number: u64, body: &str| {
            let stream = "iex-tp/0x8003/1/0x000000ab/r0";
            format!("{}\n", serde_json::json!({"kind": "message", "stream": stream, "sequence": number, "body": body}))
        };
        let (first, second) = (line(1, "01fe"), line(2, "02"));
        assert_eq!(compare(&format!("{first}{second}"), &sent), Ok(()));
        for (records, fault) in [
            (first.clone(), "1 are not in the store (the first: 2 of channel 1)"),
            (format!("{first}{}", line(2, "03")), "1 are wrong"),
            (format!("{first}{second}{}", line(3, "03")), "1 are wrong"),
            (format!("{first}{second}{second}"), "1 are there twice"),
        ] {
            assert!(compare(&records, &sent).unwrap_err().contains(fault), "{fault}");
        }
    }
}
