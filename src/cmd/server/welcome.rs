//! Tells the operator what to do next, at a server's first start and whenever it runs in a terminal.
//!
//! The text names the commands that print tokens and never has one: logs are copied to other systems.

use std::io::{IsTerminal, Write};
use std::net::SocketAddr;
use std::path::Path;

use skiff_admin::output::quoted;
use skiff_config::components::DASHBOARD;
use skiff_config::{DATA_DIR, KUBECONFIG_FILE, ServerConfig};

pub struct Welcome {
    is_first_start: bool,
    steps: Vec<String>,
}

impl Welcome {
    /// Must be called before the server creates its files.
    pub fn of(config: &ServerConfig) -> Self {
        let flag = |name: &str, path: &Path, default: &str| match path == Path::new(default) {
            true => String::new(),
            false => format!(" --{name} {}", quoted(&path.to_string_lossy())),
        };
        let data_dir = flag("data-dir", &config.data_dir, DATA_DIR);
        let kubeconfig = flag("kubeconfig", &config.kubeconfig, KUBECONFIG_FILE);
        let url = format!("https://{}", SocketAddr::new(config.advertise_address, config.port));

        let mut steps = vec![
            format!("use the cluster: export KUBECONFIG={}", quoted(&config.kubeconfig.to_string_lossy())),
            format!("see its state: skiff status{data_dir}"),
            format!("add a node: skiff agent --server {url} --token TOKEN (`skiff token{data_dir}` prints TOKEN)"),
        ];
        if config.components.has(&DASHBOARD) {
            let page = format!("{url}{}", skiff_dashboard::PATH);
            steps.push(format!(
                "open the dashboard: skiff ui{kubeconfig} (for other machines, it prints a link to {page})"
            ));
        }
        Self { is_first_start: !config.data_dir.join("server/token").exists(), steps }
    }

    pub fn show(&self) {
        let mut stderr = std::io::stderr();
        if stderr.is_terminal() {
            // A terminal that has gone away is no reason to stop.
            let _ = writeln!(stderr, "\nskiff is ready. Next:\n  {}\n", self.steps.join("\n  "));
        } else if self.is_first_start {
            self.steps.iter().for_each(|step| tracing::info!("{step}"));
        }
    }
}
