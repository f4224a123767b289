//! Image pull records: the credentials that present images were pulled with.
//!
//! The files have the upstream kubelet's format. Images without a record were preloaded, and all pods may use them. An
//! intent is written before each pull, so that interrupted pulls do not look like preloaded images.

use std::collections::{BTreeMap, HashSet};
use std::path::{Path, PathBuf};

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
}

impl Intent {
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
}

impl PullRecords {
    pub fn new(kubelet_dir: &Path) -> Self {
        Self { dir: kubelet_dir.join("image_manager"), writing: Mutex::default() }
    }

    /// Writes the intent to pull `name`, while the image with the ID `present` has that name. A preloaded image stays open to all pods,
    /// also if the pull hangs or is interrupted: an offline node could never pull it again.
    pub fn begin(&self, name: &str, present: Option<&str>) -> Result<(), FileError> {
        let preloaded = present.filter(|id| matches!(self.known(name, id), Ok(Known::Preloaded)));
        let kind = TypeMeta::of("ImagePullIntent");
        let intent = Intent { kind, image: name.into(), preloaded_image_ref: preloaded.map(str::to_owned) };
        self.write(&self.pulling(), name, &intent)
    }

    /// Replaces the intent with a record, if the pull succeeded.
    pub fn end(&self, name: &str, pulled: Option<(&str, &Access)>, now: Timestamp) -> Result<(), FileError> {
        if let Some((id, access)) = pulled {
            self.add(name, id, Some(access), now)?;
        }
        fs::remove_if_exists(&file_of(&self.pulling(), name))
    }

    /// Looks up who may use the image.
    pub fn known(&self, name: &str, id: &str) -> Result<Known, FileError> {
        // The intent first: a pull writes its record before it removes its intent.
        let intent = fs::read_if_exists(&file_of(&self.pulling(), name))?;
        if let Some(record) = self.read(id)? {
            return Ok(Known::Pulled(record.credential_mapping.get(repository(name)).cloned().unwrap_or_default()));
        }
        let may_have_brought =
            |text: String| serde_json::from_str(&text).map_or(true, |it: Intent| it.may_have_brought(id));
        let is_pulled = intent.is_some_and(may_have_brought);
        Ok(if is_pulled { Known::Pulled(Access::default()) } else { Known::Preloaded })
    }

    /// Leaves a preloaded image only its tags. The leader takes a digest as a sign that other nodes can pull the image.
    pub fn hide_unpulled_digests(&self, images: &mut [Image]) {
        for image in images.iter_mut().filter(|image| !image.repo_tags.is_empty()) {
            if matches!(self.read(&image.id), Ok(None)) {
                image.repo_digests.clear();
            }
        }
    }

    /// Whether all pods may use the image. Pods spell names in several ways, so any spelling counts.
    pub fn is_public(&self, name: &Reference, id: &str) -> bool {
        let is_same = |other: &str| {
            let other = Reference::parse(other);
            other.registry == name.registry && other.repository == name.repository
        };
        // Intents first: a pull writes its record before it removes its intent.
        let files = std::fs::read_dir(self.pulling()).into_iter().flatten().flatten();
        let mut intents =
            files.filter_map(|file| serde_json::from_slice::<Intent>(&std::fs::read(file.path()).ok()?).ok());
        let is_pulling = intents.any(|intent| is_same(&intent.image) && intent.may_have_brought(id));
        match self.read(id) {
            Ok(Some(record)) => {
                record.credential_mapping.iter().any(|(name, access)| access.node_pods_accessible && is_same(name))
            }
            Ok(None) => !is_pulling,
            Err(_) => false,
        }
    }

    /// Adds credentials to the record of an image.
    pub fn add(&self, name: &str, id: &str, access: Option<&Access>, now: Timestamp) -> Result<(), FileError> {
        let _whole = self.writing.lock();
        let old = self.read(id)?;
        let mut record = old.clone().unwrap_or_else(|| Pulled::empty(id, now));
        let changed = access.is_some_and(|access| {
            record.credential_mapping.entry(repository(name).to_owned()).or_default().add(access)
        });
        if changed || old.is_none() {
            record.last_updated_time = now;
            self.write(&self.pulled(), id, &record)?;
        }
        Ok(())
    }

