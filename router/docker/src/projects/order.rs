//! The order in which Compose starts containers. It stops them in the reverse order. No I/O.

use std::sync::Arc;

use weft_host::engine::summary::Summary;
use weft_model::compose::Dependencies;

/// Returns groups of containers that depend only on those of earlier groups. `in_file` adds to
/// the labels of `project`, which lack dependencies after `up --no-deps`.
pub(super) fn stages(
    mut remaining: Vec<Arc<Summary>>,
    project: &str,
    in_file: &Dependencies,
) -> Vec<Vec<Arc<Summary>>> {
    remaining.sort_by_key(|container| container.details.created);

    let mut stages = Vec::new();
    while !remaining.is_empty() {
        let (blocked, free): (Vec<_>, Vec<_>) = remaining.iter().cloned().partition(|container| {
            remaining
                .iter()
                .any(|other| needs(container, other, project, in_file))
        });

        if free.is_empty() {
            // Containers from different versions of a file can depend on each other.
            stages.push(vec![remaining.remove(0)]);
        } else {
            stages.push(free);
            remaining = blocked;
        }
    }
    stages
}

fn needs(container: &Summary, other: &Summary, project: &str, in_file: &Dependencies) -> bool {
    let listed = match container.service() {
        Some(name) if container.project() == Some(project) => in_file.get(name),
        _ => None,
    };
    let listed = listed.into_iter().flatten();
    let labelled = container.dependencies().map(|(name, _)| name);
    let mut needed = listed.map(String::as_str).chain(labelled);
    let is_dependency =
        container.project() == other.project() && needed.any(|name| other.service() == Some(name));
    is_dependency || container.parent().is_some_and(|parent| other.is(parent))
}

/// Whether Compose starts `container` only when `other` is healthy.
pub(super) fn needs_healthy(container: &Summary, other: &Summary) -> bool {
    container.project() == other.project()
        && container.dependencies().any(|(name, condition)| {
            other.service() == Some(name) && condition == Some("service_healthy")
        })
}

#[cfg(test)]
mod tests {
    use weft_model::objects::ServiceState;

    use super::*;
    use weft_host::engine::summary::DEPENDS_ON_LABEL;

    fn order(services: &[(&str, &str)]) -> Vec<String> {
        let containers = services.iter().map(|(name, needed)| {
            let mut container = Summary::of_service("shop", name, ServiceState::Running);
            container
                .details
                .labels
                .insert(DEPENDS_ON_LABEL.to_owned(), (*needed).to_owned());
            Arc::new(container)
        });
        let stages = stages(containers.collect(), "shop", &Dependencies::new()).into_iter();
        stages
            .map(|stage| Vec::from_iter(stage.iter().filter_map(|c| c.service())).join(" "))
            .collect()
    }

    #[test]
    fn dependencies_come_first_and_a_cycle_loses_no_container() {
        let web = ("web", "gone:service_started:false,db:service_healthy:true");
        assert_eq!(order(&[web, ("db", ""), ("cron", "")]), ["db cron", "web"]);
        assert_eq!(order(&[web, ("db", "web")]), ["web", "db"]);
    }
}
