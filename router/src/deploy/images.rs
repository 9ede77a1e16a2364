//! Builds and pulls the images of a deployment, once for each platform that its hosts have.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;
use std::time::SystemTime;

use anyhow::{Context, Result, bail};
use weft_deploy::history::History;
use weft_deploy::host::Container;
use weft_deploy::images::{Image, Pin};
use weft_deploy::origins::{Origin, Resolver};
use weft_model::command;

use super::draft::Draft;
use super::engine::{self, Variant};
use super::fleet::Fleet;
use super::link::Link;
use super::plan::Plan;
use super::progress::Progress;
use super::project::Project;
use super::request::Request;
use super::{DeployArgs, Pull};

/// Images of this machine by their content.
pub(super) type LocalImages = BTreeMap<String, Variant>;

/// Returns the platform for which a host needs the image of a service.
pub(super) fn platform_of(draft: &Draft<'_>, service: &str, link: &Link<'_>) -> String {
    let stated = draft.version.file["services"][service]["platform"].as_str();
    stated.unwrap_or(&link.identity.platform).to_owned()
}

/// Runs a command whose output is progress.
fn show(command: &mut Command, what: &str) -> Result<()> {
    eprintln!("weft: {what}");
    let status = command
        .stdout(std::io::stderr())
        .status()
        .context("can't run docker")?;
    match status.success() {
        true => Ok(()),
        false => bail!("{what} has failed, and no host was changed"),
    }
}

/// The images that this machine provides, by their name and platform.
struct Supply<'a> {
    project: &'a Project,
    found: BTreeMap<(String, String), Variant>,
}

impl Supply<'_> {
    fn record(&mut self, name: &str, platform: &str) -> Result<()> {
        let found = Variant::find(name, platform)
            .with_context(|| format!("this machine has no image {name} for {platform}"))?;
        self.found
            .insert((name.to_owned(), platform.to_owned()), found);
        Ok(())
    }

    fn build(&mut self, services: &BTreeSet<&String>, platform: &str, pulls: bool) -> Result<()> {
        let names: Vec<&str> = services.iter().map(|name| name.as_str()).collect();
        let words = ["build"]
            .into_iter()
            .chain(pulls.then_some("--pull"))
            .chain(names.iter().copied());
        let mut command = self.project.reader.command(&words.collect::<Vec<_>>())?;
        match engine::platform()? == platform {
            true => command.env_remove("DOCKER_DEFAULT_PLATFORM"),
            false => command.env("DOCKER_DEFAULT_PLATFORM", platform),
        };
        show(
            &mut command,
            &format!("building {} for {platform}", names.join(", ")),
        )?;
        names
            .iter()
            .try_for_each(|name| self.record(&self.project.model.image_of(name), platform))
    }

    fn pull(&mut self, name: &str, platform: &str) -> Result<()> {
        let mut command = Command::new("docker");
        show(
            command.args(["pull", "--platform", platform, "--", name]),
            &format!("pulling {name}"),
        )?;
        self.record(name, platform)
    }
}

/// Returns the latest image that these containers have, by the platforms of their hosts.
fn of_containers(
    containers: &[&Container],
    fleet: &mut Fleet<'_>,
) -> Result<BTreeMap<String, String>> {
    let found = fleet.each(|_, link| {
        let own = link
            .inventory
            .containers
            .iter()
            .filter(|one| containers.contains(one));
        let ids: Vec<String> = own.map(|one| one.image_id.clone()).collect();
        let mut images: Vec<Image> = match ids.is_empty() {
            true => Vec::new(),
            false => link.call(&Request::Images)?,
        };
        images.retain(|image| ids.contains(&image.id));
        Ok(images)
    })?;
    let mut all = found.concat();
    all.sort_by(|a, b| a.created.cmp(&b.created));
    Ok(all
        .into_iter()
        .map(|image| (image.platform, image.content))
        .collect())
}

/// Returns the platforms for which a service needs its image. A service of a host that is left out
/// gets its new version too, so that the other hosts can see that it is outdated.
fn platforms(
    name: &str,
    draft: &Draft<'_>,
    plan: &Plan,
    fleet: &Fleet<'_>,
    is_built: bool,
) -> BTreeSet<String> {
    let of_hosts: BTreeSet<String> = plan
        .hosts_of(name)
        .map(|at| platform_of(draft, name, &fleet.links[at]))
        .collect();
    match draft.version.pins.get(name) {
        _ if !of_hosts.is_empty() => of_hosts,
        Some(pin) => pin.contents.keys().cloned().collect(),
        None => fleet
            .links
            .first()
            .filter(|_| is_built)
            .map(|link| platform_of(draft, name, link))
            .into_iter()
            .collect(),
    }
}

