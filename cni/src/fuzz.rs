//! Entry points for the fuzz targets in `tests/fuzz`: the whole plugin without the request to the
//! daemon.

use serde_json::Value;
use weft_model::objects::{AttachRequest, Attached};

use crate::config::NetConf;
use crate::environment::Environment;
use crate::error::CniError;
use crate::version::Version;
use crate::{result, verbs};

/// The plugin's output for a runtime's input.
#[derive(Debug)]
pub struct Added {
    /// Request to the daemon.
    pub request: AttachRequest,
    /// Result for the runtime if the daemon replies with `attached`.
    pub result: Value,
    /// Lines for the runtime's log.
    pub left_out: Vec<String>,
    /// Whether CHECK would accept the result.
    pub checks: bool,
}

/// Runs ADD with this standard input and the variables CNI_CONTAINERID, CNI_NETNS, CNI_IFNAME and
/// CNI_ARGS. The error is what the plugin would print.
pub fn add(stdin: &[u8], variables: [&str; 4], attached: &Attached) -> Result<Added, Value> {
    let mut version = Version::NEWEST;
    try_add(stdin, variables, attached, &mut version).map_err(|error| error.json(version))
}

fn try_add(
    stdin: &[u8],
    variables: [&str; 4],
    attached: &Attached,
    version: &mut Version,
) -> Result<Added, CniError> {
    let conf = NetConf::parse(stdin, version)?;
    let environment = Environment::new(variables);
    let (request, left_out) = verbs::request(&conf, &environment)?;

    let netns = environment.netns()?;
    let result = result::render(attached, netns, conf.version, conf.previous.as_ref());
    Ok(Added {
        checks: result::names_addresses(&result, attached),
        request,
        left_out,
        result,
    })
}

/// Runs VERSION.
pub fn version(stdin: &[u8]) -> Value {
    verbs::version(stdin)
}
