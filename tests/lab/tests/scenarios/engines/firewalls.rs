//! Common firewalls protect weft's published ports as they protect a port on Docker's bridge, and a
//! plain server.

mod generated;
mod managers;
mod rule_sets;
mod scene;

use scene::Version::{V4, V6};
use scene::{Setup, compare};

/// Loads saved rules at boot, like iptables-persistent, whose package conflicts with ufw's.
const PERSISTENT: &str = r#"
cat >/etc/systemd/system/rules.service <<END
[Unit]
Before=weft.service docker.service
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=iptables-restore $FLAGS /etc/iptables/rules.v4
ExecStart=ip6tables-restore /etc/iptables/rules.v6
[Install]
WantedBy=multi-user.target
END
systemctl enable --now rules
"#;

fn docker_user(name: &str, verdict: &str) {
    let install = format!(
        "mkdir -p /etc/iptables
cat >/etc/iptables/rules.v4 <<END
*filter
:DOCKER-USER - [0:0]
-A DOCKER-USER -s $ALLOWED4 -j {verdict}
-A DOCKER-USER -i eth0 -j DROP
COMMIT
END
cat >/etc/iptables/rules.v6 <<END
*filter
-A INPUT -s $ALLOWED6 -j ACCEPT
-A INPUT -i eth0 -p tcp --dport 8000:8999 -j DROP
COMMIT
END
FLAGS=--noflush {PERSISTENT}"
    );
    compare(&Setup {
        name,
        install: &install,
        reload: "systemctl restart rules",
        closed: &[V4, V6],
        denies_incoming: false,
        advised: &[],
        loads_before_weft: true,
    });
}

#[test]
fn docker_user_with_accept() {
    docker_user("user-accept", "ACCEPT");
}

#[test]
fn docker_user_with_return() {
    docker_user("user-return", "RETURN");
}

const UFW: &str = "for client in $ALLOWED4 $ALLOWED6; do
    ufw allow from $client to any port 8080:8082 proto tcp
done
ufw --force enable; systemctl enable ufw";

#[test]
fn ufw_without_rules_for_forwarded_traffic() {
    compare(&Setup {
        name: "ufw-plain",
        install: UFW,
        reload: "ufw reload",
        closed: &[V6],
        denies_incoming: true,
        advised: &[],
        loads_before_weft: true,
    });
}

/// Links ufw to `DOCKER-USER` in the way of ufw-docker, and runs the commands.
fn ufw_docker(commands: &str) -> String {
    format!(
        "cat >>/etc/ufw/after.rules <<END
*filter
:ufw-user-forward - [0:0]
:DOCKER-USER - [0:0]
-A DOCKER-USER -j ufw-user-forward
-A DOCKER-USER -s 10.0.0.0/8,172.16.0.0/12 -j RETURN
-A DOCKER-USER -d 10.0.0.0/8,172.16.0.0/12 -p tcp --syn -j DROP
COMMIT
END
{commands}
{UFW}"
    )
}

#[test]
fn ufw_with_a_rule_for_the_container_s_port() {
    compare(&Setup {
        name: "ufw-port",
        install: &ufw_docker("ufw route allow from $ALLOWED4 to any port 80 proto tcp"),
        reload: "ufw reload",
        closed: &[V4, V6],
        denies_incoming: true,
        advised: &[],
        loads_before_weft: true,
    });
}

#[test]
fn ufw_with_a_rule_for_the_container_s_address() {
    compare(&Setup {
        name: "ufw-address",
        install: &ufw_docker("ufw route allow from $ALLOWED4 to 172.17.0.2 port 80 proto tcp"),
        reload: "ufw reload",
        closed: &[V4, V6],
        denies_incoming: true,
        advised: &[V4],
        loads_before_weft: true,
    });
}

