//! Health checks of services, as users configure them. The host of each backend runs them
//! ([`Health`](super::super::Health) holds the results).

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::ServicePort;
use crate::Proto;

/// Longest text of a check in bytes. It shares a record of 1,000 bytes with the description.
const MAX_CHECK: usize = 200;
/// Allowed time between two checks: shorter intervals cause load, longer ones report failures too
/// late.
const INTERVAL_MS: std::ops::RangeInclusive<u32> = 200..=3_600_000;
const DEFAULT_INTERVAL_MS: u32 = 5_000;
const DEFAULT_TIMEOUT_MS: u32 = 2_000;

/// Kind of check on a backend.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub enum Check {
    /// Nothing. In an update, this removes the existing check.
    None,
    /// The backend accepts a TCP connection.
    Tcp,
    /// The backend answers a request for this path with this status, or with any from 200 to 399 if
    /// there is none.
    Http {
        /// Use TLS, without verifying the certificate.
        tls: bool,
        /// Path and query, as sent in the request.
        path: String,
        /// The only accepted status.
        status: Option<u16>,
    },
    /// The backend answers `SERVING` in the gRPC health checking protocol.
    Grpc {
        /// Name of the gRPC service; empty for the whole server.
        service: String,
    },
    /// The container engine reports the container as healthy.
    Engine,
    /// A check of a later version.
    Other(String),
}

/// Treatment of new connections while no backend passes the check.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum WhenUnready {
    /// They go to the failing backends, because the check may be wrong.
    #[default]
    Use,
    /// They are refused. A read replica, for example, must not get connections for the primary.
    Refuse,
    /// They go to the backends whose check has failed without an answer, as under overload. A backend
    /// that has answered no, or has no result yet, gets none.
    #[serde(rename = "use-silent")]
    UseSilent,
}

impl WhenUnready {
    /// Value of `--when-unready`.
    pub fn word(self) -> &'static str {
        match self {
            Self::Use => "use",
            Self::Refuse => "refuse",
            Self::UseSilent => "use-silent",
        }
    }
}

/// A check with its interval and timeout.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct HealthCheck {
    pub check: Check,
    /// Port of the backend to check; by default the one of the service's first TCP port.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,
    /// Time between two checks in milliseconds.
    #[serde(default = "default_interval")]
    pub interval_ms: u32,
    /// Longest time for an answer in milliseconds.
    #[serde(default = "default_timeout")]
    pub timeout_ms: u32,
}

fn default_interval() -> u32 {
    DEFAULT_INTERVAL_MS
}

fn default_timeout() -> u32 {
    DEFAULT_TIMEOUT_MS
}

/// Why a health check is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CheckError {
    /// Not a known kind of check.
    #[error(
        "\"{0}\" is not a health check; use tcp, http:/path, http:/path=200, https:/path, grpc, \
         grpc:SERVICE or engine"
    )]
    Unknown(String),
    /// Commands aren't supported: everyone who may create services could run programs on all hosts.
    #[error(
        "a service can't have programs run on other hosts; give the command to the container's \
         engine (docker run --health-cmd CMD) and say: --health engine"
    )]
    Exec,
    /// The path can't be sent in a request.
    #[error(
        "\"{0}\" is not a valid path; it must begin with / and contain no spaces or control \
         characters"
    )]
    Path(String),
    /// A URL would choose the host to check, but each backend is checked itself.
    #[error(
        "\"{0}\" is a URL, but each backend is checked itself: give only the path, such as \
         http:/ready, and another port with --health-port"
    )]
    Url(String),
    /// Not a name of a gRPC service.
    #[error("\"{0}\" is not the name of a gRPC service, such as grpc.health.v1.Health")]
    GrpcService(String),
    /// Too long for its record.
    #[error("a health check has at most {MAX_CHECK} characters")]
    Long,
    /// The interval is too short or too long.
    #[error("the interval of a health check must be from 200 ms to 1 h")]
    Interval,
    /// The timeout is zero or longer than the interval.
    #[error("the timeout of a health check must be from 1 ms to its interval")]
    Timeout,
    /// The service has only UDP ports.
    #[error("the service has no TCP port to check; give one with --health-port")]
    NoPort,
    #[error("port 0 is not valid; use 1 to 65535")]
    PortZero,
}

