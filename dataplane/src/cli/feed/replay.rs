//! `sluice feed bench`: runs a capture from memory through the stages and measures each of them.

use serde_json::json;
use sluice_base::measure::percentiles::Percentiles;
use sluice_base::sys::process::{cpu, stop};
use sluice_base::units::counted;
use sluice_base::wire::framing::segment::Protocol;
use sluice_capture::replay::{CoreReplay, Image, ReplaySettings, StageTimes, replay};
use sluice_runtime::values;

use crate::cli::{Exit, Failure, Outcome};
use crate::offline::folder::CaptureList;
use crate::offline::inputs;
use crate::offline::protocol::nothing::Nothing;
use crate::offline::protocol::{self, Transport};
use crate::offline::segments::Frames;

/// Arguments of `sluice feed bench`.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// The capture, or a folder of captures: pcap or pcapng, plain or compressed; `-` reads standard input.
    #[arg(value_parser = crate::cli::input_flags::local_text)]
    pub file: String,
    /// Number of cores. Each one is pinned and replays the complete capture.
    #[arg(long, default_value_t = 1, value_name = "N")]
    pub cores: usize,
    /// Packets a second on each core, such as 20k or 1.5m. Without it: as fast as possible.
    #[arg(long, value_name = "R", value_parser = values::rate)]
    pub rate: Option<f64>,
    /// Also run the arbiter: every packet arrives on side A, then on side B.
    #[arg(long)]
    pub arbiter: bool,
    /// Number of passes over the capture. Sequence numbers and offsets continue from pass to pass.
    #[arg(long, default_value_t = 1, value_name = "N")]
    pub loops: u64,
    /// The feed's protocol: a name from `sluice feed protocols`, or a file FILE.toml with a [[protocol]]. `auto` detects it from the
    /// first packets, but assumes "iex-tp" for standard input.
    #[arg(long, value_name = "NAME", default_value = "auto", value_parser = protocol::argument)]
    pub protocol: Transport,
    /// Print one JSON object instead of text.
    #[arg(long)]
    pub json: bool,
}

pub fn run(args: Args) -> Outcome {
    let cpus = cpu::allowed();
    if args.cores == 0 || args.cores > cpus.len() {
        return Err(Failure::usage(format!(
            "--cores {}: this process may use {} CPUs ({cpus:?})",
            args.cores,
            cpus.len()
        )));
    }
    if args.loops == 0 {
        return Err(Failure::usage("--loops 0: give at least 1"));
    }
    let files = CaptureList::of_path(&args.file)?;
    let load = |protocol| {
        Image::load(protocol, |take| {
            let read = inputs::open_without_signals(&files, None)?.run(|from| take(&from.packet));
            read.report_files();
            Ok::<_, Failure>((read.damage.len() + read.unread.len()) as u64)
        })
    };
    let settled = protocol::settled(args.protocol, &files)?;
    protocol::print_others(settled);
    let mut image = load(settled.fixed().unwrap_or(Protocol::IexTp))?;
    if image.packets() == 0 {
        let Some(found) = find_protocol(&files, settled)? else { return Ok(Exit::NothingFound) };
        image = load(found)?;
    }
    // Until here there is nothing to report, and a signal ends the process.
    crate::offline::listen_for_stop()?;
    let settings = ReplaySettings { loops: args.loops, rate: args.rate, arbiter: args.arbiter };
    let (skipped, damage, bytes) = (image.skipped, image.damage, image.bytes());
    let threads: Vec<_> = cpus[..args.cores]
        .iter()
        .map(|&cpu| {
            let image = image.clone();
            std::thread::spawn(move || replay(image, Some(cpu), &settings))
        })
        .collect();
    let mut cores = Vec::new();
    for thread in threads {
        cores.push(
            thread.join().map_err(|_| Failure { message: "a replay thread panicked".into(), exit: Exit::Internal })?,
        );
    }
    if args.json {
        println!(
            "{}",
            json!({"file": args.file, "skipped": skipped, "damage": damage, "bytes": bytes, "cores": cores.iter().map(core_json).collect::<Vec<_>>()})
        );
    } else {
        println!(
            "{}: {}, {bytes} bytes in memory, {} left out",
            args.file,
            counted(image.packets() as u64, "packet"),
            counted(skipped, "other frame")
        );
        cores.iter().for_each(print_core);
    }
    if stop::asked() {
        eprintln!("sluice: interrupted: the report covers the packets until then");
        return Ok(Exit::Damage);
    }
    Ok(if damage > 0 { Exit::Damage } else { Exit::Done })
}

