//! The keys of `[[store]]` that convert each sealed segment to tables.

use crate::config::{Config, Store};

const NAME_BYTES_MAX: usize = 64;

/// Checks the name of a feed or a box. It becomes the name of a folder, and a name in SQL.
pub fn folder_name(name: &str) -> Result<String, String> {
    let is_plain =
        name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte)) && !name.contains("..");
    match is_plain && name.len() <= NAME_BYTES_MAX && name.starts_with(|c: char| c.is_ascii_alphanumeric()) {
        true => Ok(name.into()),
        false => Err(format!(
            "write 1 to {NAME_BYTES_MAX} letters, digits, \"-\", \"_\" and \".\", and begin with a letter or a digit"
        )),
    }
}

impl Config {
    /// The feed's name in the tables of a store.
    pub fn tables_feed<'a>(&'a self, store: &'a Store) -> &'a str {
        let mut feeds = self.feeds.iter().filter(|feed| feed.store.as_deref() == Some(&store.name));
        let only = feeds.next().filter(|_| feeds.next().is_none()).map(|feed| &feed.name);
        store.tables_feed.as_ref().or(only).unwrap_or(&store.name)
    }
}
