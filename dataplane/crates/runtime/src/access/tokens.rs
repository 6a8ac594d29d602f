//! Bearer tokens from a file decide who may subscribe.
//!
//! The file has one token in each line. Empty lines and lines that begin with `#` are ignored. The server compares the
//! SHA-256 of a token with every known one. The time does not depend on where they differ, so an attacker cannot
//! measure a token or its length.

use std::collections::HashSet;
use std::hint::black_box;
use std::path::{Path, PathBuf};

use sha2::{Digest, Sha256};
use sluice_base::sync::latest::Latest;
use sluice_base::sys::file::{SmallFileError, read_small};
use sluice_base::text_file;
use sluice_base::units::counted;

/// Largest file of tokens: it holds over a thousand.
pub const FILE_BYTES_MAX: u64 = 64 << 10;
/// Shortest token: 16 characters of Base64 are 96 bits, too many to guess over a network.
pub const TOKEN_BYTES_MIN: usize = 16;
/// Longest token: it must fit into a request's head of at most 16 KiB, with everything else.
pub const TOKEN_BYTES_MAX: usize = 1_024;

/// Why a file of tokens is refused. Never quotes the file.
#[derive(Debug, thiserror::Error)]
pub enum TokensError {
    /// It cannot be read, is not a regular file, or is longer than [`FILE_BYTES_MAX`].
    #[error("tokens \"{path}\": {error}")]
    Read {
        /// The file.
        path: PathBuf,
        /// Why.
        error: SmallFileError,
    },
    /// The file has no token.
    #[error(
        "tokens \"{path}\": has no token: write one in each line (\"openssl rand -hex 32\" makes one), or remove the setting"
    )]
    None {
        /// The file.
        path: PathBuf,
    },
    /// A token that is too short or too long.
    #[error(
        "tokens \"{path}\" line {line}: {bytes} characters, but a token has from {TOKEN_BYTES_MIN} to {TOKEN_BYTES_MAX}: \
         \"openssl rand -hex 32\" makes one"
    )]
    Length {
        /// The file.
        path: PathBuf,
        /// The line, from 1.
        line: usize,
        /// The length.
        bytes: usize,
    },
    /// A character that an HTTP header cannot carry.
    #[error(
        "tokens \"{path}\" line {line}: a token has visible ASCII characters only, and no space: \"openssl rand -hex 32\" makes one"
    )]
    Character {
        /// The file.
        path: PathBuf,
        /// The line, from 1.
        line: usize,
    },
}

type Hash = [u8; 32];

/// The valid tokens. Clones share them: after a reload all clones have the new ones.
#[derive(Clone)]
pub struct Tokens {
    path: PathBuf,
    latest: Latest<Loaded>,
}

struct Loaded {
    hashes: Vec<Hash>,
    /// What was wrong with the file at the last reload, and what follows from it.
    problem: Option<String>,
}

impl Tokens {
    /// Reads a file of tokens.
    ///
    /// # Errors
    /// See [`TokensError`].
    pub fn load(path: &Path) -> Result<Tokens, TokensError> {
        let hashes = parse(path, &read(path)?)?;
        Ok(Tokens { path: path.to_path_buf(), latest: Latest::new(Loaded { hashes, problem: None }) })
    }

    /// Reads the file again. Returns how many tokens are valid now. With 0, each client is refused.
    ///
    /// # Errors
    /// See [`TokensError`]. A file that cannot be read changes nothing. A file with an invalid line adds no token, because it can be a wrong
    /// file. An old token then stays valid only if it is the first word of a line.
    pub fn reload(&self) -> Result<usize, TokensError> {
        let mut hashes = self.latest.clone().look().hashes.clone();
        let result = read(&self.path).and_then(|text| {
            let first_words = lines(&text).filter_map(|(_, line)| line.split(u8::is_ascii_whitespace).next());
            let present: HashSet<Hash> = first_words.map(|word| Sha256::digest(word).into()).collect();
            hashes.retain(|hash| present.contains(hash));

            hashes = parse(&self.path, &text)?;
            Ok(hashes.len())
        });

        let problem = result.as_ref().err().map(|error| {
            let effect = match (error, hashes.len()) {
                (_, 0) => "each new client is refused".into(),
                (TokensError::Read { .. }, _) => "the old tokens stay valid".into(),
                (_, count) => {
                    format!("no token was added, the server still accepts {}", counted(count as u64, "old token"))
                }
            };
            format!("{error}; {effect}, and the next start would fail")
        });
        self.latest.set(Loaded { hashes, problem });

        match result {
            Err(TokensError::None { .. }) => Ok(0),
            result => result,
        }
    }

