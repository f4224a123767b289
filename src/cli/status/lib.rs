//! `skiff status`: the state of this machine and its cluster, and each problem with its remedy.
//!
//! A server computes the report ([`serve`]), for this command and for the dashboard. Where none answers, the command
//! makes what it can of this machine's files ([`ask`]).

mod acme;
mod alerts;
mod ask;
mod backups;
mod bucket;
mod bundle;
mod credentials;
mod explain;
mod failover;
mod machine;
mod members;
mod monitor;
mod node_health;
mod observe;
mod pods;
mod problems;
mod process;
mod quotations;
mod redact;
mod replicated;
mod report;
mod serve;
mod snapshots;
mod sole_copies;
#[cfg(test)]
mod tests;
mod text;
mod volumes;
mod workloads;

use std::process::ExitCode;

use anyhow::Result;

use ask::Subject;
pub use monitor::{monitor_witness, test_alerts};
pub use node_health::NodeHealth;
pub use process::Process;
pub use serve::{Neighbours, StatusServer};
use skiff_admin::output::print;
use skiff_config::status::{Output, StatusFlags};

const PATH: &str = "/v1-skiff/status";
const DIAGNOSIS_PATH: &str = "/v1-skiff/diagnosis";
const ALERT_TEST_PATH: &str = "/v1-skiff/alerts/test";

/// The exit code is 1 if a problem is an error.
pub async fn run(flags: StatusFlags) -> Result<ExitCode> {
    let subject = Subject::choose(&flags).await?;
    if flags.object.is_some() || flags.namespace.is_some() {
        return explain::run(&subject, &flags).await;
    }
    let mut report = subject.report().await;

    if let Some(path) = flags.bundle {
        // Their texts quote Events and the specifications of pods.
        for problem in report.workloads.iter_mut().flat_map(|found| &mut found.problems) {
            problem.remedy.clear();
            problem.chain.iter_mut().for_each(|link| link.message.clone_from(&problem.reason));
        }
        let path = bundle::write(path, &subject, &report).await?;
        let advice =
            "It has names, addresses and logs, but no keys, tokens or Secrets. Look through it before you share it.";
        print(format!("Wrote {}\n{advice}\n", path.display()))?;
        return Ok(ExitCode::SUCCESS);
    }

    match flags.output {
        Output::Text => print(text::render(&report))?,
        Output::Json => print(serde_json::to_string_pretty(&report)? + "\n")?,
    }
    Ok(if report.healthy { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
