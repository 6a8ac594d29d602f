//! What declares the tables of a lake: its schemas, and the columns that its files have.
//!
//! A column keeps its name and its meaning. So each layout begins with the columns of the earlier ones.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use sluice_store::StoreError;

use super::{Lake, LakeError};
use crate::tables::columns::{OWN, SYMBOLS};
use crate::tables::layout::{Layout, Pinned};
use crate::tables::schema::{Rules, Schema};
use crate::tables::schemas::{BuiltIn, Owner, Schemas};

const FILE: &str = "columns.json";
/// In the name of a schema's file, this word comes before its owner. The owner has `+` for `/`.
const OWNER: &str = "-for-";

#[derive(Default, Serialize, Deserialize)]
struct Catalog {
    /// Those of all inputs so far.
    protocols: BTreeSet<String>,
    tables: Pinned,
}

impl Catalog {
    fn add(&mut self, layout: &Layout) {
        let tables = layout.tables[SYMBOLS + 1..].iter();
        self.tables.extend(tables.map(|table| (table.name.to_ascii_lowercase(), table.columns[OWN..].to_vec())));
    }
}

impl Lake {
    /// The layout with all columns that its files can have.
    pub(super) fn layout(&self) -> Result<Layout, LakeError> {
        let stored = self.stored(Schemas::default(), &Owner::Fitting)?;
        let layout = Layout::new(&stored, &self.built_in()?, &self.catalog(&stored)?.0.tables);
        Ok(layout.with_last_columns(true, self.header_fields()?))
    }

    /// Adds the schemas of earlier conversions to `schemas`. Those without a named owner get `owner`.
    fn stored(&self, mut schemas: Schemas, owner: &Owner) -> Result<Schemas, LakeError> {
        let (mut names, _) = self.place.list_folder(&self.own("schemas"))?;
        names.sort_unstable();
        for name in names.iter().filter_map(|name| name.strip_suffix(".xml")) {
            let key = self.own(&format!("schemas/{name}.xml"));
            let named = name.split_once(OWNER).map(|(_, owner)| Owner::Named(owner.replace('+', "/")));
            if let Some(bytes) = self.place.get(&key)? {
                schemas.add(&self.place.name(&key), &bytes, named.unwrap_or(owner.clone()), true)?;
            }
        }
        Ok(schemas)
    }

    /// Also returns the bytes of its file. Release 0.2.0 wrote none: its columns follow from the `stored` schemas.
    fn catalog(&self, stored: &Schemas) -> Result<(Catalog, Option<Vec<u8>>), LakeError> {
        let (key, mut catalog) = (self.own(FILE), Catalog::default());
        if let Some(bytes) = self.place.get(&key)? {
            let next = "restore it, or write the tables again into a new folder";
            let damaged =
                |error| StoreError::Unsupported(format!("{} is damaged ({error}): {next}", self.place.name(&key)));
            return Ok((serde_json::from_slice(&bytes).map_err(damaged)?, Some(bytes)));
        }
        let read = stored.each().filter_map(|given| Schema::read(&given.text, Rules::Released).ok());
        let schemas: Vec<(Owner, Schema)> = read.map(|(schema, _)| (Owner::Input, schema)).collect();
        let has_built_in = schemas.iter().all(|(_, schema)| schema.header.schema.is_some());
        let built_in = if has_built_in { self.built_in()? } else { Vec::new() };
        catalog.add(&Layout::of(schemas, &built_in, &Pinned::new()));
        Ok((catalog, None))
    }

    /// The built-in schemas of earlier conversions.
    fn built_in(&self) -> Result<Vec<BuiltIn>, LakeError> {
        let (names, _) = self.place.list_folder(&self.own("built-in"))?;
        Ok(BuiltIn::ALL.into_iter().filter(|built_in| names.iter().any(|name| name == marker(*built_in))).collect())
    }

    /// The named fields of the headers in earlier conversions. A file that is still being written has a dot in its name.
    fn header_fields(&self) -> Result<BTreeSet<String>, LakeError> {
        Ok(self.place.list_folder(&self.own("header"))?.0.into_iter().filter(|name| !name.contains('.')).collect())
    }
}

fn marker(built_in: BuiltIn) -> &'static str {
    match built_in {
        BuiltIn::Iex => "iex",
        BuiltIn::Itch => "itch",
    }
}

#[cfg(feature = "parquet")]
pub(super) use writing::Declared;

#[cfg(feature = "parquet")]
mod writing {
    use sluice_base::text_file;
    use sluice_store::StreamInfo;
    use xxhash_rust::xxh3::Xxh3;

    use super::{FILE, Lake, LakeError, Layout, OWNER, Owner, Schema, Schemas, StoreError, marker};
    use crate::tables::columns::Column;
    use crate::tables::layout::header_names;
    use crate::tables::schemas::{Given, protocols};

