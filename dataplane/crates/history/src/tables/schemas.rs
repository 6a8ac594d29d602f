//! The schemas that a user gives, and the built-in ones.

use std::path::Path;
use std::sync::{Arc, LazyLock};

use super::schema::{self, Schema};
use crate::store::{StoreError, StreamInfo, parse_key};
use crate::sys::file::read_small;
use crate::wire::framing::iextp;
use crate::wire::framing::segment::Protocol;

/// Most bytes of a schema. The largest of the venues have about 1 MiB.
const BYTES_MAX: u64 = 16 << 20;
const SCHEMAS_MAX: usize = 256;

/// The schemas of a feed: SBE files of its venue, in any number of versions. IEX and ITCH 5.0 need none.
#[derive(Clone, Debug, Default)]
pub struct Schemas(Vec<Arc<(Schema, String)>>);

impl Schemas {
    /// Adds the schema in an XML file.
    ///
    /// # Errors
    /// [`StoreError::Unsupported`] with the line and the cause. Also if another file has the same id and version.
    pub fn add_file(&mut self, path: &Path) -> Result<(), StoreError> {
        let name = path.display().to_string();
        let bytes = read_small(path, BYTES_MAX).map_err(|error| refusal(&name, error))?;
        self.add(&name, &bytes, false)
    }

    /// Adds a schema. With `gives_way`, a schema with the same id and version stays instead.
    pub(crate) fn add(&mut self, name: &str, bytes: &[u8], gives_way: bool) -> Result<(), StoreError> {
        if bytes.starts_with(&[0xff, 0xfe]) || bytes.starts_with(&[0xfe, 0xff]) {
            return Err(refusal(name, "the file is UTF-16: save it as UTF-8"));
        }
        // Some venues have other encodings in their descriptions.
        let text = String::from_utf8_lossy(bytes).into_owned();
        let schema = Schema::parse(&text).map_err(|bad| refusal(name, format!("line {}: {}", bad.line, bad.what)))?;
        let (id, version) = (schema.id, schema.version);
        match self.0.iter().find(|known| (known.0.id, known.0.version) == (id, version)) {
            Some(known) if gives_way || known.1 == text => Ok(()),
            Some(_) => Err(refusal(name, format!("another schema has id {id} and version {version} too: give one"))),
            None if self.0.len() == SCHEMAS_MAX => Err(refusal(name, format!("a feed has at most {SCHEMAS_MAX}"))),
            None => {
                self.0.push(Arc::new((schema, text)));
                Ok(())
            }
        }
    }

    pub(super) fn each(&self) -> impl Iterator<Item = &Schema> {
        self.0.iter().map(|known| &known.0)
    }

    /// A file name for each schema, and its text, in the order of the names.
    #[cfg(all(feature = "cli", feature = "parquet"))]
    pub(super) fn files(&self) -> std::collections::BTreeMap<String, &str> {
        self.0.iter().map(|known| (format!("id-{}-version-{}.xml", known.0.id, known.0.version), &*known.1)).collect()
    }
}

/// Whether two schemas differ only in what decoding does not read, such as comments.
#[cfg(all(feature = "cli", feature = "parquet"))]
pub(super) fn decode_alike(stored: &[u8], text: &str) -> bool {
    Schema::parse(&String::from_utf8_lossy(stored)) == Schema::parse(text)
}

fn refusal(name: &str, what: impl std::fmt::Display) -> StoreError {
    StoreError::Unsupported(format!("schema {name}: {what}"))
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum BuiltIn {
    Iex,
    Itch,
}

impl BuiltIn {
    pub(crate) const ALL: [BuiltIn; 2] = [BuiltIn::Iex, BuiltIn::Itch];

    /// The schema that the stream with this key can have.
    pub(super) fn of(key: &str) -> Option<BuiltIn> {
        let (session, _) = parse_key(key)?;
        match session.protocol {
            Protocol::IexTp if iextp::known_messages(session.protocol_id) => Some(BuiltIn::Iex),
            Protocol::MoldUdp64 => Some(BuiltIn::Itch),
            _ => None,
        }
    }

    /// The schemas that these streams can have.
    pub(super) fn needed(streams: &[StreamInfo]) -> Vec<BuiltIn> {
        let is_needed = |built_in: &BuiltIn| streams.iter().any(|stream| BuiltIn::of(&stream.key) == Some(*built_in));
        BuiltIn::ALL.into_iter().filter(is_needed).collect()
    }

    pub(super) fn schema(self) -> &'static Schema {
        static IEX: LazyLock<Schema> = LazyLock::new(|| Schema::parse(schema::IEX).expect("a test reads it"));
        static ITCH: LazyLock<Schema> = LazyLock::new(|| Schema::parse(schema::ITCH).expect("a test reads it"));
        match self {
            BuiltIn::Iex => &IEX,
            BuiltIn::Itch => &ITCH,
        }
    }
}
