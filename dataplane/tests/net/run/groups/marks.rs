//! The borders of a live session: its end mark, and the lost first messages of the next one.

use super::*;

/// Waits until the store has the end mark of a run.
#[track_caller]
fn stored_end(store: &Path, key: &str) -> u64 {
    until("the stored end mark", || Some(sluice::internal::store::coverage::marks(store).ok()?.get(key)?.end?.next))
}

#[test]
fn an_end_mark_reaches_store_ring_and_group_and_a_lost_morning_is_a_gap() {
    netns::run(|| {
        let folder = workspace();
        let store = folder.path().join("store");
        let mut exchange = Exchange::new(2);
        let run = exchange.capture(folder.path(), &format!("publish = {:?}", folder.path().join("ring")), &[]);
        // The first session after a start can begin anywhere.
        exchange.next[0] = 701;
        exchange.send(0, 3, BOTH);
        // TotalView-ITCH 5.0, "System Event Message": End of Messages.
        let end = [&mold::header(b"DAY1C00000", 704, 1)[..], &[0, 12, b'S'], &[0; 10], b"C"].concat();
        exchange.senders[0].send(&Udp::to(Ipv4Addr::new(239, 192, 1, 0), PORT, &end).frame());
        exchange.next[0] = 705;
        exchange.send(0, 0, BOTH);
        assert_eq!(stored_end(&store, "moldudp64/DAY1C00000/r0"), 705);
        // Side B has lost that message, so it is listed first.
        run.until("the end mark", |status| with_state(status, "ended") == "0B 0A");
        metric("feed_lost_messages_total", &[], "0.0");
        let recorder = Process::sluice_in(folder.path(), &["ring", "record", "./ring", "--out", "copy", "--follow"]);
        assert_eq!(stored_end(&folder.path().join("copy"), "moldudp64/DAY1C00000/r0"), 705);
        drop(recorder);

        exchange.day = 2;
        exchange.next[0] = 5001;
        exchange.send(0, 2, BOTH);
        run.until("the lost morning", |status| verdict(status).contains("5,000 messages lost"));
        run.stop();

        let run = exchange.capture(folder.path(), "", &[]);
        exchange.send(0, END_OF_SESSION, BOTH);
        assert_eq!(stored_end(&store, "moldudp64/DAY2C00000/r0"), 5003);
        run.stop();
    });
}
