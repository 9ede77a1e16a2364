//! The control API: routes, and conversion of the view to rows.

mod answers;
mod members;
pub(crate) mod metrics;
mod readiness;
mod routes;
mod socket;
mod status;
mod table;

pub(crate) use socket::{ControlSocket, listen};
pub(crate) use status::starting;
