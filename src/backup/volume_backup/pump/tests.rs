//! Copies between the kubelets' real code on two directories, with requests that fail on the way.

use std::collections::{BTreeMap, HashMap};
use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;

use super::*;
use skiff_base::rand::{Rand, SystemRand};
use skiff_base::service::Scope;
use skiff_object::Reason;
use skiff_volumes::mirror::{Mirrors, Node};

#[derive(Clone, Copy, Debug)]
enum Fault {
    LostRequest,
    LostAnswer,
    Repeated,
    Restart,
}

struct Site {
    root: tempfile::TempDir,
    nodes: Mutex<HashMap<String, Arc<Mirrors>>>,
    /// Strikes after this many requests.
    fault: Mutex<Option<(usize, Fault)>>,
    requests: Mutex<Vec<(String, Bytes)>>,
    /// Like the lock of a directory.
    turn: tokio::sync::Mutex<()>,
}

impl Site {
    fn new() -> Self {
        let root = tempfile::tempdir().unwrap();
        for dir in ["a/volume", "b"] {
            fs::create_dir_all(root.path().join(dir)).unwrap();
        }
        let turn = tokio::sync::Mutex::default();
        Self { root, nodes: Mutex::default(), fault: Mutex::default(), requests: Mutex::default(), turn }
    }

    fn at(&self, name: impl AsRef<Path>) -> PathBuf {
        self.root.path().join("a/volume").join(name)
    }

    fn copy(&self) -> PathBuf {
        self.root.path().join("b/volumes/new")
    }

    fn draft(&self) -> PathBuf {
        fs::read_dir(self.root.path().join("b/volumes")).unwrap().next().unwrap().unwrap().path()
    }

    fn mirror(&self) -> Mirror {
        let root = self.root.path().display();
        Mirror {
            id: "move".into(),
            source_node: "a".into(),
            source_path: format!("{root}/a/./volume"),
            target_node: "b".into(),
            target_path: format!("{root}/b/volumes/./new"),
            bytes: 0,
            network_bytes_per_second: None,
        }
    }

    async fn pass(&self) -> Result<PassSummary, MirrorError> {
        self.mirror().pass(self, &|_| ()).await
    }

    async fn finish(&self) -> Result<PassSummary, MirrorError> {
        let mirror = self.mirror();
        assert_eq!(fence(self, "a", &mirror.source_path, "move").await?, Fence::Set);
        let (summary, omissions) = mirror.finish(self, &|_| ()).await?;
        assert_eq!(omissions, "");
        Ok(summary)
    }

    async fn deliver(&self, name: &str, body: Bytes) -> Result<Bytes, Status> {
        let _alone = self.turn.lock().await;
        let mirrors = self.nodes.lock().entry(name.to_owned()).or_default().clone();
        let state = self.root.path().join(name);
        // At this time, no file is old enough to be skipped by its times.
        let node = Node { pods: state.join("pods"), state, now_seconds: 0 };

        let answer = Scope::blocking(move || {
            let (request, data) = wire::decode::<Request>(&body).unwrap();
            mirrors.execute(&node, &request, data)
        });
        answer.await.map(Bytes::from).map_err(|error| Status::new(Reason::Other(error.code()), error.to_string()))
    }

    fn due_fault(&self) -> Option<Fault> {
        let count = self.requests.lock().len();
        self.fault.lock().take_if(|(at, _)| *at <= count).map(|(_, fault)| fault)
    }

    fn assert_copied(&self) {
        assert_eq!(describe(&self.copy()), describe(&self.at("")));
    }
}

