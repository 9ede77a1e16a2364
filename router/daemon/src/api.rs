//! The control API: routes, and conversion of the view to rows.

mod answers;
mod members;
pub(crate) mod metrics;
mod readiness;
mod routes;
mod socket;
mod status;

pub(crate) use routes::listen;
pub(crate) use socket::ControlSocket;
pub(crate) use status::starting;
