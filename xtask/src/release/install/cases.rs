//! Runs each example of the package under the unit, and each feature that the sandbox could break.
//!
//! A case is a shell script in `cases/`. It starts the service, and shows that the work was done. `cases/site.sh` has its tools.

use std::collections::BTreeMap;
use std::path::PathBuf;

use super::root::Root;
use super::{Checks, bucket, fit};
use crate::shell;

/// The package's copies of the examples.
const EXAMPLES: &str = "/usr/share/sluice/config";
/// The files that all cases share.
const SITE: &str = "/srv/site";
/// The addresses that the examples name, and one for other hosts.
const ADDRESSES: [&str; 4] = ["10.0.0.5/24", "10.0.0.7/24", "10.0.0.9/24", "10.77.0.1/24"];
/// The first ledger of the stand-in node.
const FIRST_LEDGER: u32 = 55_000_000;

/// Runs the cases. The service is stopped before and after, and keeps its configuration and data.
pub fn run(root: &Root, checks: &mut Checks) -> Result<(), String> {
    let cpus = cpus(&read("/proc/self/status".into())?);
    checks.hold("each example has a case", each_has_a_case(&shell::file_names(&root.path(EXAMPLES))?))?;
    // The feed of capture-100g.toml needs two cores for its parts.
    if cpus.len() < 2 {
        println!("{}", crate::skipped::line("install examples", "they need two CPUs"));
        return Ok(());
    }
    network(&fit_examples(root, &cpus)?)?;
    certificates(root)?;
    let ledgers = root.path(SITE).join("ledgers.xdr");
    std::fs::write(&ledgers, meta_stream()).map_err(|error| format!("{}: {error}", ledgers.display()))?;
    bucket::start(root.path(SITE).join("bucket"))?;
    let tools = read(scripts().join("site.sh"))?;
    root.shell(&format!("{tools}\nbuild_site"))?;
    for kind in ["examples", "features"] {
        let mut names = shell::file_names(&scripts().join(kind))?;
        names.sort();
        for name in names {
            let case = read(scripts().join(kind).join(&name))?;
            let output = root.output(&format!("{tools}\nbegin\n{case}\nfinish"));
            let skips = output.iter().flat_map(|text| text.lines()).filter_map(|line| line.strip_prefix("skip: "));
            skips.for_each(|reason| println!("{}", crate::skipped::line(&format!("install {name}"), reason)));
            checks.hold(&format!("under the unit: {kind}/{name}"), output.map(drop))?;
        }
    }
    root.shell(&format!("{tools}\nleave_site"))
}

fn scripts() -> PathBuf {
    shell::root().join("xtask/src/release/install/cases")
}

fn read(path: PathBuf) -> Result<String, String> {
    std::fs::read_to_string(&path).map_err(|error| format!("{}: {error}", path.display()))
}

fn each_has_a_case(examples: &[String]) -> Result<(), String> {
    examples.iter().try_for_each(|example| {
        let case = scripts().join("examples").join(example).with_extension("sh");
        case.is_file().ok_or_else(|| format!("example {example} has no case: write {}", case.display()))
    })
}

/// Writes the fitted examples to the site's folder. Returns their interfaces, with the number of queues.
fn fit_examples(root: &Root, cpus: &[i64]) -> Result<BTreeMap<String, i64>, String> {
    let mut interfaces = BTreeMap::new();
    for name in shell::file_names(&root.path(EXAMPLES))? {
        let text = read(root.path(EXAMPLES).join(&name))?;
        let mut config: toml::Table = text.parse().map_err(|error| format!("{name}: {error}"))?;
        fit::fit(&mut config, cpus);
        interfaces.extend(fit::interfaces(&mut config));
        shell::write(&root.path(SITE).join(name), &config.to_string())?;
    }
    Ok(interfaces)
}

/// The first two CPUs that a process may use, so that every host runs the same test.
fn cpus(status: &str) -> Vec<i64> {
    let list = status.lines().find_map(|line| line.strip_prefix("Cpus_allowed_list:")).unwrap_or_default();
    let range = |part: &str| {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        Some(first.parse::<i64>().ok()?..=last.parse().ok()?)
    };
    list.trim().split(',').filter_map(range).flatten().take(2).collect()
}

/// Makes each interface `NAME` as a veth, with `far-NAME` at its other end. The interface `site` has the addresses.
fn network(interfaces: &BTreeMap<String, i64>) -> Result<(), String> {
    let ip = |line: String| shell::output(shell::command("ip").args(line.split(' '))).map(drop);
    for (name, count) in interfaces.iter().map(|(name, count)| (name.as_str(), *count)).chain([("site", 1)]) {
        let queues = format!("numrxqueues {count} numtxqueues {count}");
        ip(format!("link add {name} {queues} type veth peer name far-{name} {queues}"))?;
        ip(format!("link set {name} up"))?;
        ip(format!("link set far-{name} up"))?;
    }
    ADDRESSES.iter().try_for_each(|address| ip(format!("address add {address} dev site")))?;
    ip("route add 224.0.0.0/4 dev site".into())
}

/// Two self-signed certificates for the name in the examples. The minimal Debian has no openssl.
fn certificates(root: &Root) -> Result<(), String> {
    for name in ["old", "new"] {
        let request = format!(
            "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -keyout {name}.key -out {name}.crt \
             -subj /CN={name} -addext subjectAltName=DNS:core.example.net -addext basicConstraints=critical,CA:FALSE"
        );
        shell::quiet(shell::command("openssl").current_dir(root.path(SITE)).args(request.split(' ')))?;
    }
    Ok(())
}

/// Three ledgers as a node writes them. Each has a record mark, and a LedgerCloseMeta that is empty up to its sequence.
fn meta_stream() -> Vec<u8> {
    const BEFORE_SEQUENCE_BYTES: usize = 184;
    const META_BYTES: u32 = 300_000;
    let mut stream = Vec::new();
    for sequence in FIRST_LEDGER..FIRST_LEDGER + 3 {
        let mut meta = vec![0; BEFORE_SEQUENCE_BYTES];
        meta.extend(sequence.to_be_bytes());
        meta.resize(META_BYTES as usize, sequence as u8);
        stream.extend((1 << 31 | META_BYTES).to_be_bytes());
        stream.extend(meta);
    }
    stream
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_example_needs_a_case() {
        assert_eq!(each_has_a_case(&shell::file_names(&shell::root().join("config")).expect("the examples")), Ok(()));
        assert!(each_has_a_case(&["new.toml".into()]).is_err_and(|reason| reason.contains("examples/new.sh")));
    }

    #[test]
    fn the_first_two_cpus_are_taken() {
        for (list, expected) in [("0-63", &[0, 1][..]), ("3,8-11", &[3, 8]), ("5", &[5])] {
            assert_eq!(cpus(&format!("Name:\tx\nCpus_allowed_list:\t{list}\n")), expected);
        }
    }
}
