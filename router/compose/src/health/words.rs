//! Describes a service: first the effect, then the cause, then the command.

use weft_model::command;
use weft_model::health::{ContainerState, ServiceHealth, ServiceKind, Standing};

use crate::remedies::{removing, starting};

/// Number of containers and clients that a text names.
const MAX_NAMED: usize = 3;

fn some(mut texts: Vec<String>, separator: &str) -> String {
    if texts.len() > MAX_NAMED {
        let more = texts.split_off(MAX_NAMED).len();
        texts.push(format!("{more} more"));
    }
    texts.join(separator)
}

pub(super) fn text(service: &ServiceHealth, needed_by: &[String]) -> String {
    let name = match service.kind {
        ServiceKind::Compose => service.name.clone(),
        ServiceKind::Container => format!("container {}", service.name),
        ServiceKind::Service => format!("service {}", service.name),
    };
    let (serving, stated) = (service.serving, service.stated);
    let mut effect = match service.state {
        Standing::NoBackend => {
            return format!(
                "{name} refuses all connections, because no running container is its backend"
            );
        }
        Standing::Ok => return format!("{name} works"),
        Standing::Completed => return format!("{name} has completed"),
        Standing::Outdated => return format!("{name} runs in several versions"),
        Standing::Unknown => format!("it is unknown whether {name} works"),
        Standing::Off => format!("{name} is stopped"),
        Standing::Stopped => format!("{name} is stopped while the rest of its project runs"),
        Standing::Down => format!("{name} is down"),
        Standing::CrashLoop if serving == 0 => format!("{name} keeps crashing"),
        _ => format!("{name} serves with {serving} of {stated} containers"),
    };
    if serving == 0 && service.state <= Standing::Stopped && !needed_by.is_empty() {
        effect += &format!(", which affects {}", some(needed_by.to_vec(), " and "));
    }

    let amiss = service.containers.iter().filter(|one| !one.state.serves());
    let causes = some(amiss.map(ToString::to_string).collect(), "; ");
    match causes.is_empty() {
        true => format!("{name} is being updated"),
        false => format!("{effect}; {causes}"),
    }
}

/// Returns the next step for the worst container.
pub(super) fn advice(service: &ServiceHealth) -> Option<String> {
    let Some(worst) = service.containers.first() else {
        return Some(format!(
            "To see which containers it selects: {}",
            command!("weft service inspect {}", service.name)
        ));
    };
    if worst.state.serves() {
        return None;
    }

    let host = &worst.node;
    let on_host = |purpose: &str, command| Some(format!("{purpose}, run on {host}: {command}"));
    let name = worst.name.as_str();
    let mut others = service.containers.iter();
    let has_neighbours =
        others.any(|one| one.node == *host && one.state != ContainerState::Removed);
    match (worst.state, service.in_project()) {
        (ContainerState::Lost, _) => Some(format!(
            "Start the host {host}. If it already runs, check weft there: weft status"
        )),
        _ if worst.lacks_engine() => on_host("To check Docker", command!("docker info")),
        (ContainerState::Unknown, _) => None,
        (ContainerState::Removed, Some((_, name))) if has_neighbours => Some(format!(
            "To create the container, run in the project's directory on {host}: {}. To do without \
             it, lower the number of containers there with weft compose scale",
            starting(name)
        )),
        (ContainerState::Removed, Some((_, name))) => Some(format!(
            "To create the container, run in the project's directory on {host}: {}. To do without \
             it, run in that directory on {host}: {}",
            starting(name),
            removing(name)
        )),
        // Its backends may be of another engine, or of none.
        _ if service.kind == ServiceKind::Service => Some(format!(
            "For details: {}",
            command!("weft service inspect {}", service.name)
        )),
        _ if name.is_empty() => on_host("To see it", command!("docker ps -a")),
        (ContainerState::Paused, _) => {
            on_host("To continue it", command!("docker unpause").operand(name))
        }
        (ContainerState::Stopped, _) => {
            on_host("To start it", command!("docker start").operand(name))
        }
        (ContainerState::NotStarted, _) => on_host(
            "To try again and see the error",
            command!("docker start").operand(name),
        ),
        (ContainerState::Exited, _) => Some(format!(
            "For its log, run on {host}: {}. To start it again, run there: {}",
            command!("docker logs --tail 50").operand(name),
            command!("docker start").operand(name)
        )),
        _ => on_host(
            "For its log",
            command!("docker logs --tail 50").operand(name),
        ),
    }
}
