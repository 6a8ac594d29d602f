//! A backlog leaves in full sends, whatever the lengths of its records.

use rand::{RngExt, SeedableRng};
use rand_pcg::Pcg64Mcg;
use sluice::internal::ring::mirror::auth::{Opener, TagKey};
use sluice::internal::ring::mirror::datagram_sender::{
    GroupSettings, Linger, LiveSender, LiveSettings, LiveTarget, LiveUpdate, SessionId,
};
use sluice::internal::ring::mirror::{Datagrams, Destination, SendOutcome};
use sluice::internal::ring::{BlobProducer, RingSettings};
use sluice::internal::wire::mirror::{DATAGRAM_BYTES_MAX, HEADER_BYTES, Header, Records};

use crate::support::ring::mirrors::Shm;

const DATAGRAM_BYTES: usize = 1472;
/// A trade, a quote, a trading status and an auction of IEX TOPS 1.6.
const TOPS_BYTES: [usize; 4] = [38, 42, 22, 80];

/// The datagrams of each send.
#[derive(Default)]
struct Sends(Vec<(Destination, Vec<Vec<u8>>)>);

impl Datagrams for Sends {
    fn send(&mut self, to: Destination, bytes: &[u8], segment_bytes: Option<u16>) -> SendOutcome {
        assert!(bytes.len() <= DATAGRAM_BYTES_MAX);
        self.0.push((to, bytes.chunks(segment_bytes.map_or(bytes.len(), usize::from)).map(Vec::from).collect()));
        SendOutcome::Sent
    }
}

#[derive(Debug)]
struct Sent {
    datagrams_per_send: usize,
    padding_share: f64,
}

/// Sends a backlog to a group with a key, a mirror without one, and one of ringfire. Each must get each record.
fn send(lengths: &[usize], copies: u8) -> Sent {
    let path = Shm::new("trains");
    let settings = RingSettings { capacity: 1 << 13, ..RingSettings::default() };
    let mut ring = BlobProducer::<[u64; 5]>::create(&path, &settings, 8 << 20).expect("a ring");
    let bodies = Vec::from_iter(lengths.iter().enumerate().map(|(index, &bytes)| vec![index as u8 | 1; bytes]));
    for body in &bodies {
        ring.push(&[7; 5], 0, body).expect("short");
    }

    let unicast = |port| Destination::Unicast(([127, 0, 0, 1], port).into());
    let key = Some(TagKey::Keyed([9; 32]));
    let destinations = [(Destination::Multicast, key), (unicast(1), Some(TagKey::Number(5))), (unicast(2), None)];
    let settings = LiveSettings {
        multicast: Some(GroupSettings { tag: key, always: true }),
        session: 1,
        datagram_bytes: DATAGRAM_BYTES,
        copies,
        batch_records: 256,
        linger: Linger::Auto,
        heartbeat_ns: 1,
    };
    let mut sender = LiveSender::new(settings, 0, 0);
    for (id, (to, tag)) in (0..).zip(destinations) {
        let target = match to {
            Destination::Multicast => LiveTarget::Member { trailer: true },
            Destination::Unicast(address) => LiveTarget::Address { address, tag },
        };
        sender.update(LiveUpdate { id: SessionId(id), to: Some(target), head: 0 });
    }

    let (mut reader, mut sends) = (ring.reader(), Sends::default());
    while sender.poll(&mut reader, 0, &mut sends, 32) > 0 {}

    let (mut bytes, mut padding_bytes) = (0, 0);
    for (destination, tag) in destinations {
        let mut opener = tag.map(Opener::new);
        let mut found = Vec::new();
        let own = sends.0.iter().filter(|(to, _)| *to == destination).flat_map(|(_, datagrams)| datagrams);
        for datagram in own.step_by(usize::from(copies)) {
            let padded = opener.as_mut().map_or(Ok(&datagram[..]), |opener| opener.open(datagram)).expect("its tag");
            let header = Header::decode(padded).expect("a header");
            let (frame, padding) = padded.split_at(header.frame_bytes());
            assert_eq!(header.sequence, found.len() as u64 + 1);
            assert!(padding.iter().all(|byte| *byte == 0) && (datagram.len() <= DATAGRAM_BYTES || header.count == 1));

            let records = Records::new(ring.geometry(), &header, &frame[HEADER_BYTES..]).expect("whole records");
            found.extend(records.map(|(_, body)| body));
            bytes += datagram.len();
            padding_bytes += padding.len();
        }
        assert!(found == bodies, "{destination:?}");
    }

    let datagrams: usize = sends.0.iter().map(|(_, datagrams)| datagrams.len()).sum();
    Sent { datagrams_per_send: datagrams / sends.0.len(), padding_share: padding_bytes as f64 / bytes as f64 }
}

#[test]
fn records_of_different_lengths_leave_in_full_sends() {
    let mut random = Pcg64Mcg::seed_from_u64(89);
    let lengths = Vec::from_iter((0..4_000).map(|_| TOPS_BYTES[random.random_range(0..4)]));
    for copies in [1, 2] {
        let sent = send(&lengths, copies);
        assert!(sent.datagrams_per_send >= 24 && sent.padding_share < 0.05, "{copies}: {sent:?}");
    }
}

#[test]
fn a_lone_datagram_and_records_of_one_length_get_no_padding() {
    assert_eq!(send(&TOPS_BYTES, 1).padding_share, 0.0);
    for bytes in [42, 600, 1_000] {
        let sent = send(&[bytes; 896], 1);
        assert_eq!((sent.datagrams_per_send, sent.padding_share), (32, 0.0), "{bytes}");
    }
}

#[test]
fn long_records_waste_at_most_an_eighth() {
    for longest in [300, 900, 1_400, 3_000, 30_000] {
        let mut random = Pcg64Mcg::seed_from_u64(longest as u64);
        let lengths = Vec::from_iter((0..1_000_000 / longest).map(|_| random.random_range(0..longest)));
        let sent = send(&lengths, 1);
        assert!(sent.padding_share <= 0.125, "{longest}: {sent:?}");
    }
}
