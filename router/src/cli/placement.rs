//! `weft flows --placement`: suggests containers to move closer to their peers.

use weft_client::{Client, routes};
use weft_model::diagnostics::placement::{Hint, Placement, PlacementRequest};

use super::JsonFlag;
use crate::show;

pub(super) fn placement(
    request: &PlacementRequest,
    json: JsonFlag,
    client: &Client,
) -> anyhow::Result<()> {
    let placement: Placement = client.post(&routes::PLACEMENT, request)?;
    show::data(json.json, &placement, text);
    Ok(())
}

fn text(placement: &Placement) -> String {
    let mut text = match (placement.hints.is_empty(), placement.containers) {
        (false, _) => placement.hints.iter().map(sentences).collect(),
        (true, 0) => "no container has traffic at the moment\n".to_owned(),
        (true, _) => "no container would have much lower latency on another host\n".to_owned(),
    };
    if placement.hints.len() > 1 {
        text += "\nEach suggestion assumes that those above it are followed.\n";
    }

    let bytes = show::bytes(placement.bytes);
    text += &format!("\nBased on {bytes} in {}.\n", placement.counted);
    for (host, why) in &placement.silent {
        text +=
            &format!("{host} did not answer: {why}; traffic of its containers is not counted\n");
    }
    text
}

fn sentences(hint: &Hint) -> String {
    let Hint {
        container,
        node,
        with,
        to_node,
        share_percent,
        ..
    } = hint;
    format!(
        "{container} on {node}: {share_percent} % of its traffic is with {with}, {} away ({} in \
         total)\n  \
        on {to_node}, its average latency would be {} instead of {}\n",
        ms(hint.rtt_ms),
        show::bytes(hint.bytes),
        ms(hint.mean_rtt_there_ms),
        ms(hint.mean_rtt_ms),
    )
}

fn ms(ms: f64) -> String {
    match ms {
        ms if ms <= 0.0 => "0 ms".to_owned(),
        ms if ms < 1.0 => format!("{ms:.2} ms"),
        ms => format!("{ms:.1} ms"),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn suggestion_names_peer_and_latency() {
        let hint = Hint {
            container: "db".to_owned(),
            node: "h1".to_owned(),
            with: "web".to_owned(),
            with_node: "h2".to_owned(),
            share_percent: 80,
            rtt_ms: 12.0,
            to_node: "h2".to_owned(),
            mean_rtt_ms: 9.8,
            mean_rtt_there_ms: 0.24,
            bytes: 5_000_000,
        };
        let placement = Placement {
            hints: vec![hint],
            counted: "open connections".to_owned(),
            bytes: 5_000_000,
            containers: 2,
            silent: BTreeMap::from([("h3".to_owned(), "it is down".to_owned())]),
        };
        let text = text(&placement);
        for output in [
            "db on h1: 80 % of its traffic is with web, 12.0 ms away",
            "on h2, its average latency would be 0.24 ms",
            "instead of 9.8 ms",
            "open connections",
            "h3 did not answer: it is down",
        ] {
            assert!(text.contains(output), "{output}: {text}");
        }
        assert!(super::text(&Placement::default()).starts_with("no container has traffic"));
    }
}
