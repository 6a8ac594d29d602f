//! `sluice ring stress`: publish records at a fixed rate and measure how a ring and its mirror deliver them.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use sluice_base::measure::delivery::{Counts, Delivery};
use sluice_base::measure::percentiles::Percentiles;
use sluice_base::sys::process::signal::Signal;
use sluice_ring::stress::local::{self, LocalSettings, Transport};
use sluice_ring::stress::reader::{self, ReaderSettings};
use sluice_ring::stress::report::{
    LocalReport, Produced, ReaderReport, RemoteReport, SourceReport, StressResult, late_records,
};
use sluice_ring::stress::source::{self, SourceSettings};
use sluice_ring::stress::{Load, StressError};
use sluice_runtime::config::Linger;
use sluice_runtime::values;

use super::serve::linger;
use super::{duration, rate};
use crate::cli::insecure_flag::InsecureFlag;
use crate::cli::{Exit, Failure, Outcome, take_signals};

/// How often signals are checked.
const CHECK_EVERY: Duration = Duration::from_millis(50);

/// Arguments of `sluice ring stress`.
#[derive(clap::Args, Debug)]
#[command(args_conflicts_with_subcommands = true)]
pub struct Args {
    /// Test between hosts: run one of the two ends.
    #[command(subcommand)]
    role: Option<RemoteRole>,
    /// The records to publish.
    #[command(flatten)]
    load: LoadArgs,
    /// Read a mirror of the ring that gets its records this way (default: read the ring itself).
    #[arg(long, value_name = "HOW")]
    mirror: Option<Transport>,
    /// Start the mirror this long after the first record (such as `130ms`); it then begins at the latest record. 0 starts it before the
    /// first record.
    #[arg(long, value_name = "TIME", default_value = "0s", value_parser = duration)]
    join_after: Duration,
    /// Send each datagram this many times.
    #[arg(long, value_name = "N", default_value = "1")]
    dup: u8,
    /// Wait this many µs to fill a frame. auto: send a frame as soon as the one before it is sent.
    #[arg(long, value_name = "N|auto", default_value = "auto", value_parser = linger)]
    linger_us: Linger,
    /// Send the datagrams from the producer's own thread.
    #[arg(long)]
    inline: bool,
    /// Never sleep, for the lowest latency. With fewer than four CPUs, producer and server share a thread, and so do mirror and
    /// reader.
    #[arg(long)]
    spin: bool,
    /// The interface of the multicast group: its name or its address.
    #[arg(long = "interface", alias = "iface", value_name = "IF", default_value = "127.0.0.1", value_parser = values::interface)]
    iface: Ipv4Addr,
    /// CPUs to pin to: source end and mirror end, or producer, server, mirror and reader.
    #[arg(long, value_name = "A,B", value_delimiter = ',')]
    cpus: Vec<usize>,
    /// Count this record as lost.
    #[arg(long, value_name = "SEQUENCE", hide = true)]
    planted_loss: Option<u64>,
}

/// The records to publish.
#[derive(clap::Args, Clone, Copy, Debug)]
pub struct LoadArgs {
    /// Records a second.
    #[arg(long, value_name = "N", default_value = "100000", value_parser = rate)]
    rate: u64,
    /// End after this time, such as 2s [default: 5s].
    #[arg(long = "for", value_name = "DURATION", value_parser = duration, conflicts_with = "seconds")]
    bound: Option<Duration>,
    /// Old form of `--for`, with a number of seconds.
    #[arg(long, value_name = "SECONDS", default_value = "5", hide = true, help_heading = crate::cli::help::OLD)]
    seconds: f64,
    /// Bytes of each record: 32, 56, 64, 120, 128, 248, 256, 504, 512, 1016 or 1024.
    #[arg(long, value_name = "BYTES", default_value = "56")]
    size: u32,
    /// Publish each record at its own time. Without this flag, records are published in bursts, every 50 µs.
    #[arg(long)]
    even: bool,
    /// Slots of the ring, a power of two.
    #[arg(long, value_name = "SLOTS", default_value = "65536")]
    capacity: u64,
    /// Print one JSON object instead of text.
    #[arg(long)]
    json: bool,
}

impl LoadArgs {
    fn load(&self) -> Load {
        let seconds = self.bound.map_or(self.seconds, |bound| bound.as_secs_f64());
        Load { rate: self.rate, seconds, size: self.size, even: self.even }
    }
}

/// The two ends of a test between hosts.
#[derive(clap::Subcommand, Debug)]
pub enum RemoteRole {
    /// Publish records into a ring that `sluice ring serve` serves, and collect the results of readers on the mirrors' hosts.
    ///
    /// Readers connect to --listen. When all are connected, the clocks are compared, the test runs, and the clocks are compared
    /// again. Then the readers send their timestamps.
    Source(SourceArgs),
    /// Read a mirror's ring on this host, and send the results to the source.
    Reader(ReaderArgs),
}

