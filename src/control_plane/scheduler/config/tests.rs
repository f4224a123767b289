//! Tests of reading a configuration, and of its effect on placements.

use std::path::Path;

use expect_test::expect;

use super::{Config, Profile};
use crate::tests::placements_with;

const HEAD: &str = "apiVersion: kubescheduler.config.k8s.io/v1\nkind: KubeSchedulerConfiguration\n";

/// The error, or the warnings.
fn problems(text: &str) -> String {
    match Config::parse(text, Path::new("/nonexistent")) {
        Ok((_, warnings)) => warnings.iter().map(|warning| format!("warning: {warning}\n")).collect(),
        Err(error) => format!("{error}\n"),
    }
}

fn profile(fields: &str) -> Profile {
    Config::parse(&format!("{HEAD}profiles: [{{{fields}}}]"), Path::new("/")).unwrap().0.profiles.remove(0)
}

fn with_args(plugin: &str, args: &str) -> Profile {
    profile(&format!("pluginConfig: [{{name: {plugin}, args: {args}}}]"))
}

#[test]
fn problems_have_their_line_with_any_line_ending() {
    let bodies = [
        "profiles:\n- schedulerName: a\n  plugin:\n    score: {}",
        "profiles:\n- schedulerName: a\n- schedulerName: a",
        "profiles:\n- schedulerName: a\n- plugins: {}",
        "profiles:\n- plugins:\n    score:\n      enabled:\n      - name: ImageLocality\n      - name: Coscheduling",
        "profiles:\n- plugins:\n    filter:\n      enabled: [{name: ImageLocality}]",
        "profiles:\n- plugins:\n    multiPoint:\n      disabled: [{name: '*'}]",
        "profiles:\n- pluginConfig:\n  - name: NodeResourcesFit\n    args:\n      scoringStrategy:\n        type: Most",
        "profiles:\n- pluginConfig:\n  - name: PodTopologySpread\n    args:\n      defaultConstraints: [{}]",
        "\npercentageOfNodesToScore: 101",
        "podInitialBackoffSeconds: 20\npodMaxBackoffSeconds: 5",
        "extenders:\n- urlPrefix: http://localhost\n  prioritizeVerb: score",
        "extenders:\n- urlPrefix: localhost",
        "extenders:\n- urlPrefix: https://localhost\n  tlsConfig:\n    caFile: ca.pem",
        "profiles:\n  - a\n - b",
        "parallelism: 4\nprofiles:\n- plugins:\n    preScore:\n      disabled: [{name: NodeAffinity}, {name: Old}]",
    ];
    let all = |end: &str| -> String {
        bodies.iter().map(|body| problems(&format!("{HEAD}{body}").replace('\n', end))).collect()
    };
    expect![[r#"
        line 5: profiles[0].plugin: unknown field; expected one of schedulerName, percentageOfNodesToScore, plugins, pluginConfig
        line 5: profiles[1].schedulerName: another profile has this name
        line 5: profiles[1].schedulerName: required
        line 8: profiles[0].plugins.score.enabled[1]: there is no plugin "Coscheduling"; others need a scheduler of their own
        line 6: profiles[0].plugins.filter.enabled[0]: ImageLocality is no filter plugin
        line 4: profiles[0].plugins.queueSort: needs a plugin
        line 8: profiles[0].pluginConfig[0].args.scoringStrategy.type: expected LeastAllocated or MostAllocated or RequestedToCapacityRatio, not "Most"
        line 7: profiles[0].pluginConfig[0].args.defaultConstraints: needs defaultingType: List
        line 4: percentageOfNodesToScore: expected an integer from 0 to 100
        line 4: podMaxBackoffSeconds: expected an integer from 20 to 2147483647
        line 4: extenders[0].weight: expected an integer from 1 to 2147483647
        line 4: extenders[0].urlPrefix: expected an http or https URL without a user or a query
        line 6: extenders[0].tlsConfig.caFile: cannot read /nonexistent/ca.pem: No such file or directory (os error 2)
        line 5: not YAML: did not find expected key
        warning: line 3: parallelism: has no effect: one task evaluates the nodes
        warning: line 7: profiles[0].plugins.preScore.disabled[1]: has no effect: there is no plugin "Old"
        warning: line 6: profiles[0].plugins.preScore: still runs for the enabled filter or score of NodeAffinity
    "#]].assert_eq(&all("\n"));
    assert_eq!(all("\r\n"), all("\n"));
    assert_eq!(problems(""), "line 1: kind: expected KubeSchedulerConfiguration, not \"\"\n");
    assert_eq!(problems(HEAD), "");
}

#[test]
fn extension_points_override_multi_point() {
    let names = |profile: &Profile| -> Vec<&str> { profile.filters.iter().map(|filter| filter.name).collect() };
    assert_eq!(names(&profile("")), names(&Profile::default()));

    let changed = profile(
        "plugins: {
            multiPoint: {disabled: [{name: ImageLocality}, {name: DefaultPreemption}], enabled: [{name: NodeAffinity, weight: 7}]},
            filter: {disabled: [{name: '*'}], enabled: [{name: NodePorts}, {name: NodeName}]},
            score: {disabled: [{name: InterPodAffinity}], enabled: [{name: PodTopologySpread, weight: 9}, {name: TaintToleration}]}}",
    );
    let scores: Vec<String> = changed.scores.iter().map(|(score, weight)| format!("{}={weight}", score.name)).collect();
    assert_eq!(
        scores.join(" "),
        "PodTopologySpread=9 TaintToleration=1 NodeAffinity=7 NodeResourcesFit=1 DynamicResources=2 NodeResourcesBalancedAllocation=1"
    );
    assert_eq!(names(&changed), ["NodePorts", "NodeName"]);
    assert!(!changed.preempts);
}

const NODES: &str = r#"
    node empty status.allocatable={"cpu":"10","pods":"10"} labels=zone:a
    node half status.allocatable={"cpu":"10","pods":"10"} labels=zone:b
    node full status.allocatable={"cpu":"10","pods":"10"} labels=zone:b
    pod h node=half spec.containers=[{"name":"c","resources":{"requests":{"cpu":"4"}}}]
    pod f node=full spec.containers=[{"name":"c","resources":{"requests":{"cpu":"8"}}}]
"#;

#[test]
fn the_strategy_decides_how_full_a_node_should_be() {
    let place = |strategy: &str| {
        let profile = with_args("NodeResourcesFit", &format!("{{scoringStrategy: {{{strategy}}}}}"));
        placements_with(&profile, &format!("{NODES} pod p"))
    };
    let peak = "[{utilization: 0, score: 0}, {utilization: 50, score: 10}, {utilization: 100, score: 0}]";
    assert_eq!(place("type: LeastAllocated"), "p → empty\n");
    assert_eq!(place("type: MostAllocated"), "p → full\n");
    assert_eq!(
        place(&format!("type: RequestedToCapacityRatio, requestedToCapacityRatio: {{shape: {peak}}}")),
        "p → half\n"
    );
}

#[test]
fn added_affinity_restricts_every_pod() {
    let term = "{matchExpressions: [{key: zone, operator: In, values: [b]}]}";
    let args = format!(
        "{{addedAffinity: {{requiredDuringSchedulingIgnoredDuringExecution: {{nodeSelectorTerms: [{term}]}}}}}}"
    );
    assert_eq!(placements_with(&with_args("NodeAffinity", &args), &format!("{NODES} pod p")), "p → half\n");
}

#[test]
fn names_that_can_match_nothing_are_warnings() {
    let term = "{matchExpressions: [{key: zone, operator: In, values: ['a b']}]}";
    let affinity = format!("{{requiredDuringSchedulingIgnoredDuringExecution: {{nodeSelectorTerms: [{term}]}}}}");
    let found = problems(&format!(
        "{HEAD}profiles: [pluginConfig: [{{name: NodeAffinity, args: {{addedAffinity: {affinity}}}}}]]"
    ));
    assert!(found.starts_with("warning") && found.contains("no label can have one of these values"), "{found}");

    let extender = "{urlPrefix: 'http://a.example', filterVerb: f, managedResources: [name: a.b/c, name: a.b/c]}";
    let found = problems(&format!("{HEAD}extenders: [{extender}]"));
    assert!(found.starts_with("warning") && found.contains("the name is invalid or repeated"), "{found}");
}

#[test]
fn default_constraints_spread_the_pods_of_a_service() {
    let args = "{defaultingType: List, defaultConstraints: [{maxSkew: 1, topologyKey: zone, whenUnsatisfiable: DoNotSchedule}]}";
    let pods = "svc web spec.selector={\"app\":\"web\"}\n pod a labels=app:web\n pod b labels=app:web\n pod c";
    let placed = placements_with(&with_args("PodTopologySpread", args), &format!("{NODES} {pods}"));
    assert_eq!(placed, "a → empty\nb → half\nc → empty\n");
}

#[test]
fn ignored_resources_need_not_exist() {
    let pod = r#"pod p spec.containers=[{"name":"c","resources":{"requests":{"example.com/gpu":"1"}}}]"#;
    let place = |args| placements_with(&with_args("NodeResourcesFit", args), &format!("{NODES} {pod}"));
    assert_eq!(place("{ignoredResourceGroups: [example.com]}"), "p → empty\n");
    assert!(place("{ignoredResources: [example.com/other]}").contains("3 Insufficient example.com/gpu"));
}

#[test]
fn what_upstream_passes_over_is_accepted() {
    let unknown = problems(&format!("{HEAD}profiles: [pluginConfig: [{{name: Coscheduling, args: {{a: 1}}}}]]"));
    assert_eq!(
        unknown,
        "warning: line 3: profiles[0].pluginConfig[0]: has no effect: there is no plugin \"Coscheduling\"\n"
    );

    let twice =
        with_args("NodeResourcesFit", "{scoringStrategy: {type: MostAllocated, resources: [name: cpu, name: cpu]}}");
    assert_eq!(twice.args.scored_resources.len(), 2);
}

#[test]
fn the_effective_configuration_has_the_defaults() {
    let effective = Config::default().effective();
    assert_eq!(effective["profiles"][0]["args"]["bindTimeoutSeconds"].as_i64(), Some(600));
}
