//! Places the threads of a trial, writes its records, and checks each byte that arrives.

use std::fs::File;
use std::mem::ManuallyDrop;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use core_affinity::CoreId;
use nix::sched::{CloneFlags, setns};
use serde_json::{Value, json};

use crate::product::{Meta, Product, Receiver, patiently};

/// Records up to this time do not count.
const WARM_UP: Duration = Duration::from_millis(300);
/// Nor do those of the first lap through the arena, at the highest rate. ringfire maps its pages only when it uses them.
const WARM_UP_RECORDS: u64 = 1 << 20;
/// The pause of a writer that is too far ahead. Each product has a backlog for longer than this.
const WRITER_PAUSE: Duration = Duration::from_millis(1);

pub struct Trial {
    messages: Vec<&'static [u8]>,
    remote_namespace: File,
    /// Records a second; 0 for the highest rate.
    rate: u64,
    length: Duration,
    sending_cpu: CoreId,
    receiving_cpu: CoreId,
}

/// The reader's count of records.
#[derive(Default)]
struct Tally {
    next: u64,
    lost: u64,
    wrong: u64,
}

fn meta(number: u64, written_ns: u64) -> Meta {
    [number, written_ns, !number, !written_ns, number ^ written_ns]
}

fn pin(cpu: CoreId) {
    assert!(core_affinity::set_for_current(cpu), "cannot use CPU {}", cpu.id);
}

impl Trial {
    /// Standard input has the messages, each behind its length as a little-endian u16.
    pub fn new(namespace: &str, rate: u64, milliseconds: u64) -> &'static Trial {
        let mut rest: &[u8] = std::fs::read("/dev/stdin").expect("the messages").leak();
        let mut messages = Vec::new();
        while let Some((length, after)) = rest.split_first_chunk() {
            let (message, after) = after.split_at(usize::from(u16::from_le_bytes(*length)));
            messages.push(message);
            rest = after;
        }
        // A mask then finds a record's message, without a division.
        messages.drain(..messages.len() - (1 << messages.len().ilog2()));

        let [sending_cpu, .., receiving_cpu] = core_affinity::get_core_ids().unwrap_or_default()[..] else {
            panic!("a trial needs two CPUs");
        };
        let remote_namespace = File::open(namespace).expect("the namespace");
        let length = Duration::from_millis(milliseconds);
        Box::leak(Box::new(Trial { messages, remote_namespace, rate, length, sending_cpu, receiving_cpu }))
    }

    pub fn run(&'static self, product: impl Product) -> Value {
        // Threads inherit the CPU and the namespace.
        pin(self.sending_cpu);
        std::thread::spawn(move || product.send(self.rate > 0));

        let mut tally = Tally::default();
        let mut figures =
            if self.rate == 0 { self.highest_rate(product, &mut tally) } else { self.delay(product, &mut tally) };
        figures["tcp_percent"] = product.tcp_records().map(|records| 100.0 * records as f64 / tally.next as f64).into();
        figures["lost"] = tally.lost.into();
        figures["wrong"] = tally.wrong.into();
        figures
    }

    fn message(&self, number: u64) -> &[u8] {
        self.messages[number as usize & (self.messages.len() - 1)]
    }

    #[inline]
    fn check(&self, tally: &mut Tally, found: &Meta, body: &[u8]) {
        let [number, written_ns, ..] = *found;
        let is_right = number >= tally.next && *found == meta(number, written_ns) && body == self.message(number);
        tally.wrong += u64::from(!is_right);
        tally.lost += number.saturating_sub(tally.next);
        tally.next = number + 1;
    }

    /// Moves this thread to the remote host. The receiver is never closed, because the sender runs until the process ends.
    fn receiver(&self, product: impl Product) -> ManuallyDrop<impl Receiver> {
        pin(self.receiving_cpu);
        setns(&self.remote_namespace, CloneFlags::CLONE_NEWNET).expect("root can enter the namespace");
        ManuallyDrop::new(product.receiver())
    }

    /// Writer and sender share one CPU; receiver and reader share the other.
    fn highest_rate(&'static self, product: impl Product, tally: &mut Tally) -> Value {
        static HAS_RING: AtomicBool = AtomicBool::new(false);
        static WRITE_UNTIL: AtomicU64 = AtomicU64::new(0);

        std::thread::spawn(move || {
            let mut write = product.writer();
            HAS_RING.store(true, Ordering::Release);
            let mut number = 0;
            loop {
                let until = WRITE_UNTIL.load(Ordering::Relaxed);
                while number < until && write(&meta(number, 0), self.message(number)) {
                    number += 1;
                }
                std::thread::sleep(WRITER_PAUSE);
            }
        });
        patiently(|| HAS_RING.load(Ordering::Acquire).then_some(()));

        let mut receiver = self.receiver(product);
        let mut read_for = |length: Duration, records: u64| {
            let (began, first) = (Instant::now(), tally.next);
            while began.elapsed() < length || tally.next < records {
                WRITE_UNTIL.store(tally.next + product.window(), Ordering::Relaxed);
                receiver.poll(|meta, body| self.check(tally, meta, body));
            }
            (tally.next - first) as f64 / began.elapsed().as_secs_f64()
        };
        read_for(WARM_UP, WARM_UP_RECORDS);
        json!({"records_per_second": read_for(self.length, 0)})
    }

    /// The sender has one CPU. Writer and reader run in the receiver's loop on the other.
    fn delay(&self, product: impl Product, tally: &mut Tally) -> Value {
        let mut write = ManuallyDrop::new(product.writer());
        let mut receiver = self.receiver(product);

        let records_in = |time: Duration| (time.as_secs_f64() * self.rate as f64) as u64;
        let (warm_up, all) = (records_in(WARM_UP), records_in(WARM_UP + self.length));
        let step_ns = 1_000_000_000 / self.rate;
        let mut delays_ns = vec![u64::MAX; all as usize];

        let began = Instant::now();
        let now_ns = || began.elapsed().as_nanos() as u64;
        let mut written = 0;
        while tally.next < all {
            let written_ns = now_ns();
            while written < all
                && written * step_ns <= written_ns
                && write(&meta(written, written_ns), self.message(written))
            {
                written += 1;
            }
            // A step of ringfire's mirror waits for a frame, and would hold up the writer.
            if tally.next < written {
                receiver.poll(|meta, body| {
                    delays_ns[meta[0] as usize] = now_ns() - meta[1];
                    self.check(tally, meta, body);
                });
            }
        }

        let counted = &mut delays_ns[warm_up as usize..];
        counted.sort_unstable();
        let quantile_us = |share: f64| counted[(counted.len() as f64 * share) as usize] as f64 / 1e3;
        json!({"p50_us": quantile_us(0.5), "p99_us": quantile_us(0.99), "p999_us": quantile_us(0.999)})
    }
}
