use std::cell::RefCell;

use weft_host::services::objects::NetworkUse;
use weft_host::system::saved_text;
use weft_model::objects::NetworkView;
use weft_model::{AddressPlan, ClusterId};

use super::*;

const EXAMPLE: &str = include_str!("../../../../examples/cluster.toml");

/// A cluster with a Compose project, and an enforced network `default` with one rule.
fn cluster() -> Result<(Objects, PolicyFile)> {
    let network = |name: &str, net: &str, is_of_project| NetworkUse {
        network: NetworkView::new(name.parse().unwrap(), net.parse().unwrap()),
        has_endpoints: false,
        is_of_project,
    };
    let objects = Objects {
        plan: AddressPlan::new(AddressPlan::DEFAULT_RANGE, &ClusterId([0; 16]))?,
        networks: vec![
            network("default", "10.32.0.0/16", false),
            network("shop", "10.33.0.0/20", true),
        ],
        services: Vec::new(),
        names: Vec::new(),
        endpoint_names: ["box".parse()?].into(),
    };
    let policy = PolicyFile::parse("allow a b\nenforce default")?;
    Ok((objects, policy))
}

fn changes(text: &str) -> Result<Vec<String>> {
    let (objects, policy) = cluster()?;
    let plan = Plan::new(&ClusterFile::parse(text)?, &objects, &policy, true)?;
    Ok(plan.steps.iter().flat_map(Step::describe).collect())
}

#[test]
fn prune_spares_projects_absent_sections_and_enforcement() {
    assert!(changes("[networks]").unwrap().is_empty());
    assert_eq!(
        changes("[policy]\nallow = []\nenforce = []").unwrap(),
        ["policy rm a b"]
    );
    assert_eq!(
        changes("[policy]\noff = 'weft'").unwrap(),
        ["policy off default"]
    );
}

#[test]
fn file_is_read_as_people_save_it() {
    let read = |bytes: &[u8]| {
        let text = saved_text::read_from(bytes).unwrap();
        format!("{:?}", ClusterFile::parse(&text).unwrap())
    };
    let windows = format!("\u{feff}{}", EXAMPLE.replace('\n', " \r\n"));

    assert!(
        changes(EXAMPLE)
            .unwrap()
            .iter()
            .any(|line| line.starts_with("service create web") && line.contains("publish ["))
    );
    for variant in [
        windows.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        windows.into_bytes(),
        EXAMPLE.replace('"', "\u{201d}").into_bytes(),
        EXAMPLE.replace(" = ", "\u{a0}=\t").into_bytes(),
        EXAMPLE
            .replace("true", "Yes")
            .replace("port =", "Port:")
            .into_bytes(),
    ] {
        assert_eq!(read(&variant), read(EXAMPLE.as_bytes()));
    }
}

#[test]
fn mistake_names_its_line() {
    for (text, wanted) in [
        ("# nothing", "the file is empty"),
        ("\n[service.web]", "line 2: unknown key"),
        ("[services.web]\nprot = 80", "line 2: unknown key"),
        ("[services.web]\nport = [\n80,\n'x',\n]", "line 4: port"),
        (
            "[services.web]\nport = 1\nhealth = ['tcp', 'grpc']",
            "line 3: health",
        ),
        (
            "[services.a]\nport = 1\nselect = 'weft.service=a'",
            "line 1: containers",
        ),
        ("[services.web]", "line 1: a service needs"),
        (
            "[services.a]\npublish = '1:1'\n[services.b]\npublish = '1:2'",
            "line 3: port 1/tcp",
        ),
        ("[networks.a]\n[networks.A]", "line 2: \"a\" is given twice"),
        (
            "[networks.a]\nsubnet = '10.33.0.0/20'",
            "line 1: 10.33.0.0/20 overlaps",
        ),
        (
            "[networks.shop]\ninternal = true",
            "line 1: the setting internal",
        ),
        (
            "[names]\nbox = '192.0.2.1'",
            "line 2: a service or container",
        ),
        ("[policy]\nallow = [\n'web',\n]", "line 3: write a rule"),
        (
            "[policy]\nenforce = 'blue'",
            "line 2: there would be no network blue; start its Compose project",
        ),
    ] {
        let error = format!("{:#}", changes(text).unwrap_err());
        assert!(error.starts_with(wanted), "{text}: {error}");
    }
}

#[test]
fn step_that_fails_after_its_change_is_undone() {
    let (objects, policy) = cluster().unwrap();
    let file = ClusterFile::parse("[services.db]\npublish = '1:1'").unwrap();
    let plan = Plan::new(&file, &objects, &policy, true).unwrap();
    let objects = RefCell::new(objects);
    let send = |step: &Step| {
        objects.borrow_mut().services = match step {
            Step::CreateService(spec) => vec![spec.clone()],
            _ => Vec::new(),
        };
        Err(anyhow!("nft failed"))
    };

    let error = execute(&plan.steps, send, |step| {
        Ok(step.is_done(&objects.borrow(), &policy))
    });
    assert!(error.unwrap_err().to_string().ends_with("were undone"));
    assert!(objects.borrow().services.is_empty());

    let error = execute(&plan.steps, send, |_| Err(anyhow!("no answer")));
    assert!(
        error
            .unwrap_err()
            .to_string()
            .contains("not be undone: service create db")
    );
}

#[test]
fn reversed_steps_lead_to_the_state_before() {
    let (objects, policy) = cluster().unwrap();
    let text = "[networks.a]\n[names]\nnas = '192.0.2.1'\n[policy]\nallow = ['c d']\noff = 'weft'";
    let plan = Plan::new(&ClusterFile::parse(text).unwrap(), &objects, &policy, true).unwrap();

    assert_eq!(plan.steps.len(), 3);
    for step in plan.steps {
        assert!(!step.is_done(&objects, &policy), "{step:?}");
        assert!(step.reversed().is_done(&objects, &policy), "{step:?}");
    }
}
