//! One trial of `bench/peers/mirrors.py`: a product copies a feed's records from this network namespace into another one.
//!
//! It prints its figures as one JSON object. bench/README.md has the method.

// A measurement may read the clock; the product reads it in `sys::clock` alone.
#![allow(clippy::disallowed_methods)]

#[cfg(feature = "aeron")]
mod aeron;
mod product;
mod ringfire_mirror;
mod sluice_mirror;
mod trial;

use product::Transport;
use trial::Trial;

fn main() {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [tool, folder, namespace, rate, milliseconds] = &args[..] else {
        eprintln!("sluice-bench-mirrors TOOL FOLDER NAMESPACE RECORDS_PER_SECOND MILLISECONDS");
        std::process::exit(2);
    };
    let number = |text: &str| text.parse().unwrap_or_else(|_| panic!("\"{text}\" is not a number"));
    std::env::set_current_dir(folder).expect("the folder for the rings");

    // The other threads would wait for the one that has failed.
    std::panic::set_hook(Box::new(|panic| {
        eprintln!("{panic}");
        std::process::exit(1);
    }));

    let trial = Trial::new(namespace, number(rate), number(milliseconds));
    let figures = match tool.as_str() {
        "sluice, UDP" => trial.run(sluice_mirror::Sluice(Transport::Udp)),
        "sluice, TCP" => trial.run(sluice_mirror::Sluice(Transport::Tcp)),
        "ringfire, UDP" => trial.run(ringfire_mirror::Ringfire(Transport::Udp)),
        "ringfire, TCP" => trial.run(ringfire_mirror::Ringfire(Transport::Tcp)),
        #[cfg(feature = "aeron")]
        "Aeron" => trial.run(aeron::AeronUdp),
        _ => panic!("this build has no tool \"{tool}\""),
    };
    println!("{figures}");
}
