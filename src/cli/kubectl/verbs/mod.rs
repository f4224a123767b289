//! The verbs of kubectl, one file each.

mod api_resources;
mod apply;
mod apply_set;
mod attach;
mod auth;
mod autoscale;
mod certificate;
mod cluster_info;
mod completion;
mod config;
mod cp;
mod create;
mod debug;
mod delete;
mod describe;
mod diff;
mod drain;
mod edit;
mod events;
mod exec;
mod explain;
mod expose;
mod get;
mod kuberc;
mod kustomize;
mod label;
mod logs;
mod patch;
mod port_forward;
mod proxy;
mod reconcile;
mod replace;
mod rollout;
mod run;
mod scale;
mod set;
mod taint;
mod top;
mod version;
mod wait;

use super::command::Program;

pub static KUBECTL: Program = Program {
    name: "kubectl",
    global_flags: GLOBAL_FLAGS,
    commands: &[
        get::COMMANDS,
        describe::COMMANDS,
        create::COMMANDS,
        create::workloads::COMMANDS,
        create::data::COMMANDS,
        create::network::COMMANDS,
        create::rbac::COMMANDS,
        apply::COMMANDS,
        delete::COMMANDS,
        edit::COMMANDS,
        patch::COMMANDS,
        replace::COMMANDS,
        diff::COMMANDS,
        kustomize::COMMANDS,
        logs::COMMANDS,
        exec::COMMANDS,
        attach::COMMANDS,
        cp::COMMANDS,
        port_forward::COMMANDS,
        proxy::COMMANDS,
        run::COMMANDS,
        debug::COMMANDS,
        expose::COMMANDS,
        set::COMMANDS,
        scale::COMMANDS,
        autoscale::COMMANDS,
        rollout::COMMANDS,
        label::COMMANDS,
        wait::COMMANDS,
        top::COMMANDS,
        events::COMMANDS,
        explain::COMMANDS,
        api_resources::COMMANDS,
        auth::COMMANDS,
        reconcile::COMMANDS,
        drain::COMMANDS,
        taint::COMMANDS,
        certificate::COMMANDS,
        config::COMMANDS,
        kuberc::COMMANDS,
        super::plugins::COMMANDS,
        cluster_info::COMMANDS,
        version::COMMANDS,
        completion::COMMANDS,
    ],
};

pub const GLOBAL_FLAGS: &str = "
    -n, --namespace=NAME  Namespace [default: that of the context]
    --kubeconfig=FILE  Kubeconfig [default: $KUBECONFIG, ~/.kube/config, /etc/skiff/skiff.yaml]
    --context=NAME  Context in the kubeconfig
    --cluster=NAME  Cluster in the kubeconfig
    --user=NAME  User in the kubeconfig
    -s, --server=URL  API server
    --certificate-authority=FILE  CA certificate of the server
    --tls-server-name=NAME  Name to expect in the server's certificate
    --insecure-skip-tls-verify  Accept any server certificate
    --client-certificate=FILE  Client certificate
    --client-key=FILE  Key of the client certificate
    --token=TOKEN  Bearer token
    --username=NAME  User for basic authentication
    --password=TEXT  Password for basic authentication
    --as=USER  User to impersonate
    --as-group=GROUP  Group to impersonate; repeatable
    --as-uid=UID  UID to impersonate
    --as-user-extra=KEY=VALUE  Extra attribute to impersonate; repeatable
    --kuberc=FILE  Aliases and default flags [default: $KUBERC, ~/.kube/kuberc]
    --match-server-version  Fail if the server has another version than this client
    --cache-dir=DIR  No effect: nothing is cached
    --disable-compression  No effect: compression is never requested
    --request-timeout=TIME  Time limit for each request [default: none]
    --warnings-as-errors  Fail if the server sends a warning
    -v, --v=N  From 6 on, log each request";
