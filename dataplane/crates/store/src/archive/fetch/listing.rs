//! Finds the parts of an archive, and fetches the facts and the listing of a time.

use std::path::{Path, PathBuf};

use sluice_base::units::counted;
use sluice_base::wire::parts::store_name;

use super::remote::{Remote, side_by_side};
use super::segment_choice::{Candidates, Choice, Object};
use crate::archive::day_objects::{Gathered, gather};
use crate::coverage::manifest::file::{Manifest, ManifestState, SegmentEnd};
use crate::coverage::manifest::part::Part;
use crate::coverage::manifest::restored_times::RestoredTimes;
use crate::coverage::manifest::spans::Spans;
use crate::segments::file_list::{MANIFEST_KEY, SegmentFile};
use crate::{StoreError, parts};

pub(crate) struct Listing {
    /// The top folder comes first, also if it is empty.
    pub parts: Vec<ListedPart>,
    /// The number of `part-N` that the store should have.
    pub part_count: usize,
    /// A line for each missing part.
    pub missing: Vec<String>,
    /// A line for each part that has lost its manifest.
    pub lost_manifests: Vec<String>,
    /// It has a folder such as `store-2`.
    pub has_other_store: bool,
    pub warnings: Vec<String>,
}

pub(crate) struct ListedPart {
    /// Empty, or with a slash at its end.
    pub folder: String,
    /// `None` without a manifest.
    pub facts: Option<Gathered>,
    pub choice: Choice,
    /// It has days, but not the manifest that names its newest segment.
    has_lost_manifest: bool,
}

impl Listing {
    pub(crate) fn of(remote: &Remote, times: &[(i64, i64)]) -> Result<Listing, StoreError> {
        let top = remote.top()?;
        let part_count = part_count(remote, &top)?;
        let mut folders = vec![String::new()];
        folders.extend((0..part_count).map(|number| format!("{}/", store_name(number))));
        let mut all = side_by_side(&folders, &|folder| ListedPart::of(remote, folder, times))?;
        if part_count == 0 && all[0].is_empty() {
            return Err(StoreError::NoStore(remote.name.clone().into()));
        }
        let absent = all.extract_if(1.., |part| part.is_empty()).map(|part| remote.name_of(&part.folder));
        let missing = absent.map(|name| parts::missing_damage(Path::new(&name)).to_string()).collect();
        let lost = all.iter().filter(|part| part.has_lost_manifest);
        let lost_manifests = Vec::from_iter(lost.map(|part| {
            let name = remote.name_of(&format!("{}{MANIFEST_KEY}", part.folder));
            format!(
                "{name} is missing or damaged, so the last segments can be missing too: the next upload writes it again"
            )
        }));
        let others = top.iter().filter(|name| parts::other_store(name).is_some());
        let mut warnings = Vec::from_iter(others.map(|name| parts::other_store_text(remote.name_of(name))));
        let has_other_store = !warnings.is_empty();
        if part_count > 0 && !top.iter().any(|name| name == parts::COUNT_NAME) {
            warnings
                .push(format!("{} does not say how many parts it has, so the last ones can be missing", remote.name));
        }
        for part in all.iter().filter(|part| part.choice.foreign > 0) {
            let segments = counted(part.choice.foreign as u64, "segment");
            warnings.push(format!("left out {segments} of another store in {}", remote.name_of(&part.folder)));
        }
        Ok(Listing { parts: all, part_count, missing, lost_manifests, has_other_store, warnings })
    }
}

fn part_count(remote: &Remote, top: &[String]) -> Result<usize, StoreError> {
    let highest = top.iter().filter_map(|name| parts::number_of(Path::new(name))).max();
    let file = if top.iter().any(|name| name == parts::COUNT_NAME) { remote.get(parts::COUNT_NAME)? } else { None };
    let noted = file.map_or(Some(0), |bytes| String::from_utf8_lossy(&bytes).trim().parse::<usize>().ok());
    let count = noted.map(|noted| noted.max(highest.map_or(0, |number| number.saturating_add(1))));
    count.filter(|&count| count <= parts::PARTS_MAX).ok_or_else(|| {
        let name = remote.name_of(parts::COUNT_NAME);
        StoreError::Unsupported(format!("{name} must have the number of parts, at most {}", parts::PARTS_MAX))
    })
}