/// Arguments of `sluice ring stress source`.
#[derive(clap::Args, Debug)]
pub struct SourceArgs {
    /// The ring to create. Serve it with `sluice ring serve`.
    #[arg(value_parser = values::path_argument())]
    ring: PathBuf,
    /// Address for the readers (TCP), for example 10.0.0.5:7500. For other hosts it needs --insecure.
    #[arg(long, value_name = "ADDRESS", value_parser = values::listen)]
    listen: SocketAddr,
    #[command(flatten)]
    insecure: InsecureFlag,
    /// Number of readers.
    #[arg(long, value_name = "N", default_value = "1")]
    readers: usize,
    /// Longest wait for the readers (as `30s`).
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = duration)]
    wait: Duration,
    /// Spin instead of sleeping between records.
    #[arg(long)]
    spin: bool,
    /// Pin the producer to this CPU.
    #[arg(long = "core", alias = "cpu", value_name = "CPU")]
    cpu: Option<usize>,
    /// The records to publish.
    #[command(flatten)]
    load: LoadArgs,
}

/// Arguments of `sluice ring stress reader`.
#[derive(clap::Args, Debug)]
pub struct ReaderArgs {
    /// The mirror's ring on this host. It need not exist yet.
    #[arg(value_parser = values::path_argument())]
    ring: PathBuf,
    /// Address of the source, for example 10.0.0.5:7500.
    #[arg(long, value_name = "ADDRESS", value_parser = values::socket)]
    source: SocketAddr,
    /// Longest wait for the source and for the ring (as `30s`).
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = duration)]
    wait: Duration,
    /// Spin instead of sleeping between records.
    #[arg(long)]
    spin: bool,
    /// Pin the reading thread to this CPU.
    #[arg(long = "core", alias = "cpu", value_name = "CPU")]
    cpu: Option<usize>,
    /// Print one JSON object instead of text.
    #[arg(long)]
    json: bool,
    /// Add this many ns to the clock.
    #[arg(long, value_name = "NS", default_value = "0", allow_negative_numbers = true, hide = true)]
    clock_ahead_ns: i64,
    /// Count this record as lost.
    #[arg(long, value_name = "SEQUENCE", hide = true)]
    planted_loss: Option<u64>,
}

pub fn run(args: Args) -> Outcome {
    let stop = watch_signals()?;
    match args.role {
        None => one_host(args, &stop),
        Some(RemoteRole::Source(args)) => source(args, &stop),
        Some(RemoteRole::Reader(args)) => reader(args, &stop),
    }
}

/// SIGINT and SIGTERM end a run. Its files are deleted.
fn watch_signals() -> Result<Arc<AtomicBool>, Failure> {
    let signals = take_signals()?;
    let stop = Arc::new(AtomicBool::new(false));
    let stopped = stop.clone();
    let watch = move || {
        loop {
            match signals.wait(CHECK_EVERY) {
                Ok(Some(Signal::Stop)) | Err(_) => return stopped.store(true, Ordering::Relaxed),
                Ok(_) => {}
            }
        }
    };
    // The thread ends with the process.
    let spawned = std::thread::Builder::new().name("sluice-signals".into()).spawn(watch);
    spawned.map_err(|error| Failure::host(format!("a thread: {error}")))?;
    Ok(stop)
}

fn failed(error: StressError) -> Failure {
    match error.is_usage() {
        true => Failure::usage(error.to_string()),
        false => Failure::host(error.to_string()),
    }
}

fn exit(verdict: StressResult) -> Exit {
    match verdict {
        StressResult::Whole => Exit::Done,
        StressResult::Gaps => Exit::Damage,
        StressResult::Broken => Exit::Difference,
    }
}

fn one_host(args: Args, stop: &AtomicBool) -> Outcome {
    let settings = LocalSettings {
        load: args.load.load(),
        mirror: args.mirror,
        join_after: args.join_after,
        dup: args.dup,
        linger: args.linger_us,
        inline: args.inline,
        spin: args.spin,
        interface: args.iface,
        capacity: args.load.capacity,
        cpus: args.cpus,
        planted_loss: args.planted_loss,
        folder: "/dev/shm".into(),
    };
    let report = local::run(&settings, stop).map_err(failed)?;
    match args.load.json {
        true => println!("{}", report.json()),
        false => print_local(&report),
    }
    Ok(exit(report.verdict()))
}

fn source(args: SourceArgs, stop: &AtomicBool) -> Outcome {
    args.insecure.check(args.listen)?;
    let settings = SourceSettings {
        load: args.load.load(),
        ring: args.ring,
        capacity: args.load.capacity,
        listen: args.listen,
        readers: args.readers,
        wait: args.wait,
        spin: args.spin,
        cpu: args.cpu,
    };
    let report =
        source::run(&settings, stop, |address| tracing::info!(%address, "waiting for the readers")).map_err(failed)?;
    match args.load.json {
        true => println!("{}", report.json()),
        false => print_source(&report),
    }
    let silent: Vec<&String> = report.readers.iter().filter_map(|reader| reader.as_ref().err()).collect();
    match silent.first() {
        Some(what) => Err(Failure::host(format!("{} reader(s) sent no result; the first: {what}", silent.len()))),
        None => Ok(exit(report.verdict())),
    }
}

