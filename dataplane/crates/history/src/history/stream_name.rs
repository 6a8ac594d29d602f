//! The streams that a user names for a reader that follows a store. The name must also select sessions that begin later.

use std::collections::HashSet;
use std::path::Path;

use sluice_base::wire::framing::segment::{Protocol, SessionId, SessionKey};
use sluice_store::streams::undescribed::{is_undescribed, undescribed_text};
use sluice_store::{Selection, StoreError, parse_key, selects, without_run};

use super::identity::protocol_of;
use super::ring_key;

#[derive(Debug)]
pub(super) enum StreamName {
    /// A part of some keys, or a complete key with its form in a ring. The latter means only its stream: `…/r1` is a part of `…/r10`.
    Text { text: String, key: Option<String> },
    /// A multicast group. Later sessions of its channel differ from the stored ones only in their id.
    Group { own: Box<Stored>, others: Box<Stored> },
}

/// The streams that some groups had when the reader was opened.
#[derive(Debug)]
pub(super) struct Stored {
    /// As in the store, and as in a ring.
    sessions: HashSet<String>,
    channels: HashSet<SessionKey>,
    protocols: HashSet<Protocol>,
    /// The names of the protocols, also of those without a description.
    names: HashSet<String>,
}

impl Stored {
    fn new(keys: Vec<String>) -> Box<Stored> {
        let forms = keys.iter().flat_map(|key| [Some(key.clone()), ring_key(key)]).flatten();
        let channels: HashSet<_> = keys.iter().filter_map(|key| session_of(key)).map(without_id).collect();
        Box::new(Stored {
            sessions: forms.map(|key| without_run(&key).to_owned()).collect(),
            protocols: channels.iter().map(|channel| channel.protocol).collect(),
            channels,
            names: keys.iter().map(|key| protocol_of(key).to_owned()).collect(),
        })
    }

    fn has_session(&self, key: &str) -> bool {
        self.sessions.contains(without_run(key))
    }

    fn has_channel(&self, key: &str) -> bool {
        session_of(key).is_some_and(|session| self.channels.contains(&without_id(session)))
    }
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
        let Some(group) = Selection::group_in(text) else {
            return Ok(StreamName::Text { text: text.into(), key: parse_key(text).and_then(|_| ring_key(text)) });
        };
        let [own, others] = Selection::keys_by_group(store, group)?.map(Stored::new);
        if own.sessions.is_empty() {
            return Err(StoreError::Unsupported(format!(
                "the group {text} has no stream yet: give a part of a stream name"
            )));
        }
        Ok(StreamName::Group { own, others })
    }

    /// For a stream that does not match: why it can still belong to the group, and the remedy.
    pub(super) fn doubt(&self, key: &str) -> Option<String> {
        let StreamName::Group { own, others } = self else { return None };
        let has_name = own.names.contains(protocol_of(key));
        if own.has_session(key) || others.has_session(key) || (!has_name && others.names.contains(protocol_of(key))) {
            return None;
        }

        let why = match session_of(key) {
            Some(_) if own.has_channel(key) => {
                "only session ids tell the channels apart. Start the reader again".into()
            }
            Some(session) if own.protocols.contains(&session.protocol) => return None,
            None if !is_undescribed(key) => return None,
            None if has_name && own.protocols.is_empty() => undescribed_text(key),
            _ => "its protocol has changed. Start the reader again".into(),
        };
        Some(format!("the reader leaves out {}, which can belong to its group: {why}", without_run(key)))
    }

    pub(super) fn matches(&self, key: &str) -> bool {
        match self {
            StreamName::Text { text, key: None } => selects(key, text),
            StreamName::Text { text, key: Some(in_ring) } => {
                key == in_ring || key == text || (selects(key, text) && ring_key(key).as_ref() == Some(text))
            }
            // If only the ids tell two channels apart, the group of a new session is unknown.
            StreamName::Group { own, others } => {
                own.has_session(key) || (own.has_channel(key) && !others.has_channel(key))
            }
        }
    }
}
