use super::*;

const KEY: Option<[u8; 4]> = Some([1, 2, 3, 4]);

/// Everything in `bytes`, fed in pieces of `piece`; the error at its end, if any.
fn read(from: Sender, limit: usize, bytes: &[u8], piece: usize) -> (Vec<String>, Option<FrameError>) {
    let mut reader = FrameReader::new(from, limit);
    let mut seen = Vec::new();
    for part in bytes.chunks(piece) {
        reader.feed(part);
        loop {
            match reader.next() {
                Ok(Some(event)) => seen.push(format!("{event:?}")),
                Ok(None) => break,
                Err(error) => return (seen, Some(error)),
            }
        }
    }
    (seen, None)
}

fn frame(first: u8, mask: bool, payload: &[u8]) -> Vec<u8> {
    let mut bytes = vec![first, payload.len() as u8 | if mask { 0x80 } else { 0 }];
    if mask {
        bytes.extend([9, 8, 7, 6]);
    }
    let at = bytes.len();
    bytes.extend_from_slice(payload);
    if mask {
        super::mask([9, 8, 7, 6], &mut bytes[at..]);
    }
    bytes
}

#[test]
fn messages_of_all_lengths_come_however_they_are_cut() {
    for key in [None, KEY] {
        let from = if key.is_some() { Sender::Client } else { Sender::Server };
        // Miri takes minutes for a long one byte by byte.
        let longest = if cfg!(miri) { 1000 } else { 200_000 };
        for length in [0, 1, 125, 126, 127, 65_535, 65_536, 200_000].into_iter().filter(|length| *length <= longest) {
            let payload: Vec<u8> = (0..length).map(|at| at as u8).collect();
            let mut bytes = Vec::new();
            write_binary(&payload, key, &mut bytes);
            write_control(ControlKind::Ping, b"x", key, &mut bytes);
            write_control(ControlKind::Pong, b"", key, &mut bytes);
            write_close(4001, "why", key, &mut bytes);
            for piece in [1, 7, 4096, bytes.len()] {
                let (seen, error) = read(from, 200_000, &bytes, piece);
                assert_eq!(error, None);
                assert_eq!(seen.len(), 4, "{length} {piece}");
                assert_eq!(seen[0], format!("{:?}", Event::Binary(&payload)));
                assert_eq!(seen[1], format!("{:?}", Event::Ping(b"x")));
                assert_eq!(seen[3], format!("{:?}", Event::Close { code: Some(4001), reason: "why" }));
            }
        }
    }
}

#[test]
fn an_unfragmented_message_is_lent_from_the_read_buffer() {
    let mut reader = FrameReader::new(Sender::Server, 1 << 20);
    let mut bytes = Vec::new();
    write_binary(&[5; 1000], None, &mut bytes);
    reader.space()[..bytes.len()].copy_from_slice(&bytes);
    reader.filled(bytes.len());
    let buffer = reader.buffer.as_ptr_range();
    let Ok(Some(Event::Binary(payload))) = reader.next() else { panic!("a message") };
    assert!(buffer.contains(&payload.as_ptr()));
}

#[test]
fn parts_are_joined_and_control_frames_may_come_between() {
    let bytes = [
        frame(0x02, false, b"ab"),
        frame(0x89, false, b"p"),
        frame(0x00, false, b"cd"),
        frame(0x80, false, b"e"),
        frame(0x82, false, b"next"),
    ]
    .concat();
    for piece in [1, 100] {
        let (seen, error) = read(Sender::Server, 5, &bytes, piece);
        let expected = [Event::Ping(b"p"), Event::Binary(b"abcde"), Event::Binary(b"next")];
        assert_eq!((seen, error), (expected.map(|event| format!("{event:?}")).to_vec(), None));
    }
    let (_, error) = read(Sender::Server, 4, &bytes, 100);
    assert_eq!(error, Some(FrameError::TooBig { bytes: 5, limit: 4 }), "parts count together");
}

