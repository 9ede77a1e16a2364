//! Commands whose output can't be written.

use weft_lab::Lab;

#[test]
fn lost_output_is_a_failure_but_a_closed_pipe_is_not() {
    let lab = Lab::new("output");
    let host = lab.host("h1", &lab.subnet("a"));
    host.up(&[]);
    let _web = host.serve("web", &[]);
    let weft = host.program("weft");

    for command in [
        "attach --wireguard --name phone",
        "token",
        "policy export",
        "status --json",
        "events --follow",
        "tap web --pcap -",
        "top",
        "ui",
        "--help",
    ] {
        let output = host.run(&["sh", "-c", &format!("{weft} {command} >/dev/full")]);
        let error = output.fails_with(1);
        assert!(
            error.contains("can't write the output: No space"),
            "{command}: {error}"
        );
    }
    assert!(!host.weft(&["ps"]).ok().contains("phone"));

    let output = host.run(&[
        "bash",
        "-o",
        "pipefail",
        "-c",
        &format!("{weft} top | true"),
    ]);
    assert_eq!((output.code, output.stderr.as_str()), (0, ""));
}
