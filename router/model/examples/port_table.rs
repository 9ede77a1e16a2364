//! Measures the time from a view to a host's table of ports:
//!
//!     cargo run --release -p weft-model --example port_table

#![allow(clippy::disallowed_methods, reason = "it measures time")]

use std::error::Error;
use std::hint::black_box;
use std::time::{Duration, Instant};

use weft_model::objects::{ContainerPorts, Endpoint};
use weft_model::view::{Selection, View};
use weft_model::{AddressPlan, ClusterId, EndpointId, Label, NodeId, Proto, ports};

const RUNS: usize = 21;

fn main() -> Result<(), Box<dyn Error>> {
    for claims in [1_000, 10_000, 50_000] {
        for (what, distinct) in [("none", claims), ("all", claims / 2)] {
            let time = median(&view_with(claims, distinct)?);
            println!("{claims:>6} claims, {what:>4} contested: {time:.1?}");
        }
    }
    Ok(())
}

/// Returns a view of containers on seven hosts, each with one of `distinct` ports.
fn view_with(containers: u16, distinct: u16) -> Result<View, Box<dyn Error>> {
    let cluster = ClusterId([1; 16]);
    let plan = AddressPlan::new(AddressPlan::DEFAULT_RANGE, &cluster)?;
    let mut view = View::empty(NodeId([0; 32]), cluster, plan);
    for nth in 0..containers {
        let [high, low] = nth.to_be_bytes();
        let id = EndpointId(u64::from(nth).to_be_bytes());
        let mut container = Endpoint::new(
            id,
            NodeId([(nth % 7) as u8; 32]),
            [10, 32, high, low].into(),
        );
        container.names = vec![Label::parse(&format!("app{nth}"))?];
        container.set_published_ports(&[ContainerPorts::one(
            Proto::Tcp,
            None,
            7000 + nth % distinct,
            80,
        )]);
        view.endpoints.push(container);
    }

    view.derive_ports();
    view.selection = Selection::stored();
    Ok(view)
}

fn median(view: &View) -> Duration {
    let mut times = [Duration::ZERO; RUNS];
    for time in &mut times {
        let start = Instant::now();
        black_box(ports::predicted(view, view.me));
        *time = start.elapsed();
    }
    times.sort();
    times[RUNS / 2]
}
