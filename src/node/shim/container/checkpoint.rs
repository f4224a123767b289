//! Checkpoints and restores, which the OCI runtime does with CRIU.

use std::fs;
use std::path::PathBuf;

use containerd_shim_protos::api::CreateTaskRequest;
use containerd_shim_protos::shim::oci::{CheckpointOptions, Options};

use super::Container;
use crate::context::Context;
use crate::error::{Error, Result};
use crate::process::Phase;
use crate::runtime::Call;

impl Container {
    pub async fn checkpoint(&self, context: &Context, image: &str, options: &CheckpointOptions) -> Result<()> {
        let _turn = context.wait(self.init.turn()).await?;
        if !matches!(self.init.phase(), Phase::Running | Phase::Paused) {
            return Err(self.init.phase().refuse("checkpoint"));
        }

        let is_temporary = options.work_path.is_empty();
        let work = if is_temporary { self.bundle.join("work/criu-work") } else { PathBuf::from(&options.work_path) };
        let mut call = self.call("checkpoint")?;
        call.command.args(["--image-path", image, "--work-path"]).arg(&work).args(checkpoint_flags(options));
        let result = self.run(context, call).await;

        let kept_log = self.bundle.join("criu-dump.log");
        let has_log = result.is_err() && fs::copy(work.join("dump.log"), &kept_log).is_ok();
        if is_temporary {
            // At the latest it goes with the bundle.
            let _ = fs::remove_dir_all(work);
        }
        match result {
            Err(Error::Failed(text)) if has_log => Err(Error::Failed(format!("{text}: see {}", kept_log.display()))),
            result => result,
        }
    }

    pub(super) fn restore_call(&self, request: &CreateTaskRequest, options: &Options) -> Call {
        let work = match options.criu_work_path.as_str() {
            "" => self.bundle.join("work"),
            path => path.into(),
        };
        let mut call = self.runtime.call("restore");
        call.command.args(["--detach", "--no-subreaper", "--image-path", &request.checkpoint, "--work-path"]).arg(work);
        if !request.parent_checkpoint.is_empty() {
            call.command.args(["--parent-path", &request.parent_checkpoint]);
        }
        call.command.args(options.no_pivot_root.then_some("--no-pivot"));
        call
    }
}

fn checkpoint_flags(options: &CheckpointOptions) -> Vec<&str> {
    let switches = [
        ("--leave-running", !options.exit),
        ("--tcp-established", options.open_tcp),
        ("--ext-unix-sk", options.external_unix_sockets),
        ("--shell-job", options.terminal),
        ("--file-locks", options.file_locks),
    ];
    let switches = switches.into_iter().filter_map(|(flag, is_set)| is_set.then_some(flag));
    switches.chain(options.empty_namespaces.iter().flat_map(|namespace| ["--empty-ns", namespace])).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_container_runs_on_unless_it_is_told_to_exit() {
        assert_eq!(checkpoint_flags(&CheckpointOptions::new()), ["--leave-running"]);
        let options = CheckpointOptions { exit: true, empty_namespaces: vec!["network".into()], ..Default::default() };
        assert_eq!(checkpoint_flags(&options), ["--empty-ns", "network"]);
    }
}
