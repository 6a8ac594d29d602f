//! Random days: bursts, slow stores, restarts with other cores, and readers that end at any record. Each message must come once.

use rand::{RngExt, SeedableRng};

use super::*;

const LAYOUTS: [Cores; 6] =
    [Cores::One, Cores::Parts(2), Cores::Parts(3), Cores::Parts(4), Cores::OneRing(2), Cores::OneRing(3)];

fn day(seed: u64, steps: usize) {
    let (mut random, site, ring) = (rand_pcg::Pcg64::seed_from_u64(seed), Site::new(), Shm::new("model"));
    let (mut sent, mut got) = ([1_u64; CHANNELS], Got::default());
    let mut capture =
        Capture::start(&site, Some(&ring), LAYOUTS[random.random_range(0..LAYOUTS.len())]).send_all(1..=1).flush();
    let mut reader = follow(&site, &ring, Begin::Oldest, Save::OnRequest);
    got.read(&mut reader, |got| got.all_at(1));
    for _ in 0..steps {
        match random.random_range(0..20) {
            0..9 => {
                let (channel, most) = (random.random_range(0..CHANNELS), [5, 50, 400][random.random_range(0..3_usize)]);
                let count: u64 = random.random_range(1..=most);
                // Each burst begins after the last one.
                capture.clock_ns = capture.last_ns + 1 - FIRST_DAY.time(sent[channel] + 1);
                capture.send(channel, sent[channel] + 1..=sent[channel] + count);
                sent[channel] += count;
            }
            9..11 => {
                let part = random.random_range(0..capture.stores.len());
                capture.stores[part].flush().expect("written");
            }
            11 => {
                let last_ns = capture.last_ns;
                capture.stop();
                capture = Capture {
                    last_ns,
                    ..Capture::start(&site, Some(&ring), LAYOUTS[random.random_range(0..LAYOUTS.len())])
                };
            }
            12 => {
                reader.save().expect("written");
                drop(reader);
                reader = follow(&site, &ring, Begin::Oldest, Save::OnRequest);
            }
            _ => {
                for _ in 0..random.random_range(1..500) {
                    match reader
                        .recv(Wait::default(), Duration::ZERO)
                        .unwrap_or_else(|error| panic!("seed {seed}: {error}"))
                    {
                        Received::Record { record, .. } => got.add(&record),
                        Received::TimedOut => break,
                        _ => {}
                    }
                }
            }
        }
    }
    capture.stop();
    let is_over = |got: &Got| got.channels.values().map(|all| all.0.last().map_or(0, |last| last.2)).eq(sent);
    got.read(&mut reader, is_over);
    assert_eq!((got.texts(), got.errors), (sent.map(|last| format!("1..{last}")).into(), Vec::new()), "seed {seed}");
}

#[test]
fn each_message_comes_once_and_in_order() {
    (0..3).for_each(|seed| day(seed, 80));
    // A stream moves on, before the reader has seen it in its last part.
    day(13, 150);
}

#[test]
#[ignore = "takes some minutes"]
fn each_message_comes_once_and_in_order_on_many_days() {
    let fails = |seed: &u64| std::panic::catch_unwind(|| day(*seed, 150)).is_err();
    assert_eq!((4..200).filter(fails).collect::<Vec<u64>>(), [0; 0]);
}