#[test]
fn firewalld() {
    compare(&Setup {
        name: "firewalld-bridge",
        install: "systemctl enable --now firewalld
            allow() {
                firewall-cmd --permanent --add-rich-rule=\"rule family=$1 source address=$2 port port=8080-8082 protocol=tcp accept\"
            }
            allow ipv4 $ALLOWED4; allow ipv6 $ALLOWED6; firewall-cmd --reload; systemctl restart docker",
        reload: "firewall-cmd --reload",
        closed: &[V6],
        denies_incoming: true,
        advised: &[],
        loads_before_weft: true,
    });
}

/// The rules of Oracle Cloud's images.
const ORACLE: &str = "mkdir -p /etc/iptables
tee /etc/iptables/rules.v4 >/etc/iptables/rules.v6 <<END
*filter
:INPUT ACCEPT [0:0]
:FORWARD ACCEPT [0:0]
-A INPUT -m state --state RELATED,ESTABLISHED -j ACCEPT
-A INPUT -p 58 -j ACCEPT
-A INPUT -i lo -j ACCEPT
-A INPUT -j REJECT
-A FORWARD -j REJECT
COMMIT
END
sed -i \"/-i lo/a -A INPUT -s $ALLOWED4 -p tcp -j ACCEPT\" /etc/iptables/rules.v4
sed -i \"/-i lo/a -A INPUT -s $ALLOWED6 -p tcp -j ACCEPT\" /etc/iptables/rules.v6";

#[test]
fn saved_iptables_rules() {
    compare(&Setup {
        name: "saved-iptables",
        install: &format!("{ORACLE}{PERSISTENT}systemctl restart docker"),
        reload: "systemctl restart rules docker",
        closed: &[V6],
        denies_incoming: true,
        advised: &[],
        loads_before_weft: true,
    });
}

const NFTABLES: &str = "cat >/etc/nftables.conf <<END
flush ruleset
table inet filter {
    chain input {
        type filter hook input priority filter; policy drop;
        ct state established,related accept
        iif lo accept
        meta l4proto ipv6-icmp accept
        ip saddr $ALLOWED4 tcp dport 8080-8082 accept
        ip6 saddr { $ALLOWED6, 2001:db8:77::/48 } tcp dport { 22, 8080-8082 } accept
    }
    chain forward {
        type filter hook forward priority filter; policy drop;
        ct state established,related accept
        iifname docker0 accept
        ip saddr $ALLOWED4 oifname docker0 accept
    }
}
END
systemctl enable --now nftables; systemctl restart docker";

#[test]
fn saved_nftables_rules() {
    compare(&Setup {
        name: "saved-nftables",
        install: NFTABLES,
        reload: "systemctl reload nftables; systemctl restart docker",
        closed: &[V4, V6],
        denies_incoming: true,
        advised: &[V4, V6],
        loads_before_weft: true,
    });
}

#[test]
fn saved_nftables_rules_that_include_weft_s() {
    compare(&Setup {
        name: "listed-nftables",
        install: NFTABLES,
        reload: "(echo flush ruleset; nft list ruleset) >/etc/nftables.conf
            systemctl reload nftables; systemctl restart docker",
        closed: &[V4, V6],
        denies_incoming: true,
        advised: &[V4, V6],
        loads_before_weft: true,
    });
}

#[test]
fn fail2ban_in_docker_user() {
    let install = "cat >/etc/fail2ban/jail.local <<END
[sshd]
enabled = false
[nginx-http-auth]
enabled = true
backend = polling
logpath = /var/log/web.log
bantime = 1d
banaction = iptables-multiport
chain = DOCKER-USER
port = 80,443
END
touch /var/log/web.log
mkdir /etc/systemd/system/fail2ban.service.d
printf '[Unit]\\nAfter=docker.service\\n' >/etc/systemd/system/fail2ban.service.d/docker.conf
systemctl enable --now fail2ban
timeout 60 sh -c 'until fail2ban-client status nginx-http-auth; do :; done'
fail2ban-client set nginx-http-auth banip $STRANGER4";
    compare(&Setup {
        name: "fail2ban",
        install,
        reload: "fail2ban-client reload --restart",
        closed: &[V4],
        denies_incoming: false,
        advised: &[],
        loads_before_weft: false,
    });
}
