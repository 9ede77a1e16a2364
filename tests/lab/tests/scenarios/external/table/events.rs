//! Causes an event while each party has an open connection, and checks these connections.

use weft_lab::{Container, Spawned, answers};

use super::cells::{Cell, Event, Kind, Party, Site};
use super::features::{self, eventually};
use super::world::{Actor, End, HOST_FLAGS, World};
use crate::external::{Client, weft};

/// A container in Berlin that admits only the clients from Paris. So it matters if Berlin takes one
/// of them for its own twin.
const GUARDED: &str = "guarded";

/// A connection between a party and a container.
struct Connection {
    actor: Actor,
    process: Spawned,
}

/// Returns the faults.
pub(super) fn cause(world: &World, cells: &[Cell]) -> Vec<String> {
    let mut connections = connect(world);
    let keeps_containers = !world.event.ends_site() && world.event != Event::Reboot;
    let guarded = keeps_containers.then(|| world.gateway(Site::Berlin).serve(GUARDED, &[]));
    let mut visits = guarded.as_ref().map_or(Vec::new(), |to| visit(world, to));
    happen(world, cells);

    let mut faults = Vec::new();
    for connection in &visits {
        let name = connection.actor.name();
        let result = check_visitor_is_named(world, &name);
        faults.extend(result.err().map(|why| format!("flow of {name}: {why}")));
    }
    for connection in connections.iter_mut().chain(&mut visits) {
        let name = connection.actor.name();
        let result = check_connection(world, connection);
        faults.extend(
            result
                .err()
                .map(|why| format!("connection of {name}: {why}")),
        );
    }
    if world.event.ends_site() {
        for connection in connections.iter().filter(|c| c.actor.1 == End::Server) {
            let name = connection.actor.name();
            let result = check_lost_server(world, connection.actor);
            faults.extend(result.err().map(|why| format!("lost {name}: {why}")));
        }
    }
    faults
}

/// Connects each party in Berlin with the spare container.
fn connect(world: &World) -> Vec<Connection> {
    let mut connections = Vec::new();
    for &actor in world.actors.iter().filter(|a| a.0.site == Site::Berlin) {
        let name = actor.name();
        let log = format!("hold-{}", connections.len());
        let process = match (actor.kind(), actor.1) {
            (Kind::Host | Kind::Outsider, _) | (Kind::Lan, End::Server) => continue,
            (kind, End::Client) if kind.is_target() => continue,
            (_, End::Client) => allow_and_hold(world, actor, &world.spare, &log),
            (_, End::Server) => {
                let to = format!("{}:80", world.address(actor));
                weft(&world.hub, &format!("policy allow spare {name}:80")).ok();
                world.lab.wait(&name, 20, || world.spare.get(&to).is_some());
                world.spare.spawn_tool(&world.hub, &log, &["hold", &to])
            }
        };
        connections.push(Connection { actor, process });
    }

    wait_until_open(world, &connections);
    connections
}

/// Connects each client in Paris to a container in Berlin.
fn visit(world: &World, server: &Container) -> Vec<Connection> {
    let mut connections = Vec::new();
    for &actor in &world.actors {
        let can_connect = actor.kind().is_workload() && !actor.kind().is_target();
        if can_connect && actor.0.site == Site::Paris && actor.1 == End::Client {
            let log = format!("visit-{}", connections.len());
            let process = allow_and_hold(world, actor, server, &log);
            connections.push(Connection { actor, process });
        }
    }

    wait_until_open(world, &connections);
    connections
}

fn allow_and_hold(world: &World, client: Actor, server: &Container, log: &str) -> Spawned {
    let name = client.name();
    let address = server.ip().to_string();
    let rule = format!("policy allow {name} {}:80", server.name());
    weft(&world.hub, &rule).ok();

    let request = format!("curl -sf -m 1 {address}");
    world
        .lab
        .wait(&name, 20, || world.run(client, &request).is_ok());
    world.hold(client, &address, log)
}

fn wait_until_open(world: &World, connections: &[Connection]) {
    world.lab.wait("all connections are open", 20, || {
        connections.iter().all(|c| answers(&c.process) > 0)
    });
}

/// The server's host has a twin of each client, and must tell them apart.
fn check_visitor_is_named(world: &World, client: &str) -> Result<(), String> {
    eventually(world, || {
        let flows = weft(world.gateway(Site::Berlin), &format!("flows {GUARDED}"));
        if flows.stdout.contains(client) {
            Ok(())
        } else {
            Err(flows.to_string())
        }
    })
}