    /// What was wrong with the file at the last reload, and what follows from it.
    pub(super) fn problem(&self) -> Option<String> {
        self.latest.clone().look().problem.clone()
    }

    /// The file of tokens.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Whether a request may subscribe: by its `Authorization` (`Bearer` and a token), or by the `token` of its query,
    /// without escapes.
    pub fn authorized(&mut self, authorization: Option<&str>, query_token: Option<&str>) -> bool {
        let hashes = &self.latest.look().hashes;
        let header = authorization.and_then(bearer).is_some_and(|token| holds(hashes, token));
        let query = query_token.is_some_and(|token| holds(hashes, token));
        header | query
    }
}

/// The token of an `Authorization`; `None` for another scheme.
fn bearer(value: &str) -> Option<&str> {
    let (scheme, token) = value.trim().split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}

/// Compares every hash completely.
fn holds(hashes: &[Hash], token: &str) -> bool {
    let offered: Hash = Sha256::digest(token.as_bytes()).into();
    let mut found = 0_u8;
    for hash in hashes {
        let difference = hash.iter().zip(&offered).fold(0_u8, |sum, (a, b)| black_box(sum | (a ^ b)));
        // 1 for a difference of 0, else 0, without a branch.
        found |= black_box(((u16::from(difference).wrapping_sub(1)) >> 15) as u8);
    }
    black_box(found) == 1
}

/// A comment can have any bytes. [`parse`] refuses a token with an invalid one.
fn read(path: &Path) -> Result<String, TokensError> {
    let bytes = read_small(path, FILE_BYTES_MAX).map_err(|error| TokensError::Read { path: path.into(), error })?;
    Ok(text_file::decode(&bytes).lossy().into_owned())
}

/// The lines that are neither empty nor a comment, with their numbers.
fn lines(text: &str) -> impl Iterator<Item = (usize, &[u8])> {
    let all = text.lines().map(|line| line.as_bytes().trim_ascii());
    (1..).zip(all).filter(|(_, line)| !line.is_empty() && !line.starts_with(b"#"))
}

fn parse(path: &Path, text: &str) -> Result<Vec<Hash>, TokensError> {
    let mut hashes = Vec::new();
    for (line, token) in lines(text) {
        let path = path.to_path_buf();
        if !token.iter().all(u8::is_ascii_graphic) {
            return Err(TokensError::Character { path, line });
        }
        if !(TOKEN_BYTES_MIN..=TOKEN_BYTES_MAX).contains(&token.len()) {
            return Err(TokensError::Length { path, line, bytes: token.len() });
        }
        hashes.push(Sha256::digest(token).into());
    }
    if hashes.is_empty() { Err(TokensError::None { path: path.into() }) } else { Ok(hashes) }
}

