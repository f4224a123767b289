//! Image pull records: the credentials that present images were pulled with.
//!
//! The files have the upstream kubelet's format. A record says under which repositories an image was pulled. The image's
//! other names were preloaded, and all pods may use them. An intent is written before each pull, so that interrupted pulls do
//! not look like preloaded images. Names are compared in their full spelling.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use k8s_cri::v1::Image;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::reference::{Reference, repository};
use skiff_base::fs::{self, FileError};
use skiff_base::hex::hex;
use skiff_object::Timestamp;

const API_VERSION: &str = "kubelet.config.k8s.io/v1beta1";
/// Maximum number of secrets recorded for an image.
const SECRETS_MAX: usize = 100;
/// Stands in a record for the repositories that a damaged record, or one of an earlier release, did not name.
const UNKNOWN_REPOSITORY: &str = "*";

/// Coordinates of a pull secret and the hash of its credential.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SecretRef {
    pub uid: String,
    pub namespace: String,
    pub name: String,
    pub credential_hash: String,
}

/// Credentials that give access to an image.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Access {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub kubernetes_secrets: Vec<SecretRef>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub node_pods_accessible: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Pulled {
    #[serde(flatten)]
    kind: TypeMeta,
    last_updated_time: Timestamp,
    image_ref: String,
    /// By image name without tag and digest.
    #[serde(default)]
    credential_mapping: BTreeMap<String, Access>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Intent {
    #[serde(flatten)]
    kind: TypeMeta,
    image: String,
    /// The preloaded image that had this name before the pull. Upstream has no such field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    preloaded_image_ref: Option<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct TypeMeta {
    kind: String,
    api_version: String,
}

impl Pulled {
    fn empty(id: &str, last_updated_time: Timestamp) -> Self {
        let kind = TypeMeta::of("ImagePulledRecord");
        Self { kind, last_updated_time, image_ref: id.into(), credential_mapping: BTreeMap::new() }
    }

    /// The access from all pulls of the repository of `name`, in any spelling. `None` if there was no such pull.
    fn access(&self, name: &Reference) -> Option<Access> {
        let pulls = self.credential_mapping.iter().filter(|(other, _)| name.shares_repository(other));
        pulls.map(|(_, access)| access.clone()).reduce(|mut all, access| {
            all.add(&access);
            all
        })
    }

    fn names_all_repositories(&self) -> bool {
        !self.credential_mapping.is_empty() && !self.credential_mapping.contains_key(UNKNOWN_REPOSITORY)
    }
}

impl Intent {
    /// Whether the pull gives its image this name. The pull of a tag also adds a name with the digest.
    fn may_name(&self, name: &Reference) -> bool {
        name.shares_repository(&self.image)
            && (name.digest().is_some() || Reference::parse(&self.image).version == name.version)
    }

    fn may_have_brought(&self, id: &str) -> bool {
        self.preloaded_image_ref.as_deref() != Some(id)
    }
}

impl TypeMeta {
    fn of(kind: &str) -> Self {
        Self { kind: kind.into(), api_version: API_VERSION.into() }
    }
}

/// How an image came to this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Known {
    /// Not pulled by the kubelet.
    Preloaded,
    Pulled(Access),
}

/// The pull records of this node.
pub struct PullRecords {
    dir: PathBuf,
    /// Locked during read-modify-write of records.
    writing: Mutex<()>,
    /// The pulls of each name that are running. They share one intent, which only the last of them may remove.
    running: Mutex<HashMap<String, Weak<()>>>,
}

/// A pull counts as running until this is dropped.
pub struct RunningPull {
    _counted: Arc<()>,
}

impl PullRecords {
    pub fn new(kubelet_dir: &Path) -> Self {
        Self { dir: kubelet_dir.join("image_manager"), writing: Mutex::default(), running: Mutex::default() }
    }