fn happen(world: &World, cells: &[Cell]) {
    let gateway = world.gateway(Site::Berlin);
    match world.event {
        Event::Restart => drop(weft(gateway, "restart").ok()),
        Event::Kill => {
            gateway.kill9();
            gateway.up(&HOST_FLAGS);
        }
        Event::Reboot => reboot_with_containers(world, cells),
        Event::PolicyChange => {
            weft(&world.hub, "policy allow one other:22").ok();
            weft(&world.hub, "policy rm one other:22").ok();
        }
        Event::Death | Event::Removal => {
            gateway.isolate();
            wait_until_down(world);
            if world.event == Event::Removal {
                weft(&world.hub, "node rm berlin").ok();
            }
        }
        Event::PartialOutage => {
            world.lab.wait("the gateway knows the port", 20, || {
                let rows = weft(gateway, "ps --local --json").ok();
                rows.contains(r#""weft.outside.probe": "80""#)
            });
            let kind = Kind::TargetByName;
            let site = Site::Berlin;
            let db = world.machine(Actor(Party { kind, site }, End::Server));
            db.netns().nft(&format!(
                "table inet group {{ chain in {{ type filter hook input priority 0; \
                 ip saddr {} tcp dport 80 drop; ip6 saddr {} tcp dport 80 drop; }}; }}",
                gateway.v4(),
                gateway.v6()
            ));
        }
    }
}

fn wait_until_down(world: &World) {
    world.lab.wait("Berlin is down", 30, || {
        let host_down = |host| weft(host, "status --json").stdout.contains("host-down");
        host_down(&world.hub) && host_down(world.gateway(Site::Paris))
    });
}

fn was_declared_down(world: &World) -> bool {
    crate::events::has(&world.hub, "node-down", ("peer", "berlin"))
}

fn is_container_in_berlin(actor: Actor) -> bool {
    matches!(actor.kind(), Kind::Run | Kind::Docker) && actor.0.site == Site::Berlin
}

fn reboot_with_containers(world: &World, cells: &[Cell]) {
    let mut containers = world.actors.clone();
    containers.retain(|actor| is_container_in_berlin(*actor));

    for &actor in &containers {
        world.kill_container(actor);
    }
    let gateway = world.gateway(Site::Berlin);
    gateway.kill9();
    weft(gateway, "down").ok();
    wait_until_down(world);
    gateway.up(&HOST_FLAGS);
    for &actor in &containers {
        world.start_container(actor);
    }

    for cell in cells.iter().filter(|c| is_container_in_berlin(c.ends()[1])) {
        features::drain(world, cell);
    }
}

fn check_connection(world: &World, connection: &mut Connection) -> Result<(), String> {
    let Connection { actor, process } = connection;
    let has_substitute = actor.kind() == Kind::TargetByName;
    let may_end = match world.event {
        Event::Restart | Event::PolicyChange => false,
        // On a busy machine, the next daemon can start after the target has failed over.
        Event::Kill => has_substitute && was_declared_down(world),
        Event::PartialOutage => has_substitute,
        Event::Reboot if is_container_in_berlin(*actor) => return Ok(()),
        // As behind any firewall that has rebooted, a machine that waits for a reply gets none.
        Event::Reboot if actor.kind() == Kind::Lan => return Ok(()),
        Event::Reboot => true,
        Event::Death | Event::Removal if has_substitute => true,
        // A direct connection to a container of that host hangs, too.
        Event::Death | Event::Removal => return Ok(()),
    };

    // The client gives up by itself after a minute.
    let before = answers(process);
    eventually(world, || match process.ended() {
        Some(_) if may_end && process.stderr().contains("reset") => Ok(()),
        Some(_) => Err(format!("it has ended: {}", process.stderr())),
        None if answers(process) > before + 2 => Ok(()),
        None => Err("it hangs".to_owned()),
    })
}

/// The twin in Paris has the same real address, but must not answer instead.
fn check_lost_server(world: &World, server: Actor) -> Result<(), String> {
    let name = server.name();
    let wanted = (server.kind() == Kind::TargetByName).then(|| name.clone());
    eventually(world, || {
        let page = world
            .spare
            .command(&format!("curl -4sf -m 1 {name}"))
            .stdout;
        let answered = page.split(' ').next().filter(|name| !name.is_empty());
        let why = weft(&world.hub, &format!("why spare {name}:80"));
        if answered != wanted.as_deref() || why.is_ok() != wanted.is_some() {
            return Err(format!("{answered:?} answers; {why}"));
        }
        Ok(())
    })
}
