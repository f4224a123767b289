//! Flags for the messages that tell the owner about problems. No error repeats a URL, since it may contain a secret.

use anyhow::{Result, anyhow, ensure};
use clap::Args;

use crate::values::SecretText;
use skiff_alerts::{Endpoint, Format, Receiver, Settings};

const SITE_CHARS_MAX: usize = 100;

#[derive(Debug, Args)]
#[command(next_help_heading = "Alerts")]
pub struct AlertFlags {
    /// URL that gets a message when a problem has lasted, and when it has ended
    #[arg(long, value_name = "URL", env = "SKIFF_ALERT_URL", hide_env_values = true)]
    alert_url: Option<SecretText>,
    /// Format of the messages: json, alertmanager, ntfy or slack [default: by the URL, else json]
    #[arg(long, value_name = "FORMAT", env = "SKIFF_ALERT_FORMAT")]
    alert_format: Option<Format>,
    /// Name of this site in the messages [default: the name of the server]
    #[arg(long, value_name = "NAME", env = "SKIFF_ALERT_SITE")]
    alert_site: Option<String>,
    /// URL that the leader requests every minute, so that its receiver notices the death of the site
    #[arg(long, value_name = "URL", env = "SKIFF_ALERT_HEARTBEAT_URL", hide_env_values = true)]
    alert_heartbeat_url: Option<SecretText>,
}

impl AlertFlags {
    /// `default_site` is the name that stands in for `--alert-site`.
    pub fn read(&self, default_site: &str) -> Result<Settings> {
        let site = self.alert_site.as_deref().unwrap_or(default_site).trim();
        ensure!(
            self.alert_site.is_none() || (1..=SITE_CHARS_MAX).contains(&site.chars().count()),
            "invalid value for '--alert-site': expected 1 to {SITE_CHARS_MAX} characters"
        );
        ensure!(self.alert_format.is_none() || self.alert_url.is_some(), "--alert-format needs --alert-url");

        Ok(Settings {
            site: site.to_owned(),
            receiver: endpoint("alert-url", self.alert_url.as_ref())?.map(|it| Receiver::new(it, self.alert_format)),
            heartbeat: endpoint("alert-heartbeat-url", self.alert_heartbeat_url.as_ref())?,
        })
    }
}

fn endpoint(flag: &str, url: Option<&SecretText>) -> Result<Option<Endpoint>> {
    url.map(|url| Endpoint::parse(&url.0)).transpose().map_err(|why| anyhow!("invalid value for '--{flag}': {why}"))
}
