//! Chooses `block` and `blocks_in_flight` for each store whose section lacks them. It does not ask the host: a start can lower the count.

use serde::Deserialize;
use serde::de::IgnoredAny;

use crate::config::Store;
use crate::config::root::Config;

/// The keys that a file sets.
#[derive(Deserialize)]
struct Given {
    #[serde(default)]
    store: Vec<GivenStore>,
}

#[derive(Deserialize)]
struct GivenStore {
    block: Option<IgnoredAny>,
    blocks_in_flight: Option<IgnoredAny>,
}

/// `text` is the source of `config`.
pub(super) fn choose(config: &mut Config, text: &str) -> Result<(), toml::de::Error> {
    for (store, given) in config.stores.iter_mut().zip(toml::from_str::<Given>(text)?.store) {
        if given.block.is_none() {
            store.block = store.fitted_block();
        }
        if given.blocks_in_flight.is_some() {
            continue;
        }

        // Files wait for a stalled disk.
        let is_live = config.feeds.iter().any(|feed| feed.store.as_ref() == Some(&store.name) && !feed.is_files());
        store.blocks_in_flight =
            if is_live { Store::blocks_of_live_input(store.block) } else { store.default_blocks_min() };
        store.has_default_blocks = true;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::config::parse;

    #[test]
    fn a_live_store_gets_64_mib_and_at_least_64_blocks() {
        let (live, file) = ("interface = 'eth1'", "source = 'file', file = 'a.pcap'");
        for (side, keys, block_kib, blocks) in [
            (live, "", 1024, 64),
            (live, "block = '128KiB'", 128, 512),
            (live, "block = '4MiB'", 4096, 64),
            (live, "blocks_in_flight = 8", 1024, 8),
            (live, "segment = '4MiB'", 1024, 64),
            (live, "segment = '4MB'", 512, 128),
            (live, "segment = '1MiB'", 256, 256),
            (live, "segment = 0", 128, 512),
            (file, "", 1024, 16),
            (file, "block = '256KiB'", 256, 64),
        ] {
            let text = format!(
                "feed = [{{ name = 'f', protocol = 'iex-tp', core = 'c', store = 's', side = [{{ name = 'A', {side} }}] }}]
                 [[store]]\nname = 's'\npath = 's'\ncore = 'c'\n{keys}"
            );
            let store = &parse(&text).expect("parses").stores[0];
            assert_eq!((store.block.0 >> 10, store.blocks_in_flight), (block_kib, blocks), "{side}, {keys}");
        }
    }
}
