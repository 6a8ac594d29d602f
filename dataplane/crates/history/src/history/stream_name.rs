//! The streams that a user names for a reader that follows a store. The name must also select sessions that begin later.

use std::collections::HashSet;
use std::path::Path;

use super::ring_key;
use crate::store::{Selection, StoreError, parse_key, selects, without_run};
use crate::wire::framing::segment::{SessionId, SessionKey};

#[derive(Debug)]
pub(super) enum StreamName {
    /// A part of some keys, or a complete key with its form in a ring. The latter means only its stream: `…/r1` is a part of `…/r10`.
    Text { text: String, key: Option<String> },
    /// A multicast group. Later sessions of its channel differ from the stored ones only in their id.
    Group { sessions: HashSet<String>, channels: HashSet<SessionKey> },
}

fn session_of(key: &str) -> Option<SessionKey> {
    parse_key(key).map(|(session, _)| session)
}

fn without_id(session: SessionKey) -> SessionKey {
    SessionKey { session: SessionId([0; 10]), ..session }
}

/// Whether two keys differ only in their runs and session ids.
pub(super) fn shares_channel(key: &str, other: &str) -> bool {
    let channel_of = |key| session_of(key).map(without_id);
    without_run(key) == without_run(other) || channel_of(key).is_some_and(|channel| Some(channel) == channel_of(other))
}

impl StreamName {
    /// # Errors
    /// The text is a group, and the store has no stream that shows its channel.
    pub(super) fn new(store: &Path, text: &str) -> Result<StreamName, StoreError> {
        let Ok(group) = text.parse() else {
            return Ok(StreamName::Text { text: text.into(), key: parse_key(text).and_then(|_| ring_key(text)) });
        };
        let [own, others] = Selection::keys_by_group(store, group)?;
        let forms = own.iter().flat_map(|key| [Some(key.clone()), ring_key(key)]).flatten();
        let sessions = HashSet::from_iter(forms.map(|key| without_run(&key).to_owned()));
        if sessions.is_empty() {
            return Err(StoreError::Unsupported(format!(
                "the group {group} has no stream yet: give a part of a stream name"
            )));
        }
        // If only the ids tell two channels apart, the group of a new session is unknown.
        let others: HashSet<_> = others.iter().filter_map(|key| session_of(key)).map(without_id).collect();
        let channels = own
            .iter()
            .filter_map(|key| session_of(key))
            .map(without_id)
            .filter(|channel| !others.contains(channel))
            .collect();
        Ok(StreamName::Group { sessions, channels })
    }

    pub(super) fn matches(&self, key: &str) -> bool {
        match self {
            StreamName::Text { text, key: None } => selects(key, text),
            StreamName::Text { text, key: Some(in_ring) } => {
                key == in_ring || key == text || (selects(key, text) && ring_key(key).as_ref() == Some(text))
            }
            StreamName::Group { sessions, channels } => {
                sessions.contains(without_run(key))
                    || session_of(key).is_some_and(|own| channels.contains(&without_id(own)))
            }
        }
    }
}