#[test]
fn every_broken_rule_has_its_name() {
    let close = |payload: &[u8]| frame(0x88, false, payload);
    let cases: [(Vec<u8>, FrameError); 14] = [
        (frame(0xc2, false, b""), FrameError::ReservedBits),
        (frame(0x83, false, b""), FrameError::Opcode),
        (frame(0x8b, false, b""), FrameError::Opcode),
        (frame(0x82, true, b"a"), FrameError::Masked),
        (vec![0x89, 126, 0, 126], FrameError::ControlBytes { bytes: 126 }),
        (frame(0x09, false, b""), FrameError::ControlInParts),
        (vec![0x82, 126, 0, 5], FrameError::LengthForm),
        (frame(0x80, false, b"a"), FrameError::Continuation),
        ([frame(0x02, false, b"a"), frame(0x82, false, b"b")].concat(), FrameError::Interrupted),
        (frame(0x81, false, b"text"), FrameError::Text),
        (vec![0x82, 127, 255, 255, 255, 255, 255, 255, 255, 255], FrameError::TooBig { bytes: u64::MAX, limit: 1000 }),
        (close(&[3]), FrameError::CloseBytes),
        (close(&1005_u16.to_be_bytes()), FrameError::CloseCode { code: 1005 }),
        (close(&[3, 232, 0xff]), FrameError::CloseReason),
    ];
    for (bytes, error) in cases {
        let (seen, found) = read(Sender::Server, 1000, &bytes, 1);
        assert_eq!((seen.len(), found), (0, Some(error)), "{bytes:x?}");
    }
    let (_, found) = read(Sender::Client, 1000, &frame(0x82, false, b"a"), 1);
    assert_eq!(found, Some(FrameError::Unmasked));
    assert_eq!(FrameError::Text.close_code(), 1003);
}

#[test]
fn nothing_is_read_after_a_close_or_an_error() {
    let bytes = [frame(0x88, false, b""), frame(0x82, false, b"late")].concat();
    let (seen, error) = read(Sender::Server, 100, &bytes, 1);
    assert_eq!((seen.len(), error), (1, None));
    let mut reader = FrameReader::new(Sender::Server, 100);
    reader.feed(&frame(0x81, false, b"text"));
    assert_eq!(reader.next(), Err(FrameError::Text));
    reader.feed(&frame(0x82, false, b"more"));
    assert_eq!(reader.next(), Err(FrameError::Text));
    reader.reset();
    reader.feed(&frame(0x82, false, b"more"));
    assert_eq!(reader.next(), Ok(Some(Event::Binary(b"more"))));
}

#[test]
fn memory_follows_what_arrives_and_not_what_a_header_promises() {
    let mut reader = FrameReader::new(Sender::Server, 8 << 20);
    reader.feed(&[0x82, 127, 0, 0, 0, 0, 0, 0x80, 0, 0]);
    assert_eq!(reader.next(), Ok(None));
    reader.feed(&[0; 1000]);
    assert_eq!(reader.next(), Ok(None));
    assert!(reader.buffer.len() <= 3 * READ_AHEAD_BYTES, "{}", reader.buffer.len());
}

#[test]
fn a_lent_buffer_comes_back_with_more() {
    let bytes = [frame(0x82, false, &[1; 120]), frame(0x89, false, b"p"), frame(0x82, false, b"next")].concat();
    for piece in [1, 7, 122, 1000] {
        let mut reader = FrameReader::new(Sender::Server, 1000);
        let mut seen = Vec::new();
        for part in bytes.chunks(piece) {
            let mut buffer = reader.lend();
            assert!(buffer.capacity() - buffer.len() >= part.len(), "room");
            assert_eq!(reader.next(), Ok(None), "nothing is read while the buffer is away");
            buffer.extend_from_slice(part);
            reader.give_back(buffer);
            while let Some(event) = reader.next().expect("legal") {
                let binary = matches!(event, Event::Binary(_));
                seen.push(if binary { reader.message().to_vec() } else { b"ping".to_vec() });
            }
        }
        assert_eq!(seen, [vec![1; 120], b"ping".to_vec(), b"next".to_vec()], "in pieces of {piece}");
    }
}

#[test]
fn a_reader_of_short_messages_is_small() {
    let mut reader = FrameReader::new(Sender::Server, 1024);
    reader.feed(&[0; 16 << 10]);
    reader.skip(16 << 10);
    reader.shrink();
    assert_eq!(reader.memory_bytes(), 0);
    for _ in 0..1000 {
        reader.feed(&frame(0x89, false, &[1; 125]));
        assert!(matches!(reader.next(), Ok(Some(Event::Ping(_)))));
    }
    assert!(reader.memory_bytes() <= 4096, "{}", reader.memory_bytes());
}

#[test]
fn a_long_reason_is_cut_between_characters() {
    let mut bytes = Vec::new();
    write_close(1011, &"é".repeat(100), None, &mut bytes);
    let mut reader = FrameReader::new(Sender::Server, 100);
    reader.feed(&bytes);
    let Ok(Some(Event::Close { reason, .. })) = reader.next() else { panic!("a close") };
    assert_eq!(reason, "é".repeat(61));
}