    /// Writes the intent to pull `name`, while the image `present` has that name. A preloaded image stays open to all pods,
    /// also if the pull hangs or is interrupted: an offline node could never pull it again.
    pub fn begin(&self, name: &str, present: Option<&Image>) -> Result<RunningPull, FileError> {
        let mut running = self.running.lock();
        running.retain(|_, pulls| pulls.strong_count() > 0);
        let counted = running.get(name).and_then(Weak::upgrade).unwrap_or_default();
        running.insert(name.to_owned(), Arc::downgrade(&counted));

        let preloaded = present.filter(|image| matches!(self.known(name, image), Ok(Known::Preloaded)));
        let kind = TypeMeta::of("ImagePullIntent");
        let intent = Intent { kind, image: name.into(), preloaded_image_ref: preloaded.map(|image| image.id.clone()) };
        self.write(&self.pulling(), name, &intent)?;
        Ok(RunningPull { _counted: counted })
    }

    /// Replaces the intent with a record, if the pull succeeded. The caller still holds its [`RunningPull`].
    pub fn end(&self, name: &str, pulled: Option<(&Image, &Access)>, now: Timestamp) -> Result<(), FileError> {
        if let Some((image, access)) = pulled {
            self.add_pull(name, image, access, now)?;
        }

        // Without the intent, the image of a pull that is still running would look preloaded, and so open to all pods.
        let running = self.running.lock();
        if running.get(name).is_some_and(|pulls| pulls.strong_count() > 1) {
            return Ok(());
        }
        fs::remove_if_exists(&file_of(&self.pulling(), name))
    }

    /// Looks up who may use the image under this name.
    pub fn known(&self, name: &str, image: &Image) -> Result<Known, FileError> {
        let full = Reference::parse(name);

        // The intents first: a pull writes its record before it removes its intent.
        let own_intent = fs::read_if_exists(&file_of(&self.pulling(), name))?;
        let is_pulling = own_intent.is_some_and(|text| serde_json::from_str::<Intent>(&text).is_err())
            || read_all::<Intent>(&self.pulling())
                .iter()
                .any(|it| it.may_name(&full) && it.may_have_brought(&image.id));

        let record = self.read(&image.id)?;
        if let Some(access) = record.as_ref().and_then(|record| record.access(&full)) {
            return Ok(Known::Pulled(access));
        }
        // A pod may also name a pulled image by its ID, which no record lists.
        let is_unpulled = record.is_none_or(|record| record.names_all_repositories() && has_name(image, &full));
        Ok(if is_unpulled && !is_pulling { Known::Preloaded } else { Known::Pulled(Access::default()) })
    }

    /// Lets all pods use an image that has arrived without credentials, whatever was pulled under its name before.
    pub fn open(&self, name: &str, image: &Image, now: Timestamp) -> Result<(), FileError> {
        match self.known(name, image)? {
            Known::Preloaded => Ok(()),
            Known::Pulled(_) => self.add(name, &image.id, &Access::of(None), now),
        }
    }

    /// Leaves a preloaded name only its tags. The leader takes a digest as a sign that other nodes can pull the image.
    pub fn hide_unpulled_digests(&self, images: &mut [Image]) {
        for image in images.iter_mut().filter(|image| !image.repo_tags.is_empty()) {
            match self.read(&image.id) {
                Ok(None) => image.repo_digests.clear(),
                Ok(Some(record)) if record.names_all_repositories() => {
                    image.repo_digests.retain(|name| record.access(&Reference::parse(name)).is_some());
                }
                Ok(Some(_)) | Err(_) => (),
            }
        }
    }

    /// Whether all pods may use the image under this name.
    pub fn is_public(&self, name: &Reference, image: &Image) -> bool {
        match self.known(&name.to_string(), image) {
            Ok(Known::Preloaded) => true,
            Ok(Known::Pulled(access)) => access.node_pods_accessible,
            Err(_) => false,
        }
    }

    /// A record covers all tags of a repository, so it must not close a tag that was preloaded with the same content.
    fn add_pull(&self, name: &str, image: &Image, access: &Access, now: Timestamp) -> Result<(), FileError> {
        let full = Reference::parse(name);
        let mut siblings = image.repo_tags.iter().filter(|tag| full.shares_repository(tag));
        let was_preloaded = siblings.any(|tag| matches!(self.known(tag, image), Ok(Known::Preloaded)));
        let open = Access::of(None);
        self.add(name, &image.id, if was_preloaded { &open } else { access }, now)
    }

