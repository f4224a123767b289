//! The state of this server's files in one sync: a scan, joined with the served kinds and the packaged manifests.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use skiff_object::Kind;

use super::Addons;
use super::ending::{Version, Wholeness};
use super::folder::{Absence, Folder};
use super::ledger::Ledger;
use super::manifest::{self, Content};
use super::object_id::{ObjectId, Resolver};
use super::shipped::Packaged;

const CUT_OFF: &str =
    "the file ends as an interrupted copy does: copy it again, or add the last line `...` if it is whole";

pub(super) struct Files {
    pub folder: Arc<Folder>,
    /// The valid files, including skipped ones.
    manifests: BTreeMap<String, Manifest>,
    /// The files that parse, but look cut off.
    cut_off: BTreeSet<String>,
    disabled: Vec<&'static str>,
    /// Names of users' files and folders in `--disable`.
    skipped: Vec<String>,
    packaged: Vec<&'static str>,
}

/// A valid file.
pub(super) struct Manifest {
    pub path: PathBuf,
    pub checksum: String,
    pub version: Version,
    /// The file may be cut off, so the objects that it has lost stay.
    pub is_doubtful: bool,
    /// It is exactly what skiff wrote for a packaged component.
    pub is_packaged: bool,
    /// The objects in apply order, with their kinds if these are served.
    pub objects: Vec<(ObjectId, Option<Kind>)>,
    pub digests: BTreeMap<ObjectId, String>,
}

pub(super) enum FileState<'a> {
    Valid(&'a Manifest),
    /// It cannot be parsed. Like the next two, it counts with the objects that it declared last.
    Invalid {
        checksum: &'a str,
        error: &'a str,
        text: &'a str,
    },
    /// It cannot be read, or a folder above it cannot, or it looks cut off.
    Unreadable(&'a str),
    /// It has a skip marker, or `--disable` names it.
    Skipped(Option<&'a Manifest>),
    /// It is not in its folder.
    Removed,
    /// It is the manifest of a disabled component.
    Disabled,
    /// Its subfolder does not exist. It declares nothing, and nothing is deleted for it.
    FolderMissing,
}

impl Files {
    pub fn new(folder: Arc<Folder>, resolver: &Resolver, addons: &Addons, ledger: &Ledger) -> Self {
        let Addons { packaged, skipped, .. } = addons;
        let mut manifests = BTreeMap::new();
        let mut cut_off = BTreeSet::new();
        for (source, file) in &folder.files {
            let Content::Valid { checksum, objects, ending } = &*file.content else { continue };
            let normalized = objects.iter().map(|(id, digest)| (resolver.normalize(id.clone()), digest.clone()));
            let is_this = |it: &Packaged| it.file == source && manifest::checksum(it.text.as_bytes()) == *checksum;

            let is_packaged = packaged.iter().any(is_this);
            let version = Version { ending: ending.clone(), file: file.id };
            let wholeness = if is_packaged { Wholeness::Whole } else { ledger.wholeness(source, &version) };
            if wholeness == Wholeness::CutOff {
                cut_off.insert(source.clone());
                continue;
            }

            let declared: Vec<_> = normalized.collect();
            let manifest = Manifest {
                path: file.path.clone(),
                checksum: checksum.clone(),
                version,
                is_doubtful: wholeness == Wholeness::Doubtful,
                is_packaged,
                objects: declared.iter().map(|(id, _)| (id.clone(), resolver.exact(id))).collect(),
                digests: declared.into_iter().collect(),
            };
            manifests.insert(source.clone(), manifest);
        }

        let disabled = packaged.iter().filter(|it| !it.is_enabled).map(|it| it.file).collect();
        let packaged = packaged.iter().map(|it| it.file).collect();
        Self { folder, manifests, cut_off, disabled, skipped: skipped.to_vec(), packaged }
    }

    /// Why the file is skipped, if it is.
    pub(crate) fn skip_reason(&self, source: &str) -> Option<String> {
        if self.folder.is_skipped(source) {
            return Some(format!("{source}.skip exists"));
        }
        let name = self.skipped.iter().find(|name| is_named(source, name) && !self.packaged.contains(&source))?;
        Some(format!("--disable {name} is set"))
    }

    pub fn state(&self, source: &str) -> FileState<'_> {
        let manifest = self.manifests.get(source);
        if self.skip_reason(source).is_some() {
            return FileState::Skipped(manifest);
        }
        if let Some(manifest) = manifest {
            return FileState::Valid(manifest);
        }
        if self.cut_off.contains(source) {
            return FileState::Unreadable(CUT_OFF);
        }

        match self.folder.files.get(source).map(|file| &*file.content) {
            Some(Content::Invalid { checksum, error, text }) => FileState::Invalid { checksum, error, text },
            Some(Content::Unreadable(why)) => FileState::Unreadable(why),
            Some(Content::Valid { .. }) | None => match self.folder.absence(source) {
                Absence::Unreachable(why) => FileState::Unreadable(why),
                Absence::FolderMissing => FileState::FolderMissing,
                Absence::Removed if self.disabled.contains(&source) => FileState::Disabled,
                Absence::Removed => FileState::Removed,
            },
        }
    }

    pub(crate) fn is_doubtful(&self, source: &str) -> bool {
        self.manifests.get(source).is_some_and(|manifest| manifest.is_doubtful)
    }

    /// The files to apply, ordered by their paths.
    pub(crate) fn valid(&self) -> impl Iterator<Item = (&String, &Manifest)> {
        self.manifests.iter().filter(|(source, _)| self.skip_reason(source).is_none())
    }
}

/// As in k3s, `--disable` names a file without its extension, or a folder by its path.
pub(super) fn is_named(source: &str, name: &str) -> bool {
    let path = Path::new(source);
    let mut names = path.ancestors().skip(1).map(Path::as_os_str).chain(path.file_stem());
    names.any(|own| own.eq_ignore_ascii_case(name))
}
