//! `weft attach --outside`, `--lan` and `--wireguard`.

use std::io::IsTerminal;
use std::net::{IpAddr, SocketAddr};

use anyhow::Context;
use clap::Args;
use data_encoding::BASE64;
use ipnet::IpNet;
use qrcode::render::unicode::Dense1x2;
use qrcode::{EcLevel, QrCode};
use serde::Serialize;
use weft_client::{Client, routes};
use weft_core::crypto::{Random, x25519_public};
use weft_model::layout::{WIREGUARD_MTU, WIREGUARD_PORT};
use weft_model::objects::{
    DetachRequest, Domain, External, ExternalAttached, ExternalRequest, OutsideTarget, PublicKey,
    RevokeRequest, Revoked, Which,
};
use weft_model::public::is_public;
use weft_model::{Label, Secret, command};

use crate::show;

const NAMESPACE: [&str; 4] = ["netns", "pid", "container", "ifname"];
/// In seconds. Most NATs forget an idle flow after 30.
const KEEPALIVE: u32 = 25;

#[derive(Debug, Args)]
pub(crate) struct ExternalArgs {
    /// Address or DNS name of a server that containers reach through this host. For failover,
    /// attach it on several hosts
    #[arg(
        long,
        value_name = "TARGET",
        conflicts_with_all = NAMESPACE,
        conflicts_with_all = ["lan", "wireguard"]
    )]
    outside: Option<OutsideTarget>,
    /// Subnet whose machines may enter through this host, with their own addresses (may be
    /// repeated)
    #[arg(
        long,
        value_name = "SUBNET",
        value_parser = parse_subnet,
        value_delimiter = ',',
        conflicts_with_all = NAMESPACE,
        conflicts_with = "wireguard"
    )]
    lan: Vec<IpNet>,
    /// A laptop or phone with the WireGuard app. Prints its configuration
    #[arg(long, conflicts_with_all = NAMESPACE)]
    wireguard: bool,
    /// The device's own public key [default: a new key]
    #[arg(
        long,
        value_name = "KEY",
        requires = "wireguard",
        conflicts_with_all = NAMESPACE,
        conflicts_with_all = ["lan", "outside"]
    )]
    public_key: Option<PublicKey>,
    /// Name or address at which the device reaches this host [default: from weft up --advertise, or
    /// an interface]
    #[arg(
        long,
        value_name = "HOST[:PORT]",
        value_parser = parse_gateway,
        requires = "wireguard",
        conflicts_with_all = NAMESPACE,
        conflicts_with_all = ["lan", "outside"]
    )]
    gateway: Option<Gateway>,
    /// Leave IPv6 out of the configuration, for a device that has it switched off
    #[arg(
        long,
        requires = "wireguard",
        conflicts_with_all = NAMESPACE,
        conflicts_with_all = ["lan", "outside"]
    )]
    pub(super) no_ipv6: bool,
}

#[derive(Clone, Debug)]
struct Gateway {
    /// An IPv6 address has brackets.
    host: String,
    port: Option<u16>,
}

#[derive(Serialize)]
struct Output {
    #[serde(flatten)]
    attached: ExternalAttached,
    /// For wg-quick(8) and the apps.
    configuration: Option<String>,
}

impl ExternalArgs {
    pub(super) fn is_given(&self) -> bool {
        self.outside.is_some() || !self.lan.is_empty() || self.wireguard
    }
}

fn parse_subnet(text: &str) -> Result<IpNet, String> {
    let subnet = text
        .trim()
        .parse()
        .or_else(|_| text.trim().parse::<IpAddr>().map(IpNet::from));
    subnet
        .map(|subnet| subnet.trunc())
        .map_err(|_| "use a subnet such as 192.168.1.0/24".to_owned())
}

impl Gateway {
    fn parse(text: &str) -> Option<Self> {
        if let Some(host) = Self::parse_host(text) {
            return Some(Self { host, port: None });
        }

        let (name, port) = text.rsplit_once(':')?;
        Some(Self {
            host: Self::parse_host(name)?,
            port: Some(port.parse().ok().filter(|port| *port != 0)?),
        })
    }

