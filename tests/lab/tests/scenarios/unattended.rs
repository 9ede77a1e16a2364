//! The examples for Ansible and cloud-init, with Debian's programs.

use weft_lab::{Host, Lab, Server};

use crate::servers::Office;
use crate::stacks::example;

#[test]
fn ansible_sets_up_three_servers_and_then_changes_nothing() {
    let office = Office::new("ansible");
    let laptop = &office.laptop.0;
    laptop.write("/tmp/play/weft.yml", &example("ansible/weft.yml"));
    laptop.write("/tmp/play/cluster.toml", &example("cluster.toml"));
    let inventory = format!(
        "[weft]\nh1\nh2 ansible_user=ops\nh3 ansible_port=2222\n[weft_workers]\nh3\n[weft:vars]\n\
         weft_program={}\nweft_cluster_file=cluster.toml\n\
         weft_options={{'esp': 'never', 'advertise': [], 'allow-host': [5432, '53/udp']}}\n",
        Host::binary("weft")
    );
    laptop.write("/tmp/play/inventory", &inventory);
    let play = || {
        laptop
            .sh("cd /tmp/play; LC_ALL=C.UTF-8 ansible-playbook -v -T 60 -i inventory weft.yml")
            .ok()
    };

    assert!(!play().contains("weft1_"));
    office.wait_until_all_see_all();
    let second = play();
    assert_eq!(second.matches("changed=0").count(), 3, "{second}");

    for server in &office.servers {
        server
            .sh("weft service inspect web; weft config | grep 5432,53/udp")
            .ok();
        assert!(!server.sh("journalctl --no-pager").ok().contains("weft1_"));
    }
    office.servers[2].sh("weft token").fails_with(1);

    // Imitates an upgrade that stopped after the copy.
    let server = &office.servers[0];
    let pid = server.status()["pid"].clone();
    server
        .sh("cd /usr/local/bin; cp weft new; mv new weft")
        .ok();
    assert_eq!(play().matches("changed=0").count(), 2);
    assert_ne!(server.status()["pid"], pid);
}

/// Uses only cloud-init's schema, so that nothing looks for a cloud.
#[test]
fn cloud_init_file_is_valid_and_its_commands_add_a_worker() {
    let lab = Lab::new("cloud-init");
    let [h1, h2] = lab.two();
    h1.up(&[]);
    let server = Server::boot(&h2);
    let weft = Host::binary("weft");
    let file = example("cloud-init.yaml")
        .replace("PROGRAM_URL", &format!("file://{weft}"))
        .replace("CHECKSUM", &server.run(&["sha256sum", &weft]).ok()[..64])
        .replace("INVITATION", &h1.token(&["--worker", "--ephemeral"]));
    server.write("/tmp/user-data", &file);
    server
        .run(&[
            "dpkg-deb",
            "-x",
            &Host::downloaded("cloud-init.deb"),
            "/tmp/ci",
        ])
        .ok();

    let script = "import pathlib, subprocess, json, jsonschema, yaml
schemas = '/tmp/ci/usr/lib/python3/dist-packages/cloudinit/config/schemas'
data = yaml.safe_load(open('/tmp/user-data'))
jsonschema.Draft4Validator(json.load(open(schemas + '/schema-cloud-config-v1.json'))).validate(data)
for file in data['write_files']: pathlib.Path(file['path']).write_text(file['content'])
for command in data['runcmd']: subprocess.run(command, shell=True, check=True)";
    server.run(&["/usr/bin/python3", "-c", script]).ok();

    lab.wait("it has joined", 30, || h1.alive() == 2);
    server
        .sh("systemctl is-active weft; test ! -e /run/weft-invitation")
        .ok();
    server.sh("weft token").fails_with(1);
}
