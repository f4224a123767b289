//! The format of a data directory, and the migrations that lead to it.
//!
//! The format is the number of [`MIGRATIONS`] that the directory has been through. Releases up to 0.5 wrote no number,
//! which counts as 0. See `docs/development/design/stored-data.md`.

use std::io::ErrorKind;
use std::path::Path;

use anyhow::{Context, Result, ensure};

use skiff_base::fs::write_atomic;

/// In the data directory, which may be a disk with other uses.
pub(crate) const FILE: &str = "skiff.format";

/// Changes the files of an earlier release. It may run again after a crash, and it runs on an empty directory too.
struct Migration {
    /// Completes the sentence "cannot ...".
    purpose: &'static str,
    run: fn(&Path) -> Result<()>,
}

/// In the order in which they run. A new one goes to the end, and none is ever removed.
const MIGRATIONS: &[Migration] = &[Migration {
    purpose: "move the second copy of the state to the store's snapshots",
    run: |data_dir| Ok(skiff_store::adopt_second_copy(&data_dir.join("server/db"))?),
}];

/// The latest format that this release opens. It rises one release before a migration is added, so that a machine can
/// still be rolled back after that migration.
const READABLE_MAX: usize = 1;
const _: () = assert!(READABLE_MAX >= MIGRATIONS.len());

/// Returns the format of `data_dir`, and fails if this release cannot open it. Changes nothing.
pub fn check(data_dir: &Path) -> Result<usize> {
    let path = data_dir.join(FILE);
    let text = match skiff_base::text::read(&path) {
        Ok(text) => text,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(0),
        // A directory that cannot be entered is not written either. The start then says what to do.
        Err(_) if data_dir.join(".").metadata().is_err() => return Ok(0),
        Err(error) => return Err(error).with_context(|| format!("cannot read {}", path.display())),
    };
    let format = text.trim().parse().ok().with_context(|| {
        format!(
            "{} does not contain a number. If no later version of skiff has run in this directory, delete the file",
            path.display()
        )
    })?;

    ensure!(
        format <= READABLE_MAX,
        "the data directory {} has format {format}, and this version of skiff opens formats up to {READABLE_MAX}: \
         install the later version that has used it",
        data_dir.display()
    );
    Ok(format)
}

/// Brings `data_dir` to the format of this release.
pub fn migrate(data_dir: &Path) -> Result<()> {
    run(data_dir, MIGRATIONS, check(data_dir)?)
}

fn run(data_dir: &Path, migrations: &[Migration], format: usize) -> Result<()> {
    for (migration, reached) in migrations.iter().zip(1..).skip(format) {
        (migration.run)(data_dir).with_context(|| format!("cannot {}", migration.purpose))?;

        // A server has to start on a full disk. Without the number, the next start repeats the migration.
        let _ = write_atomic(&data_dir.join(FILE), format!("{reached}\n").as_bytes(), 0o644);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use skiff_base::fs::read_if_exists;

    fn note(data_dir: &Path, step: &str) -> Result<()> {
        let log = data_dir.join("log");
        Ok(fs::write(&log, read_if_exists(&log)?.unwrap_or_default() + step)?)
    }

    #[test]
    fn a_failed_migration_stops_the_later_ones_and_is_resumed() {
        let dir = tempfile::tempdir().unwrap();
        let steps = [
            Migration { purpose: "do a", run: |dir| note(dir, "a") },
            Migration { purpose: "do b", run: |dir| note(dir, &fs::read_to_string(dir.join("input"))?) },
            Migration { purpose: "do c", run: |dir| note(dir, "c") },
        ];
        let read = |name: &str| fs::read_to_string(dir.path().join(name)).unwrap();

        assert_eq!(run(dir.path(), &steps, 0).unwrap_err().to_string(), "cannot do b");
        assert_eq!([read("log"), read(FILE)], ["a", "1\n"]);

        fs::write(dir.path().join("input"), "b").unwrap();
        run(dir.path(), &steps, check(dir.path()).unwrap()).unwrap();
        assert_eq!([read("log"), read(FILE)], ["abc", "3\n"]);
    }

    #[test]
    fn a_directory_of_the_first_release_gets_the_current_format() {
        let dir = tempfile::tempdir().unwrap();
        let store = dir.path().join("server/db");
        fs::create_dir_all(&store).unwrap();
        fs::write(store.join("checkpoint"), "state").unwrap();

        migrate(dir.path()).unwrap();
        assert_eq!(check(dir.path()).unwrap(), MIGRATIONS.len());
        assert_eq!(fs::read_to_string(store.join("snapshots/00000000000000000000.snapshot")).unwrap(), "state");
    }

    #[test]
    fn a_later_or_unreadable_format_is_refused_and_stays() {
        let later = format!("{}\n", READABLE_MAX + 1);
        for (content, expected) in [(later.as_str(), "install the later version"), ("", "does not contain a number")] {
            let dir = tempfile::tempdir().unwrap();
            fs::write(dir.path().join(FILE), content).unwrap();

            let error = migrate(dir.path()).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
            assert_eq!(fs::read_to_string(dir.path().join(FILE)).unwrap(), content);
        }
    }
}