/// Gives each service of the draft its image.
pub(super) fn resolve(
    args: &DeployArgs,
    draft: &mut Draft<'_>,
    history: &History,
    plan: &Plan,
    fleet: &mut Fleet<'_>,
    progress: &Progress,
) -> Result<LocalImages> {
    let Some(project) = draft.project else {
        return Ok(LocalImages::new());
    };
    let model = &project.model;
    let containers: Vec<Container> = fleet.containers().cloned().collect();
    let now = SystemTime::UNIX_EPOCH.elapsed()?.as_secs();
    let resolver = Resolver {
        model,
        history,
        containers: &containers,
        now,
    };
    let pulls = args.pull == Some(Pull::Always);

    let mut wanted = Vec::new();
    let mut builds: BTreeMap<String, BTreeSet<&String>> = BTreeMap::new();
    for name in draft
        .services
        .iter()
        .filter(|name| model.services[*name].source["provider"].is_null())
    {
        let origin = resolver.origin(
            name,
            pulls && (args.services.is_empty() || args.services.contains(name)),
        );
        let platforms = platforms(name, draft, plan, fleet, matches!(origin, Origin::Built(_)));
        if let Origin::Built(builder) = origin {
            for platform in &platforms {
                builds.entry(platform.clone()).or_default().insert(builder);
            }
        }
        wanted.extend((!platforms.is_empty()).then(|| (name.clone(), origin, platforms)));
    }
    let mut supply = Supply {
        project,
        found: BTreeMap::new(),
    };
    for (platform, services) in &builds {
        supply.build(services, platform, pulls)?;
    }

    // A pull changes what this machine has under that name.
    wanted.sort_by_key(|(_, origin, _)| *origin != Origin::Pulled);
    for (name, origin, platforms) in wanted {
        let source = model.image_of(&name);
        let previous = draft.version.pins.get(&name);
        let pin = match origin {
            Origin::Kept(pin) => {
                note_other_image(&name, pin, progress);
                pin.clone()
            }
            Origin::Running(containers) => Pin::new(
                &model.name,
                &source,
                of_containers(&containers, fleet)?,
                None,
                now,
            ),
            Origin::Built(_) | Origin::Pulled | Origin::Local => {
                let may_pull = model.services[&name].source["pull_policy"] != "never";
                let mut contents = BTreeMap::new();
                for platform in &platforms {
                    let key = (source.clone(), platform.clone());
                    if !supply.found.contains_key(&key) {
                        match origin == Origin::Pulled
                            || (may_pull && Variant::find(&source, platform).is_none())
                        {
                            true => supply.pull(&source, platform)?,
                            false => supply.record(&source, platform)?,
                        }
                    }
                    contents.insert(platform.clone(), supply.found[&key].image.content.clone());
                }
                Pin::new(&model.name, &source, contents, previous, now)
            }
        };

        if let Some(platform) = platforms.iter().find(|one| pin.content_for(one).is_none()) {
            bail!(
                "can't deploy {name}, because its deployed image {source} has no variant for \
                 {platform} on the hosts. To give all hosts the registry's latest image of that tag, \
                 which may upgrade {name}, run: {}",
                command!("weft deploy --pull always").operand(&name)
            );
        }
        draft.version.pins.insert(name, pin);
    }
    Ok(supply
        .found
        .into_values()
        .map(|one| (one.image.content.clone(), one))
        .collect())
}

/// Says why an image that was built or pulled here by hand is not deployed.
fn note_other_image(service: &str, pin: &Pin, progress: &Progress) {
    let differs = |(platform, content): (&String, &String)| {
        Variant::find(&pin.source, platform).is_some_and(|own| own.image.content != *content)
    };
    if pin.contents.iter().any(differs) {
        progress.note(&format!(
            "{service} keeps the deployed image {}, although this machine has a different image \
             under that tag. To deploy this machine's image, set pull_policy: never. To deploy \
             the registry's latest image, run: {}",
            pin.source,
            command!("weft deploy --pull always").operand(service)
        ));
    }
}
