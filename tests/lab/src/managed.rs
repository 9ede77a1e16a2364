//! A host with a booted systemd, which runs weft by the shipped unit, beside Docker with its socket
//! unit.

use std::path::Path;

use crate::host::{Host, above_the_test, path_text};
use crate::machine::{Machine, release_with_engines};
use crate::server;

/// Links weft's directories to the places the lab expects, and installs weft as documented.
const INSTALL: &str = r#"
mkdir -p "$1/run" "$1/state" /run/weft /var/lib/weft
mount --bind "$1/run" /run/weft
mount --bind "$1/state" /var/lib/weft
"$2" install
"#;

impl Host {
    /// Boots systemd on a new host and installs weft there. From then on `weft up` starts the unit.
    pub fn boot_systemd(&self) {
        let target = above_the_test(3);
        let lab = self.dir().parent().unwrap_or(Path::new("/"));
        self.machine().get_or_init(|| {
            let first = server::start(self, &release_with_engines(), &[lab, &target]);
            Machine::managed(first)
        });
        server::wait_until_up(|args| self.run(args));
        let (dir, weft) = (path_text(self.dir()), self.program("weft"));
        self.run(&["sh", "-ec", INSTALL, "install", &dir, &weft])
            .ok();
    }
}
