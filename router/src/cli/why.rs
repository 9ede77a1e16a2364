//! `weft why`: parses the question and prints the answer.

use std::process::ExitCode;

use clap::Args;
use weft_client::{Client, routes};
use weft_model::Proto;
use weft_model::diagnostics::{Why, WhyRequest};

use super::JsonFlag;
use crate::show;

#[derive(Debug, Args)]
#[command(after_help = "\
Follows a packet on both hosts: name resolution, access between networks, services, routes, the
tunnel, and the program that listens. Then it sends a test packet from A. A and B are containers,
hosts, services or addresses, as listed by `weft ps`, `weft node ls` and `weft service ls`. It
changes nothing.

Examples:
  weft why client web:80         from container client to port 80 of web
  weft why client db:53/udp
  weft why shop/web db:5432      from web of the Compose project shop
  weft why client db             with an echo request (ping), or to the first port of service db
  weft why h1 10.32.1.7:5432     from a program on host h1
  weft why web debian.org:443    from a container to the internet
  weft why client 224.0.0.251    which containers get multicast packets to this group
  weft why 192.0.2.9 h2:8080     from a client outside the cluster to a published port
  weft why shop/web-0 db.shop.svc:5432
                                 from a pod to a service of Kubernetes, with its NetworkPolicy

Exit status: 0 if it works, and 1 if it does not or if that is unknown. For a fault, the last
lines say what is broken, where, and how to fix it.")]
pub(crate) struct WhyArgs {
    /// Client: a container, host or address
    #[arg(value_name = "A")]
    from: String,
    /// Server: a container, service, host, address or name, with an optional port
    #[arg(value_name = "B[:PORT][/udp]", value_parser = parse_destination)]
    to: Destination,
    #[command(flatten)]
    json: JsonFlag,
}

/// Where packets go.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Destination {
    who: String,
    port: Option<u16>,
    proto: Option<Proto>,
}

pub(super) fn why(args: WhyArgs, client: &Client) -> anyhow::Result<ExitCode> {
    let Destination { who, port, proto } = args.to;
    let request = WhyRequest {
        from: args.from,
        to: who,
        port,
        proto,
    };
    let why: Why = client.post(&routes::WHY, &request)?;

    show::data(args.json.json, &why, words);
    Ok(if why.works {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

fn words(why: &Why) -> String {
    let steps = why.steps.iter().map(|step| {
        let mark = if step.ok { "ok" } else { "!!" };
        [mark, &step.step, &step.place, &step.text]
            .map(str::to_owned)
            .to_vec()
    });
    let mut text = show::table(&["", "STEP", "WHERE", "FOUND"], steps).unwrap_or_default();

    text += &format!("\n{}", why.text);
    if let Some(ago) = why.since.and_then(ago) {
        text += &format!(" (since {ago})");
    }
    if let Some(repair) = &why.repair {
        text += &match &why.repair_by {
            Some(host) => format!("\n{host} suggests this, so trust it only on {host}: {repair}"),
            // The advice for a service consists of whole sentences.
            None if why.fault.as_deref() == Some("container-down") => format!("\n{repair}"),
            None => format!("\nto fix it: {repair}"),
        };
    }
    text
}

/// Formats the time since `since` (seconds since 1970), such as `12m 3s`. `None` if a wrong clock
/// puts it in the future.
fn ago(since: u64) -> Option<String> {
    let since = std::time::UNIX_EPOCH + std::time::Duration::from_secs(since);
    let passed = since.elapsed().ok()?.as_secs();
    let passed = std::time::Duration::from_secs(passed);
    Some(humantime::format_duration(passed).to_string())
}

fn parse_port(text: &str) -> Result<u16, String> {
    match text.parse() {
        Ok(port @ 1..) => Ok(port),
        _ => Err(format!(
            "\"{text}\" is not a port number: write it as web:80"
        )),
    }
}

/// `web`, `web:80`, `web:53/udp`, `10.32.0.7:80`, `fd00::7`, `[fd00::7]:80`, `shop/web-0:80`.
fn parse_destination(text: &str) -> Result<Destination, String> {
    let (rest, proto) = match text.rsplit_once('/') {
        Some((rest, "udp")) => (rest, Some(Proto::Udp)),
        Some((rest, "tcp")) => (rest, Some(Proto::Tcp)),
        Some((rest, other)) if rest.contains(':') => {
            return Err(format!("\"{other}\" is neither tcp nor udp"));
        }
        _ => (text, None),
    };

    let (who, port) = match rest.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        Some((ip, "")) => (ip, None),
        Some((ip, port)) => (ip, Some(port.strip_prefix(':').unwrap_or(port))),
        None if rest.matches(':').count() > 1 => (rest, None),
        None => match rest.split_once(':') {
            Some((who, port)) => (who, Some(port)),
            None => (rest, None),
        },
    };
    let port = port.map(parse_port).transpose()?;

    if who.is_empty() {
        return Err("the name is missing: write it as web:80".to_owned());
    }
    if proto.is_some() && port.is_none() {
        return Err("the port is missing: write it as web:53/udp".to_owned());
    }
    Ok(Destination {
        who: who.to_owned(),
        port,
        proto,
    })
}

#[cfg(test)]
mod tests {
    use weft_model::diagnostics::Step;

    use super::*;

    #[test]
    fn destination_may_have_port_and_protocol() {
        let read = |text: &str| parse_destination(text).map(|p| (p.who, p.port, p.proto));
        let at = |who: &str, port, proto| Ok((who.to_owned(), port, proto));
        assert_eq!(read("web"), at("web", None, None));
        assert_eq!(read("web:80"), at("web", Some(80), None));
        assert_eq!(read("web:53/udp"), at("web", Some(53), Some(Proto::Udp)));
        assert_eq!(read("shop/web-0:80"), at("shop/web-0", Some(80), None));
        assert_eq!(read("fd00::7"), at("fd00::7", None, None));
        assert_eq!(
            read("[fd00::7]:80/tcp"),
            at("fd00::7", Some(80), Some(Proto::Tcp))
        );
        for wrong in [
            "",
            ":80",
            "web:",
            "web:0",
            "web:http",
            "web:70000",
            "web/udp",
            "web:80/sctp",
        ] {
            assert!(read(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn answer_ends_with_fault_and_remedy() {
        let step = |name: &str, ok| Step {
            step: name.to_owned(),
            subject: None,
            place: "h1".to_owned(),
            ok,
            text: "text".to_owned(),
            fault: None,
            since: None,
            repair: None,
            repair_by: None,
        };
        let why = Why {
            works: false,
            fault: Some("no-listener".to_owned()),
            place: Some("h1".to_owned()),
            since: None,
            repair: Some("weft up".to_owned()),
            repair_by: None,
            rtt_ms: None,
            text: "a does not reach b".to_owned(),
            steps: vec![step("name", true), step("listener", false)],
        };
        let expected = "    STEP      WHERE  FOUND\nok  name      h1     text\n!!  listener  h1     text\n\na does not reach b\nto fix it: weft up";
        assert_eq!(words(&why), expected);
    }
}
