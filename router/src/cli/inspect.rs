//! `weft service inspect`, for all that warnings and alerts call a service.

use anyhow::bail;
use weft_client::{Client, routes};
use weft_model::ServiceName;
use weft_model::health::ServiceKind;

use super::service::add_connections;
use crate::show;

pub(super) fn service(name: &str, json: bool, client: &Client) -> anyhow::Result<()> {
    if let Ok(name) = name.parse::<ServiceName>() {
        let mut rows = client.get(&routes::services_called(&name))?.into_iter();
        if let Some(mut row) = rows.find(|row| row.spec.name == name) {
            add_connections(&mut row, client);
            show::data(json, &row, show::service);
            return Ok(());
        }
    }

    let mut all = client.get(&routes::HEALTH)?;
    all.retain(|one| one.kind != ServiceKind::Service);
    if let Some(found) = all.iter().find(|one| one.name == name) {
        show::data(json, found, show::service_health);
        return Ok(());
    }
    let mut in_projects = all.iter();
    match in_projects.find(|one| one.in_project().is_some_and(|(_, own)| own == name)) {
        Some(near) => bail!("there is no service {name}; did you mean {}?", near.name),
        None => bail!(
            "there is no service {name}; see: weft service ls, or for a project: weft compose ps"
        ),
    }
}
