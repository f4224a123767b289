//! The flags for keeping and forwarding container logs.

use anyhow::{Context, Result, anyhow, ensure};
use clap::Args;
use http::{HeaderName, HeaderValue};

use super::shared::Content;
use super::values::{DurationValue, SecretText};
use skiff_kubelet::logs::forward::Destination;
use skiff_kubelet::logs::history::Limits;
use skiff_object::Quantity;

#[derive(Debug, Args)]
#[command(next_help_heading = "Container logs")]
pub struct ContainerLogFlags {
    /// How long this node keeps the logs of deleted containers
    #[arg(long, value_name = "DURATION", env = "SKIFF_LOG_HISTORY_MAX_AGE", default_value = "72h")]
    pub log_history_max_age: DurationValue,
    /// Disk space for these logs [default: 256Mi, at most 5% of the file system]
    #[arg(long, value_name = "SIZE", env = "SKIFF_LOG_HISTORY_MAX_SIZE", value_parser = size)]
    pub log_history_max_size: Option<u64>,
}

#[derive(Debug, Args)]
#[command(next_help_heading = "Container logs")]
pub struct LogForwardFlags {
    /// Forward container logs: http:// or https:// for OTLP; syslog+tcp://, syslog+tls:// or syslog+udp://
    #[arg(long, value_name = "URL", env = "SKIFF_LOG_FORWARD_URL")]
    pub log_forward_url: Option<String>,
    /// Header of OTLP requests; repeatable
    #[arg(long, value_name = "NAME=VALUE", env = "SKIFF_LOG_FORWARD_HEADER", hide_env_values = true)]
    pub log_forward_header: Vec<SecretText>,
    /// CA certificate of the receiver [default: the system's]
    #[arg(long, value_name = "FILE", env = "SKIFF_LOG_FORWARD_CA_FILE")]
    pub log_forward_ca_file: Option<Content>,
}

impl ContainerLogFlags {
    pub fn read(&self) -> Limits {
        Limits { age: self.log_history_max_age.0, bytes: self.log_history_max_size }
    }
}

impl LogForwardFlags {
    pub(crate) fn read(&self) -> Result<Option<Destination>> {
        let Some(url) = &self.log_forward_url else {
            let is_unset = self.log_forward_header.is_empty() && self.log_forward_ca_file.is_none();
            ensure!(is_unset, "--log-forward-header and --log-forward-ca-file need --log-forward-url");
            return Ok(None);
        };
        let ca = self.log_forward_ca_file.as_ref().map(|file| file.read("--log-forward-ca-file")).transpose()?;
        let headers = self.log_forward_header.iter().map(|text| header(&text.0)).collect::<Option<_>>();
        let headers = headers.context("invalid --log-forward-header: expected NAME=VALUE")?;
        Destination::new(url, headers, ca).map(Some).map_err(|why| anyhow!("cannot use --log-forward-url: {why}"))
    }
}

pub(crate) fn size(text: &str) -> Result<u64, String> {
    // `256m` is a fraction of a byte, and never what was meant.
    let quantity = Quantity::parse(text).ok().filter(|_| !text.ends_with('m'));
    quantity.and_then(|it| u64::try_from(it.value()).ok()).ok_or_else(|| "expected a size such as 512Mi or 2Gi".into())
}

fn header(text: &str) -> Option<(HeaderName, HeaderValue)> {
    let (name, value) = text.split_once(['=', ':'])?;
    let mut value: HeaderValue = value.trim().as_bytes().try_into().ok()?;
    value.set_sensitive(true);
    Some((name.trim().parse().ok()?, value))
}
