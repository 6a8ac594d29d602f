//! Sends a file to a bucket in parts. After a failure, the next try of the same file sends only the parts that are missing.

use std::fs::File;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::sync::Arc;
use std::time::Duration;

use object_store::multipart::{MultipartStore, PartId};
use object_store::path::Path;
use object_store::{Error, MultipartId};
use tokio::task::JoinSet;

use super::PART_BYTES;
use super::failure::{Failure, with_refusal};

/// Parts of a file that are sent at once.
const AT_ONCE: usize = 4;
/// Most parts of an object in S3. Larger files get larger parts.
const PARTS_MAX: u64 = 10_000;
/// Tries without a new part, after which the upload begins again: the server may have forgotten it.
const IDLE_TRIES_MAX: u32 = 10;
/// Time for the request that deletes the parts of an upload. Without it they need space until a rule of the bucket deletes them.
const ABORT: Duration = Duration::from_secs(2);

/// The object, and the file's inode, size and date.
type Source = (Path, [u64; 4]);

struct Unfinished {
    source: Source,
    id: MultipartId,
    parts: Vec<Option<PartId>>,
    idle_tries: u32,
}

/// The uploads in parts of one bucket, one at a time.
pub(super) struct Parts {
    store: Arc<dyn MultipartStore>,
    unfinished: Option<Unfinished>,
}

impl Parts {
    pub(super) fn new(store: Arc<dyn MultipartStore>) -> Parts {
        Parts { store, unfinished: None }
    }

    pub(super) fn is_unfinished(&self) -> bool {
        self.unfinished.is_some()
    }

    /// Sends a file. Calls `on_part` for each part that has arrived.
    pub(super) async fn send(&mut self, to: Path, file: &File, on_part: &dyn Fn()) -> Result<(), Failure> {
        let found = file.metadata().map_err(of_file)?;
        let source = (to, [found.ino(), found.len(), found.mtime() as u64, found.mtime_nsec() as u64]);
        if self.unfinished.as_ref().is_some_and(|old| old.source != source || old.idle_tries >= IDLE_TRIES_MAX) {
            self.abort().await;
        }
        let part_bytes = found.len().div_ceil(PARTS_MAX).max(PART_BYTES as u64);
        let upload = match &mut self.unfinished {
            Some(upload) => upload,
            none => {
                let id = with_refusal(self.store.create_multipart(&source.0)).await?;
                let parts = vec![None; found.len().div_ceil(part_bytes).max(1) as usize];
                none.insert(Unfinished { source, id, parts, idle_tries: 0 })
            }
        };
        upload.idle_tries += 1;
        let read = |index: usize| {
            let offset = index as u64 * part_bytes;
            let mut bytes = vec![0; part_bytes.min(found.len() - offset) as usize];
            file.read_exact_at(&mut bytes, offset).map(|()| bytes).map_err(of_file)
        };
        let sent = match upload.send_missing(&self.store, read, on_part).await {
            Ok(parts) => {
                with_refusal(self.store.complete_multipart(&upload.source.0, &upload.id, parts)).await.map(drop)
            }
            Err(error) => Err(error),
        };
        // S3 answers 404 for an upload that it does not know.
        if matches!(sent, Ok(()) | Err(Failure { error: Error::NotFound { .. }, .. })) {
            self.unfinished = None;
        }
        sent
    }

    /// Gives up the unfinished upload.
    pub(super) async fn abort(&mut self) {
        if let Some(upload) = self.unfinished.take() {
            let _ = tokio::time::timeout(ABORT, self.store.abort_multipart(&upload.source.0, &upload.id)).await;
        }
    }
}

impl Unfinished {
    /// Returns all parts. After an error no part begins, but those on their way may arrive.
    async fn send_missing(
        &mut self,
        store: &Arc<dyn MultipartStore>,
        read: impl Fn(usize) -> Result<Vec<u8>, Error>,
        on_part: &dyn Fn(),
    ) -> Result<Vec<PartId>, Failure> {
        let mut missing: Vec<usize> =
            (0..self.parts.len()).rev().filter(|index| self.parts[*index].is_none()).collect();
        let (mut sending, mut failure) = (JoinSet::new(), None);
        loop {
            while failure.is_none()
                && sending.len() < AT_ONCE
                && let Some(index) = missing.pop()
            {
                let (store, to, id, bytes) = (store.clone(), self.source.0.clone(), self.id.clone(), read(index)?);
                sending.spawn(async move {
                    with_refusal(store.put_part(&to, &id, index, bytes.into())).await.map(|part| (index, part))
                });
            }
            let Some(sent) = sending.join_next().await else {
                return failure.map_or_else(|| Ok(self.parts.iter().flatten().cloned().collect()), Err);
            };
            match sent.map_err(Error::from)? {
                Ok((index, part)) => {
                    (self.parts[index], self.idle_tries) = (Some(part), 0);
                    on_part();
                }
                Err(error) => failure = failure.or(Some(error)),
            }
        }
    }
}

fn of_file(source: std::io::Error) -> Error {
    Error::Generic { store: "file", source: source.into() }
}