    /// Adds credentials to the record of an image.
    pub fn add(&self, name: &str, id: &str, access: &Access, now: Timestamp) -> Result<(), FileError> {
        let _whole = self.writing.lock();
        let old = self.read(id)?;
        let mut record = old.clone().unwrap_or_else(|| Pulled::empty(id, now));
        if old.as_ref().is_some_and(|old| old.credential_mapping.is_empty()) {
            record.credential_mapping.insert(UNKNOWN_REPOSITORY.into(), Access::default());
        }

        record.credential_mapping.entry(repository(name).to_owned()).or_default().add(access);
        if old.is_none_or(|old| old.credential_mapping != record.credential_mapping) {
            record.last_updated_time = now;
            self.write(&self.pulled(), id, &record)?;
        }
        Ok(())
    }

    /// Converts intents of interrupted pulls to records, if the image is present.
    pub fn recover(&self, images: &[Image], now: Timestamp) -> Result<(), FileError> {
        for intent in read_all::<Intent>(&self.pulling()) {
            let name = &intent.image;
            let full = Reference::parse(name);
            if let Some(image) = images.iter().find(|image| has_name(image, &full)) {
                if intent.may_have_brought(&image.id) {
                    self.add_pull(name, image, &Access::default(), now)?;
                }
                fs::remove_if_exists(&file_of(&self.pulling(), name))?;
            }
        }
        Ok(())
    }

    /// Removes records of deleted images. `present` are the image IDs at `since`.
    pub fn prune(&self, present: &HashSet<&str>, since: Timestamp) -> Result<(), FileError> {
        for record in read_all::<Pulled>(&self.pulled()) {
            if record.last_updated_time.as_secs() < since.as_secs() && !present.contains(record.image_ref.as_str()) {
                fs::remove_if_exists(&file_of(&self.pulled(), &record.image_ref))?;
            }
        }
        Ok(())
    }

    /// The number of intents and of records.
    pub fn count(&self) -> (usize, usize) {
        (files(&self.pulling()).count(), files(&self.pulled()).count())
    }

    fn pulling(&self) -> PathBuf {
        self.dir.join("pulling")
    }

    fn pulled(&self) -> PathBuf {
        self.dir.join("pulled")
    }

    /// An unreadable record gives no access.
    fn read(&self, id: &str) -> Result<Option<Pulled>, FileError> {
        let text = fs::read_if_exists(&file_of(&self.pulled(), id))?;
        let unreadable = || Pulled::empty(id, Timestamp::UNIX_EPOCH);
        Ok(text.map(|text| serde_json::from_str(&text).unwrap_or_else(|_| unreadable())))
    }

    fn write(&self, dir: &Path, name: &str, content: &impl Serialize) -> Result<(), FileError> {
        fs::private_dir(dir)?;
        let json = serde_json::to_vec(content).unwrap_or_default();
        fs::write_atomic(&file_of(dir, name), &json, 0o600)
    }
}

impl Access {
    /// Access after a successful pull with this secret, or an anonymous one.
    pub fn of(secret: Option<&SecretRef>) -> Self {
        Self { kubernetes_secrets: secret.into_iter().cloned().collect(), node_pods_accessible: secret.is_none() }
    }

    /// The first secret that gives access: one with the same credential, or the same secret with a rotated credential.
    pub fn holder<'a>(&self, held: &'a [SecretRef]) -> Option<&'a SecretRef> {
        let fits = |own: &SecretRef, known: &SecretRef| {
            (!known.credential_hash.is_empty() && own.credential_hash == known.credential_hash) || own.is_same(known)
        };
        held.iter().find(|own| self.kubernetes_secrets.iter().any(|known| fits(own, known)))
    }

    /// Merges access from another pull. Returns whether something changed.
    fn add(&mut self, other: &Self) -> bool {
        if self.node_pods_accessible {
            return false;
        }
        if other.node_pods_accessible {
            *self = other.clone();
            return true;
        }
        let mut changed = false;
        for secret in &other.kubernetes_secrets {
            match self.kubernetes_secrets.iter_mut().find(|known| known.is_same(secret)) {
                Some(known) if known == secret => continue,
                Some(known) => known.clone_from(secret),
                None => self.kubernetes_secrets.push(secret.clone()),
            }
            changed = true;
        }
        changed
    }

    /// Whether another secret can be recorded.
    pub fn has_room(&self) -> bool {
        self.kubernetes_secrets.len() < SECRETS_MAX
    }
}