impl Object {
    pub(crate) fn file_name(&self) -> String {
        SegmentEnd { number: self.name.0, tag: self.name.1, ..SegmentEnd::default() }.file_name()
    }
}

impl ListedPart {
    fn of(remote: &Remote, folder: &str, times: &[(i64, i64)]) -> Result<ListedPart, StoreError> {
        let failed = |source| StoreError::io("read", Path::new(&remote.name_of(folder)), source);
        let mut get = |keys: &[String]| {
            side_by_side(keys, &|key| remote.get(&format!("{folder}{key}"))).map_err(|error| error.to_string())
        };
        let facts = gather(&mut get, times).map_err(|why| failed(std::io::Error::other(why)))?;
        // Beside days, `segments.manifest` lacks all uploads since it was sent. It would prove an archive that has lost them.
        let has_lost_manifest = !facts.as_ref().is_some_and(|facts| facts.lists_days) && remote.has_days(folder)?;
        let facts = facts.filter(|_| !has_lost_manifest);

        let spans = facts.as_ref().map(|facts| Spans::of_bytes(facts.spans.clone())).transpose().map_err(failed)?;
        let no_manifest = Manifest::default();
        let manifest = facts.as_ref().map_or(&no_manifest, |facts| &facts.manifest);
        let candidates = Candidates::new(manifest, spans.as_ref(), times);
        // A segment is uploaded before its facts. So the listing comes last, and has all that they name.
        let choice = candidates.choose(&remote.segments(folder, candidates.numbers())?);
        Ok(ListedPart { folder: folder.into(), facts, choice, has_lost_manifest })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.facts.is_none() && self.choice.unknown.is_empty()
    }

    /// Whether the archive has facts from this time or an earlier one.
    pub(crate) fn has_facts_until(&self, ns: i64) -> bool {
        self.choice.first_ns.is_some_and(|first_ns| first_ns <= ns)
    }

    pub(crate) fn key_of(&self, object: &Object) -> String {
        format!("{}{}", self.folder, object.file_name())
    }

    pub(crate) fn restored(&self, remote: &Remote, times: &[(i64, i64)]) -> RestoredTimes {
        let mut segments = self.choice.numbers.clone();
        segments.sort_unstable();
        segments.dedup_by(|next, range| {
            let touches = next.0 <= range.1.saturating_add(1);
            if touches {
                range.1 = range.1.max(next.1);
            }
            touches
        });
        RestoredTimes {
            archive: remote.name.clone(),
            id: self.facts.as_ref().map_or(0, |facts| facts.manifest.id),
            is_ended: true,
            times: times.into(),
            segments,
        }
    }

    /// The part as a restore would leave it; `None` without a manifest.
    pub(crate) fn into_listed(self, remote: &Remote, asked: (i64, i64)) -> Option<Part> {
        let restored = self.restored(remote, &[asked]);
        let path = PathBuf::from(remote.name_of(&self.folder));
        let file = |object: &Object| SegmentFile {
            path: path.join(object.file_name()),
            number: Some(object.name.0),
            sealed: true,
            bytes: object.bytes,
            disk_bytes: object.bytes,
            modified_ns: object.subject.map_or(0, |subject| subject.modified_ns),
        };
        let files = self.choice.objects.iter().map(|object| (object.name, file(object))).collect();
        let Gathered { manifest, spans, .. } = self.facts?;
        Some(Part {
            path,
            is_live: false,
            floor: manifest.pruned.number.saturating_add(1),
            found: ManifestState::Whole(Box::new(manifest)),
            files,
            restored: Some(restored),
            fetched_spans: Some(spans),
        })
    }
}
