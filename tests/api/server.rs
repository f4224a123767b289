//! A server process for one test, without an agent, on a free port.

use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use kube::config::{KubeConfigOptions, Kubeconfig};

const PATIENCE: Duration = Duration::from_secs(60);

/// A server process, killed on drop.
pub struct Server {
    dir: tempfile::TempDir,
    port: u16,
    name: String,
    pub args: Vec<String>,
    pub variables: Vec<(&'static str, String)>,
    process: Option<Child>,
}

impl Server {
    pub async fn start() -> Self {
        Self::start_with(&[]).await
    }

    /// Starts a server with extra flags.
    pub async fn start_with(args: &[&str]) -> Self {
        let args: Vec<String> = ["--bind-address=127.0.0.1"].iter().chain(args).map(|arg| (*arg).to_owned()).collect();
        Self::with("it", &args).await
    }

    /// Starts a named server with extra flags. Other servers can join it.
    pub async fn with(name: &str, args: &[String]) -> Self {
        let mut server = Self::stopped(name, args);
        server.launch().await;
        server
    }

    fn stopped(name: &str, args: &[String]) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let port = skiff_base::test_port::reserve();
        Self { dir, port, name: name.to_owned(), args: args.to_vec(), variables: Vec::new(), process: None }
    }

    /// Starts another server that joins this one.
    pub async fn joined_by(&self, name: &str) -> Self {
        let url = format!("--server=https://127.0.0.1:{}", self.port);
        Self::with(name, &[url, format!("--token={}", self.read("server/token").trim())]).await
    }

    /// Starts a witness and waits until it is a member. It may not be ready yet.
    pub async fn witnessed_by(&self, name: &str) -> Self {
        let url = format!("--server=https://127.0.0.1:{}", self.port);
        let token = format!("--token={}", self.read("server/token").trim());
        let mut witness = Self::stopped(name, &[url, token, "--witness".to_owned()]);
        witness.process =
            Some(witness.command().stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("it starts"));
        let deadline = Instant::now() + PATIENCE;
        while !self.administer(&["member", "list"]).contains(name) {
            assert!(Instant::now() < deadline, "timed out waiting for the witness to join");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        witness
    }

    pub fn data(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    /// Runs `skiff`. Returns whether it succeeded, and its output.
    pub fn skiff(args: &[&str]) -> (bool, String) {
        let done = Command::new(env!("CARGO_BIN_EXE_skiff")).args(args).output().expect("the program starts");
        let said = [&done.stdout[..], &done.stderr[..]].concat();
        (done.status.success(), String::from_utf8_lossy(&said).into_owned())
    }

    /// As [`Server::skiff`], as the administrator of this server.
    pub fn ask(&self, args: &[&str]) -> (bool, String) {
        let kubeconfig = format!("--kubeconfig={}", self.kubeconfig_path().display());
        Self::skiff(&[args, &[&kubeconfig]].concat())
    }

    /// Like [`Server::ask`], in a background thread.
    pub fn ask_aside(&self, args: &[&str]) -> std::thread::JoinHandle<(bool, String)> {
        let kubeconfig = format!("--kubeconfig={}", self.kubeconfig_path().display());
        let args: Vec<String> = args.iter().map(|arg| (*arg).to_owned()).chain([kubeconfig]).collect();
        std::thread::spawn(move || Self::skiff(&args.iter().map(String::as_str).collect::<Vec<_>>()))
    }

    /// As [`Server::ask`]; it must succeed.
    pub fn administer(&self, args: &[&str]) -> String {
        let (done, said) = self.ask(args);
        assert!(done, "{args:?}: {said}");
        said
    }

    /// Starts the server, expecting it to fail. Returns its error output.
    pub fn fails(&self) -> String {
        let done = self.command().output().expect("the program starts");
        assert!(!done.status.success());
        String::from_utf8_lossy(&done.stderr).into_owned()
    }

    fn command(&self) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_skiff"));
        command
            .args(["server", "--disable-agent", "--node-name", &self.name])
            .args(&self.args)
            .envs(self.variables.clone())
            .arg("--data-dir")
            .arg(self.data())
            .arg("--write-kubeconfig")
            .arg(self.kubeconfig_path())
            .args(["--https-listen-port", &self.port.to_string()]);
        command
    }

    /// Starts the server with the existing data and waits until it is ready.
    pub async fn launch(&mut self) {
        let log = std::fs::File::create(self.dir.path().join("log")).expect("a log");
        let process = self.command().stdout(log).stderr(Stdio::null()).spawn();
        self.process = Some(process.expect("the program starts"));
        let deadline = Instant::now() + PATIENCE;
        loop {
            if self.kubeconfig_path().exists() && self.is_ready().await {
                return;
            }
            assert!(Instant::now() < deadline, "the server is not ready");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Kills the server and deletes its data directory. Returns its kubeconfig, which is deleted too.
    pub fn lose(&mut self) -> Kubeconfig {
        self.kill();
        let kubeconfig = Kubeconfig::read_from(self.kubeconfig_path()).expect("a kubeconfig");
        std::fs::remove_file(self.kubeconfig_path()).expect("a kubeconfig");
        std::fs::remove_dir_all(self.data()).expect("a data directory");
        kubeconfig
    }

    /// Saves a snapshot and copies it out of the data directory.
    pub fn back_up(&self) -> String {
        let said = self.administer(&["snapshot", "save"]);
        let saved = PathBuf::from(said.split_whitespace().nth(1).expect("a path"));
        let copy = self.dir.path().join(saved.file_name().expect("a name"));
        std::fs::copy(&saved, &copy).expect("a snapshot");
        copy.display().to_string()
    }

    /// Runs `skiff snapshot restore` on the data directory.
    pub fn restore(&self, args: &[&str]) -> (bool, String) {
        let dir = format!("--data-dir={}", self.data().display());
        Self::skiff(&[&["snapshot", "restore", &dir], args].concat())
    }

    /// Kills the server with SIGKILL.
    pub fn kill(&mut self) {
        let mut process = self.process.take().expect("a running server");
        process.kill().expect("a running server");
        process.wait().expect("the server exits");
    }

    /// A client with the administrator's certificate.
    pub async fn admin(&self) -> kube::Client {
        self.client(|_| ()).await
    }

    /// A client with a modified configuration.
    pub async fn client(&self, change: impl FnOnce(&mut kube::Config)) -> kube::Client {
        let file = Kubeconfig::read_from(self.kubeconfig_path()).expect("a kubeconfig");
        let options = KubeConfigOptions::default();
        let mut config = kube::Config::from_custom_kubeconfig(file, &options).await.expect("a usable kubeconfig");
        change(&mut config);
        kube::Client::try_from(config).expect("a client")
    }

    async fn is_ready(&self) -> bool {
        let request = http::Request::get("/readyz").body(Vec::new()).expect("a request");
        self.admin().await.request_text(request).await.is_ok_and(|text| text == "ok")
    }

    /// Reads a file in the data directory.
    pub fn read(&self, path: &str) -> String {
        std::fs::read_to_string(self.path(path)).expect("a file")
    }

    pub fn path(&self, path: &str) -> PathBuf {
        self.data().join(path)
    }

    pub fn port(&self) -> u16 {
        self.port
    }

    pub fn is_running(&mut self) -> bool {
        self.process.as_mut().is_some_and(|process| process.try_wait().expect("its state").is_none())
    }

    pub fn kubeconfig_path(&self) -> PathBuf {
        self.dir.path().join("kubeconfig")
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if self.process.is_some() {
            self.kill();
        }
    }
}