    /// Converts intents of interrupted pulls to records, if the image is present.
    pub fn recover(&self, images: &[Image], now: Timestamp) -> Result<(), FileError> {
        for intent in read_all::<Intent>(&self.pulling()) {
            let name = &intent.image;
            let is_it = |image: &&Image| image.repo_tags.iter().chain(&image.repo_digests).any(|tag| tag == name);
            if let Some(image) = images.iter().find(is_it) {
                if intent.may_have_brought(&image.id) {
                    self.add(name, &image.id, None, now)?;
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

    fn at(secs: i64) -> Timestamp {
        Timestamp::from_secs(secs)
    }

    #[test]
    fn a_private_image_requires_the_credential_that_pulled_it() {
        let dir = tempfile::tempdir().unwrap();
        let records = PullRecords::new(dir.path());
        assert_eq!(records.known("reg/app:1", "id").unwrap(), Known::Preloaded);
        records.begin("reg/app:1", None).unwrap();
        assert_eq!(records.known("reg/app:1", "id").unwrap(), Known::Pulled(Access::default()));
        records.end("reg/app:1", Some(("id", &Access::of(Some(&secret("a", "1"))))), at(1)).unwrap();

        // A new process reads the same records.
        let records = PullRecords::new(dir.path());
        let Ok(Known::Pulled(access)) = records.known("reg/app@sha256:00", "id") else { panic!("no record") };
        assert_eq!(records.count(), (0, 1));
        assert!(access.holder(&[]).is_none() && access.holder(&[secret("b", "2")]).is_none());
        assert!(access.holder(&[secret("b", "1")]).is_some(), "the same credential in another secret");
        assert!(access.holder(&[secret("a", "2")]).is_some(), "the same secret with a new credential");
        let Ok(Known::Pulled(elsewhere)) = records.known("other/app:1", "id") else { panic!("no record") };
        assert!(elsewhere.holder(&[secret("a", "1")]).is_none(), "the same image under another name");
    }

    #[test]
    fn all_pods_may_use_an_anonymously_pulled_image() {
        let dir = tempfile::tempdir().unwrap();
        let records = PullRecords::new(dir.path());
        records.add("app", "id", Some(&Access::of(Some(&secret("a", "1")))), at(1)).unwrap();
        records.add("app", "id", Some(&Access::of(None)), at(2)).unwrap();
        records.add("app", "id", Some(&Access::of(Some(&secret("b", "1")))), at(3)).unwrap();
        assert_eq!(records.known("app", "id").unwrap(), Known::Pulled(Access::of(None)));
    }

    #[test]
    fn an_interrupted_pull_grants_no_access() {
        let dir = tempfile::tempdir().unwrap();
        let records = PullRecords::new(dir.path());
        records.begin("app:1", None).unwrap();
        let image = Image { id: "id".into(), repo_tags: vec!["app:1".into()], ..Default::default() };
        records.recover(&[image], at(1)).unwrap();
        assert_eq!(records.count(), (0, 1));
        assert_eq!(records.known("app:1", "id").unwrap(), Known::Pulled(Access::default()));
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
        records.begin("app:1", Some("old")).unwrap();
        assert_eq!(records.known("app:1", "old").unwrap(), Known::Preloaded);
        assert_eq!(records.known("app:1", "new").unwrap(), Known::Pulled(Access::default()));

        let image = Image { id: "old".into(), repo_tags: vec!["app:1".into()], ..Default::default() };
        records.recover(&[image], at(1)).unwrap();
        assert_eq!(records.count(), (0, 0));

        // A second pull begins when the first has brought its image, but not yet written its record.
        records.begin("app:1", Some("old")).unwrap();
        records.begin("app:1", Some("new")).unwrap();
        assert_eq!(records.known("app:1", "new").unwrap(), Known::Pulled(Access::default()));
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
