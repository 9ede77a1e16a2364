//! Decides who gets each port of a host.
//!
//! ```text
//! view --claims()--> claims --+
//!                             +--assign()--> PortTable --> rules, listeners, reservations,
//!             HostFacts ------+                            admission, status, why, port ls
//! ```
//!
//! [`assign`] cuts all claims into *cells*: consecutive ports at one address, or at all other
//! addresses, for which the same claims compete. `ranking` selects the winner of each cell.
//!
//! INVARIANT: the winner at an address of a host does not depend on the host's programs or
//! configuration, which only close a cell. So other hosts can [predict](predicted) it, which they
//! need to enforce policies. They don't know its loopback ports and its pods' `hostPort`s.

mod admission;
mod assign;
mod claims;
pub mod exceptions;
mod exposure;
mod facts;
pub mod firewall;
mod ranking;
mod records;
pub mod rows;
mod starts;
mod table;

pub use admission::{Rejection, admit, in_use, newcomer};
pub use assign::assign;
pub use claims::{Claim, Claimant, claims};
pub use exposure::{Exposure, ExposureRequest, TakenPort, exposures};
pub use facts::{HostFacts, forbidden};
pub use starts::Starts;
pub use table::{PortTable, Refusal, Refused, published_at};

use crate::NodeId;
use crate::view::View;

/// Returns a host's table as every member can compute it, without the ports that the host closes.
pub fn predicted(view: &View, host: NodeId) -> PortTable<'_> {
    assign(&claims(view), &HostFacts::of(view, host))
}

#[cfg(test)]
mod tests;
