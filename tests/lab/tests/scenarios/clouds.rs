//! Hosts that don't know their public addresses, joined by hand. `servers/clouds.rs` has `--on`.

use std::net::Ipv4Addr;

use weft_lab::{Cloud, Host, Lab, Out, SecurityGroup};

pub(crate) const PRIVATE: [u8; 3] = [172, 20, 0];

/// Creates hosts `h1`, `h2` and so on. Each has a cloud of its own, and all have the same address.
fn in_clouds<const N: usize>(lab: &Lab) -> ([Cloud; N], [Host; N]) {
    let internet = lab.subnet("a");
    let clouds: [Cloud; N] =
        std::array::from_fn(|n| lab.cloud(&format!("c{n}"), &internet, PRIVATE));
    let hosts = std::array::from_fn(|n| clouds[n].host(lab, &format!("h{}", n + 1)));
    (clouds, hosts)
}

fn join_via(host: &Host, token: &str, via: Ipv4Addr) -> Out {
    host.up_with(
        &["--join", "-", "--via", &via.to_string()],
        token.as_bytes(),
    )
}

fn token_has(host: &Host, address: Ipv4Addr) -> bool {
    let token = weft_core::token::Token::parse(&host.token(&[])).unwrap();
    let own = &token.body().members[0].addresses;
    own.iter().any(|at| at.ip() == address)
}

#[test]
fn public_address_is_given_once_and_then_kept() {
    let lab = Lab::new("via");
    let (clouds, hosts) = in_clouds(&lab);
    let [h1, h2, h3] = &hosts;
    let public = clouds[0].public(h1);

    let error = h2.up_with(&["--via", "192.0.2.99"], &[]).fails_with(1);
    assert!(error.contains("needs --join"), "{error}");
    h1.up(&[]);
    let token = h1.weft(&["token"]);
    let note = "only private addresses (172.20.0.11)";
    assert!(
        token.stderr.contains(note) && token.stderr.contains("--via"),
        "{token}"
    );
    join_via(h2, &token.ok(), public).ok();
    lab.wait("its tokens have the address", 20, || token_has(h1, public));
    lab.wait("so has the other host", 20, || {
        token_has(h2, clouds[1].public(h2))
    });

    // Nobody reports the address after this restart.
    h2.weft(&["down"]).ok();
    h1.weft(&["down"]).ok();
    h1.up(&[]);
    lab.wait("it is ready", 40, || h1.weft(&["token"]).is_ok());
    let token = h1.weft(&["token"]);
    assert_eq!(token.stderr, "");
    h3.join_with(&token.ok()).ok();
    h2.up(&[]);
    lab.wait_members(&hosts);

    let _web = h2.serve("web", &[]);
    h2.publish_web();
    lab.wait("each host shows its NAT", 20, || {
        let listed = h3.weft(&["port", "ls"]).ok();
        listed.contains("h1 (NAT), h2 (NAT), h3 (NAT)")
    });
    let listed = h3.weft(&["node", "ls"]).ok();
    assert!(
        listed.contains(&format!("172.20.0.11 (NAT {public})")),
        "{listed}"
    );
    for host in &hosts {
        lab.wait("doctor finds nothing", 20, || {
            host.weft(&["doctor"]).is_ok()
        });
    }
}

#[test]
fn address_that_only_a_worker_has_seen_is_only_in_tokens_for_workers() {
    let lab = Lab::new("witness");
    let (clouds, [h1, h2, h3]) = in_clouds(&lab);
    h1.up(&[]);
    join_via(&h2, &h1.token(&["--worker"]), clouds[0].public(&h1)).ok();

    let note = |flags: &[&str]| h1.weft(&[&["token"], flags].concat()).stderr;
    lab.wait("the worker has reported", 20, || {
        note(&["--worker"]).is_empty()
    });
    assert!(note(&[]).contains("only private addresses"));
    h3.join_with(&h1.token(&["--worker"])).ok();
}

#[test]
fn public_address_that_stops_working_is_replaced() {
    let lab = Lab::new("elastic");
    let (clouds, hosts) = in_clouds(&lab);
    let [h1, h2] = &hosts;
    h1.up(&[]);
    let first = clouds[0].public(h1);
    join_via(h2, &h1.token(&[]), first).ok();
    lab.wait("it has the first address", 20, || token_has(h1, first));

    let second = clouds[0].readdress(h1);
    lab.wait("the idle host notices the change", 40, || {
        token_has(h1, second)
    });
    assert!(!token_has(h1, first));

    // As when all machines are stopped and started.
    for (cloud, host) in clouds.iter().zip(&hosts) {
        host.weft(&["down"]).ok();
        cloud.readdress(host);
    }
    h1.up(&[]);
    lab.wait("it is ready", 40, || h1.weft(&["token"]).is_ok());
    let third = clouds[0].public(h1);
    join_via(h2, &h1.token(&[]), third).ok();
    lab.wait_members(&hosts);
    lab.wait("it has the third address", 20, || token_has(h1, third));
    assert!(!token_has(h1, second));
}

#[test]
fn any_member_in_the_token_calls_the_new_host() {
    let lab = Lab::new("call");
    let internet = lab.subnet("a");
    let home = lab.random_nat("home", &internet);
    let [h1, h2] = ["h1", "h2"].map(|name| lab.host(name, &home));
    let cloud = lab.cloud("cloud", &internet, PRIVATE);
    let rented = cloud.host(&lab, "rented");
    lab.cluster(&[h1.clone(), h2.clone()]);

    // The token's issuer has no way out.
    h1.run(&["ip", "route", "del", "default"]).ok();
    let public = cloud.public(&rented).to_string();
    lab.wait("the token names both members", 20, || {
        let token = weft_core::token::Token::parse(&h1.token(&[])).unwrap();
        token.body().contacts().count() == 2
    });
    rented.join_with(&h1.token(&["--for", &public])).ok();
    lab.wait_members(&[h1, h2, rented]);
}

#[test]
fn unanswered_join_names_the_port_and_no_bridge() {
    let lab = Lab::new("group");
    let (clouds, [h1, h2]) = in_clouds(&lab);
    clouds[0].set_security_group(SecurityGroup::Closed);
    let bridge = "ip link add docker0 up type bridge; ip addr add 172.17.0.1/16 dev docker0
        ip link add port master docker0 up type veth peer name end; ip link set end up";
    h2.run(&["sh", "-ec", bridge]).ok();
    h1.up(&[]);

    let (token, public) = (h1.token(&[]), clouds[0].public(&h1));
    let error = join_via(&h2, &token, public).fails_with(1);
    let tried = format!("no answer from 172.20.0.11:6783, {public}:6783 within");
    let advice = format!("Open UDP port 6783 on {public},");
    assert!(error.contains(&tried) && error.contains(&advice), "{error}");
    assert!(
        !error.contains("172.17.") && !error.contains("docker0"),
        "{error}"
    );

    clouds[0].set_security_group(SecurityGroup::Open);
    join_via(&h2, &token, public).ok();
}
