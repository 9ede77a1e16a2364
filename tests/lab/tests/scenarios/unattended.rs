//! The examples for Ansible and cloud-init, with Debian's programs.

use weft_lab::{Host, Lab, Out, Server};

use crate::servers::{Office, TRACES};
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

    let check = play(&office, "--check").ok();
    assert!(
        check.contains("h3 would be in the cluster of h1"),
        "{check}"
    );
    assert_eq!(office.servers[0].sh(TRACES).ok(), "");

    assert!(!play(&office, "").ok().contains("weft1_"));
    office.wait_until_all_see_all();
    for flags in ["", "--check"] {
        let again = play(&office, flags).ok();
        assert_eq!(again.matches("changed=0").count(), 3, "{again}");
    }

    for server in &office.servers {
        server
            .sh("weft service inspect web; weft config | grep 5432,53/udp")
            .ok();
        assert!(!server.sh("journalctl --no-pager").ok().contains("weft1_"));
    }
    office.servers[2].sh("weft token").fails_with(1);

    let second = play(&office, "-e weft_prefix=/opt");
    assert!(
        !second.is_ok() && second.stdout.contains("not installed as /opt/bin/weft"),
        "{second}"
    );
    office.servers[0].sh("test ! -e /opt/bin/weft").ok();

    only_a_working_program_is_rolled_out(&office);
    lost_administrators_create_no_second_cluster(&office);
}

fn play(office: &Office, flags: &str) -> Out {
    office.laptop.0.sh(&format!(
        "cd /tmp/play; LC_ALL=C.UTF-8 ansible-playbook -v -T 60 -i inventory weft.yml {flags}"
    ))
}

fn only_a_working_program_is_rolled_out(office: &Office) {
    let laptop = &office.laptop.0;
    let [h1, h2, h3] = &office.servers;
    let all_run = |program: &str| {
        let digest = laptop.run(&["sha256sum", program]).ok();
        for server in &office.servers {
            let pid = &server.status()["pid"];
            let sums = server
                .sh(&format!("sha256sum /proc/{pid}/exe /usr/local/bin/weft"))
                .ok();
            assert_eq!(sums.matches(&digest[..64]).count(), 2, "{sums}");
        }
    };
    let later_pids = || [h2, h3].map(|server| server.status()["pid"].clone());
    let before = later_pids();

    let old = Host::binary("weft");
    let next = office.laptop.next_release();
    // Byte 18 of an ELF file names the processor.
    laptop
        .sh(&format!(
            "cp {next} /tmp/m68k; printf '\\4' | dd of=/tmp/m68k bs=1 seek=18 conv=notrunc"
        ))
        .ok();
    let unit = "/etc/systemd/system/weft.service.d/lab.conf";
    h1.sh("cp /usr/local/bin/weft /usr/local/old").ok();
    h1.write(
        unit,
        "[Service]\nExecStartPre=/usr/bin/cmp /usr/local/bin/weft /usr/local/old\n",
    );
    h1.sh("systemctl daemon-reload").ok();

    for (program, symptom) in [
        ("/tmp/m68k", "Exec format error"),
        (next, "restoring the old one"),
    ] {
        let out = play(office, &format!("-e weft_program={program}"));
        assert!(!out.is_ok() && out.stdout.contains(symptom), "{out}");
        all_run(&old);
        h1.sh("test ! -e /usr/local/bin/weft.next").ok();
        assert_eq!(later_pids(), before);
    }

    h1.sh(&format!("rm {unit}; systemctl daemon-reload")).ok();
    // A member that has lost its program gets the new one too.
    h3.sh("systemctl stop weft; rm /usr/local/bin/weft").ok();
    play(office, &format!("-e weft_program={next}")).ok();
    all_run(next);
}

fn lost_administrators_create_no_second_cluster(office: &Office) {
    for server in &office.servers[..2] {
        server.sh("weft down --yes; rm -r /var/lib/weft").ok();
    }
    for flags in ["", "--limit h1,h2"] {
        let out = play(office, flags);
        assert!(
            !out.is_ok() && out.stdout.contains("no administrator is: h3"),
            "{out}"
        );
    }
    office.servers[0]
        .sh("test ! -e /var/lib/weft/identity.key")
        .ok();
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
