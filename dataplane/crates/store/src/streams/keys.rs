//! The keys of streams: the texts under which a store keeps a session's run, a side's raw frames, or other records.

use sluice_base::units::Side;
use sluice_base::wire::framing::key_text::{escaped, unescape, without_padding};
use sluice_base::wire::framing::segment::{Protocol, SessionId, SessionKey};

use super::descriptions;

/// The key of a stream in the store: its session and run, for example `iex-tp/0x8004/1/0x43810000/r0`.
///
/// Different sessions have different keys. A MoldUDP64 session is written without the spaces at its end. Characters that are not visible,
/// `/` and `\` are written as `\x20`.
pub fn stream_key(session: &SessionKey, run: u32) -> String {
    format!("{}/r{run}", session_key(session))
}

/// The key of a stream without its run.
pub fn session_key(session: &SessionKey) -> String {
    match session.protocol {
        Protocol::MoldUdp64 => {
            format!("moldudp64/{}{}", escaped(without_padding(&session.session.0)), group_key(session))
        }
        _ => session.to_string(),
    }
}

/// The multicast group in a key. The first group is left out, so that keys without a group stay valid.
fn group_key(session: &SessionKey) -> String {
    match session.group() {
        0 => String::new(),
        group => format!("/g{}", group + 1),
    }
}

/// A stream's name without its run, and the run; `None` if it ends with none. This needs no description of the protocol.
pub fn split_run(key: &str) -> Option<(&str, u32)> {
    let (session, run) = key.rsplit_once("/r")?;
    Some((session, run.parse().ok()?))
}

/// A stream's name without its run. A name without a run is a session of its own.
pub fn without_run(key: &str) -> &str {
    split_run(key).map_or(key, |(session, _)| session)
}

/// The name that reports and rings give a stream. Unlike the key, it has no padding on the left of a MoldUDP64 session.
pub fn reported_name(key: &str) -> Option<String> {
    parse_key(key).map(|(session, run)| format!("{session}/r{run}"))
}

/// Whether a user's text is a part of a stream's key, or of its [name in reports](reported_name).
pub fn selects(key: &str, text: &str) -> bool {
    // The two differ only where one of them escapes a byte. A query asks this for each stream of each segment.
    let may_differ = key.contains(['\\', '\'', '"']);
    key.contains(text) || (may_differ && reported_name(key).is_some_and(|name| name.contains(text)))
}

/// The session and run of a stream's key; `None` for other keys.
pub fn parse_key(key: &str) -> Option<(SessionKey, u32)> {
    let (session, run) = split_run(key)?;
    // A session can have the name "g2". Then the text before it is not a session.
    let of_group = session.rsplit_once("/g").and_then(|(session, group)| {
        let group = group.parse::<u16>().ok()?.checked_sub(1).filter(|group| *group > 0)?;
        Some(parse_session(session)?.in_group(group))
    });
    Some((of_group.or_else(|| parse_session(session))?, run))
}

fn parse_session(session: &str) -> Option<SessionKey> {
    if let Some(id) = session.strip_prefix("moldudp64/") {
        let mut session = SessionId::default();
        unescape(id, &mut session.0)?;
        return Some(SessionKey { protocol: Protocol::MoldUdp64, protocol_id: 0, channel: 0, session });
    }
    let Some(parts) = session.strip_prefix("iex-tp/0x") else {
        let (name, parts) = session.split_once('/').unwrap_or((session, ""));
        return descriptions::find_map(name, |protocol| {
            // Earlier releases wrote a session into the keys of this protocol.
            let earlier = || protocol.key(parts.rsplit_once('/').filter(|_| name == "tmx-xmt")?.0);
            protocol.key(parts).or_else(earlier)
        });
    };
    let mut parts = parts.split('/');
    let protocol_id = u16::from_str_radix(parts.next()?, 16).ok()?;
    let channel = parts.next()?.parse().ok()?;
    let id = u32::from_str_radix(parts.next()?.strip_prefix("0x")?, 16).ok()?;
    if parts.next().is_some() {
        return None;
    }
    Some(SessionKey { protocol: Protocol::IexTp, protocol_id, channel, session: SessionId::from_u32(id) })
}

/// The first part of a stream's key.
pub(crate) fn protocol_of(key: &str) -> &str {
    key.split('/').next().unwrap_or(key)
}

/// The prefix of the keys of a recorded ring's streams whose names the recorder has missed.
pub const UNNAMED_PREFIX: &str = "unnamed/";

