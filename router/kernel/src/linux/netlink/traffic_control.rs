//! Queues that limit the rate of a device (tc-tbf(8)). The crate netlink-packet-route has no types
//! for them.

use std::collections::BTreeMap;
use std::io;

use crate::linux::netlink::raw::{
    ACK, CREATE, DUMP, REPLACE, RawSocket, attribute, push, terminated, text,
};
use crate::queue::Queue;

const RTM_NEWQDISC: u16 = 36;
const RTM_DELQDISC: u16 = 37;
const RTM_GETQDISC: u16 = 38;
/// Length of `struct tcmsg`: family, three reserved bytes, device, handle, parent, info.
const HEADER: usize = 20;
/// Parent of a device's top queueing discipline (linux/pkt_sched.h).
const ROOT: u32 = 0xffff_ffff;
const TCA_KIND: u16 = 1;
const TCA_OPTIONS: u16 = 2;

const TBF: &str = "tbf";
const TCA_TBF_PARMS: u16 = 1;
const TCA_TBF_RATE64: u16 = 4;
const TCA_TBF_BURST: u16 = 6;
/// Length of `struct tc_ratespec`, whose last field is the rate.
const RATE_SPEC: usize = 12;
/// `TC_LINKLAYER_ETHERNET`.
const ETHERNET: u8 = 1;

fn message(device: u32, parent: u32) -> Vec<u8> {
    let words = [0, device, 0, parent, 0];
    words.into_iter().flat_map(u32::to_ne_bytes).collect()
}

/// Limits the rate at which a device sends.
pub(crate) fn set_queue(socket: &RawSocket, device: u32, queue: &Queue) -> io::Result<()> {
    let mut parameters = vec![0, ETHERNET, 0, 0, 0, 0, 0, 0];
    let rate = u32::try_from(queue.rate).unwrap_or(u32::MAX);
    parameters.extend(rate.to_ne_bytes());
    // No peak rate.
    parameters.extend([0; RATE_SPEC]);
    parameters.extend(queue.length.to_ne_bytes());
    parameters.extend([0; 8]);

    let mut options = Vec::new();
    push(&mut options, TCA_TBF_PARMS, &parameters);
    push(&mut options, TCA_TBF_RATE64, &queue.rate.to_ne_bytes());
    push(&mut options, TCA_TBF_BURST, &queue.burst.to_ne_bytes());

    let mut body = message(device, ROOT);
    push(&mut body, TCA_KIND, &terminated(TBF));
    push(&mut body, TCA_OPTIONS, &options);
    let flags = ACK | CREATE | REPLACE;
    socket.request(RTM_NEWQDISC, flags, &body).map(drop)
}

/// Removes the limit of a device.
pub(crate) fn remove_queue(socket: &RawSocket, device: u32) -> io::Result<()> {
    let body = message(device, ROOT);
    socket.request(RTM_DELQDISC, ACK, &body).map(drop)
}

/// Returns rate and length of the limiting queues by device.
pub(crate) fn queues(socket: &RawSocket) -> io::Result<BTreeMap<u32, (u64, u32)>> {
    let answers = socket.request(RTM_GETQDISC, DUMP, &message(0, 0))?;
    Ok(answers.iter().filter_map(|m| read_queue(&m.body)).collect())
}

fn read_queue(body: &[u8]) -> Option<(u32, (u64, u32))> {
    let found = body.get(HEADER..)?;
    let is_tbf = text(attribute(found, TCA_KIND)?) == TBF;
    if !is_tbf || word(body, 12)? != ROOT {
        return None;
    }

    let options = attribute(found, TCA_OPTIONS)?;
    let parameters = attribute(options, TCA_TBF_PARMS)?;
    // Only rates that don't fit the older field have the newer one.
    let rate = match attribute(options, TCA_TBF_RATE64) {
        Some(rate) => u64::from_ne_bytes(rate.try_into().ok()?),
        None => word(parameters, RATE_SPEC - 4)?.into(),
    };
    Some((word(body, 4)?, (rate, word(parameters, 2 * RATE_SPEC)?)))
}

fn word(bytes: &[u8], at: usize) -> Option<u32> {
    let word = bytes.get(at..)?.first_chunk()?;
    Some(u32::from_ne_bytes(*word))
}
