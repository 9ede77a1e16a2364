//! `weft ui`: shows the cluster in a browser. The page can't change anything.
//!
//! ```text
//! browser --HTTP on loopback, with a key--> weft ui --control socket: fixed requests--> daemon
//!    '--------- forwarded by SSH for another host ---------'
//! ```
//!
//! The server runs as long as the command, and queries the daemon only while a page is open.
//! The data of the map comes from `weft_inspect::flows::map`.

mod elsewhere;
mod files;
mod guard;
mod layout;
mod part;
mod poll;
mod server;

pub(crate) use elsewhere::serve_on;
pub(crate) use server::serve;
