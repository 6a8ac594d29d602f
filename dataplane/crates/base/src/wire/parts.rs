//! The names of the parts of a store and of a ring. docs/reference/stores.md and docs/reference/rings.md describe both directories.

/// The name of a part's directory in a store.
pub fn store_name(part: usize) -> String {
    format!("part-{part}")
}

/// The name of a part's ring in the directory of a feed's rings.
pub fn ring_name(part: usize, parts: usize) -> String {
    format!("part-{part}-of-{parts}")
}

/// The part and the number of parts, if this is a [`ring_name`].
pub fn parse_ring_name(name: &str) -> Option<(usize, usize)> {
    let (part, parts) = name.strip_prefix("part-")?.split_once("-of-")?;
    let (part, parts) = (part.parse().ok()?, parts.parse().ok()?);
    (part < parts && ring_name(part, parts) == name).then_some((part, parts))
}
