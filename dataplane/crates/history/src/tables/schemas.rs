//! The schemas that a user gives, and the built-in ones.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::{Arc, LazyLock};

use sluice_base::sys::file::read_small;
use sluice_base::text_file;
use sluice_base::wire::framing::iextp;
use sluice_base::wire::framing::segment::Protocol;
use sluice_store::{StoreError, StreamInfo, parse_key};

use super::definition_files::DefinitionFiles;
use super::schema::{self, Rules, Schema};

/// Most bytes of a schema. The largest of the venues have about 1 MiB.
const BYTES_MAX: u64 = 16 << 20;
const SCHEMAS_MAX: usize = 256;

/// The schemas of a feed: SBE files of its venue, in any number of versions. IEX and ITCH 5.0 need none.
#[derive(Clone, Debug, Default)]
pub struct Schemas {
    given: Vec<Given>,
    pub(super) definitions: Arc<DefinitionFiles>,
}

#[derive(Clone, Debug)]
pub(super) struct Given {
    pub schema: Arc<Schema>,
    pub text: Arc<str>,
    pub owner: Owner,
    warnings: Arc<[String]>,
}

/// The streams that a schema belongs to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Owner {
    /// Those of the protocol, or of the key, that the user has named.
    Named(String),
    /// All of them, if the input has only one protocol. Otherwise as [`Owner::Fitting`].
    Input,
    /// Each stream in which most of the first messages fit it.
    Fitting,
}

impl Owner {
    pub fn name(&self) -> Option<&str> {
        if let Owner::Named(name) = self { Some(name) } else { None }
    }

    /// Whether it has the stream with this key. `None` if its messages must show that.
    pub fn has(&self, key: &str) -> Option<bool> {
        match self {
            Owner::Named(name) => {
                Some(key.strip_prefix(name).is_some_and(|rest| rest.is_empty() || rest.starts_with('/')))
            }
            Owner::Input => Some(true),
            Owner::Fitting => None,
        }
    }
}

impl Schemas {
    /// Adds the schema in an XML file. With `PROTOCOL=FILE` or `STREAM=FILE`, it belongs only to these streams.
    ///
    /// # Errors
    /// [`StoreError::Unsupported`] with the line and the cause. Also if another file has the same id and version.
    pub fn add_file(&mut self, path: &Path) -> Result<(), StoreError> {
        let (owner, path) = Schemas::owner_and_file(path);
        let name = sluice_runtime::values::local(path).map_err(StoreError::Unsupported)?.display().to_string();
        let bytes = read_small(path, BYTES_MAX).map_err(|error| refusal(&name, error))?;
        self.add(&name, &bytes, owner.map_or(Owner::Input, |owner| Owner::Named(owner.into())), false)
    }

    /// Adds CME's `secdef.dat` or NYSE's symbol mapping, for the tables `trades` and `book`. The feed's own definitions come first.
    ///
    /// # Errors
    /// [`StoreError::Unsupported`] with the line and the cause.
    pub fn add_definitions(&mut self, path: &Path) -> Result<(), StoreError> {
        let name = sluice_runtime::values::local(path).map_err(StoreError::Unsupported)?.display().to_string();
        let added = Arc::make_mut(&mut self.definitions).add_file(path);
        added.map_err(|what| StoreError::Unsupported(format!("definitions {name}: {what}")))
    }

    /// The two parts of `PROTOCOL=FILE`. The name of a file that exists is never split.
    #[doc(hidden)]
    pub fn owner_and_file(path: &Path) -> (Option<&str>, &Path) {
        let is_key = |text: &str| {
            text.starts_with(|c: char| c.is_ascii_alphabetic())
                && text.chars().all(|c| c.is_ascii_alphanumeric() || "-_./".contains(c))
        };
        match path.to_str().and_then(|text| text.split_once('=')) {
            Some((owner, file)) if is_key(owner) && !path.exists() => (Some(owner), Path::new(file)),
            _ => (None, path),
        }
    }

    /// What is doubtful in the files, each with its line.
    #[doc(hidden)]
    pub fn warnings(&self) -> impl Iterator<Item = &String> {
        self.given.iter().flat_map(|given| given.warnings.iter())
    }

    /// The input is one part of a store with several protocols. So it does not show to which protocol a schema belongs.
    #[doc(hidden)]
    pub fn expect_other_protocols(&mut self) {
        self.given
            .iter_mut()
            .filter(|given| given.owner == Owner::Input)
            .for_each(|given| given.owner = Owner::Fitting);
    }

