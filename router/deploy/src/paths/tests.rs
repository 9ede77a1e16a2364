use super::*;

fn mount(text: &str) -> Value {
    let parts: Vec<&str> = text.split(':').collect();
    json!({"type": "bind", "source": parts[0], "target": parts[1], "read_only": parts.len() == 3, "bind": {}})
}

fn find(path: &Path) -> Found {
    match path.to_str().unwrap() {
        "certs" => Found::Nothing,
        name if name.contains('.') && !name.starts_with("..") => Found::File,
        _ => Found::Directory,
    }
}

fn paths(names: &str) -> BTreeSet<PathBuf> {
    names.split(' ').map(PathBuf::from).collect()
}

fn rewritten(mut file: Value) -> Value {
    let paths = Paths::of(&file, find);
    let names = paths
        .sent
        .iter()
        .map(|one| (one.clone(), hash(&format!("{one:?}"))));
    paths.rewrite(&mut file, &names.collect(), find);
    file
}

#[test]
fn only_what_no_service_writes_is_sent() {
    let web = [
        "./site:/s:ro",
        "../x/../conf:/c:ro",
        "./certs:/k:ro",
        "/etc/hosts:/h:ro",
        "./a.json:/a",
    ];
    let backup = [
        "./data:/d:ro",
        "data/dumps:/e:ro",
        "./a.json:/a:ro",
        "./a$$b:/f:ro",
    ];
    let file = json!({"services": {
        "web": {"volumes": web.map(mount)},
        "db": {"volumes": [mount("./data/:/d"), {"type": "volume", "source": "site"}]},
        "backup": {"volumes": backup.map(mount)},
    }});
    let expected = Paths {
        sent: paths("site ../conf a$b")
            .into_iter()
            .map(Source::Path)
            .collect(),
        writable: paths("a.json data"),
        initial: paths("a.json"),
        needed: [("certs".into(), ["web".to_owned()].into())].into(),
        withheld: paths("data/dumps"),
    };
    assert_eq!(Paths::of(&file, find), expected);
}

#[test]
fn backup_of_the_whole_project_sees_the_data_of_its_host() {
    let file = rewritten(json!({"name": "shop", "services": {
        "db": {"volumes": [mount("./data:/d"), mount("../logs:/l")]},
        "backup": {"volumes": [mount(".:/all:ro")]},
        "web": {"volumes": [mount(".:/app:ro"), mount("./data:/app/data")]},
    }}));
    let mounts = |name: &str| {
        file["services"][name]["volumes"]
            .as_array()
            .unwrap()
            .clone()
    };
    let [copy, data] = &mounts("backup")[..] else {
        panic!("{file}");
    };
    assert!(
        copy["source"]
            .as_str()
            .unwrap()
            .starts_with("/var/lib/weft-deploy/shop/files/")
    );
    assert_eq!([&data["source"], &data["target"]], ["./data", "/all/data"]);
    assert_eq!(data["read_only"], true);
    assert_eq!(mounts("web").len(), 2);
}

#[test]
fn secret_changes_the_label_of_only_its_services() {
    let with = |text: &str| {
        rewritten(json!({
            "name": "shop",
            "services": {"web": {"configs": [{"source": "a"}]}, "db": {"secrets": [{"source": "b"}]}},
            "configs": {"a": {"content": text}},
            "secrets": {"b": {"environment": "PASSWORD"}, "for_build": {"file": "./npm.rc"}},
        }))
    };
    let (old, new) = (with("1"), with("2"));
    assert_ne!(old["services"]["web"], new["services"]["web"]);
    assert_eq!(old["services"]["db"], new["services"]["db"]);
    assert!(new["secrets"]["b"]["file"].is_string());
    assert!(new["secrets"]["for_build"].is_null());
}

#[test]
fn pwd_may_only_find_files() {
    let with = |service: Value| rewritten(json!({"services": {"web": service}}));
    let source = format!("{PWD_MARK}/data");
    let mounted = with(json!({"volumes": [mount(&format!("{source}:/data"))]}));
    assert_eq!(misuse_of_pwd(&mounted), None);
    assert_eq!(mounted["services"]["web"]["volumes"][0]["source"], "./data");
    assert!(misuse_of_pwd(&with(json!({"environment": {"DATA": source}}))).is_some());
    assert!(misuse_of_pwd(&with(json!({"volumes": [mount(".:.")]}))).is_some());
}
