use super::*;

#[test]
fn content_is_the_same_in_old_and_new_engines() {
    let with =
        |config: Value| Image::of(&json!({"RootFS": {"Layers": ["a"]}, "Config": config})).content;
    let old =
        with(json!({"Hostname": "", "Image": "x", "User": "", "Volumes": null, "Cmd": ["sh"]}));
    assert_eq!(old, with(json!({"Cmd": ["sh"]})));
    assert_ne!(old, with(json!({"Cmd": ["bash"]})));
}

#[test]
fn layer_counts_only_on_top_of_the_same_layers() {
    let image = |layers: &[&str]| Image::of(&json!({"RootFS": {"Layers": layers}}));
    let present = [
        image(&["x", "b", "c"]),
        image(&["a", "b", "y"]),
        image(&["a"]),
    ];
    let wanted = image(&["a", "b", "c"]).layers;
    assert_eq!(best_base(&wanted, &present), Some((&present[1], 2)));
    assert_eq!(best_base(&wanted, &present[..1]), None);
}

#[test]
fn name_shows_the_program_and_its_tag() {
    let pin = |source: &str, content: &str| {
        Pin::new(
            "shop",
            source,
            [(String::new(), content.to_owned())].into(),
            None,
            0,
        )
    };
    for (source, start) in [
        (
            "example.org:5000/team/app:1.2@sha256:ab",
            "localhost/weft/shop/app:1.2-",
        ),
        ("shop-web", "localhost/weft/shop/shop-web:latest-"),
    ] {
        assert!(pin(source, "a").name.starts_with(start));
        assert_ne!(pin(source, "a").name, pin(source, "b").name);
    }
    assert!(prefix_of("shop_").starts_with("localhost/weft/project."));
}
