//! Hides the parts of URLs that can hold a token: the query, and the user with the password (RFC 3986, 3.2.1 and 3.4).
//!
//! Never does: refuse a text. Errors quote wrong URLs, so this reads what no URL parser accepts.

/// It is valid in a URL, so a configuration gets the same verdict without its secrets.
const HIDDEN: &str = "hidden";
const QUOTES: [char; 2] = ['"', '\''];

/// A message or a file, without the secrets of each URL in it. A URL ends at a space or a quote. In quotes it can have spaces.
pub fn without_secrets(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(first) = rest.chars().next() {
        let word_bytes = rest.find(|c: char| c.is_whitespace() || QUOTES.contains(&c)).unwrap_or(rest.len());
        let mut taken = &rest[..word_bytes.max(first.len_utf8())];
        if is_url(taken) {
            taken = match shown.chars().next_back().filter(|c| QUOTES.contains(c)) {
                Some(quote) => rest.split([quote, '\r', '\n']).next().unwrap_or(rest),
                None => taken.trim_end_matches([':', ',', ';', ')']),
            };
            // It escapes the closing quote.
            taken = taken.trim_end_matches('\\');
            push_list(taken, &mut shown);
        } else {
            shown.push_str(taken);
        }
        rest = &rest[taken.len()..];
    }
    shown
}

/// As [`without_secrets`], for a value that is meant as a URL, whatever characters it has.
pub fn url_without_secrets(url: &str) -> String {
    let mut shown = String::new();
    push_list(url, &mut shown);
    shown
}

/// `HOST:PORT?token=…` lacks only its scheme. A file's name can have any character.
fn is_url(word: &str) -> bool {
    let has_query = word.split_once('?').is_some_and(|(server, query)| !server.is_empty() && query.contains('='));
    !word.starts_with("file://") && (word.contains("://") || (has_query && !word.starts_with(['/', '.'])))
}

/// A password or a query can have a comma, so only a comma before a scheme begins the next URL.
fn push_list(list: &str, shown: &mut String) {
    let mut from = 0;
    for (at, _) in list.match_indices(',') {
        if list[at + 1..].trim_start().trim_start_matches(char::is_alphanumeric).starts_with("://") {
            push_url(&list[from..at], shown);
            from = at;
        }
    }
    push_url(&list[from..], shown);
}

fn push_url(url: &str, shown: &mut String) {
    // The request for an object has the query of its bucket's URL in the path, escaped.
    let query = ["?", "%3F"].into_iter().filter_map(|mark| Some(url.find(mark)? + mark.len())).min();
    let (place, query) = url.split_at(query.unwrap_or(url.len()));
    let (scheme, rest) = place.split_at(place.find("://").map_or(0, |at| at + "://".len()));
    shown.push_str(scheme);
    match user_bytes(scheme, rest) {
        Some(bytes) => shown.extend([HIDDEN, &rest[bytes..]]),
        None => shown.push_str(rest),
    }
    if !query.is_empty() {
        shown.push_str(HIDDEN);
    }
}

/// The length of user and password at the start of `rest`.
fn user_bytes(scheme: &str, rest: &str) -> Option<usize> {
    let authority = rest.split('/').next().unwrap_or(rest);
    let is_port = |text: &str| text.ends_with(']') || text.parse::<u16>().is_ok();
    match authority.rsplit_once(':') {
        // Azure has the container in this place.
        None if ["az://", "abfs://", "abfss://"].contains(&scheme) => None,
        // A pasted password can have a slash.
        Some((_, last)) if !is_port(last) => authority.rfind('@').or_else(|| rest.find('@')),
        _ => authority.rfind('@'),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_secrets_change() {
        for (form, secret) in [
            ("ws://a:1/x?@@: no answer", "token=t,u&b=c"),
            ("ws://a?@@,wss://b?@@, ws://c", "token=t"),
            ("upstream = \"ws://a?@@, ws://b?@@\" # é", "token=it's open"),
            ("['https://@@@a/b','https://@@@c:1']", "me:p,w@x"),
            ("\"curl \\\"https://a?@@\\\" | cat\"", "sig=1"),
            ("\"a:8462?@@\" is not a URL", "token=t"),
            ("upload (s3://@@@bucket/day)", "KEY:se/cret"),
            ("GET http://a/b%3F@@ failed", "sig%3D1"),
            ("did you mean \"a\"? ?token=T /a?b=c file:///a?b ws://[::1]/a@b http://a:1/@b az://c@d/e ://", ""),
        ] {
            assert_eq!(without_secrets(&form.replace("@@", secret)), form.replace("@@", HIDDEN));
        }
    }
}