    /// The tables of one conversion.
    pub struct Declared {
        pub layout: Layout,
        /// A hash of the schemas.
        pub schemas: Xxh3,
        pub warnings: Vec<String>,
    }

    impl Lake {
        /// Stores what declares the tables of these streams. A changed schema needs `force`, because the earlier files have the old one.
        pub(in crate::tables::lake) fn declare(
            &self,
            given: &Schemas,
            streams: &[StreamInfo],
            force: bool,
        ) -> Result<Declared, LakeError> {
            let changed = self.changed(given, force)?;
            // Another host can write the file at the same time. Then its columns come first.
            let mut warnings = given.without_streams(streams);
            let (schemas, built_in, layout) = loop {
                let (mut catalog, before) = self.catalog(&self.stored(Schemas::default(), &Owner::Fitting)?)?;
                catalog.protocols.extend(protocols(streams).into_iter().map(String::from));
                let owner = if catalog.protocols.len() > 1 { Owner::Fitting } else { Owner::Input };
                let schemas = self.stored(given.clone(), &owner)?.for_input(&protocols(streams));
                let built_in = schemas.built_in(streams.iter().map(|stream| stream.key.as_str()));
                let (layout, earlier) = (Layout::new(&schemas, &built_in, &catalog.tables), catalog.tables.clone());
                catalog.add(&layout);
                let bytes = serde_json::to_vec(&catalog).expect("columns are plain data");
                if before.as_ref() == Some(&bytes) {
                    break (schemas, built_in, layout);
                }
                for (table, columns) in &catalog.tables {
                    warn_of_twins(table, earlier.get(table).map_or(&[], Vec::as_slice), columns, &mut warnings);
                }
                self.place.put(&self.own(FILE), bytes)?;
            };
            changed.into_iter().try_for_each(|(key, text)| self.place.put(&key, text))?;
            let (stored, names) = (self.built_in()?, header_names(streams));
            for built_in in built_in.iter().filter(|built_in| !stored.contains(built_in)) {
                let note = "The tables of this feed have messages of this built-in schema.\n";
                self.place.put(&self.own(&format!("built-in/{}", marker(*built_in))), note.into())?;
            }
            let stored = if names.is_empty() { Default::default() } else { self.header_fields()? };
            for name in names.difference(&stored) {
                let note = "The tables of this feed have a column for this field of the header.\n";
                self.place.put(&self.own(&format!("header/{name}")), note.into())?;
            }
            let mut files: Vec<(String, &str)> = schemas.each().map(|it| (file_name(it), &*it.text)).collect();
            files.sort_unstable();
            let mut hash = Xxh3::new();
            files
                .iter()
                .for_each(|(name, text)| [name.as_str(), text].iter().for_each(|it| hash.update(it.as_bytes())));
            Ok(Declared { layout: layout.with_last_columns(true, names), schemas: hash, warnings })
        }

        /// The keys and the texts of the schemas that the lake lacks.
        fn changed(&self, given: &Schemas, force: bool) -> Result<Vec<(String, Vec<u8>)>, LakeError> {
            let mut changed = Vec::new();
            for given in given.each() {
                let key = self.own(&format!("schemas/{}", file_name(given)));
                // Comments and descriptions can differ.
                let is_alike =
                    |stored: &[u8]| Schema::parse(&text_file::decode(stored).lossy()).as_ref() == Ok(&*given.schema);
                match self.place.get(&key)? {
                    Some(stored) if stored == given.text.as_bytes() => {}
                    Some(stored) if !force && !is_alike(&stored) => {
                        let next =
                            "give yours a higher version; or give --force, and convert all earlier segments again";
                        let what = format!("{} has the same id and version, but other messages", self.place.name(&key));
                        return Err(StoreError::Unsupported(format!("{what}: {next}")).into());
                    }
                    _ => changed.push((key, given.text.as_bytes().to_vec())),
                }
            }
            Ok(changed)
        }
    }

    fn file_name(given: &Given) -> String {
        let owner = given.owner.name().map_or(String::new(), |owner| format!("{OWNER}{}", owner.replace('/', "+")));
        format!("id-{}-version-{}{owner}.xml", given.schema.id, given.schema.version)
    }

    /// Names each new column that has a number at its end, because its field has another type than before.
    fn warn_of_twins(above: &str, earlier: &[Column], columns: &[Column], warnings: &mut Vec<String>) {
        for (place, Column { name, kind, .. }) in columns.iter().enumerate() {
            let first = name.strip_suffix("_2").and_then(|first| columns.iter().find(|column| column.name == first));
            if let Some(first) = first.filter(|first| place >= earlier.len() && first.kind != *kind) {
                warnings.push(format!(
                    "{above}.{} has another type in another schema: those values are in {name}",
                    first.name
                ));
            }
            let earlier = earlier.get(place).map_or(&[][..], Column::members);
            warn_of_twins(&format!("{above}.{name}"), earlier, columns[place].members(), warnings);
        }
    }
}
