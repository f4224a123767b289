//! Repositories in a directory, with a cluster whose Secret is in memory.

use std::path::{Path, PathBuf};

use http_body_util::BodyExt;
use ring::digest::{SHA256, digest};

use super::*;
use crate::KeyError;
use skiff_base::clock::ManualClock;

/// Without an ID, it is unreachable.
#[derive(Clone)]
struct Cluster(Arc<Mutex<KeyState>>, Arc<Mutex<RotationState>>);

impl KeyStore for Cluster {
    fn read(&self) -> BoxFuture<'_, Result<KeyState, KeyError>> {
        let state = self.0.lock().clone();
        let read: Result<KeyState, KeyError> =
            if state.cluster.is_empty() { Err("no leader".into()) } else { Ok(state) };
        Box::pin(std::future::ready(read))
    }

    fn write<'a>(&'a self, key: &'a StoredKey) -> BoxFuture<'a, Result<String, KeyError>> {
        self.0.lock().stored = Some(key.clone());
        Box::pin(async { Ok(String::new()) })
    }

    fn delete_offered_token(&self) -> BoxFuture<'_, Result<(), KeyError>> {
        self.0.lock().offered_token = None;
        Box::pin(async { Ok(()) })
    }

    fn read_rotations(&self) -> BoxFuture<'_, Result<RotationState, KeyError>> {
        Box::pin(async { Ok(self.1.lock().clone()) })
    }

    fn write_later_keys<'a>(&'a self, keys: &'a StoredKey) -> BoxFuture<'a, Result<String, KeyError>> {
        self.1.lock().stored = Some(keys.clone());
        Box::pin(async { Ok(String::new()) })
    }
}

pub(crate) struct Site {
    pub dir: tempfile::TempDir,
    cluster: Cluster,
    clock: Arc<ManualClock>,
}

impl Site {
    pub fn new() -> Self {
        let state = KeyState { cluster: "c1".into(), token: "old".into(), ..KeyState::default() };
        let cluster = Cluster(Arc::new(Mutex::new(state)), Arc::default());
        Self { dir: tempfile::tempdir().unwrap(), cluster, clock: ManualClock::starting_at(0) }
    }

    /// A server that has just started.
    pub fn server(&self) -> Arc<Repositories> {
        let destination = Destination::Directory(self.dir.path().to_owned());
        Repositories::new(destination, Box::new(self.cluster.clone()), self.clock.clone()).unwrap()
    }

    fn state(&self) -> parking_lot::MutexGuard<'_, KeyState> {
        self.cluster.0.lock()
    }

    fn rotate(&self, token: &str) {
        let mut state = self.state();
        let retired = std::mem::replace(&mut state.token, token.into());
        state.retired_tokens.insert(0, retired);
    }

    /// Stores a snapshot whose content is `text`, as a node does.
    async fn back_up(&self, text: &str) -> Access {
        let server = self.server();
        let access = server.access("n1", &id(), Rights::Append).await.unwrap();
        assert_eq!(status(&server, &access, &format!("POST /snapshots/{}", hash(text)), text).await, 200);
        access
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    async fn password_with(&self, token: &str) -> Result<String, Error> {
        self.server().storage.password(&id(), token).await
    }
}

fn id() -> RepositoryId {
    "c1/shop/db_u1".to_owned().try_into().unwrap()
}

fn hash(content: &str) -> String {
    skiff_base::hex::hex(digest(&SHA256, content.as_bytes()).as_ref())
}

fn request(access: &Access, line: &str, content: &str) -> Request<Body> {
    let (method, path) = line.split_once(' ').unwrap();
    let uri = format!("{REPOSITORIES_PATH}/{}{path}", access.repository);
    let builder = Request::builder().method(method).uri(uri).header(TICKET_HEADER, access.ticket.as_str());
    builder.body(rest::full(content.to_owned().into())).unwrap()
}

async fn status(server: &Repositories, access: &Access, line: &str, content: &str) -> u16 {
    server.serve("n1", request(access, line, content)).await.status().as_u16()
}

async fn text(response: Response<Body>) -> String {
    String::from_utf8(response.into_body().collect().await.unwrap().to_bytes().to_vec()).unwrap()
}

fn count(folder: &Path) -> usize {
    std::fs::read_dir(folder).unwrap().count()
}