impl HealthCheck {
    /// A check with the default interval and timeout.
    pub fn new(check: Check) -> Self {
        Self {
            check,
            port: None,
            interval_ms: DEFAULT_INTERVAL_MS,
            timeout_ms: DEFAULT_TIMEOUT_MS,
        }
    }

    /// Checks that it is valid for a service with these ports.
    pub(super) fn validate(&self, ports: &[ServicePort]) -> Result<(), CheckError> {
        if self.check == Check::None {
            return Ok(());
        }

        self.check.validate()?;
        if !INTERVAL_MS.contains(&self.interval_ms) {
            return Err(CheckError::Interval);
        }
        if self.timeout_ms == 0 || self.timeout_ms > self.interval_ms {
            return Err(CheckError::Timeout);
        }

        match (self.port, self.checked_port(ports)) {
            (Some(0), _) => Err(CheckError::PortZero),
            (_, None) if self.check != Check::Engine => Err(CheckError::NoPort),
            _ => Ok(()),
        }
    }

    /// Port of the backends that is checked: the first port, or the lowest one if there are port
    /// ranges, because publishing a part of a range splits it.
    pub fn checked_port(&self, ports: &[ServicePort]) -> Option<u16> {
        let tcp = ports.iter().filter(|port| port.proto == Proto::Tcp);
        let has_range = tcp.clone().any(|port| port.count > 1);

        let mut targets = tcp.map(|port| port.target);
        let default = if has_range {
            targets.min()
        } else {
            targets.next()
        };
        self.port.or(default)
    }
}

impl Check {
    /// Applies the rules of [`FromStr`] to values from JSON or from later versions.
    fn validate(&self) -> Result<(), CheckError> {
        match self.to_string().parse::<Self>() {
            Ok(same) if same == *self => Ok(()),
            Ok(_) => Err(CheckError::Unknown(self.to_string())),
            Err(error) => Err(error),
        }
    }
}

/// Accepts `tcp`, `http:/path`, `http:/path=200`, `https:/path`, `grpc`, `grpc:SERVICE`, `engine`.
impl FromStr for Check {
    type Err = CheckError;

    fn from_str(text: &str) -> Result<Self, CheckError> {
        if text.len() > MAX_CHECK {
            return Err(CheckError::Long);
        }

        let (kind, rest) = match text.split_once(':') {
            Some((kind, rest)) => (kind, Some(rest)),
            None => (text, None),
        };
        match (&*kind.to_ascii_lowercase(), rest) {
            ("none", None) => Ok(Self::None),
            ("tcp", None) => Ok(Self::Tcp),
            ("engine", None) => Ok(Self::Engine),
            (kind @ ("http" | "https"), rest) => http(kind == "https", rest.unwrap_or("/")),
            ("grpc", None) => grpc(""),
            ("grpc", Some(service)) => grpc(service),
            ("exec", _) => Err(CheckError::Exec),
            _ => Err(CheckError::Unknown(text.to_owned())),
        }
    }
}

fn http(tls: bool, text: &str) -> Result<Check, CheckError> {
    let (path, status) = split_status(text);

    if path.starts_with("//") {
        return Err(CheckError::Url(path.to_owned()));
    }
    if !path.starts_with('/') || !path.bytes().all(|b| b.is_ascii_graphic()) {
        return Err(CheckError::Path(path.to_owned()));
    }

    let path = path.to_owned();
    Ok(Check::Http { tls, path, status })
}

/// Splits `/path=200`. Any other suffix belongs to the path.
fn split_status(text: &str) -> (&str, Option<u16>) {
    if let Some((path, status)) = text.rsplit_once('=')
        && let Ok(status @ 100..600) = status.parse::<u16>()
    {
        (path, Some(status))
    } else {
        (text, None)
    }
}

