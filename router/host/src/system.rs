//! Small interfaces to the operating system: files, signals, sockets, the service manager and the
//! resolver.

pub mod clients;
pub mod connections;
pub mod deadlines;
pub mod deleted;
pub mod host_addresses;
pub mod http;
pub(crate) mod in_netns;
pub mod listeners;
pub mod lookup;
pub mod machine_size;
pub mod open_files;
pub mod port_owner;
pub mod priority;
pub mod probe;
pub mod process;
pub mod saved_text;
pub mod service_manager;
pub mod signals;
pub mod silence;
pub mod socket_timeout;
pub mod spool;
pub mod starting;
pub mod threads;
pub mod tls;
pub mod whole_file;