#[tokio::test]
async fn files_lie_where_stock_restic_expects_them() {
    let site = Site::new();
    let server = site.server();
    let access = server.access("n1", &id(), Rights::Append).await.unwrap();
    let name = hash("content");
    assert_eq!(status(&server, &access, &format!("POST /data/{name}"), "content").await, 200);

    let location = PathBuf::from(server.storage.location(&id()));
    assert!(location.join("data").join(&name[..2]).join(&name).is_file());
    assert_eq!(server.storage.clusters().await.unwrap(), ["c1"]);
    assert_eq!(server.list("c1", "").await.unwrap(), [id()]);
    assert!(server.list("c1", "bank").await.unwrap().is_empty());

    let listed = text(server.serve("n1", request(&access, "GET /data/", "")).await).await;
    assert_eq!(listed, format!(r#"[{{"name":"{name}","size":7}}]"#));

    for (range, code, part) in [("bytes=1-3", 206, "ont"), ("bytes=4-99", 206, "ent"), ("bytes=0-", 200, "content")] {
        let mut get = request(&access, &format!("GET /data/{name}"), "");
        get.headers_mut().insert("range", range.parse().unwrap());
        let response = server.serve("n1", get).await;
        assert_eq!(response.status().as_u16(), code);
        assert_eq!(text(response).await, part);
    }
}

#[tokio::test]
async fn a_node_changes_and_deletes_nothing_but_locks() {
    let site = Site::new();
    let server = site.server();
    let append = server.access("n1", &id(), Rights::Append).await.unwrap();
    let read = server.access("n1", &id(), Rights::Read).await.unwrap();

    for (access, line, content, code) in [
        (&append, "HEAD /config", "", 404),
        // The key of an interrupted `restic init` goes.
        (&append, "POST /keys/B", "b", 200),
        (&append, "POST /?create=true", "", 200),
        (&append, "HEAD /keys/B", "", 404),
        (&append, "POST /keys/A", "a", 200),
        (&append, "POST /config", "a", 200),
        (&append, "POST /config", "a", 200),
        (&append, "POST /config", "b", 403),
        (&append, "POST /keys/B", "b", 403),
        (&append, "DELETE /keys/A", "", 403),
        (&append, "POST /?create=true", "", 403),
        (&append, "HEAD /keys/A", "", 200),
        (&append, "POST /snapshots/A", "a", 200),
        (&append, "POST /snapshots/A", "a", 200),
        (&append, "POST /snapshots/A", "b", 400),
        (&append, "DELETE /snapshots/A", "", 403),
        (&append, "DELETE /config", "", 403),
        (&append, "GET /data/../../../_keys/", "", 400),
        (&read, "POST /snapshots/B", "b", 403),
        (&read, "POST /locks/A", "a", 200),
        (&read, "DELETE /locks/A", "", 200),
    ] {
        let path = line.replace("/A", &format!("/{}", hash("a"))).replace("/B", &format!("/{}", hash("b")));
        assert_eq!(status(&server, access, &path, content).await, code, "{line} {content}");
    }

    server.forget(&id(), &[hash("b"), "../config".into()]).await.unwrap();
    assert_eq!(server.snapshot_ids(&id()).await.unwrap(), [hash("a")]);
    server.forget(&id(), &[hash("a")]).await.unwrap();
    assert!(server.snapshot_ids(&id()).await.unwrap().is_empty());
}

#[tokio::test]
async fn a_ticket_is_for_one_node_and_repository_on_any_server_for_an_hour() {
    let site = Site::new();
    let access = site.server().access("n1", &id(), Rights::Read).await.unwrap();
    let other = site.server();
    assert_eq!(status(&other, &access, "GET /keys/", "").await, 200);

    assert_eq!(other.serve("n2", request(&access, "GET /keys/", "")).await.status().as_u16(), 403);
    let elsewhere = Access { repository: "c1/bank/db_u2".to_owned().try_into().unwrap(), ..access.clone() };
    assert_eq!(status(&other, &elsewhere, "GET /keys/", "").await, 403);
    let widened = Access { ticket: access.ticket.replace("read", "append"), ..access.clone() };
    assert_eq!(status(&other, &widened, "GET /keys/", "").await, 403);

    site.clock.advance(Duration::from_secs(3600));
    assert_eq!(status(&other, &access, "GET /keys/", "").await, 403);
}

#[tokio::test]
async fn a_bare_mount_point_is_neither_filled_nor_empty() {
    let site = Site::new();
    let server = site.server();
    let access = server.access("n1", &id(), Rights::Append).await.unwrap();
    std::fs::remove_dir_all(site.path("volumes")).unwrap();

    assert_eq!(status(&server, &access, "HEAD /config", "").await, 403);
    assert_eq!(status(&server, &access, &format!("POST /data/{}", hash("a")), "a").await, 403);
    assert!(matches!(site.server().list("c1", "").await, Err(Error::NoBackups(_))));
    assert_eq!(count(site.dir.path()), 0);

    std::fs::create_dir(site.path("volumes")).unwrap();
    site.server().reseal().await.unwrap();
    assert_eq!(site.password_with("old").await.unwrap(), access.password);
}

#[tokio::test]
async fn rotating_the_token_and_going_back_keep_the_key() {
    let site = Site::new();
    let password = site.server().password(&id()).await.unwrap();
    let snapshot = site.state().stored.clone();

    site.state().token = "new".into();
    site.state().retired_tokens = vec!["old".into()];
    std::fs::rename(site.path("volumes"), site.path("away")).unwrap();
    assert!(site.server().reseal().await.is_err());
    std::fs::rename(site.path("away"), site.path("volumes")).unwrap();
    site.server().reseal().await.unwrap();
    assert_eq!(site.password_with("new").await.unwrap(), password);
    assert!(matches!(site.password_with("old").await, Err(Error::WrongToken(_))));

    site.state().stored = snapshot;
    site.state().retired_tokens.clear();
    assert_eq!(site.server().password(&id()).await.unwrap(), password);
}

#[tokio::test]
async fn each_token_has_its_own_repository_and_opens_the_earlier_ones() {
    let site = Site::new();
    let first = site.back_up("a").await;
    site.rotate("second");
    let second = site.back_up("b").await;
    site.rotate("third");
    let third = site.back_up("c").await;

    let server = site.server();
    for (access, text) in [(&first, "a"), (&second, "b"), (&third, "c")] {
        assert_eq!(server.holder(&id(), &hash(text)).await.unwrap().as_ref(), Some(&access.repository));
        assert_eq!(server.storage.password(&access.repository, "third").await.unwrap(), access.password);
    }
    assert_eq!(server.generations(&id()).await.unwrap().len(), 3);
    assert_eq!(server.list("c1", "").await.unwrap(), [id()]);

    server.forget(&id(), &[hash("a"), hash("c")]).await.unwrap();
    assert_eq!(server.snapshot_ids(&id()).await.unwrap(), [hash("b")]);
}

#[tokio::test]
async fn a_snapshot_with_a_retired_token_neither_opens_nor_erases_later_backups() {
    let site = Site::new();
    site.back_up("a").await;
    let snapshot = site.state().clone();
    site.rotate("new");
    let later = site.back_up("b").await;

    *site.state() = snapshot;
    site.cluster.1.lock().stored = None;
    let restored = site.server();
    restored.forget(&id(), &[hash("b")]).await.unwrap();
    assert!(restored.has_locked_backups(&id()).await.unwrap());
    assert!(restored.password(&later.repository).await.is_err());
    assert!(restored.storage.password(&later.repository, "old").await.is_err());

    site.rotate("new");
    assert_eq!(site.server().password(&later.repository).await.unwrap(), later.password);
    assert_eq!(site.server().snapshot_ids(&id()).await.unwrap().len(), 2);
}

#[tokio::test]
async fn an_emptied_destination_gets_no_repository_for_the_first_key_again() {
    let site = Site::new();
    site.back_up("a").await;
    site.rotate("new");
    let later = site.back_up("b").await;

    std::fs::remove_dir_all(site.path("volumes/c1")).unwrap();
    assert_eq!(site.back_up("c").await.repository, later.repository);
}

#[tokio::test]
async fn a_backup_that_runs_during_a_rotation_goes_on() {
    let site = Site::new();
    let running = site.back_up("a").await;
    site.rotate("new");

    let renewed = Access { ticket: site.back_up("b").await.ticket, ..running };
    assert_eq!(status(&site.server(), &renewed, &format!("POST /data/{}", hash("d")), "d").await, 200);
}

#[tokio::test]
async fn a_restored_cluster_that_rotates_leaves_the_copy_of_its_original() {
    let site = Site::new();
    let password = site.server().password(&id()).await.unwrap();

    site.rotate("new");
    site.cluster.1.lock().inherited_tokens = vec!["old".into()];
    site.server().reseal().await.unwrap();
    assert_eq!(site.password_with("old").await.unwrap(), password);
}

#[tokio::test]
async fn a_verified_key_outlasts_an_outage_but_not_a_refusal() {
    let site = Site::new();
    let server = site.server();
    let password = server.password(&id()).await.unwrap();

    site.state().cluster.clear();
    site.clock.advance(KEY_CHECK_INTERVAL);
    assert_eq!(server.password(&id()).await.unwrap(), password);
    assert!(site.server().password(&id()).await.is_err());

    site.state().cluster = "c1".into();
    std::fs::remove_dir_all(site.path("volumes")).unwrap();
    site.clock.advance(KEY_CHECK_INTERVAL);
    assert!(matches!(server.password(&id()).await, Err(Error::NoBackups(_))));
}

#[tokio::test]
async fn a_key_that_does_not_open_is_never_replaced() {
    let site = Site::new();
    let password = site.server().password(&id()).await.unwrap();

    site.state().token = "foreign".into();
    assert!(matches!(site.server().password(&id()).await, Err(Error::OtherToken)));
    site.state().stored = None;
    assert!(matches!(site.server().password(&id()).await, Err(Error::OtherToken)));

    site.state().offered_token = Some("old".into());
    assert_eq!(site.server().password(&id()).await.unwrap(), password);
    assert!(site.state().offered_token.is_none());
    assert_eq!(site.password_with("old").await.unwrap(), password, "the other cluster keeps its copy");
}

#[tokio::test]
async fn no_key_is_created_unasked_or_beside_repositories() {
    let site = Site::new();
    site.server().reseal().await.unwrap();
    assert_eq!(count(site.dir.path()), 0);

    std::fs::create_dir_all(site.path("volumes/c1/shop/db_u1")).unwrap();
    assert!(matches!(site.server().password(&id()).await, Err(Error::KeyLost(_))));
    assert!(site.state().stored.is_none());
}

/// Paths and times of modification of all that is below `folder`.
fn tree_of(folder: &Path) -> Vec<(PathBuf, std::time::SystemTime)> {
    let mut found = vec![(folder.to_owned(), folder.metadata().unwrap().modified().unwrap())];
    found.extend(std::fs::read_dir(folder).into_iter().flatten().flat_map(|entry| tree_of(&entry.unwrap().path())));
    found.sort();
    found
}

#[tokio::test]
async fn a_drill_reads_and_locks_but_changes_nothing() {
    let site = Site::new();
    let live = site.server();
    let append = live.access("n1", &id(), Rights::Append).await.unwrap();
    let (snapshot, lock) = (format!("/snapshots/{}", hash("a")), format!("/locks/{}", hash("b")));
    assert_eq!(status(&live, &append, &format!("POST {snapshot}"), "a").await, 200);
    assert_eq!(status(&live, &append, &format!("POST /locks/{}", hash("c")), "c").await, 200);
    let before = tree_of(site.dir.path());

    // Its snapshot lacks the Secret, and it has rotated its token.
    *site.state() = KeyState {
        cluster: "c1".into(),
        token: "new".into(),
        retired_tokens: vec!["old".into()],
        ..KeyState::default()
    };
    let destination = Destination::Directory(site.dir.path().to_owned());
    let drill = Repositories::read_only(destination, Box::new(site.cluster.clone()), site.clock.clone()).unwrap();
    drill.reseal().await.unwrap();
    let read = drill.access("n1", &id(), Rights::Read).await.unwrap();
    assert_eq!(read.password, append.password);

    assert_eq!(status(&drill, &read, &format!("GET {snapshot}"), "").await, 200);
    assert_eq!(status(&drill, &read, &format!("POST {lock}"), "b").await, 200);
    assert_eq!(text(drill.serve("n1", request(&read, &format!("GET {lock}"), "")).await).await, "b");
    assert!(text(drill.serve("n1", request(&read, "GET /locks/", "")).await).await.contains(&hash("b")));
    assert_eq!(status(&drill, &read, &format!("DELETE {lock}"), "").await, 200);
    assert_eq!(status(&drill, &read, &format!("GET {lock}"), "").await, 404);

    assert!(drill.access("n1", &id(), Rights::Append).await.is_err());
    assert_eq!(status(&drill, &append, &format!("POST /data/{}", hash("d")), "d").await, 403);
    assert!(drill.forget(&id(), &[hash("a")]).await.is_err());
    assert!(drill.directory().await.unwrap().is_none());
    assert_eq!(tree_of(site.dir.path()), before);
}

#[tokio::test]
async fn restic_is_told_not_to_retry_where_a_file_stands_in_for_a_folder() {
    let site = Site::new();
    let server = site.server();
    let access = server.access("n1", &id(), Rights::Append).await.unwrap();
    let location = PathBuf::from(server.storage.location(&id()));
    std::fs::create_dir_all(&location).unwrap();
    std::fs::write(location.join("snapshots"), "").unwrap();

    assert_eq!(status(&server, &access, &format!("POST /snapshots/{}", hash("a")), "a").await, 403);
}

#[test]
fn only_a_failure_of_the_directory_that_needs_an_operator_is_permanent() {
    use std::io::ErrorKind::{NotFound, StaleNetworkFileHandle, TimedOut};
    use std::io::ErrorKind::{PermissionDenied, QuotaExceeded, ReadOnlyFilesystem, StorageFull};

    let status = |kind: std::io::ErrorKind| Error::File { path: PathBuf::new(), source: kind.into() }.status().as_u16();
    assert_eq!([PermissionDenied, QuotaExceeded, ReadOnlyFilesystem, StorageFull].map(status), [403; 4]);
    assert_eq!([NotFound, StaleNetworkFileHandle, TimedOut].map(status), [503; 3]);
}
