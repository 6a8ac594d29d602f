//! Sizes the write buffer of each store whose section has no `blocks_in_flight`. It does not ask the host: a start can lower the result.

use serde::Deserialize;

use crate::config::Store;
use crate::config::root::Config;

/// The counts that a file sets.
#[derive(Deserialize)]
struct Given {
    #[serde(default)]
    store: Vec<GivenStore>,
}

#[derive(Deserialize)]
struct GivenStore {
    blocks_in_flight: Option<u32>,
}

/// `text` is the source of `config`.
pub(super) fn choose(config: &mut Config, text: &str) -> Result<(), toml::de::Error> {
    for (store, given) in config.stores.iter_mut().zip(toml::from_str::<Given>(text)?.store) {
        if given.blocks_in_flight.is_some() {
            continue;
        }

        // Files wait for a stalled disk.
        let is_live = config.feeds.iter().any(|feed| feed.store.as_ref() == Some(&store.name) && !feed.is_files());
        store.blocks_in_flight =
            if is_live { Store::blocks_of_live_input(store.block) } else { Store::DEFAULT_BLOCKS_MIN };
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
        for (side, keys, blocks) in [
            (live, "", 256),
            (live, "block = '128KiB'", 512),
            (live, "block = '4MiB'", 64),
            (live, "blocks_in_flight = 8", 8),
            (file, "", 64),
        ] {
            let text = format!(
                "feed = [{{ name = 'f', protocol = 'iex-tp', core = 'c', store = 's', side = [{{ name = 'A', {side} }}] }}]
                 [[store]]\nname = 's'\npath = 's'\ncore = 'c'\n{keys}"
            );
            assert_eq!(parse(&text).expect("parses").stores[0].blocks_in_flight, blocks, "{side}, {keys}");
        }
    }
}