    fn parse_host(text: &str) -> Option<String> {
        match text.trim_matches(['[', ']']).parse() {
            Ok(IpAddr::V6(ip)) => Some(format!("[{ip}]")),
            _ => Domain::of_query(text).map(String::from),
        }
    }
}

fn parse_gateway(text: &str) -> Result<Gateway, String> {
    Gateway::parse(text).ok_or_else(|| {
        "use a full DNS name or an address, such as vpn.example.com or 203.0.113.7:6786".to_owned()
    })
}

pub(super) fn attach(
    args: &ExternalArgs,
    request_for: impl FnOnce(External) -> ExternalRequest,
    json: bool,
    client: &Client,
) -> anyhow::Result<()> {
    let ExternalArgs {
        outside,
        lan,
        wireguard,
        public_key,
        gateway,
        ..
    } = args;

    // The daemon never sees the private key.
    let secret: Secret<32> = Random::from_kernel().secret();
    let target = match outside {
        Some(target) => External::Outside(target.clone()),
        None if *wireguard => External::Wireguard(
            public_key.unwrap_or_else(|| PublicKey(x25519_public(secret.expose()))),
        ),
        None => External::Lan(lan.clone()),
    };
    let request = request_for(target);
    let attached = client.post(&routes::ATTACH_EXTERNAL, &request);
    let mut attached: ExternalAttached =
        attached.map_err(|error| print_commands(error.into(), json))?;

    let secret = public_key.is_none().then_some(&secret);
    let configuration = if *wireguard {
        choose_gateway(&mut attached, gateway.as_ref());
        Some(configuration(&attached, secret)?)
    } else {
        None
    };
    let output = Output {
        attached,
        configuration,
    };
    show::data(json, &output, |output| {
        output
            .configuration
            .clone()
            .unwrap_or_else(|| summary(&request.target, &output.attached))
    });

    if *wireguard && secret.is_some() && show::output::failure().is_some() {
        let id = output.attached.id;
        let which = Which::Id(id);
        client
            .post(&routes::DETACH, &DetachRequest { which })
            .with_context(|| {
                format!(
                    "the device's private key is lost; run: {}",
                    command!("weft detach {}", id)
                )
            })?;
        anyhow::bail!("the device is not attached, because its private key could not be saved");
    }

    if let Some(configuration) = output.configuration
        && secret.is_some()
        && !json
    {
        if std::io::stdout().is_terminal() {
            show::line(&qr_code(&configuration)?);
        }
        eprintln!(
            "import this configuration in the WireGuard app; its private key is shown only once"
        );
        if output.attached.ip6.is_some() {
            eprintln!(
                "if the device has IPv6 switched off, detach it, and attach it with --no-ipv6"
            );
        }
    }
    for warning in &output.attached.warnings {
        eprintln!("warning: {warning}");
    }
    Ok(())
}

/// Prints the commands that follow the first line of an error, so that a shell can read them.
fn print_commands(error: anyhow::Error, json: bool) -> anyhow::Error {
    match error.to_string().split_once('\n') {
        Some((cause, commands)) if !json => {
            show::line(commands);
            anyhow::anyhow!("{cause}")
        }
        _ => error,
    }
}

pub(super) fn revoke(device: &Label, json: bool, client: &Client) -> anyhow::Result<()> {
    let request = RevokeRequest {
        device: device.clone(),
    };
    let revoked: Revoked = client.post(&routes::REVOKE, &request)?;

    show::data(json, &revoked, |revoked| match &revoked.pending[..] {
        [] => format!("revoked the key of {device}; done: the device is detached"),
        gateways => format!(
            "revoked the key of {device}; pending: {} detaches the device as soon as it reaches \
             another host, and may serve it until then",
            list(gateways)
        ),
    });
    Ok(())
}