fn reader(args: ReaderArgs, stop: &AtomicBool) -> Outcome {
    let settings = ReaderSettings {
        ring: args.ring,
        source: args.source,
        wait: args.wait,
        spin: args.spin,
        cpu: args.cpu,
        clock_ahead_ns: args.clock_ahead_ns,
        planted_loss: args.planted_loss,
    };
    let report = reader::run(&settings, stop).map_err(failed)?;
    match args.json {
        true => println!("{}", report.json()),
        false => print_reader(&report),
    }
    Ok(exit(report.verdict()))
}

fn print_local(report: &LocalReport) {
    print_produced(&report.produced, report.mirror.unwrap_or("no mirror"));
    print_delivery(&report.counts, &report.delivery);
    if let Some(copied) = &report.copied {
        println!(
            "mirror     from {}; NAKs {}, repaired {}, gaps {} ({} records), again {}, early {}, datagrams {}",
            copied.first,
            copied.naks,
            copied.repaired,
            copied.gaps,
            copied.gap_records,
            copied.duplicates,
            copied.early,
            copied.datagrams
        );
    }
    println!("us              p50        p90        p99      p99.9        max");
    print_percentiles("push-read", &report.latency);
    print_percentiles("due-read", &report.latency_from_schedule);
    print_percentiles("late push", &report.produced.lateness);
    print_verdict(report.verdict(), 0);
}

fn print_produced(produced: &Produced, how: &str) {
    let Load { rate, seconds, size, .. } = produced.load;
    let spacing = match produced.load.burst() {
        1 => "evenly".to_string(),
        burst => format!("{burst} at once"),
    };
    println!("load       {how}: {size} bytes at {rate}/s for {seconds} s, {spacing}");
    println!("published  {} at {:.0}/s", produced.pushed, produced.rate);
}

fn print_delivery(counts: &Counts, delivery: &Delivery) {
    println!(
        "delivered  {} of {} ({:.4} %), {} to {}; lost {}, lapped {} (in gaps {}), reordered {}, wrong {}",
        delivery.received,
        delivery.expected,
        delivery.ratio() * 100.0,
        delivery.first,
        delivery.last,
        delivery.lost,
        counts.lapped,
        counts.skipped,
        counts.reordered,
        counts.wrong
    );
}

fn print_percentiles(what: &str, of: &Percentiles) {
    print!("{what:<10}");
    [of.p50, of.p90, of.p99, of.p999, of.max].iter().for_each(|ns| print!(" {:>10.1}", *ns as f64 / 1e3));
    println!();
}

fn print_verdict(verdict: StressResult, late_records: u64) {
    if verdict == StressResult::Gaps && late_records > 0 {
        return println!(
            "verdict    late: a mirror is still {late_records} behind, and has delivered no record for 2 s"
        );
    }
    println!(
        "verdict    {}",
        match verdict {
            StressResult::Whole => "whole: every record, in order",
            StressResult::Gaps => "gaps: records are missing, and the ring reported all of them",
            StressResult::Broken => "broken: records are missing without a report, out of order or damaged",
        }
    );
}

fn print_source(report: &SourceReport) {
    print_produced(&report.produced, "source");
    println!("us              p50        p90        p99      p99.9        max");
    print_percentiles("late push", &report.produced.lateness);
    for reader in &report.readers {
        match reader {
            Ok(reader) => print_remote(reader),
            Err(what) => println!("reader     {what}"),
        }
    }
    let late = report.readers.iter().flatten().map(|reader| late_records(&reader.counts, &reader.delivery));
    print_verdict(report.verdict(), late.max().unwrap_or(0));
}

fn print_remote(reader: &RemoteReport) {
    println!("reader     {}", reader.peer);
    print_delivery(&reader.counts, &reader.delivery);
    println!(
        "clock      ahead by {} ns, then by {} ns ({:+.2} ppm); known to ±{} ns ({} and {} probes)",
        reader.clock.before.offset_ns,
        reader.clock.after.offset_ns,
        reader.clock.drift_ppm(),
        reader.clock.bound_ns(),
        reader.clock.before.probes,
        reader.clock.after.probes
    );
    let bound = reader.clock.bound_ns() as f64 / 1e3;
    print_percentiles("one way", &reader.one_way);
    match reader.is_blurred() {
        false => println!("           each ±{bound:.1} us, {} records timed", reader.one_way.count),
        true => println!(
            "           each ±{bound:.1} us, which is more than the median: the true delay may have any value in this range"
        ),
    }
}

fn print_reader(report: &ReaderReport) {
    print_delivery(&report.counts, &report.delivery);
    print_verdict(report.verdict(), late_records(&report.counts, &report.delivery));
}
