//! `kubectl autoscale`.

use super::create;
use crate::prelude::*;

pub const COMMANDS: &[Command] = &[Command {
    name: "autoscale",
    usage: select::USAGE,
    about: "Create a HorizontalPodAutoscaler for a workload",
    flags: &[FLAGS, FILES, DRY_RUN, OUTPUT, write::RECORD, write::MANAGER, write::SAVE_CONFIG],
    run,
}];

const FLAGS: &str = "
    --min=N  Minimum replicas
    --max=N  Maximum replicas
    --cpu=TARGET  Average CPU use, such as 70% or 500m
    --cpu-percent=N  Same as --cpu=N%
    --memory=TARGET  Average memory use, such as 70% or 200Mi
    --name=NAME  Name of the autoscaler [default: that of the workload]";

fn run(cx: &Context) -> Result<()> {
    cx.required("max")?;
    cx.exclusive(&["cpu", "cpu-percent"])?;
    let mut spec = json!({"minReplicas": cx.int("min").filter(|min| *min > 0), "maxReplicas": cx.int("max")});
    for (flag, resource, unit) in [("cpu-percent", "cpu", "%"), ("cpu", "cpu", "m"), ("memory", "memory", "Mi")] {
        let Some(value) = cx.value(flag) else { continue };
        let value = format!("{value}{}", if value.parse::<f64>().is_ok() { unit } else { "" });
        let target = match value.strip_suffix('%') {
            Some(percent) => {
                json!({"type": "Utilization", "averageUtilization": percent.parse::<u32>().context("invalid percentage")?})
            }
            None => json!({"type": "AverageValue", "averageValue": value}),
        };
        spec.push_at("metrics", json!({"type": "Resource", "resource": {"name": resource, "target": target}}));
    }
    let printer = Printer::new(cx)?;
    // The workloads of files need not exist yet.
    let references = select::references(cx, &cx.words, false)?;
    for item in if cx.words.is_empty() { references } else { select::resolve(cx, &references) } {
        ensure!(
            !item.resource.details.find("subresources", "subresource", "scale").is_null(),
            "cannot autoscale a {}",
            item.kind()
        );
        spec["scaleTargetRef"] = json!({"apiVersion": item["apiVersion"], "kind": item.kind(), "name": item.name()});
        let metadata = json!({
            "name": or(cx.text("name"), item.name()),
            "namespace": (!cx.is_client_only()).then(|| item.namespace()),
        });
        let created = create::send(
            cx,
            create::typed(cx, "autoscaling/v2/HorizontalPodAutoscaler", json!({"metadata": metadata, "spec": spec}))?,
        )?;
        printer.print_ordered(&created, "autoscaled", created.schema())?;
    }
    Ok(())
}
