//! Reads the folder of static pods. Only a file that is missing from a readable folder ends its pod. Blocks.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use super::Manifest;
use skiff_base::watch;

const EXTENSIONS: [&str; 3] = ["yaml", "yml", "json"];

#[derive(Default)]
pub struct Contents {
    pub manifests: Vec<Manifest>,
    /// For the log.
    pub problems: BTreeSet<String>,
}

/// `path` is the folder, or a single file. A file that is invalid keeps the pod that it has in `earlier`.
pub fn read(path: &Path, node: &str, earlier: &[Manifest]) -> Contents {
    let mut contents = Contents::default();
    let files = match list(path) {
        Ok(files) => files,
        Err(error) => {
            contents.manifests.extend(earlier.iter().filter(|it| it.file.starts_with(path)).cloned());
            contents.problems.insert(format!("cannot read {}, so its pods stay as they are: {error}", path.display()));
            return contents;
        }
    };

    for file in files {
        let mut report = |problem: &str| contents.problems.insert(format!("{}: {problem}", file.display()));
        // Backups of editors would keep a pod running after its file is removed.
        if file != path
            && file.extension().is_some_and(|own| !EXTENSIONS.iter().any(|one| own.eq_ignore_ascii_case(one)))
        {
            report("ignored, since it is no .yaml or .json file");
            continue;
        }

        let text = watch::read_text(&file).map_err(|error| error.to_string());
        let manifest = match text.and_then(|text| Manifest::parse(file.clone(), &text, node)) {
            Ok((manifest, ignored)) => {
                ignored.iter().for_each(|field| _ = report(field));
                Some(manifest)
            }
            Err(why) => {
                report(&why);
                earlier.iter().find(|manifest| manifest.file == file).cloned()
            }
        };
        let Some(manifest) = manifest else { continue };
        match contents.manifests.iter().find(|other| other.key() == manifest.key()) {
            Some(other) => _ = report(&format!("ignored, since {} has a pod of that name", other.file.display())),
            None => contents.manifests.push(manifest),
        }
    }
    contents
}

/// In order of name.
pub fn list(path: &Path) -> io::Result<Vec<PathBuf>> {
    if path.is_file() {
        return Ok(vec![path.to_owned()]);
    }
    let mut files = fs::read_dir(path)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    files.retain(|file| file.file_name().is_some_and(|name| !name.as_encoded_bytes().starts_with(b".")));
    files.sort();
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;

    const POD: &str = "apiVersion: v1\nkind: Pod\nmetadata: {name: a}\nspec: {containers: [{name: c, image: i}]}\n";

    #[test]
    fn only_the_removal_of_its_file_ends_a_pod() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("pods");
        let write = |name: &str, bytes: &[u8]| fs::write(dir.join(name), bytes).unwrap();
        fs::create_dir(&dir).unwrap();
        write("a.yaml", POD.as_bytes());
        let running = read(&dir, "n1", &[]).manifests;
        let check = |pods: usize, problem: &str| {
            let Contents { manifests, problems } = read(&dir, "n1", &running);
            assert_eq!(Vec::from_iter(manifests.iter().map(Manifest::uid)), vec![running[0].uid(); pods]);
            assert!(String::from_iter(problems.clone()).contains(problem), "{problems:?}");
        };

        write("a.yaml", b"");
        check(1, "a.yaml: expected one Pod");
        fs::rename(&dir, root.path().join("away")).unwrap();
        check(1, "cannot read");
        assert_eq!(read(&root.path().join("other"), "n1", &running).manifests, [], "another folder is configured");

        fs::create_dir(&dir).unwrap();
        let utf16 = format!("\u{feff}{}", POD.replace('\n', "\r\n"))
            .encode_utf16()
            .flat_map(u16::to_le_bytes)
            .collect::<Vec<_>>();
        write("B.YML", &utf16);
        write("copy.json", POD.as_bytes());
        check(1, "B.YML has a pod of that name");

        fs::rename(dir.join("B.YML"), dir.join("a.yaml~")).unwrap();
        fs::remove_file(dir.join("copy.json")).unwrap();
        check(0, "a.yaml~: ignored");
    }
}
