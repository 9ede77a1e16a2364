use weft_host::services::objects::NetworkUse;
use weft_host::system::saved_text;
use weft_model::objects::{MAX_ADDRESSES, NameRow, NetworkView};

use super::*;

const EXAMPLE: &str = include_str!("../../../../examples/cluster.toml");

/// A cluster with a Compose project, and an enforced network `default` with one rule.
fn cluster() -> Result<(Objects, PolicyFile)> {
    let network = |name: &str, net: &str, is_of_project| NetworkUse {
        network: NetworkView::new(name.parse().unwrap(), net.parse().unwrap()),
        is_of_project,
    };
    let objects = Objects {
        externals: Default::default(),
        networks: vec![
            network("default", "10.32.0.0/16", false),
            network("shop", "10.33.0.0/20", true),
        ],
        services: Vec::new(),
        names: Vec::new(),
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
            "[networks.shop]\ninternal = true",
            "line 1: the setting internal",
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
fn failed_step_ends_the_run_only_if_a_new_plan_needs_it() {
    let (objects, policy) = cluster().unwrap();
    let text = "[networks.a]\n[services.db]\nport = 1\n[names]\nnas = '192.0.2.1'";
    let file = ClusterFile::parse(text).unwrap();
    let steps = Plan::new(&file, &objects, &policy, true).unwrap().steps;
    let send = |batch: &[Step]| match batch {
        [Step::CreateService(_)] => Err(anyhow::anyhow!("refused")),
        [Step::CreateNetwork(_) | Step::AddName(_)] => Ok(Vec::new()),
        other => panic!("{other:?}"),
    };

    let applied = execute(steps.clone(), send, || Ok(steps[2..].to_vec())).unwrap();
    assert_eq!(applied, ["network create a", "dns add nas 192.0.2.1"]);

    // The other run ends only after the first new plan.
    let first = std::cell::Cell::new(1);
    let late = execute(steps.clone(), send, || {
        Ok(steps[first.replace(2)..].to_vec())
    });
    assert_eq!(late.unwrap(), applied);

    let stopped = execute(steps.clone(), send, || Ok(steps[1..].to_vec())).unwrap_err();
    assert_eq!(
        progress_text(&stopped),
        "applied: network create a\nfailed: service create db: port [\"1\"]\n\
         not applied: dns add nas 192.0.2.1\n"
    );
}

#[test]
fn refusal_within_a_batch_names_the_state_of_each_step() {
    let (objects, policy) = cluster().unwrap();
    let text = "[services]\na.port = 1\nb.port = 1\nc.port = 1\n[names]\nnas = '192.0.2.1'";
    let file = ClusterFile::parse(text).unwrap();
    let steps = Plan::new(&file, &objects, &policy, true).unwrap().steps;
    let send = |batch: &[Step]| {
        assert_eq!(batch.len(), 3);
        let error = "no room".to_owned();
        Ok(vec![Refusal { index: 1, error }])
    };

    let stopped = execute(steps, send, || bail!("no answer")).unwrap_err();
    assert_eq!(
        stopped.to_string(),
        "service create b: port [\"1\"]: no room"
    );
    assert_eq!(
        progress_text(&stopped).replace(": port [\"1\"]", ""),
        "applied: service create a\napplied: service create c\nfailed: service create b\n\
         not applied: dns add nas 192.0.2.1\n"
    );
}

#[test]
fn port_is_released_and_services_are_created_before_the_next_batch() {
    let (mut objects, policy) = cluster().unwrap();
    let services = |text| ClusterFile::parse(text).unwrap().services.unwrap();
    let old = services("[services]\na.publish = '1:1'\nx.port = 1\ny.port = 1");
    objects
        .services
        .extend(old.into_iter().map(|(_, spec)| spec));
    let text = "[services]\nb.publish = '2:1'\nc.publish = '1:1'\nd.port = 1";
    let file = ClusterFile::parse(text).unwrap();
    let steps = Plan::new(&file, &objects, &policy, true).unwrap().steps;

    let batches = std::cell::RefCell::new(Vec::new());
    let send = |batch: &[Step]| {
        let lines = batch.iter().map(Step::summary);
        let names = lines.map(|line| line.split(':').next().unwrap().replace("service ", ""));
        batches
            .borrow_mut()
            .push(names.collect::<Vec<_>>().join(", "));
        Ok(Vec::new())
    };
    execute(steps, send, || unreachable!()).unwrap();
    assert_eq!(
        batches.into_inner(),
        [
            "update a, create b",
            "create c, create d",
            "rm a, rm x, rm y"
        ]
    );
}

#[test]
fn full_name_gets_new_addresses_and_always_resolves() {
    let (mut objects, policy) = cluster().unwrap();
    let ips = |net: &'static str| (0..MAX_ADDRESSES).map(move |last| format!("{net}.{last}"));
    objects.names.extend(ips("192.0.2").map(|ip| NameRow {
        name: "nas".parse().unwrap(),
        ip: ip.parse().unwrap(),
    }));
    let text = format!("[names]\nnas = {:?}", ips("198.51.100").collect::<Vec<_>>());
    let file = ClusterFile::parse(&text).unwrap();
    let steps = Plan::new(&file, &objects, &policy, false).unwrap().steps;
    assert_eq!(steps.len(), 2 * MAX_ADDRESSES);

    let mut count = MAX_ADDRESSES;
    for step in steps {
        match step {
            Step::AddName(_) => count += 1,
            _ => count -= 1,
        }
        assert!((1..=MAX_ADDRESSES).contains(&count), "{step:?}");
    }
}