fn grpc(service: &str) -> Result<Check, CheckError> {
    let is_valid = service
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"._-/".contains(&byte));
    if is_valid {
        Ok(Check::Grpc {
            service: service.to_owned(),
        })
    } else {
        Err(CheckError::GrpcService(service.to_owned()))
    }
}

impl fmt::Display for Check {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::None => f.write_str("none"),
            Self::Tcp => f.write_str("tcp"),
            Self::Engine => f.write_str("engine"),
            Self::Http { tls, path, status } => {
                let scheme = if *tls { "https" } else { "http" };
                write!(f, "{scheme}:{path}")?;
                status.map_or(Ok(()), |status| write!(f, "={status}"))
            }
            Self::Grpc { service } if service.is_empty() => f.write_str("grpc"),
            Self::Grpc { service } => write!(f, "grpc:{service}"),
            Self::Other(text) => f.write_str(text),
        }
    }
}

/// Never fails: records of later versions may contain unknown checks.
impl From<String> for Check {
    fn from(text: String) -> Self {
        text.parse().unwrap_or(Self::Other(text))
    }
}

impl From<Check> for String {
    fn from(check: Check) -> Self {
        check.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checks_are_parsed_and_printed_alike() {
        for text in [
            "none",
            "tcp",
            "engine",
            "http:/",
            "http:/ready?deep=1=204",
            "http:/a=b",
            "https:/ready=204",
            "grpc",
            "grpc:shop.Cart",
        ] {
            assert_eq!(text.parse::<Check>().unwrap().to_string(), text);
        }
        for (typed, meant) in [("http", "http:/"), ("HTTPS:/Ready", "https:/Ready")] {
            assert_eq!(typed.parse::<Check>().unwrap().to_string(), meant);
        }
        let long = format!("http:/{}", "x".repeat(MAX_CHECK));
        for bad in [
            "",
            "udp",
            "tcp:80",
            "http:ready",
            "http:/a b",
            "http://localhost:8000/",
            "grpc:a b",
            &long,
        ] {
            assert!(bad.parse::<Check>().is_err(), "{bad}");
        }
        assert_eq!("exec:true".parse::<Check>(), Err(CheckError::Exec));
    }

    #[test]
    fn a_check_of_a_later_version_is_kept_but_can_not_be_set() {
        let later = Check::from("quic:/".to_owned());
        assert_eq!(later, Check::Other("quic:/".to_owned()));
        assert_eq!(String::from(later.clone()), "quic:/");
        let port = [ServicePort::new(Proto::Tcp, 80)];
        assert!(HealthCheck::new(later).validate(&port).is_err());
    }

    #[test]
    fn a_check_needs_a_port_and_valid_times() {
        let tcp = HealthCheck::new(Check::Tcp);
        let udp = [ServicePort::new(Proto::Udp, 53)];
        let both = [udp[0].clone(), ServicePort::new(Proto::Tcp, 53).to(5353)];
        assert_eq!(tcp.validate(&udp), Err(CheckError::NoPort));
        assert_eq!(tcp.checked_port(&both), Some(5353));
        let apart = [
            ServicePort::new(Proto::Tcp, 8005),
            ServicePort::new(Proto::Tcp, 8000).times(5),
        ];
        assert_eq!(tcp.checked_port(&apart), Some(8000));
        let port = Some(8080);
        assert_eq!(
            HealthCheck {
                port,
                ..tcp.clone()
            }
            .validate(&udp),
            Ok(())
        );
        assert_eq!(HealthCheck::new(Check::Engine).validate(&udp), Ok(()));
        for (interval_ms, timeout_ms) in [(0, 0), (100, 50), (1000, 0), (1000, 1001)] {
            let odd = HealthCheck {
                interval_ms,
                timeout_ms,
                ..tcp.clone()
            };
            assert!(odd.validate(&both).is_err(), "{interval_ms} {timeout_ms}");
        }
    }
}
