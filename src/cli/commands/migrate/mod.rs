//! `skiff migrate`: finds the source cluster, reads it, reports the plan and writes the new server.

mod images;
mod report;
mod service;
mod target;

use anyhow::{Context, Result, bail, ensure};
use clap::ValueEnum;

use report::Report;
use skiff_cluster::datastore;
use skiff_config::migrate::{MigrateFlags, SourceFlags};
use skiff_config::{self as config, DatastoreConfig};
use skiff_kubelet::pods::sysctls;
use skiff_migrate::database::Contents;
use skiff_migrate::settings::{self, Flags};
use skiff_migrate::source::{self, Source};
use skiff_migrate::unsupported::{self, NodeSupport};
use skiff_migrate::{self as migrate, Distribution, Plan, database};
use skiff_runtime::containerd::runtimes::RUNTIMES;
use skiff_volumes::mounts;
use target::Target;

pub async fn run(flags: MigrateFlags) -> Result<()> {
    let exists = if flags.only_images { Source::has_node } else { Source::exists };
    let source = find_source(flags.from, &flags.source, exists)?;
    let target = Target::new(&flags.dir.data_dir, flags.write_config.as_deref())?;
    if flags.only_images {
        return copy_images(&source, &target, &flags);
    }

    service::refuse_other_settings(&source, &flags.source)?;
    let obstacle = match target.check(&source) {
        Err(error) if !flags.dry_run => return Err(error),
        checked => checked.err(),
    };
    let settings = match source.distribution {
        Distribution::K3s => settings::of_k3s(Flags(config::file::read(&source.config, false)?)),
        Distribution::Kubeadm => source.kubeadm_flags()?,
        Distribution::K0s => settings::of_k0s(&source::read_yaml(&source.config)?),
    };
    if let Some(dir) = source.other_dir(&settings).filter(|_| flags.source.source_dir.is_none()) {
        bail!(
            "{} names another directory than {}: set --from k3s --source-dir {}",
            source.config.display(),
            source.dir.display(),
            dir.display()
        );
    }

    let (datastore, contents) = read_datastore(&source, &settings, &flags).await?;
    let mut plan = Plan::new(&source, settings, contents, flags.source.encryption_provider_config.as_deref())?;
    plan.warnings.extend(obstacle.map(|error| format!("{error:#}")));
    let adopts = !flags.skip_containers && migrate::runtime::adopt(&source, &mut plan)?;
    let arguments = plan.flags.all("kubelet-arg").iter().map(|argument| argument.trim_start_matches('-'));
    let lists = arguments.filter_map(|argument| argument.strip_prefix("allowed-unsafe-sysctls="));
    let allowed: Vec<_> = lists.flat_map(|list| list.split(',')).filter_map(|pattern| pattern.parse().ok()).collect();
    let node = NodeSupport {
        allows_sysctl: &|name| sysctls::is_allowed(name, &allowed),
        runtime_handlers: (!adopts).then(|| RUNTIMES.iter().map(|(handler, _)| *handler).collect()),
        has_mount_options: |options| mounts::flags(options).is_ok(),
    };
    unsupported::find(&source, &node, &mut plan);
    migrate::devices::mark_resources(&mut plan, skiff_kubelet::devices::ANNOTATION);

    target.adapt_flags(&mut plan)?;
    flags.skip_setting.iter().try_for_each(|name| Target::skip_setting(&mut plan, name))?;
    skiff_migrate::storage::relocate(&source, &mut plan, &target.storage_dir().to_string_lossy());

    // An adopted runtime keeps its images.
    if !flags.skip_images && !adopts {
        eprintln!("Looking for images");
        let planned = target.images().plan(&source, &mut plan);
        planned.context("cannot carry over the images; --skip-images leaves them out")?;
    }

    print(&Report::new(&datastore, &plan), &flags)?;
    ensure!(
        plan.unreadable.is_empty() || flags.skip_unreadable,
        "some objects are unreadable, and nothing was written: fix the causes in the report, or set --skip-unreadable"
    );
    ensure!(
        plan.unsupported.is_empty() || flags.allow_unsupported,
        "the unsupported workloads in the report would not run, and nothing was written: change them in the source, \
         or set --allow-unsupported"
    );
    Target::validate(&source, &plan).context(
        "skiff would not start with these settings, and nothing was written: correct the source's and start it once, \
         or set --skip-setting NAME",
    )?;
    if flags.dry_run {
        eprintln!("Dry run: nothing was written.");
        return Ok(());
    }
    target.write(plan).await?;
    let rest = if adopts { "the kubelet, its static pods and kube-proxy" } else { "the source and its containers" };
    eprintln!("Migrated. Stop {rest}, then start skiff: {}", target.start_command());
    Ok(())
}

