//! A server process for one test, without an agent, on a free port.

mod instance;

use std::path::PathBuf;
use std::process::Command;

use kube::config::{KubeConfigOptions, Kubeconfig};

use crate::binary;
use crate::command::{output, printed};
use crate::process::tail;
use crate::wait::Wait;
pub use instance::Instance;

const WAIT: Wait = Wait::secs(60);

/// A server process, killed on drop.
pub struct Server {
    // Before the directory, so that the process ends before its files are removed.
    instance: Instance,
    dir: tempfile::TempDir,
    pub args: Vec<String>,
    pub variables: Vec<(&'static str, String)>,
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
        let instance = Instance::new(dir.path(), name, skiff_base::test_port::reserve());
        Self { instance, dir, args: args.to_vec(), variables: Vec::new() }
    }

    /// Starts another server that joins this one.
    pub async fn joined_by(&self, name: &str) -> Self {
        Self::with(name, &self.instance.join_flags()).await
    }

    /// Starts a witness and waits until it is a member. It may not be ready yet.
    pub async fn witnessed_by(&self, name: &str) -> Self {
        let mut witness = Self::stopped(name, &self.instance.join_flags());
        witness.args.push("--witness".to_owned());
        witness.instance.spawn(witness.command());

        let is_member = async || self.administer(&["member", "list"]).contains(name);
        WAIT.every_ms(100).until("the witness to join", is_member).await;
        witness
    }

    pub fn data(&self) -> PathBuf {
        self.instance.data_dir.clone()
    }

    /// Runs `skiff`. Returns whether it succeeded, and its output.
    pub fn skiff(args: &[&str]) -> (bool, String) {
        let done = output(Command::new(binary()).args(args), None);
        (done.status.success(), printed(&done))
    }

    /// As [`Server::skiff`], as the administrator of this server.
    pub fn ask(&self, args: &[&str]) -> (bool, String) {
        let kubeconfig = format!("--kubeconfig={}", self.kubeconfig_path().display());
        Self::skiff(&[args, &[&kubeconfig]].concat())
    }

    /// Like [`Server::ask`], in a background thread.
    #[expect(clippy::disallowed_methods, reason = "the test joins the thread")]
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
        let mut command = self.instance.command(Command::new(binary()), &self.args);
        command.envs(self.variables.clone());
        command
    }

    /// Starts the server with the existing data and waits until it is ready.
    pub async fn launch(&mut self) {
        self.instance.spawn(self.command());
        let ready = async || match self.kubeconfig_path().exists() && self.is_ready().await {
            true => Ok(()),
            false => Err(tail(&self.instance.log(), 40)),
        };
        WAIT.every_ms(20).until_ok("the server to be ready", ready).await;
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
        self.instance.kill();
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
        self.instance.port
    }

    pub fn is_running(&mut self) -> bool {
        self.instance.is_running()
    }

    pub fn kubeconfig_path(&self) -> PathBuf {
        self.instance.kubeconfig()
    }
}
