//! The files, address and process of a server. The test chooses its disk and its network.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use skiff_client::Client;
use skiff_client::remote::RemoteBackend;
use skiff_object::{Tree, User};

use crate::admin::{self, ADMIN};
use crate::process::Process;

/// Its process is killed on drop.
pub struct Instance {
    pub name: String,
    /// Holds the log and the kubeconfig.
    pub dir: PathBuf,
    pub data_dir: PathBuf,
    /// The configuration file of [`Instance::isolating_flags`], empty at first.
    pub config: PathBuf,
    pub host: String,
    pub port: u16,
    /// The server runs an agent too. False at first.
    pub has_node: bool,
    pub process: Option<Process>,
}

impl Instance {
    /// A stopped server on loopback, with all its files in `dir`.
    pub fn new(dir: &Path, name: &str, port: u16) -> Self {
        let config = dir.join("config.yaml");
        fs::create_dir_all(dir).expect("a directory");
        fs::File::options().create(true).append(true).open(&config).expect("a configuration file");

        Self {
            name: name.to_owned(),
            dir: dir.to_owned(),
            data_dir: dir.join("data"),
            config,
            host: "127.0.0.1".to_owned(),
            port,
            has_node: false,
            process: None,
        }
    }

    /// Adds the arguments that run this server, and `flags`, to a command for the program.
    pub fn command(&self, mut program: Command, flags: &[String]) -> Command {
        program.args(["server", "--node-name", &self.name]);
        if !self.has_node {
            program.arg("--disable-agent");
        }
        program.args(flags);
        program.arg("--data-dir").arg(&self.data_dir);
        program.arg("--write-kubeconfig").arg(self.kubeconfig());
        program.args(["--https-listen-port", &self.port.to_string()]);
        program
    }

    /// Flags that avoid the configuration file and the address ranges of an installation on this machine.
    pub fn isolating_flags(&self) -> Vec<String> {
        let config = format!("--config={}", self.config.display());
        vec!["--cluster-cidr=10.67.0.0/16".to_owned(), "--service-cidr=10.68.0.0/16".to_owned(), config]
    }

    /// Flags with which another server joins this one.
    pub fn join_flags(&self) -> Vec<String> {
        let token = fs::read_to_string(self.data_dir.join("server/token")).expect("a token");
        vec![format!("--server=https://{}:{}", self.host, self.port), format!("--token={}", token.trim())]
    }

    pub fn spawn(&mut self, mut command: Command) {
        self.process = Some(Process::logged(&mut command, &self.log()));
    }

    pub fn running(&self) -> &Process {
        self.process.as_ref().expect("a running server")
    }

    pub fn is_running(&mut self) -> bool {
        self.process.as_mut().is_some_and(|process| process.exit_status().is_none())
    }

    /// Kills the server with SIGKILL.
    pub fn kill(&mut self) {
        drop(self.process.take().expect("a running server"));
    }

    pub fn log(&self) -> PathBuf {
        self.dir.join("log")
    }

    pub fn kubeconfig(&self) -> PathBuf {
        self.dir.join("kubeconfig")
    }

    /// New connections with the administrator's certificate. `None` until the kubeconfig exists.
    pub fn remote(&self) -> Option<RemoteBackend> {
        admin::remote(&self.kubeconfig(), &self.host, self.port)
    }

    pub fn client(&self) -> Option<Client> {
        Some(Client::new(Arc::new(self.remote()?), User::named(ADMIN, &[]), "test"))
    }

    /// The status code and body of `GET path`. `None` on error or timeout.
    pub async fn get(&self, path: &str) -> Option<(u16, Tree)> {
        admin::get(self.remote(), path).await
    }

    pub async fn is_ready(&self) -> bool {
        self.get("/readyz").await.is_some_and(|(code, _)| code == 200)
    }

    /// The names of the leader and of the voters, according to this server. `None` while it knows no leader.
    pub async fn members(&self) -> Option<(String, Vec<String>)> {
        let (_, members) = self.get("/v1-skiff/members").await?;
        let members = members.as_array()?;
        let leader = members.iter().find(|it| it["isLeader"] == true)?["name"].as_str()?;
        let voters = members.iter().filter(|it| it["isVoter"] == true);
        Some((leader.to_owned(), voters.filter_map(|it| Some(it["name"].as_str()?.to_owned())).collect()))
    }
}