impl Kubelets for Site {
    fn ask<'a>(&'a self, node: &'a str, _: &'a str, body: Bytes) -> BoxFuture<'a, Result<Bytes, Status>> {
        Box::pin(async move {
            let fault = self.due_fault();
            self.requests.lock().push((node.to_owned(), body.clone()));
            let lost = Status::new(Reason::ServiceUnavailable, "lost");
            match fault {
                Some(Fault::LostRequest) => return Err(lost),
                Some(Fault::LostAnswer) => return self.deliver(node, body).await.and(Err(lost)),
                Some(Fault::Repeated) => drop(self.deliver(node, body.clone()).await),
                Some(Fault::Restart) => drop(self.nodes.lock().remove(node)),
                None => (),
            }
            self.deliver(node, body).await
        })
    }
}

/// All that a copy must keep, by path.
fn describe(root: &Path) -> BTreeMap<PathBuf, String> {
    use std::hash::{DefaultHasher, Hasher};

    let mut found = BTreeMap::new();
    let mut left = vec![PathBuf::new()];
    while let Some(path) = left.pop() {
        let full = root.join(&path);
        let meta = fs::symlink_metadata(&full).unwrap();
        let common = format!("{:o} {} {}", meta.mode(), meta.uid(), meta.gid());

        let text = if meta.is_symlink() {
            format!("{common} {:?} {:?}", meta.modified().unwrap(), fs::read_link(&full).unwrap())
        } else if meta.is_dir() {
            left.extend(fs::read_dir(&full).unwrap().map(|entry| path.join(entry.unwrap().file_name())));
            format!("{common} {:?}", meta.modified().unwrap())
        } else {
            let mut hasher = DefaultHasher::new();
            hasher.write(&fs::read(&full).unwrap());
            format!("{common} {:?} {} {:x}", meta.modified().unwrap(), meta.nlink(), hasher.finish())
        };
        found.insert(path, text);
    }
    found
}

fn noise(rand: &dyn Rand, length: u64) -> Vec<u8> {
    let mut bytes = vec![0; length as usize];
    rand.fill(&mut bytes);
    bytes
}

