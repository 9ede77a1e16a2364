//! Formats the state of a Compose service, or of a container with a restart policy.

use weft_model::health::{ServiceHealth, moment};

use super::{facts, list, table};

pub(crate) fn service_health(service: &ServiceHealth) -> String {
    let mut text = facts(&[
        ("service", service.name.clone()),
        ("state", service.state.word().to_owned()),
        (
            "serving",
            format!("{} of {}", service.serving, service.stated),
        ),
    ]);
    let rows = service.containers.iter().map(|one| {
        vec![
            one.name.clone(),
            one.node.to_string(),
            list(&one.ips),
            one.state.word().to_owned(),
            one.since
                .map_or("-".to_owned(), |since| moment(since).to_string()),
            one.cause.clone(),
        ]
    });
    let head = ["CONTAINER", "NODE", "ADDRESS", "STATE", "SINCE", "CAUSE"];
    text.extend(table(&head, rows).map(|table| format!("\n{table}\n")));
    text + &service.message()
}
