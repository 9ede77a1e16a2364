//! Splits the records that a peer lacks into frames.

use crate::catalog::Catalog;
use crate::record::Record;

use super::Stores;
use super::frame::{Frame, MAX_BODY, What, pack};
use super::peer::Job;

/// Returns the next frame of a job and advances the job; `None` when it is done.
pub(super) fn next_burst(job: &mut Job, stores: &Stores<'_>) -> Option<Frame> {
    match job.what {
        What::Chain => {
            let index = u32::try_from(job.at).ok()?;
            let records = pack(stores.roster.records_to_send(&job.id, index), 1);
            job.at += records.len() as u64;
            (!records.is_empty()).then_some(Frame::Roster(records))
        }
        What::Whole => {
            let mut all = stores.catalog.records_that_count(&job.id);
            all.retain(|record| stores.catalog.may_be_sent(record));
            let rest = all.iter().skip(job.at as usize).map(Record::bytes);
            let records = pack(rest, 1);
            job.at += records.len() as u64;
            (!records.is_empty()).then_some(Frame::Records(records))
        }
        What::Log => next_delta(job, stores.catalog),
    }
}

fn next_delta(job: &mut Job, catalog: &Catalog) -> Option<Frame> {
    // Fetch more records than fit into a frame, so that the frame's last one is never taken for the
    // last of the log.
    let rest = catalog.next_records(&job.id, job.at, MAX_BODY / 100);
    let records = pack(rest.iter().map(Record::bytes), 49);

    let complete = catalog.complete_to_send(&job.id);
    let last = match records.len().checked_sub(1) {
        Some(last) => rest.get(last)?.sequence(),
        // The end of a removed writer's log may be void. Then there are no records to send, only
        // that fact.
        None if complete > job.at => complete,
        None => return None,
    };
    // If no record is left, the log is complete up to where this node has it.
    let upto = if records.len() == rest.len() {
        complete
    } else {
        last.min(complete)
    };

    let frame = Frame::Delta {
        writer: job.id,
        from: job.at,
        upto,
        records,
    };
    job.at = last;
    Some(frame)
}

/// Position of the job before this frame.
pub(super) fn start_of(frame: &Frame, job: &Job) -> u64 {
    match frame {
        Frame::Delta { from, .. } => *from,
        Frame::Roster(records) | Frame::Records(records) => job.at - records.len() as u64,
        _ => job.at,
    }
}