/// Finds the protocol of a file without known packets. If there is none, explains what the file contains.
fn find_protocol(files: &CaptureList, transport: Transport) -> Result<Option<Protocol>, Failure> {
    if inputs::is_pipe(files.name()) {
        let what = "no packet of this protocol: give --protocol, or use a file instead of a pipe";
        return Err(Failure { message: format!("{}: {what}", files.name()), exit: Exit::NothingFound });
    }
    let (mut frames, mut found) = (Frames::default(), None);
    inputs::open(files, None)?.run(|from| {
        frames.datagram(from.packet.data, from.packet.link, transport, false, |segment, _| {
            found.get_or_insert(segment.session.protocol);
            Ok(())
        });
    });
    if found.is_none() {
        Nothing::explain(&frames.seen, &frames.samples, "bench", files.name(), transport).print();
    }
    Ok(found)
}

fn core_json(core: &CoreReplay) -> serde_json::Value {
    let stage = |times: &StageTimes, scale: f64| {
        let of = Percentiles::from(times);
        let [p50, p90, p99, max] = [of.p50, of.p90, of.p99, of.max].map(|time| time as f64 / scale);
        json!({"p50": p50, "p90": p90, "p99": p99, "max": max, "mean": times.mean() / scale})
    };
    let stages: serde_json::Map<String, serde_json::Value> =
        core.stages.iter().map(|(name, times)| ((*name).to_string(), stage(times, 1_000.0))).collect();
    json!({
        "cpu": core.cpu, "packets": core.packets, "messages": core.messages, "gaps": core.gaps,
        "emitted": core.emitted, "seconds": core.wall_ns as f64 / 1e9,
        "packets_per_second": core.packets as f64 / (core.wall_ns as f64 / 1e9),
        "ns_per_packet": core.wall_ns as f64 / core.packets as f64,
        "stage_ns_per_packet": stages,
        "latency_ns": core.latency.as_ref().map(|latency| stage(latency, 1.0)),
    })
}

fn print_core(core: &CoreReplay) {
    let pinned = core.cpu.map_or("not pinned".to_string(), |cpu| format!("cpu {cpu}"));
    println!(
        "{pinned}: {}, {}, {} in {:.3} s: {:.2} M packets/s, {:.1} ns for each packet in total",
        counted(core.packets, "packet"),
        counted(core.messages, "message"),
        counted(core.gaps, "gap"),
        core.wall_ns as f64 / 1e9,
        core.packets as f64 * 1e3 / core.wall_ns as f64,
        core.wall_ns as f64 / core.packets as f64
    );
    for (name, times) in &core.stages {
        let of = Percentiles::from(times);
        let [p50, p90, p99, max] = [of.p50, of.p90, of.p99, of.max].map(|picoseconds| picoseconds as f64 / 1e3);
        let mean = times.mean() / 1e3;
        println!("  {name:<18} ns a packet: mean {mean:.1}, p50 {p50:.1}, p90 {p90:.1}, p99 {p99:.1}, max {max:.1}");
    }
    if let Some(latency) = &core.latency {
        let Percentiles { p50, p90, p99, max, .. } = latency.into();
        println!("  schedule to done   ns: p50 {p50}, p90 {p90}, p99 {p99}, max {max}");
    }
    println!("  checksum {:016x}", core.checksum);
}
