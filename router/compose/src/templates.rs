//! Finds Swarm's templates, such as `{{.Node.Hostname}}`, which Compose leaves as text. No I/O.

use serde_json::Value;

use crate::findings::Findings;
use crate::model::Service;

fn has_template(value: &Value) -> bool {
    let actions = value.as_str().unwrap_or_default().split("{{").skip(1);
    let mut words = actions.flat_map(|action| action.split([' ', '(', '-']));
    let objects = [".Node.", ".Service.", ".Task."];
    words.any(|word| objects.iter().any(|object| word.starts_with(object)))
}

/// Checks the three places in which Swarm fills in templates.
pub(crate) fn check(name: &str, service: &Service, findings: &mut Findings) {
    let text = |key: &str| {
        format!(
            "{key} of service {name} has a template that only Swarm fills in; use a variable from \
             each host's .env instead"
        )
    };

    if has_template(&service.source["hostname"]) {
        findings.problems.insert(text("hostname"));
        findings.remove(&["services", name, "hostname"]);
    }
    let mut mounts = service.source["volumes"].as_array().into_iter().flatten();
    if mounts.any(|mount| has_template(&mount["source"])) {
        findings.notes.insert(text("a mount"));
    }
    // The program in the container may fill in templates of the same form.
    let variables = service.source["environment"]
        .as_object()
        .into_iter()
        .flatten();
    for (key, _) in variables.filter(|(_, value)| has_template(value)) {
        findings.notes.insert(text(&format!("the variable {key}")));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_swarm_s_own_templates_count() {
        for (text, wanted) in [
            ("{{.Node.Hostname}}", true),
            ("web-{{ .Task.Slot }}", true),
            ("{{index .Service.Labels \"a\"}}", true),
            ("Host(`{{ .Name }}`)", false),
            (".Node.Hostname", false),
        ] {
            assert_eq!(has_template(&json!(text)), wanted, "{text}");
        }
    }
}
