//! Drafts on a tmpfs, which has no reflinks.

use std::fs;

use super::*;
use skiff_base::test_mounts::with_own_mounts;

/// Creates an empty volume, and returns its path.
fn volume_in(root: &Path) -> String {
    fs::create_dir_all(root.join("base/volume")).unwrap();
    format!("{}/base/volume", root.display())
}

#[test]
fn a_draft_of_reflinks_gets_names_but_never_a_copy_of_data() {
    with_own_mounts(|root| {
        let path = volume_in(root);
        let source = Source::open(&path, &Arc::default()).unwrap();
        let fill = |is_cancelled: bool| {
            let draft = Draft::for_backup(&path, root, &Arc::default()).unwrap();
            let filled = draft.reflink(&source, &|| is_cancelled).map_err(|error| error.to_string());
            (filled, fs::read(draft.dir().handle().join("a/file")).ok())
        };

        fs::create_dir(root.join("base/volume/a")).unwrap();
        fs::write(root.join("base/volume/a/file"), "").unwrap();
        assert_eq!(fill(false), (Ok(()), Some(Vec::new())));
        assert_eq!(fill(true), (Err("the copy was cancelled".into()), None));

        fs::write(root.join("base/volume/a/file"), "data").unwrap();
        assert_eq!(fill(false), (Err("a file cannot have reflinks".into()), Some(Vec::new())));
    });
}
