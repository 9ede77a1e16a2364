//! The recipes in `examples`, with unmodified programs. `tests/run stacks` downloads them.

mod https;
mod keepalived;
mod kubernetes;
mod nomad;
mod resolved;
mod traefik;

pub(crate) fn example(path: &str) -> String {
    std::fs::read_to_string(format!(
        "{}/../../examples/{path}",
        env!("CARGO_MANIFEST_DIR")
    ))
    .unwrap()
}

/// Path of a program from conda-forge.
fn program(name: &str) -> String {
    weft_lab::Host::downloaded(&format!("stacks/bin/{name}"))
}
