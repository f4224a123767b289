//! Words a message for each kind of receiver. Pure.

use std::str::FromStr;

use serde_json::{Value, json};

use crate::ledger::{Notice, Severity};
use skiff_base::text::abbreviate;

/// ntfy turns a body of more than 4,096 bytes into an attachment.
const NTFY_BYTES_MAX: usize = 3_800;
/// Discord takes Slack's format, and refuses more than 2,000 characters.
const SLACK_BYTES_MAX: usize = 1_900;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    Json,
    Alertmanager,
    Ntfy,
    Slack,
}

/// No header has text from the cluster.
pub struct Message {
    pub headers: Vec<(&'static str, &'static str)>,
    pub body: String,
}

impl FromStr for Format {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.trim().to_ascii_lowercase().as_str() {
            "json" => Ok(Self::Json),
            "alertmanager" => Ok(Self::Alertmanager),
            "ntfy" => Ok(Self::Ntfy),
            "slack" => Ok(Self::Slack),
            _ => Err("expected json, alertmanager, ntfy or slack"),
        }
    }
}

impl Format {
    pub(crate) fn of_url(host: &str, path: &str) -> Self {
        match host.to_ascii_lowercase().as_str() {
            _ if path.ends_with("/api/v2/alerts") => Self::Alertmanager,
            "hooks.slack.com" => Self::Slack,
            host if host.starts_with("ntfy.") => Self::Ntfy,
            _ => Self::Json,
        }
    }

    pub(crate) fn render(self, notices: &[Notice]) -> Message {
        let body = match self {
            Self::Json => json!({"alerts": notices}),
            Self::Alertmanager => notices.iter().map(for_alertmanager).collect(),
            Self::Slack => {
                // Slack reads mentions and links between angle brackets.
                let escape = |text: String| text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
                let text = text(notices, SLACK_BYTES_MAX, escape);
                json!({"text": text, "mrkdwn": false, "unfurl_links": false, "unfurl_media": false})
            }
            Self::Ntfy => {
                let is_urgent = notices.iter().any(|it| it.ended.is_none() && it.alert.severity == Severity::Error);
                let priority = if is_urgent { "high" } else { "default" };
                let headers =
                    vec![("content-type", "text/plain; charset=utf-8"), ("x-title", "skiff"), ("x-priority", priority)];
                return Message { headers, body: text(notices, NTFY_BYTES_MAX, |text| text) };
            }
        };
        Message { headers: vec![("content-type", "application/json")], body: body.to_string() }
    }
}

/// An alert that fires has no times, so that a wrong clock of the site cannot make it invalid.
fn for_alertmanager(Notice { site, alert, started, ended }: &Notice) -> Value {
    let severity = if alert.severity == Severity::Error { "critical" } else { "warning" };
    let mut value = json!({
        "labels": {"alertname": alert.reason, "site": site, "subject": alert.subject, "severity": severity},
        "annotations": {"summary": alert.message, "description": alert.remedy},
    });
    if let Some(ended) = ended {
        value["startsAt"] = json!(started.min(ended));
        value["endsAt"] = json!(ended);
    }
    value
}

fn text(notices: &[Notice], bytes_max: usize, escape: impl Fn(String) -> String) -> String {
    let mut text = String::new();
    for (at, Notice { site, alert, started, ended }) in notices.iter().enumerate() {
        let paragraph = match (ended, alert.severity) {
            (Some(ended), _) => format!("Resolved at {site}: {}\nIt lasted from {started} to {ended}.", alert.message),
            (None, Severity::Error) => format!("Error at {site}: {}\n{}", alert.message, alert.remedy),
            (None, Severity::Warning) => format!("Warning at {site}: {}\n{}", alert.message, alert.remedy),
        };
        let paragraph = abbreviate(&escape(paragraph), bytes_max).to_string();
        if at > 0 && text.len() + paragraph.len() > bytes_max {
            text += &format!("{} more problems have begun or ended: run `skiff status`.", notices.len() - at);
            break;
        }
        text += paragraph.trim_end();
        text += "\n\n";
    }
    text.trim_end().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Alert;
    use skiff_object::Timestamp;

    fn notice(message: &str) -> Notice {
        let alert = Alert {
            reason: "R".into(),
            subject: "s".into(),
            severity: Severity::Error,
            message: message.into(),
            remedy: "Act.".into(),
        };
        Notice { site: "ship".into(), alert, started: Timestamp::UNIX_EPOCH, ended: None }
    }

    #[test]
    fn text_mentions_nobody_on_slack() {
        let body: Value = serde_json::from_str(&Format::Slack.render(&[notice("<!channel> & \"")]).body).unwrap();
        assert_eq!(body["text"], "Error at ship: &lt;!channel&gt; &amp; \"\nAct.");
    }

    #[test]
    fn a_text_for_slack_fits_into_discord_after_its_escapes() {
        for notices in [vec![notice(&"<".repeat(800))], vec![notice(&"x".repeat(300)); 50]] {
            let body: Value = serde_json::from_str(&Format::Slack.render(&notices).body).unwrap();
            let text = body["text"].as_str().unwrap();
            assert!(text.starts_with("Error at ship") && text.chars().count() <= 2_000, "{text}");
        }
    }

    #[test]
    fn many_problems_fit_into_one_message_of_ntfy() {
        let body = Format::Ntfy.render(&vec![notice(&"ä".repeat(400)); 50]).body;
        assert!(body.len() <= 4_096 && body.contains("46 more problems"), "{body}");
    }
}
