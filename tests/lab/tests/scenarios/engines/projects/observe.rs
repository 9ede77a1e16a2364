//! What the programs of a project, and its clients, can observe of its network.

use std::collections::BTreeMap;

use serde_json::Value;
use weft_lab::Host;

use super::{Project, entries, items, probes, service_of, text};

/// Topics in which weft may differ from a bridge, if the table in the docs has a row for them.
pub(super) const REVERSE: &str = "the name of an address";
pub(super) const IPV6: &str = "IPv6 addresses";
pub(super) const BROADCAST: &str = "broadcasts to the subnet";
pub(super) const PORT_53: &str = "other protocols than DNS to port 53";
pub(super) const OWN_UDP: &str = "UDP from a container to a port of its host";
pub(super) const DOCKER_PORTS: &str = "ports in `docker ps`";

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Subject {
    pub(super) topic: &'static str,
    pub(super) client: String,
    /// Has no addresses, ids or random ports, so that it is the same in each run.
    pub(super) what: String,
}

/// The answers by subject. An empty one stands for every kind of failure.
pub(super) type Observation = BTreeMap<Subject, String>;

/// A question for the probe, with its topic and its text for the subject.
type Question = (&'static str, String, String);

struct Container<'a> {
    host: &'a Host,
    inspected: Value,
}

impl Container<'_> {
    fn name(&self) -> &str {
        text(&self.inspected["Name"]).trim_start_matches('/')
    }

    fn id(&self) -> &str {
        &text(&self.inspected["Id"])[..12]
    }

    fn is_running(&self) -> bool {
        self.inspected["State"]["Running"] == true
    }
}

struct PublishedPort<'a> {
    host: &'a Host,
    what: String,
    /// The beginning of a question, such as `tcp:8080`.
    question: String,
}

/// Observes a project, given by its directories. `tool` is `docker` or `weft`.
pub(super) fn observe(parts: &[Project], tool: &str, outside: &Host) -> Observation {
    let model = parts[0].run("docker compose config --format json").json();
    let mut containers = Vec::new();
    let mut ports = Vec::new();
    for part in parts {
        for inspected in part.containers() {
            let container = Container {
                host: &part.host,
                inspected,
            };
            ports.extend(published_ports(part, tool, &model, &container));
            containers.push(container);
        }
    }

    let mut observation = Observation::new();
    std::thread::scope(|scope| {
        let mut asked = Vec::new();
        for client in containers.iter().filter(|container| container.is_running()) {
            let names = name_questions(&model, &containers);
            let others = address_questions(&containers, &ports, outside);
            for (library, questions) in
                [("glibc", [names.clone(), others].concat()), ("musl", names)]
            {
                asked.push(scope.spawn(move || {
                    let command = ["docker", "exec", client.id(), &format!("probe-{library}")];
                    ask(
                        client.host,
                        &command,
                        &format!("{} ({library})", client.name()),
                        &questions,
                    )
                }));
            }
        }
        for port in &ports {
            asked.push(scope.spawn(|| ask_port(port, outside)));
        }
        observation.extend(asked.into_iter().flat_map(|thread| thread.join().unwrap()));
    });

    for container in &containers {
        let mut bindings = entries(&container.inspected["NetworkSettings"]["Ports"]);
        let subject = Subject {
            topic: DOCKER_PORTS,
            client: "docker".to_owned(),
            what: container.name().to_owned(),
        };
        observation.insert(
            subject,
            bindings.any(|(_, bound)| !bound.is_null()).to_string(),
        );
    }
    for answer in observation.values_mut() {
        *answer = without_ids(answer, &containers);
    }
    observation
}

/// Replaces ids by names, and sorts the words.
fn without_ids(answer: &str, containers: &[Container]) -> String {
    let named = containers
        .iter()
        .fold(answer.to_owned(), |text, c| text.replace(c.id(), c.name()));
    let mut words = Vec::from_iter(named.split_whitespace());
    words.sort_unstable();
    words.join(" ")
}

fn ask(host: &Host, command: &[&str], client: &str, questions: &[Question]) -> Observation {
    let mut args = Vec::from_iter(questions.iter().map(|(.., question)| question.as_str()));
    args.sort_unstable();
    args.dedup();
    let output = host.run(&[command, &args].concat()).stdout;
    let answers: BTreeMap<&str, &str> = output
        .lines()
        .filter_map(|line| line.split_once('\t'))
        .collect();

    let observed = questions.iter().map(|(topic, what, question)| {
        let subject = Subject {
            topic,
            client: client.to_owned(),
            what: what.clone(),
        };
        (
            subject,
            (*answers.get(question.as_str()).unwrap_or(&"not asked")).to_owned(),
        )
    });
    observed.collect()
}