/// Carries over the images of a machine that joins the migrated cluster.
fn copy_images(source: &Source, target: &Target, flags: &MigrateFlags) -> Result<()> {
    target.check_outside(source)?;
    let mut plan = Plan::default();
    target.images().plan(source, &mut plan).context("cannot carry over the images")?;
    print(&Report::new("", &plan), flags)?;

    if flags.dry_run {
        eprintln!("Dry run: nothing was written.");
        return Ok(());
    }
    target.images().write(&plan.images)
}

fn print(report: &Report<'_>, flags: &MigrateFlags) -> Result<()> {
    match flags.output.as_str() {
        "json" => println!("{}", serde_json::to_string_pretty(report)?),
        _ => println!("{report}"),
    }
    Ok(())
}

fn find_source(from: Option<Distribution>, flags: &SourceFlags, exists: fn(&Source) -> bool) -> Result<Source> {
    let distributions = Distribution::value_variants().iter().filter(|it| from.is_none_or(|from| from == **it));
    let sources = distributions.map(|it| Source::new(*it, &flags.root, flags.source_dir.as_deref()));
    let (mut found, missing): (Vec<_>, Vec<_>) = sources.partition(exists);
    // Also where nothing was found, since that may be the cause.
    found.iter().chain(&missing).try_for_each(|source| service::refuse_other_dir(source, flags))?;
    let dirs =
        |sources: &[Source]| sources.iter().map(|it| it.dir.display().to_string()).collect::<Vec<_>>().join(", ");
    ensure!(found.len() < 2, "found several clusters, in {}: choose one with --from", dirs(&found));
    let Some(mut source) = found.pop() else {
        bail!("found no cluster in {}: run this as root on a server, or set --from and --source-dir", dirs(&missing));
    };
    if let Some(config) = &flags.source_config {
        ensure!(config.is_file(), "--source-config {} is not a file", config.display());
        source.config.clone_from(config);
    }
    Ok(source)
}

/// The location of the datastore, and its keys.
async fn read_datastore(source: &Source, settings: &Flags, flags: &MigrateFlags) -> Result<(String, Contents)> {
    let given = &flags.source;
    if let Some(first) = given.datastore_endpoint.first() {
        let [authority, certificate, key] = source.etcd_credentials();
        let config = DatastoreConfig {
            endpoints: given.datastore_endpoint.iter().map(|url| url.0.clone()).collect(),
            authority: given.datastore_cafile.clone().or(authority),
            certificate: given.datastore_certfile.clone().or(certificate),
            key: given.datastore_keyfile.clone().or(key),
            prefix: migrate::key_prefix(settings),
        };
        eprintln!("Reading the datastore at {}", first.0);
        return Ok((first.0.to_string(), datastore::connect(&config).await?.export(&config.prefix).await?.into()));
    }
    let path = match &given.datastore_file {
        Some(path) => path.clone(),
        None => source
            .database()?
            .filter(|_| !source.has_remote_datastore(settings))
            .context("the source has no local datastore: set --datastore-endpoint or --datastore-file")?,
    };
    ensure!(
        flags.dry_run || !database::is_in_use(&path),
        "{} is in use, so later changes would be lost: stop the source cluster first",
        path.display()
    );
    eprintln!("Reading the datastore {}", path.display());
    let contents = database::read(&path).with_context(|| format!("cannot read {}", path.display()))?;
    Ok((path.display().to_string(), contents))
}
