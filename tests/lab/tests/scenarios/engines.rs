//! Container engines of several Debian releases. `tests/run` selects the release with
//! `WEFT_ENGINES`.

mod apply;
mod beside;
mod boots;
mod compose;
mod containerd;
mod death;
mod declared;
mod demo;
mod deploy;
mod docker;
mod ends;
mod external;
mod firewalls;
pub(crate) mod matrix;
mod platforms;
mod podman;
mod ports;
pub(crate) mod projects;
mod restarts;
mod routine;
mod story;
mod swarm;
mod tutorial;
mod way_out;