/// Asks for every name by which Docker knows a container.
fn name_questions(model: &Value, containers: &[Container]) -> Vec<Question> {
    let mut names = Vec::new();
    let mut questions = Vec::new();
    for container in containers {
        let service = service_of(&container.inspected);
        let settings = &model["services"][service];
        let mut own = vec![service, container.name()];
        own.extend(settings["hostname"].as_str());
        for (_, attachment) in entries(&settings["networks"]) {
            own.extend(items(&attachment["aliases"]).map(text));
        }

        for (key, _) in entries(&settings["networks"]) {
            let network = text(&model["networks"][key]["name"]);
            names.extend(own.iter().map(|name| format!("{name}.{network}")));
        }
        let links = items(&settings["links"]).filter_map(|link| text(link).split(':').nth(1));
        names.extend(own.into_iter().chain(links).map(str::to_owned));

        questions.push((
            "names",
            format!("id of {}", container.name()),
            format!("name:{}", container.id()),
        ));
        questions.push((IPV6, service.to_owned(), format!("name6:{service}")));
    }

    questions.extend(
        names
            .into_iter()
            .map(|name| ("names", name.clone(), format!("name:{name}"))),
    );
    questions
}

fn address_questions(
    containers: &[Container],
    ports: &[PublishedPort],
    outside: &Host,
) -> Vec<Question> {
    let mut questions = vec![
        (
            "the way out",
            String::new(),
            format!("tcp:80:{}", outside.v4()),
        ),
        (BROADCAST, String::new(), "broadcast:".to_owned()),
    ];
    for container in containers.iter().filter(|container| container.is_running()) {
        for (network, attachment) in entries(&container.inspected["NetworkSettings"]["Networks"]) {
            let what = format!("{} in {network}", container.name());
            let ip = text(&attachment["IPAddress"]);
            questions.extend([
                ("connections", what.clone(), format!("tcp:80:{ip}")),
                ("local addresses", what.clone(), format!("local:{ip}")),
                (REVERSE, what, format!("reverse:{ip}")),
            ]);
        }
    }

    for PublishedPort {
        host,
        what,
        question,
    } in ports
    {
        let topic = if question.ends_with(":53") {
            PORT_53
        } else if question.starts_with("udp") {
            OWN_UDP
        } else {
            "ports"
        };
        questions.push((
            topic,
            format!("{what} at its host"),
            format!("{question}:{}", host.v4()),
        ));
    }
    questions
}

fn published_ports<'a>(
    part: &'a Project,
    tool: &str,
    model: &Value,
    container: &Container,
) -> Vec<PublishedPort<'a>> {
    let service = service_of(&container.inspected);
    let index =
        text(&container.inspected["Config"]["Labels"]["com.docker.compose.container-number"]);
    let ports = items(&model["services"][service]["ports"]).filter_map(|port| {
        let (target, protocol) = (&port["target"], text(&port["protocol"]));
        let number = match text(&port["published"]) {
            "" if !container.is_running() => return None,
            "" => {
                let command = format!(
                    "{tool} compose port --index {index} --protocol {protocol} {service} {target}"
                );
                part.run(&command)
                    .stdout
                    .trim()
                    .rsplit(':')
                    .next()?
                    .to_owned()
            }
            fixed => fixed.to_owned(),
        };
        Some(PublishedPort {
            host: &part.host,
            what: format!("{} {target}/{protocol}", container.name()),
            question: format!("{protocol}:{number}"),
        })
    });
    ports.collect()
}

/// Asks a port from its host and from outside.
fn ask_port(port: &PublishedPort, outside: &Host) -> Observation {
    let probe = probes(outside).join("probe-musl").display().to_string();
    let at = |place: &str, address: String| {
        (
            "ports",
            format!("{} at {place}", port.what),
            format!("{}:{address}", port.question),
        )
    };
    let remote = [
        at("IPv4", port.host.v4().to_string()),
        at("IPv6", port.host.v6().to_string()),
    ];
    let local = [at("loopback", "127.0.0.1".to_owned()), remote[0].clone()];

    let mut observation = ask(outside, &[&probe], "outside", &remote);
    observation.extend(ask(port.host, &[&probe], "its host", &local));
    observation
}
