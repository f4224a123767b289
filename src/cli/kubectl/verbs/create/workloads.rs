//! Generators of workloads, and of the policies that apply to pods.

use super::{int_or_string, pairs};
use crate::prelude::*;
use skiff_object::selector::LabelQuery;

pub const COMMANDS: &[Command] = &[
    generator!("deployment|deploy", "NAME [-- COMMAND...]", "apps/v1/Deployment", [IMAGE, DEPLOYMENT], deployment),
    generator!("job", "NAME [-- COMMAND...]", "batch/v1/Job", [IMAGE, "--from=cronjob/NAME  CronJob to run now"], job),
    generator!("cronjob|cj", "NAME [-- COMMAND...]", "batch/v1/CronJob", [IMAGE, CRON_JOB], cron_job),
    generator!("poddisruptionbudget|pdb", "NAME", "policy/v1/PodDisruptionBudget", [BUDGET], budget),
    generator!("priorityclass|pc", "NAME", "scheduling.k8s.io/v1/PriorityClass", [PRIORITY], priority_class),
    generator!("quota|resourcequota", "NAME", "v1/ResourceQuota", [QUOTA], quota),
];

const IMAGE: &str = "--image=IMAGE  Image to run";
const DEPLOYMENT: &str = "
    -r, --replicas=N  Number of replicas [default: 1]
    --port=N  Container port";
const CRON_JOB: &str = "
    --schedule=CRON  Schedule, such as '0 * * * *'
    --restart=OnFailure|Never  Restart policy [default: OnFailure]";
const BUDGET: &str = "
    --selector=QUERY  Label selector of the pods
    --min-available=COUNT  Number or percentage of pods that must stay available
    --max-unavailable=COUNT  Number or percentage of pods that can be unavailable";
const PRIORITY: &str = "
    --value=N  Priority
    --description=TEXT  Description
    --global-default  Use for pods that name no class
    --preemption-policy=PreemptLowerPriority|Never  Preemption policy";
const QUOTA: &str = "
    --hard=NAME=QUANTITY,...  Limits
    --scopes=NAMES  Scopes that objects must match";

fn deployment(cx: &Context) -> Result<Tree> {
    cx.required("image")?;
    let (labels, mut pod) = (json!({"app": cx.name()?}), Tree::Null);
    ensure!(
        cx.list("image").len() == 1 || cx.trailing.is_empty(),
        "cannot specify multiple --image options and command"
    );
    for (at, image) in cx.list("image").into_iter().enumerate() {
        let name = image.rsplit('/').next().and_then(|name| name.split([':', '@']).next()).unwrap_or(image);
        let ports = cx.int("port").filter(|port| at == 0 && *port > 0).map(|port| json!([{"containerPort": port}]));
        pod.push_at(
            "spec.containers",
            json!({"name": name.replace(['_', '.'], "-"), "image": image, "command": cx.trailing, "ports": ports}),
        );
    }
    pod.set("metadata.labels", labels.clone());
    let spec =
        json!({"replicas": cx.int("replicas").unwrap_or(1), "selector": {"matchLabels": labels}, "template": pod});
    Ok(json!({"metadata": {"labels": labels}, "spec": spec}))
}

fn job_spec(cx: &Context, restart: &str) -> Result<Tree> {
    let container = json!({"name": cx.name()?, "image": cx.required("image")?, "command": cx.trailing});
    Ok(json!({"template": {"spec": {"containers": [container], "restartPolicy": restart}}}))
}

fn job(cx: &Context) -> Result<Tree> {
    let Some(from) = cx.value("from") else { return Ok(json!({"spec": job_spec(cx, "Never")?})) };
    ensure!(!cx.has("image") && cx.trailing.is_empty(), "--from cannot be used with --image or a command");
    let source = select::one(cx, "cronjobs", from)?;
    ensure!(source.kind() == "CronJob", "--from must be a cronjob");
    let mut job = source.field("spec.jobTemplate").clone();
    job["metadata"]["annotations"]["cronjob.kubernetes.io/instantiate"] = "manual".into();
    let (name, uid) = (source.name(), source.text("metadata.uid"));
    job.push_at(
        "metadata.ownerReferences",
        json!({"apiVersion": "batch/v1", "kind": "CronJob", "name": name, "uid": uid, "controller": true}),
    );
    Ok(job)
}

fn cron_job(cx: &Context) -> Result<Tree> {
    let job = json!({"metadata": {"name": cx.name()?}, "spec": job_spec(cx, or(cx.text("restart"), "OnFailure"))?});
    Ok(json!({"spec": {"schedule": cx.required("schedule")?, "jobTemplate": job}}))
}

fn budget(cx: &Context) -> Result<Tree> {
    let [min, max] = ["min-available", "max-unavailable"].map(|flag| cx.value(flag).map(int_or_string));
    ensure!(min.is_some() != max.is_some(), "one of min-available or max-unavailable must be specified");
    let mut selector = json!({});
    for term in
        LabelQuery::parse(cx.required("selector")?).map_err(|status| anyhow!("{}", status.message))?.as_requirements()
    {
        match (term.text("operator"), term.items("values")) {
            ("In", [value]) => selector["matchLabels"][term.text("key")] = value.clone(),
            _ => selector.push_at("matchExpressions", term),
        }
    }
    Ok(json!({"spec": {"selector": selector, "minAvailable": min, "maxUnavailable": max}}))
}

fn priority_class(cx: &Context) -> Result<Tree> {
    Ok(json!({
        "value": cx.int("value"),
        "description": cx.text("description"),
        "globalDefault": cx.on("global-default"),
        "preemptionPolicy": or(cx.text("preemption-policy"), "PreemptLowerPriority"),
    }))
}

fn quota(cx: &Context) -> Result<Tree> {
    Ok(json!({"spec": {"hard": pairs(&cx.list("hard"))?, "scopes": cx.list("scopes")}}))
}