/// Fails if the paths do not fit the change.
fn change_something(site: &Site, rand: &dyn Rand) -> std::io::Result<()> {
    let below = |limit: u64| rand.next_u64() % limit;
    // `a.b` sorts between `a` and `a/a` as text, but not as a path.
    let pick = || site.at((0..=below(2)).map(|_| ["a", "a.b", "b", "c"][below(4) as usize]).collect::<PathBuf>());
    let path = pick();
    let open = || File::options().write(true).create(true).truncate(false).open(&path);

    match below(10) {
        0 | 1 => fs::create_dir_all(&path),
        2 | 3 => open()?.write_all_at(&noise(rand, below(20_000)), below(100_000)),
        4 => open()?.set_len(below(100_000)),
        5 => fs::remove_file(&path).or_else(|_| fs::remove_dir_all(&path)),
        6 => fs::rename(&path, pick()),
        7 => fs::hard_link(&path, pick()),
        8 => symlink("absent/file", &path),
        _ => fs::set_permissions(&path, Permissions::from_mode(0o700 | below(0o100) as u32)),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn random_changes_between_the_passes_all_arrive() {
    for seed in 0..8 {
        let site = Site::new();
        let rand = SystemRand::seeded(seed);
        for round in 0..3 {
            for _ in 0..60 {
                let _ = change_something(&site, rand.as_ref());
            }
            if round < 2 {
                site.pass().await.unwrap();
            }
        }
        assert!(!site.copy().exists());
        site.finish().await.unwrap();
        site.assert_copied();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_changed_block_is_sent_even_if_size_and_mtime_stay() {
    let site = Site::new();
    let name = OsStr::from_bytes(b"not \xff UTF-8");
    fs::write(site.at(name), vec![7; 5 << 20]).unwrap();
    assert!(site.pass().await.unwrap().sent_bytes > 5 << 20);

    let file = File::options().write(true).open(site.at(name)).unwrap();
    let modified = file.metadata().unwrap().modified().unwrap();
    file.write_all_at(b"changed", 3 << 20).unwrap();
    file.set_modified(modified).unwrap();

    assert!(site.finish().await.unwrap().sent_bytes < 20 << 10);
    site.assert_copied();
    assert_eq!(site.finish().await.unwrap().sent_bytes, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_that_changes_during_a_pass_arrives_with_the_last() {
    let site = Site::new();
    for name in ["a", "b", "c"] {
        fs::write(site.at(name), vec![7; 5 << 20]).unwrap();
    }

    // The scan is still in `a` when the first batch has arrived.
    let write = |_: Progress| {
        File::options().write(true).open(site.at("a")).unwrap().set_len(100).unwrap();
        let _ = fs::remove_file(site.at("b"));
    };
    site.mirror().pass(&site, &write).await.unwrap();
    site.finish().await.unwrap();
    site.assert_copied();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fault_at_any_request_leaves_no_copy_or_an_exact_one() {
    for fault in [Fault::LostRequest, Fault::LostAnswer, Fault::Repeated, Fault::Restart] {
        // Two passes take at least ten requests.
        for at in 0..10 {
            let site = Site::new();
            *site.fault.lock() = Some((at, fault));
            fs::write(site.at("file"), "monday").unwrap();
            let first = site.pass().await;
            fs::write(site.at("file"), "friday").unwrap();

            let last = site.finish().await;
            assert!([&first, &last].iter().all(|result| !result.as_ref().is_err_and(MirrorError::is_permanent)));
            if !site.copy().exists() {
                site.finish().await.unwrap();
            }
            site.assert_copied();
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn late_requests_of_a_former_leader_do_no_harm() {
    let site = Site::new();
    fs::write(site.at("file"), "monday").unwrap();
    site.pass().await.unwrap();
    let late = site.requests.lock().clone();
    fs::write(site.at("file"), "friday").unwrap();

    for (node, body) in late {
        site.pass().await.unwrap();
        let _ = site.deliver(&node, body).await;
    }
    site.finish().await.unwrap();
    site.assert_copied();
}

#[tokio::test(flavor = "multi_thread")]
async fn without_the_fence_or_the_source_no_copy_gets_its_name() {
    let site = Site::new();
    site.pass().await.unwrap();
    assert!(site.mirror().finish(&site, &|_| ()).await.unwrap_err().is_permanent());

    fs::remove_dir(site.at("")).unwrap();
    assert!(site.finish().await.unwrap_err().is_permanent());

    site.mirror().abandon(&site).await.unwrap();
    assert_eq!(fs::read_dir(site.root.path().join("b/volumes")).unwrap().count(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn any_number_of_volumes_can_wait_for_their_last_pass() {
    let site = Site::new();
    for number in 0..6 {
        let mut mirror = site.mirror();
        mirror.source_path.push_str(&number.to_string());
        mirror.target_path.push_str(&number.to_string());
        fs::create_dir(&mirror.source_path).unwrap();
        mirror.pass(&site, &|_| ()).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_that_was_damaged_between_the_passes_does_not_get_its_name() {
    let damages: [fn(&Path); 3] = [
        |draft| File::options().write(true).open(draft.join("file")).unwrap().write_all_at(b"x", 1 << 20).unwrap(),
        |draft| fs::write(draft.join("foreign"), "").unwrap(),
        |draft| {
            let file = File::options().write(true).open(draft.join("file")).unwrap();
            file.set_len(100).and_then(|()| file.set_len(2 << 20)).unwrap();
        },
    ];
    for damage in damages {
        let site = Site::new();
        fs::write(site.at("file"), vec![7; 2 << 20]).unwrap();
        site.pass().await.unwrap();

        // The stamp of the file must differ even within one tick of the clock.
        damage(&site.draft());
        File::open(site.draft().join("file")).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();

        let error = site.finish().await.unwrap_err();
        assert!(error.is_permanent() && error.to_string().contains("other contents than the volume"), "{error}");
        assert!(!site.copy().exists());
    }
}
