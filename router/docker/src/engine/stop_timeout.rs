//! Reads the engine's `default-stop-timeout`, which Docker 29.7 has added. No request returns it,
//! and inspections leave it out. Only the event `reload` has it.

use std::fs;

use serde_json::Value;

use super::Event;

const OPTION: &str = "default-stop-timeout";
const DEFAULT_CONFIG: &str = "/etc/docker/daemon.json";

/// Returns the seconds that the engine's flags or its configuration file set.
pub(super) fn of_process(pid: u32) -> Option<i64> {
    let command_line = fs::read(format!("/proc/{pid}/cmdline")).ok()?;
    configured(&String::from_utf8_lossy(&command_line), |path| {
        let base = if path.starts_with('/') { "root" } else { "cwd" };
        fs::read(format!("/proc/{pid}/{base}/{path}")).ok()
    })
}

impl Event {
    /// Returns the seconds that apply after the engine has reloaded its configuration.
    pub(crate) fn default_stop_timeout(&self) -> Option<i64> {
        self.actor.attributes.get(OPTION)?.parse().ok()
    }
}

/// The engine refuses to start with both the flag and the key.
fn configured(command_line: &str, read: impl Fn(&str) -> Option<Vec<u8>>) -> Option<i64> {
    if let Some(seconds) = flag(command_line, OPTION) {
        return seconds.parse().ok();
    }

    let file = read(flag(command_line, "config-file").unwrap_or(DEFAULT_CONFIG))?;
    let file = file.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&file);
    serde_json::from_slice::<Value>(file).ok()?[OPTION].as_i64()
}

/// Returns the last value of a flag. Zero bytes separate the arguments.
fn flag<'a>(command_line: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) = command_line.rsplit_once(&format!("\0--{name}"))?;
    rest.strip_prefix(['=', '\0'])?.split('\0').next()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeout_comes_from_the_flag_or_the_engine_s_file() {
        let read = |path: &str| match path {
            DEFAULT_CONFIG => Some(br#"{"default-stop-timeout": 0}"#.to_vec()),
            "/other.json" => Some(br#"{"default-stop-timeout": 90}"#.to_vec()),
            "/plain.json" => Some(br#"{"debug": true}"#.to_vec()),
            _ => None,
        };
        for (line, expected) in [
            ("dockerd -H fd://", Some(0)),
            ("dockerd --default-stop-timeout 30 -D", Some(30)),
            ("dockerd --default-stop-timeout=30", Some(30)),
            ("dockerd --config-file /other.json", Some(90)),
            ("dockerd --config-file=/plain.json", None),
            ("dockerd --config-file=/missing.json", None),
        ] {
            assert_eq!(
                configured(&line.replace(' ', "\0"), read),
                expected,
                "{line}"
            );
        }
    }

    #[test]
    fn reload_reports_the_timeout() {
        let event = r#"{"Type":"daemon","Action":"reload","Actor":{"Attributes":{"default-stop-timeout":"42"}}}"#;
        let event: Event = serde_json::from_str(event).unwrap();
        assert!(event.is_of_engine());
        assert_eq!(event.default_stop_timeout(), Some(42));
    }
}
