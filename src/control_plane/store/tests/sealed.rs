//! Encryption at rest: no file contains plaintext of encrypted resources, and a rewrite removes old plaintext.

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use super::durable::small_log;
use super::*;
use skiff_base::seal::{Seal, SealError, split_key};

/// A test cipher that inverts all bits and checksums the context. The generation identifies the key.
struct Inverter {
    generation: AtomicU64,
    known: Vec<u64>,
}

impl Inverter {
    fn new(generation: u64, known: &[u64]) -> Arc<Self> {
        Arc::new(Self { generation: generation.into(), known: known.to_vec() })
    }
}

impl Seal for Inverter {
    fn generation(&self) -> u64 {
        self.generation.load(Ordering::SeqCst)
    }

    fn covers(&self, resource: &str) -> bool {
        self.generation() != 0 && resource == "secrets"
    }

    fn seal(&self, _resource: &str, plain: &[u8], context: &[u8]) -> Result<Vec<u8>, SealError> {
        let name = format!("key-{}", self.generation());
        let mut out = vec![name.len() as u8];
        out.extend_from_slice(name.as_bytes());
        out.extend_from_slice(&wire::checksum(context).to_le_bytes());
        out.extend(plain.iter().map(|byte| !byte));
        Ok(out)
    }

    fn open(&self, sealed: &[u8], context: &[u8]) -> Result<Vec<u8>, SealError> {
        let (name, rest) = split_key(sealed).ok_or(SealError::Format)?;
        if !self.known.iter().any(|known| format!("key-{known}") == name) {
            return Err(SealError::NoKey { key: name.to_owned() });
        }
        match rest.split_first_chunk::<4>() {
            Some((sum, rest)) if *sum == wire::checksum(context).to_le_bytes() => Ok(rest.iter().map(|b| !b).collect()),
            _ => Err(SealError::Damaged { key: name.to_owned() }),
        }
    }

    fn now(&self) -> SealRef {
        Self::new(self.generation(), &self.known)
    }
}

/// The files under `dir` that contain `needle`.
fn found(dir: &Path, needle: &str) -> Vec<String> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(dir).expect("a directory").flatten() {
        if entry.path().is_dir() {
            files.extend(found(&entry.path(), needle));
        } else if std::fs::read(entry.path()).is_ok_and(|it| it.windows(needle.len()).any(|w| w == needle.as_bytes())) {
            files.push(entry.path().display().to_string());
        }
    }
    files
}

async fn fill(fixture: &TestStore, from: u32) {
    for n in from..from + 60 {
        fixture.run(&format!("put secrets/a/s{n} hunter2-{n} & put pods/a/p{n} readable-{n}")).await;
        fixture.run(&format!("put secrets/a/busy hunter2-again-{n}")).await;
    }
}

#[tokio::test]
async fn encrypted_objects_leave_no_plaintext_and_survive_a_crash() {
    let fixture = TestStore::with(|options| {
        small_log(options);
        options.seal = Inverter::new(1, &[1]);
    })
    .await;
    fill(&fixture, 0).await;
    let file = fixture.dir.path().join("a.snapshot");
    fixture.store.export().write(file.clone(), false, Vec::new()).await.unwrap();
    assert!(fixture.store.metrics().checkpoints.get() > 0, "a checkpoint was taken");
    assert_eq!(found(fixture.dir.path(), "hunter2"), Vec::<String>::new());
    assert!(!found(fixture.dir.path(), "readable-59").is_empty(), "other resources are not encrypted");
    let before = fixture.shown();
    let seal: SealRef = Inverter::new(1, &[1]);
    assert_eq!(show_state(&read_snapshot(&file, &seal).unwrap()), before);
    let fixture = fixture.crash().await;
    assert_eq!(fixture.shown(), before);
    std::fs::remove_dir_all(fixture.options.dir.join("snapshots")).unwrap();
    assert_eq!(fixture.restart().await.shown(), before, "the checkpoint has the same state");
}

#[tokio::test]
async fn a_rewrite_reencrypts_all_files_without_ending_watches() {
    let seal = Inverter::new(0, &[1, 2]);
    let fixture = TestStore::with(|options| options.seal = seal.clone()).await;
    let mut watch = fixture.store.watch(KeyRange::all(), fixture.store.state().revision()).unwrap();
    fill(&fixture, 0).await;
    assert!(!found(fixture.dir.path(), "hunter2").is_empty());
    for generation in [1, 2] {
        seal.generation.store(generation, Ordering::SeqCst);
        fixture.store.rewrite().await.unwrap();
        let old = format!("key-{}", generation - 1);
        assert_eq!(found(&fixture.options.dir, "hunter2"), Vec::<String>::new(), "generation {generation}");
        assert_eq!(found(&fixture.options.dir, &old), Vec::<String>::new());
        fill(&fixture, 0).await;
        assert_eq!(found(&fixture.options.dir, "hunter2"), Vec::<String>::new());
    }
    assert_eq!(
        std::fs::read_to_string(fixture.options.dir.join("version")).unwrap(),
        "2\n",
        "older versions refuse the directory"
    );
    let first = watch.next().await.unwrap();
    assert!(show_event(&first).contains("hunter2-0"), "history is still there");
    let before = fixture.shown();
    let fixture = fixture.crash().await;
    assert_eq!(fixture.shown(), before);

    // After a rewrite with encryption disabled, the store opens without keys.
    seal.generation.store(0, Ordering::SeqCst);
    fixture.store.rewrite().await.unwrap();
    fixture.run("create secrets/a/last 1").await;
    let before = fixture.shown();
    assert!(fixture.scope.stop(Duration::from_secs(30)).await);
    let fixture = TestStore { options: Options { seal: NoSeal::shared(), ..fixture.options }, ..fixture };
    assert_eq!(fixture.reopen().await.shown(), before);
}

#[tokio::test]
async fn a_missing_key_is_reported_and_no_files_are_quarantined() {
    let fixture = TestStore::with(|options| options.seal = Inverter::new(7, &[7])).await;
    fill(&fixture, 0).await;
    let file = fixture.dir.path().join("a.snapshot");
    fixture.store.export().write(file.clone(), true, Vec::new()).await.unwrap();
    let before = fixture.shown();
    assert!(fixture.scope.stop(Duration::from_secs(30)).await);
    let error = read_snapshot(&file, &NoSeal::shared()).unwrap_err();
    assert!(
        skiff_base::error::ErrorChain(&error).to_string().contains("key \"key-7\", which this server does not have")
    );
    let without = Options { seal: NoSeal::shared(), ..fixture.options.clone() };
    let error = Store::open(without, &Scope::root("test")).await.err().expect("refused");
    assert!(skiff_base::error::ErrorChain(&error).to_string().contains("key \"key-7\""), "{error:?}");
    assert_eq!(fixture.reopen().await.shown(), before, "all data is readable with the key");
}

#[tokio::test]
async fn a_snapshot_of_a_newer_format_is_refused_and_left_alone() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("a.snapshot");
    let head = b"SKIFFSN7";
    std::fs::write(&file, [&head[..], &wire::checksum(head).to_le_bytes(), b" and more"].concat()).unwrap();
    let error = read_snapshot(&file, &NoSeal::shared()).unwrap_err().to_string();
    assert!(error.contains("has format 7, this version supports up to 4"), "{error}");
    assert!(file.exists());
}
