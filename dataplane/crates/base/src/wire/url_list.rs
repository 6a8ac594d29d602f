//! Several addresses of ledger servers in one text, with commas between them.

/// Most addresses of a list. A thread watches each server.
pub const URLS_MAX: usize = 8;

/// The addresses of a list; at least one, which may be empty. A path or a query can have a comma of its own. So there a comma ends
/// the address only before another scheme.
pub fn split(list: &str) -> Vec<&str> {
    let (mut urls, mut from) = (Vec::new(), 0);
    for (at, _) in list.match_indices(',') {
        let (url, rest) = (&list[from..at], list[at + 1..].trim_start());
        let has_path = url.split_once("://").is_some_and(|(_, rest)| rest.contains(['/', '?']));
        let has_scheme = rest.split_once("://").is_some_and(|(scheme, _)| scheme.chars().all(char::is_alphabetic));
        if has_scheme || !has_path {
            urls.push(url.trim_end());
            from = list.len() - rest.len();
        }
    }
    urls.push(&list[from..]);
    urls
}