fn choose_gateway(attached: &mut ExternalAttached, chosen: Option<&Gateway>) {
    let found = attached.gateway.as_deref().unwrap_or_default();
    if let Some(Gateway { host, port }) = chosen {
        let port = port
            .or_else(|| Gateway::parse(found)?.port)
            .unwrap_or(WIREGUARD_PORT);
        attached.gateway = Some(format!("{host}:{port}"));
    } else if found.is_empty() || found.parse().is_ok_and(is_private) {
        attached.warnings.push(
            "this host has no public address; for use from the internet, \
            change Endpoint to one that is forwarded here"
                .to_owned(),
        );
    }
}

fn is_private(address: SocketAddr) -> bool {
    !is_public(address.ip())
}

fn list(items: impl IntoIterator<Item = impl ToString>) -> String {
    let texts: Vec<_> = items.into_iter().map(|item| item.to_string()).collect();
    texts.join(", ")
}

/// The file never changes on the device, so it allows the whole range.
fn configuration(
    attached: &ExternalAttached,
    secret: Option<&Secret<32>>,
) -> anyhow::Result<String> {
    let key = secret.map_or("# Add the device's PrivateKey here.".to_owned(), |secret| {
        format!("PrivateKey = {}", BASE64.encode(secret.expose()))
    });
    let addresses = [IpAddr::from(attached.ip)]
        .into_iter()
        .chain(attached.ip6.map(IpAddr::from));

    Ok(format!(
        "[Interface]\n{key}\nAddress = {}\nDNS = {}, weft.internal\nMTU = {WIREGUARD_MTU}\n\n\
         [Peer]\nPublicKey = {}\nEndpoint = {}\nAllowedIPs = {}\nPersistentKeepalive = \
         {KEEPALIVE}\n",
        list(addresses.map(IpNet::from)),
        attached.dns,
        attached.gateway_key.context("the daemon sent no key")?,
        attached.gateway.as_deref().unwrap_or_default(),
        list(&attached.ranges),
    ))
}

/// Draws black on white, whatever colours the terminal has.
fn qr_code(text: &str) -> anyhow::Result<String> {
    let code = QrCode::with_error_correction_level(text, EcLevel::L)?
        .render::<Dense1x2>()
        .build();
    Ok(code
        .lines()
        .map(|line| format!("\n\x1b[30;107m{line}\x1b[0m"))
        .collect())
}

fn summary(target: &External, attached: &ExternalAttached) -> String {
    let ExternalAttached {
        id,
        network,
        ip,
        dns,
        addresses,
        ranges,
        ..
    } = attached;
    let head = format!(
        "attached {} in network {network} as endpoint {id}",
        list(&attached.names)
    );
    if let External::Outside(_) = target {
        let mut text = format!(
            "{head}\ncontainers reach it at {ip}, and this host forwards to {}",
            list(addresses)
        );
        if !attached.other_gateways.is_empty() {
            let others = list(&attached.other_gateways);
            text += &format!(
                "\nit is the same server as on {others}, so the gateways fail over; if it is not, \
                 detach it, and attach it with a --name of its own"
            );
        }
        return text;
    }

    let mut dhcp = String::new();
    if let Some(via) = addresses.iter().find(|via| via.is_ipv4())
        && let Some(range) = ranges.first()
    {
        dhcp = format!(
            "if only ping works, the router drops connections whose replies bypass it; then give \
             the route to the machines, as in dnsmasq.conf:\n  \
             dhcp-option=option:classless-static-route,{range},{via},0.0.0.0/0,ROUTER\n"
        );
    }

    let routes = addresses.iter().flat_map(|via| {
        let ranges = ranges
            .iter()
            .filter(|range| range.addr().is_ipv4() == via.is_ipv4());
        ranges.map(move |range| format!("  {}\n", command!("ip route add {} via {}", range, via)))
    });
    format!(
        "{head}\non the LAN's router, route the cluster's range to this host:\n{}{dhcp}\
         on the LAN's name server, forward the cluster's domain, as in \
         dnsmasq.conf:\n  server=/weft.internal/{dns}\n  rebind-domain-ok=/weft.internal/",
        routes.collect::<String>()
    )
}