/// The prefix of the keys of raw frames.
pub(crate) const RAW_PREFIX: &str = "raw/";

/// The prefix of the keys of unplaced packets. Their kind is [`Raw`](crate::RecordKind::Raw).
pub const UNPLACED_PREFIX: &str = "unplaced/";

/// Whether a key, or the beginning of one, names unplaced packets.
#[inline]
pub fn is_unplaced(key: &str) -> bool {
    key.starts_with(UNPLACED_PREFIX)
}

/// Whether a key names a run of a feed's messages. It needs no description of the protocol.
pub fn is_of_feed(key: &str) -> bool {
    split_run(key).is_some() && !key.starts_with(RAW_PREFIX) && !key.starts_with(RING_PREFIX) && !is_unplaced(key)
}

/// The prefix of the keys of records of a ring that is not of a feed. Their kind is [`Raw`](crate::RecordKind::Raw).
pub const RING_PREFIX: &str = "ring/";

/// The key of a side's raw frames: `raw/FEED/A`.
pub fn raw_key(feed: &str, side: Side) -> String {
    format!("{RAW_PREFIX}{feed}/{side}")
}

/// Whether `recover` can have fetched messages of this stream. They then came after a silence of any length.
pub fn can_recover(key: &str) -> bool {
    protocol_of(key) == "moldudp64"
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use sluice_runtime::config::capture::protocols;

    use super::*;

    fn mold(id: [u8; 10]) -> SessionKey {
        SessionKey { protocol: Protocol::MoldUdp64, protocol_id: 0, channel: 0, session: SessionId(id) }
    }

    #[test]
    fn keys_of_moldudp64_sessions_keep_what_is_not_padding() {
        let keys = [*b"A         ", *b" A        ", *b"A B       ", *b"A/r1\\x20  ", [b' '; 10], [0; 10]];
        let keys = keys.map(|id| stream_key(&mold(id), 3));
        let zeros = format!("moldudp64/{}/r3", "\\x00".repeat(10));
        let expected = [
            "moldudp64/A/r3",
            "moldudp64/\\x20A/r3",
            "moldudp64/A\\x20B/r3",
            "moldudp64/A\\x2fr1\\x5cx20/r3",
            "moldudp64//r3",
            &zeros,
        ];
        assert_eq!(keys, expected);
    }

    #[test]
    fn a_session_that_is_called_like_a_group_is_no_group() {
        for (id, group) in [(*b"g2        ", 0), (*b"g2        ", 4), (*b"g\0\0\0\0\0\0\0\0\0", 0), (*b"          ", 1)]
        {
            let session = mold(id).in_group(group);
            assert_eq!(parse_key(&stream_key(&session, 3)), Some((session, 3)), "{}", stream_key(&session, 3));
        }
        let cme = protocols::find("cme-mdp3").expect("known");
        let session = sluice_base::wire::framing::write::key_of(cme, 0, 0).in_group(2);
        assert_eq!(stream_key(&session, 0), "cme-mdp3/g3/r0");
        assert_eq!(parse_key("cme-mdp3/g3/r0"), Some((session, 0)));
    }

    #[test]
    fn a_key_of_tmx_with_the_session_of_earlier_releases_names_its_stream() {
        let stream = parse_key("tmx-xmt/81.213/g2/r4").expect("a key");
        assert_eq!(parse_key("tmx-xmt/81.213/70001/g2/r4"), Some(stream));
    }

    proptest! {
        #[test]
        fn a_key_names_one_session_and_run(
            id in prop_oneof![
                any::<[u8; 10]>(),
                prop::array::uniform10(prop::sample::select(&b" A/r1\\x20"[..])),
            ],
            run: u32,
            (protocol_id, channel, number) in any::<(u16, u32, u32)>(),
        ) {
            let iex = SessionKey { protocol: Protocol::IexTp, protocol_id, channel, session: SessionId::from_u32(number) };
            for session in [mold(id), iex] {
                let key = stream_key(&session, run);
                prop_assert!(key.len() <= sluice_base::wire::tri::KEY_BYTES_MAX);
                prop_assert_eq!(parse_key(&key), Some((session, run)), "{}", key);
                prop_assert!(selects(&key, &format!("{session}/r{run}")), "{}", key);
            }
        }

        #[test]
        fn no_text_stops_the_parser(text in "\\PC{0,40}", id in "[ -~]{0,30}") {
            parse_key(&text);
            parse_key(&format!("moldudp64/{id}/r1"));
        }
    }
}
