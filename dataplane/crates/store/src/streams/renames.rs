//! The names that the protocol of one live feed has had, from the store's file `streams.channels`.

use std::collections::HashMap;
use std::path::Path;

use sluice_base::sys::file;

/// The name of the file in the store's own directory.
pub(crate) const FILE_NAME: &str = "streams.channels";
/// 512 bytes for each number that a key can have.
pub(crate) const FILE_BYTES_MAX: u64 = 512 << 16;

/// The present name for each earlier one.
#[derive(Debug, Default)]
pub struct Renames(HashMap<String, String>);

impl Renames {
    /// A protocol was renamed if the same feed has the same groups under a later name.
    pub fn read(store: &Path) -> Renames {
        let bytes = file::read_small(&store.join(FILE_NAME), FILE_BYTES_MAX).unwrap_or_default();
        let text = String::from_utf8_lossy(&bytes);

        let mut newest = HashMap::new();
        let mut renames = HashMap::new();
        for line in text.lines().rev() {
            let [name, _, groups, _, feed] = Vec::from_iter(line.splitn(5, '\t'))[..] else { continue };
            for group in groups.split_whitespace().filter(|_| !feed.is_empty()) {
                let present = *newest.entry((feed, group)).or_insert(name);
                renames.extend((present != name).then(|| (name.to_owned(), present.to_owned())));
            }
        }
        Renames(renames)
    }

    /// Whether two prefixes of keys belong to one feed. IEX's feeds share a name, and differ behind it: `iex-tp/0x8003`.
    #[inline]
    pub fn is_same_feed(&self, one: &str, other: &str) -> bool {
        one == other || {
            let [one, other] = [one, other].map(|prefix| prefix.split_once('/').map_or(prefix, |(name, _)| name));
            one != other && self.present(one) == self.present(other)
        }
    }

    fn present<'a>(&'a self, name: &'a str) -> &'a str {
        self.0.get(name).map_or(name, String::as_str)
    }
}