/// A warning about the first line with quotes or a comma. They count as a part of the token, so clients without them are refused.
/// Never quotes the file.
pub fn punctuation(path: &Path) -> Option<String> {
    let text = read(path).ok()?;
    let (line, _) = lines(&text).find(|(_, token)| token.iter().any(|byte| b"\"',".contains(byte)))?;
    Some(format!(
        "\"{}\" line {line}: quotes and commas count as a part of the token: write one token in each line, without them",
        path.display()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: &str = "0123456789abcdef";
    const OTHER: &str = "correct-horse-battery-staple";

    fn file(text: impl AsRef<[u8]>) -> (tempfile::TempDir, PathBuf) {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("tokens");
        std::fs::write(&path, text).expect("writes");
        (folder, path)
    }

    fn refusal(text: impl AsRef<[u8]>) -> String {
        let (_folder, path) = file(text);
        let error = Tokens::load(&path).err().expect("refused").to_string();
        error.replace(&path.display().to_string(), "FILE")
    }

    #[test]
    fn a_token_is_known_in_a_header_and_in_a_query() {
        let (_folder, path) = file([b"# f\xfcr uns", format!("\n\n  {ONE}\r\n{OTHER}").as_bytes()].concat());
        let mut tokens = Tokens::load(&path).expect("loads");
        for (authorization, query, right) in [
            (Some(format!("Bearer {ONE}")), None, true),
            (Some(format!("bearer   {OTHER} ")), None, true),
            (Some(format!("Basic {ONE}")), None, false),
            (Some(ONE.to_string()), None, false),
            (Some("Bearer".into()), None, false),
            (Some("Bearer ".into()), None, false),
            (Some(format!("Bearer {}", &ONE[..15])), None, false),
            (Some(format!("Bearer {ONE}0")), None, false),
            (Some("Bearer # ours".into()), None, false),
            (None, Some(OTHER), true),
            (Some("Bearer wrong".into()), Some(ONE), true),
            (None, Some(""), false),
            (None, None, false),
        ] {
            assert_eq!(tokens.authorized(authorization.as_deref(), query), right, "{authorization:?} {query:?}");
        }
    }

    #[test]
    fn a_token_with_one_other_byte_is_refused() {
        let hashes: Vec<Hash> = vec![Sha256::digest(ONE).into()];
        assert!(holds(&hashes, ONE) && !holds(&[], ONE));
        for at in 0..ONE.len() {
            let mut other = ONE.as_bytes().to_vec();
            other[at] ^= 1;
            assert!(!holds(&hashes, &String::from_utf8(other).expect("text")), "{at}");
        }
        // Each byte of a hash is compared.
        for at in 0..32 {
            let mut near = hashes.clone();
            near[0][at] ^= 0x80;
            assert!(!holds(&near, ONE), "{at}");
        }
    }

    #[test]
    fn the_error_for_a_wrong_file_has_no_part_of_it() {
        let makes = "\"openssl rand -hex 32\" makes one";
        assert_eq!(
            refusal("# none yet\n\n"),
            format!("tokens \"FILE\": has no token: write one in each line ({makes}), or remove the setting")
        );
        assert_eq!(
            refusal(format!("{ONE}\nshort\n")),
            format!("tokens \"FILE\" line 2: 5 characters, but a token has from 16 to 1024: {makes}")
        );
        assert_eq!(
            refusal(format!("{ONE} {OTHER}")),
            format!("tokens \"FILE\" line 1: a token has visible ASCII characters only, and no space: {makes}")
        );
        assert!(refusal([0xff; 20]).contains("visible ASCII"));
        assert!(refusal("a".repeat(1_025)).contains("1025 characters"));
        assert!(refusal(format!("{ONE}\n").repeat(4_000)).ends_with("is longer than 65536 bytes"));
        let folder = tempfile::tempdir().expect("a folder");
        let error = Tokens::load(folder.path()).err().expect("refused").to_string();
        assert!(error.ends_with("is not a regular file"), "{error}");
        let error = Tokens::load(&folder.path().join("no")).err().expect("refused").to_string();
        assert!(error.contains("No such file") && error.ends_with("create it, or correct the path"), "{error}");
    }

    #[test]
    fn a_reload_revokes_each_token_that_has_left_a_readable_file() {
        for (text, valid, effect) in [
            (Some(format!("\u{feff}{OTHER}\r\n")), [false, true], None),
            (Some(String::new()), [false, false], Some("each new client is refused")),
            (Some(format!("# {ONE}")), [false, false], Some("each new client is refused")),
            (Some(format!("{OTHER} # not {ONE}")), [false, false], Some("each new client is refused")),
            (Some(format!("{OTHER}\n {ONE}\t# ours")), [true, false], Some("still accepts 1 old token")),
            (None, [true, false], Some("the old tokens stay valid")),
        ] {
            let (_folder, path) = file(ONE);
            let tokens = Tokens::load(&path).expect("loads");
            let mut fan_out = tokens.clone();
            text.as_ref()
                .map_or_else(|| std::fs::remove_file(&path), |text| std::fs::write(&path, text))
                .expect("changed");

            let _ = tokens.reload();
            assert_eq!([ONE, OTHER].map(|token| fan_out.authorized(None, Some(token))), valid, "{text:?}");
            match (tokens.problem(), effect) {
                (Some(problem), Some(effect)) => assert!(problem.contains(effect), "{problem}"),
                (problem, effect) => assert_eq!(problem.as_deref(), effect),
            }

            std::fs::write(&path, OTHER).expect("writes");
            assert_eq!((tokens.reload().ok(), tokens.problem()), (Some(1), None));
        }
    }
}
