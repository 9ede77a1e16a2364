use serde_json::json;

use super::*;
use crate::version::Version;

fn pin(source: &str, content: &str) -> Pin {
    let contents = [("linux/amd64".to_owned(), content.to_owned())];
    Pin::new("shop", source, contents.into(), None, 0)
}

#[test]
fn tag_keeps_its_image_until_the_file_or_the_command_says_otherwise() {
    let old = pin("postgres:16", "a");
    let history = History {
        versions: vec![Version {
            pins: [("db".to_owned(), old.clone())].into(),
            ..Version::default()
        }],
        attempt: Some(Version {
            pins: [("db".to_owned(), pin("postgres:18", "b"))].into(),
            ..Version::default()
        }),
        ..History::default()
    };
    let file = json!({"name": "shop", "services": {
        "db": {"image": "postgres:16"},
        "dump": {"image": "postgres:16"},
        "next": {"image": "postgres:17"},
        "daily": {"image": "postgres:16", "pull_policy": "daily"},
        "weekly": {"image": "postgres:16", "pull_policy": "weekly"},
        "own": {"image": "postgres:16", "pull_policy": "never"},
        "web": {"image": "app", "build": {}},
        "migrate": {"image": "app"},
        "cache": {"image": "redis"},
        "queue": {"image": "rabbitmq"},
    }});
    let containers =
        [("cache", "redis"), ("queue", &pin("rabbitmq", "c").name)].map(|(service, image)| {
            Container {
                service: service.to_owned(),
                image: image.to_owned(),
                ..Container::default()
            }
        });
    let resolver = Resolver {
        model: &Model::parse(file.to_string().as_bytes()).unwrap(),
        history: &history,
        containers: &containers,
        now: 2 * DAY.as_secs(),
    };

    let web = "web".to_owned();
    for (name, must_pull, expected) in [
        ("db", false, Origin::Kept(&old)),
        ("db", true, Origin::Pulled),
        ("dump", false, Origin::Kept(&old)),
        ("next", false, Origin::Local),
        ("daily", false, Origin::Pulled),
        ("weekly", false, Origin::Kept(&old)),
        ("own", true, Origin::Local),
        ("migrate", true, Origin::Built(&web)),
        ("cache", false, Origin::Running(vec![&containers[0]])),
        ("queue", false, Origin::Running(vec![&containers[1]])),
    ] {
        assert_eq!(
            resolver.origin(&name.to_owned(), must_pull),
            expected,
            "{name}"
        );
    }
}
