//! Health checks by container engines: the engine runs a command in the container (`--health-cmd`,
//! or `HEALTHCHECK` of its image), as configured by the user who started it.

use std::process::Stdio;

use serde::Deserialize;
use tokio::process::Command;
use weft_model::EndpointId;
use weft_model::objects::Engine;

use super::failure::Failure;
use crate::containers::Containers;
use crate::engine::presence;

/// Output such as `{"Health":{"Status":"unhealthy","Log":[…]}}`. Older versions of podman use
/// another name.
#[derive(Debug, Default, Deserialize)]
struct State {
    #[serde(rename = "Health", alias = "Healthcheck", default)]
    health: Option<EngineHealth>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct EngineHealth {
    status: String,
    log: Option<Vec<Run>>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Run {
    output: String,
}

/// Returns the reason if the engine does not consider the container healthy.
pub(super) async fn healthy(containers: &Containers, endpoint: EndpointId) -> Result<(), Failure> {
    let container = containers.engine_id(endpoint);
    let container = container.ok_or(Failure::NoEngine)?;

    for engine in Engine::ALL {
        if let Some(state) = inspect(engine, &container).await {
            return judge(state);
        }
    }
    Err(Failure::UnknownToEngines)
}

fn judge(state: State) -> Result<(), Failure> {
    let health = state.health.filter(|health| !health.status.is_empty());
    let health = health.ok_or(Failure::NoEngineCheck)?;
    if health.status == "healthy" {
        return Ok(());
    }

    let last = health.log.and_then(|mut runs| runs.pop());
    let output = last.map(|run| run.output.trim().to_owned());
    match output.filter(|output| !output.is_empty()) {
        Some(output) => Err(Failure::EngineOutput {
            status: health.status,
            output,
        }),
        None => Err(Failure::EngineStatus(health.status)),
    }
}

/// Returns `None` if the engine is not installed or does not know the container.
async fn inspect(engine: Engine, container: &str) -> Option<State> {
    if engine == Engine::Docker && presence::is_stopped().await {
        return None;
    }

    let output = Command::new(engine.program())
        .args([
            "container",
            "inspect",
            "--format",
            "{{json .State}}",
            container,
        ])
        .stdin(Stdio::null())
        .kill_on_drop(true)
        .output()
        .await
        .ok()?;
    serde_json::from_slice(&output.stdout).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn says(state: &str) -> Result<(), String> {
        judge(serde_json::from_str(state).unwrap()).map_err(|failure| failure.to_string())
    }

    #[test]
    fn engines_status_decides() {
        assert_eq!(
            says(r#"{"Health":{"Status":"healthy","Log":null}}"#),
            Ok(())
        );
        assert_eq!(says(r#"{"Healthcheck":{"Status":"healthy"}}"#), Ok(()));
        let starting = says(r#"{"Health":{"Status":"starting","Log":[]}}"#);
        assert_eq!(starting.unwrap_err(), "starting");
        let log =
            r#"{"Health":{"Status":"unhealthy","Log":[{"Output":"old"},{"Output":"no db\n"}]}}"#;
        assert_eq!(says(log).unwrap_err(), "unhealthy: no db");
        assert!(
            says(r#"{"Running":true}"#)
                .unwrap_err()
                .contains("--health-cmd")
        );
    }
}
