//! `sluice feed protocols`: lists the known protocols, or prints one as TOML.

use sluice_runtime::config::capture::checked::Checked;
use sluice_runtime::config::capture::protocols::{ABOUT, About, about_name, built_in, nearest, to_toml};

use crate::cli::{Exit, Failure, Outcome};

/// Arguments of `sluice feed protocols`.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// Print this protocol as TOML. Change the text to describe your own one. Names of Databento also work (`GLBX.MDP3`).
    pub name: Option<String>,
    /// Print one JSON object in each line instead of a table.
    #[arg(long, conflicts_with = "name")]
    pub json: bool,
}

pub fn run(args: Args) -> Outcome {
    if let Some(name) = &args.name {
        let about = about_name(name);
        let form = about.and_then(|about| built_in().iter().find(|form| form.name == about.name));
        if let (Some(about), None) = (about, form) {
            let what = format!("{} needs special code, so no [[protocol]] can describe it", about.name);
            return Err(Failure::usage(what));
        }
        let Some(form) = form else {
            let near = nearest(name).map_or(String::new(), |near| format!(": did you mean {near}?"));
            let what = format!("unknown protocol \"{name}\"{near}; \"sluice feed protocols\" lists them");
            return Err(Failure::usage(what));
        };
        print!("{}", to_toml(form));
        return Ok(Exit::Done);
    }
    if args.json {
        for about in ABOUT {
            let checked = Checked::of(about.name);
            let row = serde_json::json!({
                "name": about.name, "markets": about.markets, "checked_with": checked.label(),
                "datasets": about.datasets, "specification": checked.specification, "sections": checked.sections,
                "real_packets": checked.packets,
            });
            println!("{row}");
        }
        return Ok(Exit::Done);
    }
    let mut rows = vec![["protocol", "checked with", "markets"].map(String::from).to_vec()];
    let row = |about: &About| [about.name, Checked::of(about.name).label(), about.markets].map(String::from).to_vec();
    rows.extend(ABOUT.iter().map(row));
    print_columns(&rows);
    let mut rows = vec![["protocol", "specification", "sections"].map(String::from).to_vec()];
    rows.extend(ABOUT.iter().filter_map(|about| {
        let checked = Checked::of(about.name);
        Some(vec![about.name.to_string(), checked.specification.clone()?, checked.sections.clone()?])
    }));
    println!();
    print_columns(&rows);
    println!("\nsluice feed protocols NAME prints one as TOML. Change it to describe your own protocol.");
    Ok(Exit::Done)
}

/// Rows of text, with all columns aligned to the left.
fn print_columns(rows: &[Vec<String>]) {
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);
    let (first, second) = (width(0), width(1));
    for row in rows {
        println!("{:first$}  {:second$}  {}", row[0], row[1], row[2]);
    }
}
