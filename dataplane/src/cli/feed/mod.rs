//! `sluice feed`: check, split, merge, decode, generate and play captures of feeds.
//!
//! Never does: more than parse, call and print.

use super::Outcome;

pub mod answer;
pub mod arbitrate;
pub mod decode;
pub mod gaps;
pub mod generate;
pub mod interface;
pub mod play;
pub mod protocols;
pub mod replay;
pub mod split;

/// The verbs of `sluice feed`.
#[derive(clap::Subcommand, Debug)]
pub enum Command {
    /// The long form of `sluice FILE`: check whether captures are complete, and report the gaps of each stream.
    Gaps(gaps::Args),
    /// Create sides A and B from one capture, with chosen losses and delays, and list what each side has lost.
    Split(split::Args),
    /// Merge the A and B captures of one feed and report the messages that both have lost.
    Arbitrate(arbitrate::Args),
    /// Measure how fast this host processes a capture, for each stage. Sends nothing.
    #[command(name = "bench", alias = "replay")]
    Replay(replay::Args),
    /// Print each message of a capture or an interface in one fixed set of columns. For tables, use `store query`.
    Decode(decode::Args),
    /// Write a generated session of a protocol as pcapng. The same flags give the same file.
    ///
    /// The session ends with an end mark if the protocol has one. Without it, the verdict is not `Complete`.
    Generate(generate::Args),
    /// Send the frames of a capture on an interface.
    Play(play::Args),
    /// Send lost messages again from a store, to capture hosts that ask for them.
    Answer(answer::Args),
    /// List the known protocols, or print one as TOML.
    Protocols(protocols::Args),
}

pub fn run(command: Command) -> Outcome {
    match command {
        Command::Gaps(args) => gaps::run(args),
        Command::Split(args) => split::run(args),
        Command::Arbitrate(args) => arbitrate::run(args),
        Command::Replay(args) => replay::run(args),
        Command::Decode(args) => decode::run(args),
        Command::Generate(args) => generate::run(args),
        Command::Play(args) => play::run(args),
        Command::Answer(args) => answer::run(args),
        Command::Protocols(args) => protocols::run(args),
    }
}