impl SecretRef {
    fn is_same(&self, other: &Self) -> bool {
        (&self.uid, &self.namespace, &self.name) == (&other.uid, &other.namespace, &other.name)
    }
}

fn has_name(image: &Image, name: &Reference) -> bool {
    let name = name.to_string();
    image.repo_tags.iter().chain(&image.repo_digests).any(|other| Reference::parse(other).to_string() == name)
}

/// Hashes the image name for use as a file name.
fn file_of(dir: &Path, name: &str) -> PathBuf {
    dir.join(format!("sha256-{}", hex(&Sha256::digest(name))))
}

fn files(dir: &Path) -> impl Iterator<Item = PathBuf> {
    let names = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let is_ours = |path: &PathBuf| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        name.strip_prefix("sha256-").is_some_and(|digits| digits.bytes().all(|digit| digit.is_ascii_hexdigit()))
    };
    names.map(|entry| entry.path()).filter(is_ours)
}

fn read_all<T: for<'de> Deserialize<'de>>(dir: &Path) -> Vec<T> {
    let read = |path: PathBuf| serde_json::from_slice(&std::fs::read(path).ok()?).ok();
    files(dir).filter_map(read).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn secret(name: &str, credential: &str) -> SecretRef {
        SecretRef { uid: name.into(), namespace: "ns".into(), name: name.into(), credential_hash: credential.into() }
    }

    fn image(id: &str, names: &[&str]) -> Image {
        let repo_tags = names.iter().map(|name| Reference::parse(name).to_string()).collect();
        Image { id: id.into(), repo_tags, ..Image::default() }
    }

    fn pull_with_secret(records: &PullRecords, name: &str, pulled: &Image) {
        records.begin(name, None).unwrap();
        records.end(name, Some((pulled, &Access::of(Some(&secret("a", "1"))))), at(1)).unwrap();
    }

    fn is_open(records: &PullRecords, name: &str, image: &Image) -> bool {
        records.is_public(&Reference::parse(name), image)
    }

    fn at(secs: i64) -> Timestamp {
        Timestamp::from_secs(secs)
    }

    #[test]
    fn a_private_image_requires_the_credential_that_pulled_it() {
        let dir = tempfile::tempdir().unwrap();
        let records = PullRecords::new(dir.path());
        assert_eq!(records.known("reg/app:1", &image("id", &[])).unwrap(), Known::Preloaded);
        records.begin("reg/app:1", None).unwrap();
        assert_eq!(records.known("reg/app:1", &image("id", &[])).unwrap(), Known::Pulled(Access::default()));
        records.end("reg/app:1", Some((&image("id", &[]), &Access::of(Some(&secret("a", "1"))))), at(1)).unwrap();

        // A new process reads the same records.
        let records = PullRecords::new(dir.path());
        let Ok(Known::Pulled(access)) = records.known("reg/app@sha256:00", &image("id", &[])) else {
            panic!("no record")
        };
        assert_eq!(records.count(), (0, 1));
        assert!(access.holder(&[]).is_none() && access.holder(&[secret("b", "2")]).is_none());
        assert!(access.holder(&[secret("b", "1")]).is_some(), "the same credential in another secret");
        assert!(access.holder(&[secret("a", "2")]).is_some(), "the same secret with a new credential");
        let Ok(Known::Pulled(elsewhere)) = records.known("other/app:1", &image("id", &[])) else { panic!("no record") };
        assert!(elsewhere.holder(&[secret("a", "1")]).is_none(), "the same image under another name");
    }

    #[test]
    fn all_pods_may_use_an_anonymously_pulled_image() {
        let dir = tempfile::tempdir().unwrap();
        let records = PullRecords::new(dir.path());
        records.add("app", "id", &Access::of(Some(&secret("a", "1"))), at(1)).unwrap();
        records.add("app", "id", &Access::of(None), at(2)).unwrap();
        records.add("app", "id", &Access::of(Some(&secret("b", "1"))), at(3)).unwrap();
        assert_eq!(records.known("app", &image("id", &[])).unwrap(), Known::Pulled(Access::of(None)));
    }

    #[test]
    fn an_interrupted_pull_grants_no_access() {
        let dir = tempfile::tempdir().unwrap();
        let records = PullRecords::new(dir.path());
        records.begin("app:1", None).unwrap();
        records.recover(&[image("id", &["app:1"])], at(1)).unwrap();
        assert_eq!(records.count(), (0, 1));
        assert_eq!(records.known("app:1", &image("id", &[])).unwrap(), Known::Pulled(Access::default()));
        records.prune(&HashSet::from(["id"]), at(2)).unwrap();
        records.prune(&HashSet::new(), at(1)).unwrap();
        assert_eq!(records.count(), (0, 1));
        records.prune(&HashSet::new(), at(2)).unwrap();
        assert_eq!(records.count(), (0, 0));
    }

    #[test]
    fn a_pull_takes_no_preloaded_image_away_and_opens_no_other() {
        let dir = tempfile::tempdir().unwrap();
        let records = PullRecords::new(dir.path());
        records.begin("app:1", Some(&image("old", &[]))).unwrap();
        assert_eq!(records.known("app:1", &image("old", &[])).unwrap(), Known::Preloaded);
        assert_eq!(records.known("app:1", &image("new", &[])).unwrap(), Known::Pulled(Access::default()));

        records.recover(&[image("old", &["app:1"])], at(1)).unwrap();
        assert_eq!(records.count(), (0, 0));

        // A second pull begins when the first has brought its image, but not yet written its record.
        records.begin("app:1", Some(&image("old", &[]))).unwrap();
        records.begin("app:1", Some(&image("new", &[]))).unwrap();
        assert_eq!(records.known("app:1", &image("new", &[])).unwrap(), Known::Pulled(Access::default()));
    }

    #[test]
    fn a_pull_closes_only_the_names_that_it_has_brought() {
        let dir = tempfile::tempdir().unwrap();
        let records = PullRecords::new(dir.path());
        let both = image("id", &["imported:1", "shop.test/copy:1"]);
        pull_with_secret(&records, "shop.test/copy:1", &both);
        assert_eq!(
            ["imported:1", "shop.test/copy:1", "id"].map(|it| is_open(&records, it, &both)),
            [true, false, false]
        );

        let tags = image("second", &["app:imported", "app:pulled"]);
        pull_with_secret(&records, "app:pulled", &tags);
        assert!(is_open(&records, "app:imported", &tags));
    }

    #[test]
    fn all_spellings_of_a_name_have_the_same_access() {
        let dir = tempfile::tempdir().unwrap();
        let records = PullRecords::new(dir.path());
        let pulled = image("id", &["app:1"]);
        records.begin("app:1", None).unwrap();
        assert!(!is_open(&records, "docker.io/library/app:1", &pulled), "while the pull runs");

        records.end("app:1", Some((&pulled, &Access::of(None))), at(1)).unwrap();
        assert!(is_open(&records, "docker.io/library/app:1", &pulled));
    }

    #[test]
    fn a_damaged_record_keeps_all_names_closed_until_they_arrive_again() {
        let dir = tempfile::tempdir().unwrap();
        let records = PullRecords::new(dir.path());
        let all = image("id", &["private:1", "later:1", "imported:1"]);
        records.write(&records.pulled(), "id", &"damaged").unwrap();
        pull_with_secret(&records, "later:1", &all);
        records.open("imported:1", &all, at(2)).unwrap();
        assert_eq!(["private:1", "later:1", "imported:1"].map(|it| is_open(&records, it, &all)), [false, false, true]);
    }

    #[test]
    fn repository_names_exclude_tags_and_digests() {
        for (name, wanted) in [
            ("app", "app"),
            ("app:1", "app"),
            ("reg:5000/app", "reg:5000/app"),
            ("reg:5000/team/app:1@sha256:00", "reg:5000/team/app"),
        ] {
            assert_eq!(repository(name), wanted);
        }
    }

    #[test]
    fn copies_of_a_secret_fill_a_record_only_up_to_its_limit() {
        let mut access = Access::default();
        let mut copies = (0..2 * SECRETS_MAX).map(|number| secret(&number.to_string(), "same"));
        while access.has_room() {
            assert!(access.add(&Access::of(Some(&copies.next().unwrap()))));
        }

        assert_eq!(access.kubernetes_secrets.len(), SECRETS_MAX);
        assert!(access.holder(&[secret("unrecorded", "same")]).is_some());
    }
}
