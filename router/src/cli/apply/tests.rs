use weft_host::services::objects::NetworkUse;
use weft_host::system::saved_text;
use weft_model::objects::NetworkView;
use weft_model::{AddressPlan, ClusterId};

use super::*;

const EXAMPLE: &str = include_str!("../../../../examples/cluster.toml");

/// Plans for a cluster with a Compose project, and an enforced network `default` with one rule.
fn changes(text: &str) -> Result<Vec<String>> {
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
            .contains(&"service create web".to_owned())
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
            "line 2: there would be no network",
        ),
    ] {
        let error = format!("{:#}", changes(text).unwrap_err());
        assert!(error.starts_with(wanted), "{text}: {error}");
    }
}
