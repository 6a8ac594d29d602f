//! Fits an example to the test's host, as a site would: fewer CPUs, smaller sizes, and no zero-copy. All other keys stay.

use toml::{Table, Value};

/// Section, key and value. Some hosts let a container lock only 8 MiB, which all queues must share.
const COUNTS: [(&str, &str, i64); 4] =
    [("store", "blocks_in_flight", 8), ("interface", "ring", 64), ("interface", "frames", 0), ("feed", "link", 64)];
/// Section, key and value, for keys that an example has set. `free_min` would delete the segments on a small disk.
const SMALLER: [(&str, &str, &str); 4] = [
    ("interface", "zero_copy", "off"),
    ("feed", "publish_arena", "4MiB"),
    ("store", "segment", "64MiB"),
    ("store", "free_min", "1MiB"),
];
/// The keys that name cores.
const CORE_KEYS: [&str; 5] = ["core", "cores", "publish_core", "source_core", "encoder_cores"];

/// Changes `config` for a host with these CPUs.
pub fn fit(config: &mut Table, cpus: &[i64]) {
    fold_cores(config, cpus);
    for (section, key, count) in COUNTS {
        sections(config, section).for_each(|table| drop(table.insert(key.into(), count.into())));
    }
    sections(config, "store").for_each(|table| drop(table.insert("block".into(), "256KiB".into())));
    for (section, key, value) in SMALLER {
        sections(config, section).filter_map(|table| table.get_mut(key)).for_each(|old| *old = value.into());
    }
    for queues in sections(config, "interface").filter_map(|table| table.get_mut("queues")) {
        *queues = queues.as_integer().unwrap_or(0).min(cpus.len() as i64).into();
    }
}

/// The name of each interface, and the number of its queues.
pub fn interfaces(config: &mut Table) -> Vec<(String, i64)> {
    let queues = |table: &Table| table.get("queues").and_then(Value::as_integer).unwrap_or(0).max(1);
    sections(config, "interface").map(|table| (name(table), queues(table))).collect()
}

fn sections<'a>(config: &'a mut Table, section: &str) -> impl Iterator<Item = &'a mut Table> + use<'a> {
    config.get_mut(section).and_then(Value::as_array_mut).into_iter().flatten().filter_map(Value::as_table_mut)
}

fn name(table: &Table) -> String {
    table.get("name").and_then(Value::as_str).unwrap_or_default().into()
}

/// Two cores cannot share a CPU. So the first cores get the CPUs, and the workers of the others in turn.
fn fold_cores(config: &mut Table, cpus: &[i64]) {
    let names: Vec<String> = sections(config, "core").map(|core| name(core)).collect();
    if let Some(Value::Array(cores)) = config.get_mut("core") {
        cores.truncate(cpus.len());
    }
    sections(config, "core").zip(cpus).for_each(|(core, cpu)| drop(core.insert("cpu".into(), (*cpu).into())));
    let kept = |old: &str| names.iter().position(|name| name == old).map(|index| names[index % cpus.len()].clone());
    config.iter_mut().for_each(|(_, value)| rename_cores(value, false, &kept));
}

fn rename_cores(value: &mut Value, names_cores: bool, kept: &dyn Fn(&str) -> Option<String>) {
    match value {
        Value::String(name) if names_cores => *name = kept(name).unwrap_or_else(|| name.clone()),
        Value::Array(values) => {
            values.iter_mut().for_each(|value| rename_cores(value, names_cores, kept));
            if names_cores {
                values.sort_by_key(Value::to_string);
                values.dedup();
            }
        }
        Value::Table(table) => {
            table.iter_mut().for_each(|(key, value)| rename_cores(value, CORE_KEYS.contains(&key.as_str()), kept));
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn workers_move_to_the_remaining_cores() {
        let example = r#"core = [{ name = "a", cpu = 2, idle = "spin" }, { name = "b", cpu = 3 }, { name = "c", cpu = 4 }]
                         ledger.serve = { core = "c", encoder_cores = ["a", "b", "c"], data_dir = "c" }"#;
        let fitted = r#"core = [{ name = "a", cpu = 6, idle = "spin" }, { name = "b", cpu = 7 }]
                        ledger.serve = { core = "a", encoder_cores = ["a", "b"], data_dir = "c" }"#;
        let mut config: Table = example.parse().expect("TOML");
        fit(&mut config, &[6, 7]);
        assert_eq!(config, fitted.parse().expect("TOML"));
    }
}
