//! Generates rules for incoming traffic as the commands of ufw and firewalld.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use weft_lab::{Firewall, Host};

#[derive(Clone, Copy, Debug)]
pub(super) enum Manager {
    Ufw,
    Firewalld,
}

const UFW: &[&str] = &[
    "ufw allow PORT",
    "ufw allow PORT/PROTO",
    "ufw deny PORT/PROTO",
    "ufw allow 20000:20999/PROTO",
    "ufw allow from CLIENT",
    "ufw reject from CLIENT to any port PORT",
    "ufw allow in on eth0 proto PROTO from CLIENT",
    "ufw allow in on eth1 to any port PORT",
    "ufw allow from any port 30000:39999 proto PROTO",
    "ufw default allow incoming",
    "ufw default deny outgoing",
];
const FIREWALLD: &[&str] = &[
    "--add-port=PORT/PROTO",
    "--add-port=20000-20999/PROTO",
    "--add-source-port=30000-39999/PROTO",
    "--add-protocol=PROTO",
    "--zone=trusted --change-source=CLIENT",
    "--zone=drop --change-source=CLIENT",
    "--zone=internal --change-interface=eth0",
    "--add-rich-rule='rule family=FAMILY source address=CLIENT port port=PORT protocol=PROTO accept'",
    "--add-rich-rule='rule family=FAMILY source NOT address=CLIENT port port=PORT protocol=PROTO reject'",
];

impl Manager {
    pub(super) fn start(self, host: &Host) -> Firewall {
        match self {
            Self::Ufw => Firewall::ufw(host),
            Self::Firewalld => Firewall::firewalld(host),
        }
    }

    /// Returns the shell script that replaces the previous rules.
    pub(super) fn script(self, seed: u64, clients: &[Host; 3]) -> String {
        let (reset, program, forms) = match self {
            Self::Ufw => (
                "yes | while ufw delete 1; do :; done
                ufw default deny incoming; ufw default allow outgoing",
                "",
                UFW,
            ),
            Self::Firewalld => (
                "firewall-cmd --complete-reload; firewall-cmd --zone=public --change-interface=eth0
                for zone in trusted drop; do for one in $(firewall-cmd --zone=$zone --list-sources); do
                    firewall-cmd --zone=$zone --remove-source=$one
                done; done",
                "firewall-cmd ",
                FIREWALLD,
            ),
        };

        let mut rng = StdRng::seed_from_u64(seed);
        let mut script = reset.to_owned();
        for _ in 0..rng.random_range(2..=5) {
            let version = rng.random_range(0..2);
            let client = clients.choose(&mut rng).unwrap().addrs()[version];
            let rule = forms
                .choose(&mut rng)
                .unwrap()
                .replace("CLIENT", &client.to_string())
                .replace("FAMILY", ["ipv4", "ipv6"][version])
                .replace("PROTO", ["tcp", "udp"].choose(&mut rng).unwrap())
                .replace("PORT", ["8080", "20500"].choose(&mut rng).unwrap());
            script += &format!("\n{program}{rule}");
        }
        script
    }
}
