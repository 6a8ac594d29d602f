//! `sluice feed protocols`: lists the known protocols, or prints one as TOML.

use crate::cli::{Exit, Failure, Outcome};
use crate::config::capture::protocols::{ABOUT, about_name, built_in, nearest, to_toml};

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
            let row = serde_json::json!({
                "name": about.name, "markets": about.markets, "checked_with": about.checked.label(),
                "datasets": about.datasets,
            });
            println!("{row}");
        }
        return Ok(Exit::Done);
    }
    let mut rows = vec![["protocol", "checked with", "markets"].map(String::from).to_vec()];
    rows.extend(
        ABOUT.iter().map(|about| [about.name, about.checked.label(), about.markets].map(String::from).to_vec()),
    );
    print_columns(&rows);
    println!("\nsluice feed protocols NAME prints one as TOML. Change it to describe your own protocol.");
    Ok(Exit::Done)
}

/// Rows of text, with all columns aligned to the left.
fn print_columns(rows: &[Vec<String>]) {
    let width = |column: usize| rows.iter().map(|row| row[column].len()).max().unwrap_or(0);
    let (first, second) = (width(0), width(1));
    for row in rows {
        println!("{:first$}  {:second$}  {}", row[0], row[1], row[2]);
    }
}
