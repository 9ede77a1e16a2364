//! Sums up all steps in one sentence. No I/O.

use std::net::IpAddr;
use std::time::Duration;

use weft_model::diagnostics::{Step, Why};

use super::check::millis;
use super::fault::{is_host_silent, is_port_full, is_table_full};
use super::stage::Stage;

/// The user's question, in the user's words.
pub(super) struct Question {
    /// `client`
    pub(crate) from: String,
    /// `web:80`
    pub(crate) to: String,
}

/// Says what a test proves that another host made in place of an outside client.
pub(super) fn note_stand_in(why: &mut Why, client: IpAddr) {
    if why
        .steps
        .iter()
        .any(|step| step.step == Stage::Probe.name())
    {
        why.text += &format!(
            "; a host of the cluster made the test, so how firewalls treat {client} is unknown: run weft \
             doctor on the host with the port"
        );
    }
}

/// Finds the first fault among the steps. `rtt_micros`: round-trip time of the test packet, if it
/// was answered. `limiting_host`: a host whose firewall may reject the client, but not the test.
pub(super) fn verdict(
    question: &Question,
    mut steps: Vec<Step>,
    rtt_micros: Option<u64>,
    limiting_host: Option<&str>,
) -> Why {
    steps.sort_by_key(|step| Stage::of_step(&step.step));
    let probe = steps.iter().find(|step| step.step == Stage::Probe.name());
    let gets_through = probe.is_some_and(|step| step.ok);
    let fault = steps
        .iter()
        .filter(|step| !step.ok && !only_slows(step))
        .find(|step| !gets_through || outweighs_probe(step, rtt_micros))
        .cloned();
    let works = fault.is_none() && gets_through;

    let Question { from, to } = question;
    let took = rtt_micros.map(Duration::from_micros);
    let limiting_host = limiting_host.filter(|_| works);
    let text = match (&fault, limiting_host, took) {
        (Some(fault), ..) => {
            format!(
                "{from} does not reach {to}: {}: {}",
                fault.place, fault.text
            )
        }
        (None, Some(host), _) => format!(
            "unknown whether {from} reaches {to}: the firewall of {host} may admit only some \
             clients, so connect from {from} to find out"
        ),
        (None, None, Some(took)) => format!("{from} reaches {to}, in {}", millis(took)),
        (None, None, None) if works => format!("{from} reaches {to}"),
        (None, None, None) => format!("not tested whether {from} reaches {to}"),
    };

    // The connection works, but something else may be wrong.
    let besides = steps.iter().find(|step| {
        let may_add = works || only_slows(step) || step.step == Stage::Clock.name();
        may_add && !step.ok && Some(*step) != fault.as_ref()
    });
    let besides = besides.map(|step| format!("; besides, {}: {}", step.place, step.text));
    let text = text + &besides.unwrap_or_default();

    let fault = fault.unwrap_or_else(|| Stage::Probe.fine("", ""));
    let (code, place) = match limiting_host {
        Some(host) => (Some("firewall-unknown".to_owned()), Some(host.to_owned())),
        None => (fault.fault, (!fault.ok).then_some(fault.place)),
    };
    Why {
        works: works && limiting_host.is_none(),
        place,
        fault: code,
        since: fault.since,
        repair: fault.repair,
        repair_by: fault.repair_by,
        rtt_ms: took.map(|took| took.as_secs_f64() * 1000.0),
        text,
        steps,
    }
}

fn only_slows(step: &Step) -> bool {
    step.step == Stage::Quality.name()
}

/// Whether a failed step counts although the test packet gets through.
fn outweighs_probe(step: &Step, rtt_micros: Option<u64>) -> bool {
    // A successful test connection doesn't prove that the next one gets in.
    let is_full = is_table_full(step) || is_port_full(step);
    // A UDP packet passes the test unless it is rejected, so also if its host has just failed.
    let may_be_lost = rtt_micros.is_none() && is_host_silent(step);
    is_full || may_be_lost || Stage::outweighs_probe(&step.step)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::why::fault::Fault;

    fn judged(steps: Vec<Step>, rtt: Option<u64>) -> Why {
        let question = Question {
            from: "client".to_owned(),
            to: "db:80".to_owned(),
        };
        verdict(&question, steps, rtt, None)
    }

    fn refused() -> Step {
        let to = "10.32.0.12:80".to_owned();
        Fault::Refused { to }.at(Stage::Probe, "client on h1")
    }

    fn lost() -> Step {
        let (what, repair) = ("its route is gone".to_owned(), "ip route".to_owned());
        Fault::WayLost { what, repair }.at(Stage::WayBack, "db on h2")
    }

    #[test]
    fn first_fault_on_the_path_counts() {
        let fine = Stage::Path.fine("h1", "by udp");
        let why = judged(vec![refused(), lost(), fine], None);
        assert!(!why.works);
        assert_eq!(why.fault.as_deref(), Some("way-lost"));
        assert_eq!(why.place.as_deref(), Some("db on h2"));
        assert_eq!(
            why.text,
            "client does not reach db:80: db on h2: its route is gone"
        );
        let steps: Vec<&str> = why.steps.iter().map(|step| step.step.as_str()).collect();
        assert_eq!(steps, ["path", "way-back", "probe"]);
        assert_eq!(
            judged(vec![refused()], None).fault.as_deref(),
            Some("refused")
        );
    }

    #[test]
    fn successful_test_outweighs_most_faults() {
        let answered = || Stage::Probe.fine("client on h1", "it answers");
        let why = judged(vec![lost(), answered()], Some(400));
        assert_eq!((why.works, why.fault), (true, None));
        assert_eq!(
            why.text,
            "client reaches db:80, in 0.4 ms; besides, db on h2: its route is gone"
        );
        let name = Fault::NamesSilent {
            name: "db".to_owned(),
            why: "no answer".to_owned(),
        };
        let nameless = name.at(Stage::Resolver, "client on h1");
        let why = judged(vec![answered(), nameless], Some(400));
        assert_eq!(
            (why.works, why.fault.as_deref()),
            (false, Some("names-silent"))
        );
    }

    #[test]
    fn full_connection_table_outweighs_a_successful_test() {
        let answered = Stage::Probe.fine("client on h1", "it answers");
        let full = Fault::ConnectionTableFull { max: 9 }.at(Stage::Kernel, "h2");
        let (host, bytes) = ("h2".to_owned(), 1419);
        let long = Fault::LongPacketsLost { host, bytes }.at(Stage::Length, "client on h1");
        let why = judged(vec![answered, long, full], Some(400));
        assert_eq!(why.fault.as_deref(), Some("connection-table-full"));
    }

    #[test]
    fn silent_host_outweighs_only_a_test_without_a_reply() {
        let (host, why) = ("h2".to_owned(), "no answer".to_owned());
        let steps = vec![
            Stage::Probe.fine("client on h1", "not rejected"),
            Fault::HostSilent { host, why }.at(Stage::Path, "h2"),
        ];
        assert!(judged(steps.clone(), Some(400)).works);
        assert_eq!(judged(steps, None).fault.as_deref(), Some("host-silent"));
    }

    #[test]
    fn untested_path_is_not_said_to_work() {
        let why = judged(vec![Stage::Reach.fine("cluster", "same network")], None);
        assert!(!why.works);
        assert!(why.text.starts_with("not tested"));
    }
}
