//! Typed tables of the releases. `cargo xtask engines` reads the same files through the views of `store sql`.

use super::{FOURTH, Released, Rows, THIRD};

#[test]
fn a_released_store_gives_the_same_trades() {
    for (commit, trades) in [(THIRD, 179), (FOURTH, 115)] {
        let Some(released) = Released::copy(commit) else { return };
        let rows = Rows::read(&released.output(&["store", "query", "store-tables", "--table", "trade"]));
        rows.equal(&released.printed("trade-rows.gz"), trades);
    }
}

#[test]
fn a_second_conversion_doubles_no_released_row() {
    use std::collections::BTreeMap;
    use std::path::{Path, PathBuf};

    use parquet::file::reader::{FileReader, SerializedFileReader};

    /// The number of rows in each Parquet file below `path`.
    fn row_counts(path: &Path) -> BTreeMap<PathBuf, i64> {
        if let Ok(entries) = std::fs::read_dir(path) {
            return entries.flat_map(|entry| row_counts(&entry.expect("an entry").path())).collect();
        }
        let count = || SerializedFileReader::try_from(path).expect("Parquet").metadata().file_metadata().num_rows();
        path.extension().filter(|end| *end == "parquet").map(|_| (path.into(), count())).into_iter().collect()
    }

    for (commit, messages) in [(THIRD, 3_000), (FOURTH, 2_000)] {
        let Some(released) = Released::copy(commit) else { return };
        let before = row_counts(&released.path("tables"));
        assert_eq!(before.values().sum::<i64>(), messages + 1, "the messages and their range");
        let convert = || {
            released.output(&["store", "tables", "store-tables", "--out", "tables", "--feed", "deep", "--box", "one"]);
            row_counts(&released.path("tables"))
        };
        assert_eq!(convert(), before, "{commit}");
        // With a missing file the segment is not skipped. Its new files must replace the released ones.
        std::fs::remove_dir_all(released.path("tables/deep/trade")).expect("a table");
        assert_eq!(convert(), before, "{commit}");
    }
}