    /// Adds a schema. With `gives_way`, a schema with the same id, version and owner stays instead.
    pub(super) fn add(&mut self, name: &str, bytes: &[u8], owner: Owner, gives_way: bool) -> Result<(), StoreError> {
        // Some venues have other encodings in their descriptions.
        let text = text_file::decode(bytes).lossy();
        let (schema, warnings) = Schema::read(&text, Rules::Current)
            .map_err(|bad| refusal(name, format!("line {}: {}", bad.line, bad.what)))?;
        let (id, version) = (schema.id, schema.version);
        let is_same = |known: &&Given| {
            let is_twin =
                known.owner.name() == owner.name() || (gives_way && owner.name().is_none() && *known.text == text);
            (known.schema.id, known.schema.version) == (id, version) && is_twin
        };
        match self.given.iter().find(is_same) {
            Some(known) if gives_way || *known.text == text => Ok(()),
            Some(_) => {
                let next = "give one, or name the protocol of each: PROTOCOL=FILE";
                Err(refusal(name, format!("another schema has id {id} and version {version} too: {next}")))
            }
            None if self.given.len() == SCHEMAS_MAX => Err(refusal(name, format!("a feed has at most {SCHEMAS_MAX}"))),
            None => {
                let warnings = warnings.iter().map(|warning| format!("schema {name}: {warning}")).collect();
                self.given.push(Given { schema: schema.into(), text: text.into(), owner, warnings });
                Ok(())
            }
        }
    }

    pub(super) fn each(&self) -> impl Iterator<Item = &Given> {
        self.given.iter()
    }

    /// A warning for each named owner that has none of these streams.
    pub(super) fn without_streams(&self, streams: &[StreamInfo]) -> Vec<String> {
        let has_none = |given: &&Given| streams.iter().all(|stream| given.owner.has(&stream.key) == Some(false));
        let owners: BTreeSet<&str> = self.each().filter(has_none).filter_map(|given| given.owner.name()).collect();
        let all = protocols(streams).into_iter().collect::<Vec<_>>().join(", ");
        owners.iter().map(|owner| format!("a schema belongs to {owner}, but the input has only {all}")).collect()
    }

    /// The schemas as an input with these protocols has them. An SBE schema is not likely to be that of IEX or ITCH.
    pub(super) fn for_input(&self, protocols: &BTreeSet<&str>) -> Schemas {
        let has_built_in = [Protocol::IexTp, Protocol::MoldUdp64].iter().any(|known| protocols.contains(known.name()));
        let mut schemas = self.clone();
        for given in schemas.given.iter_mut().filter(|given| given.owner == Owner::Input) {
            if protocols.len() > 1 || (has_built_in && given.schema.header.schema.is_some()) {
                given.owner = Owner::Fitting;
            }
        }
        schemas
    }

    /// The built-in schemas that the streams with these keys can have. A fixed layout of the user replaces them.
    pub(super) fn built_in<'a>(&self, keys: impl Iterator<Item = &'a str> + Clone) -> Vec<BuiltIn> {
        let replaces = |given: &Given, key| given.schema.header.schema.is_none() && given.owner.has(key) == Some(true);
        let is_needed = |built_in: &BuiltIn| {
            keys.clone().any(|key| BuiltIn::of(key) == Some(*built_in) && !self.each().any(|it| replaces(it, key)))
        };
        BuiltIn::ALL.into_iter().filter(is_needed).collect()
    }
}

/// The names of the protocols of some streams.
pub(super) fn protocols(streams: &[StreamInfo]) -> BTreeSet<&'static str> {
    streams.iter().filter_map(|stream| Some(parse_key(&stream.key)?.0.protocol.name())).collect()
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

    pub(super) fn schema(self) -> &'static Schema {
        static IEX: LazyLock<Schema> = LazyLock::new(|| Schema::parse(schema::IEX).expect("a test reads it"));
        static ITCH: LazyLock<Schema> = LazyLock::new(|| Schema::parse(schema::ITCH).expect("a test reads it"));
        match self {
            BuiltIn::Iex => &IEX,
            BuiltIn::Itch => &ITCH,
        }
    }
}

/// A table's name without what does not matter when a user asks for it.
pub(super) fn loose(name: &str) -> String {
    name.to_ascii_lowercase().replace('_', "")
}
