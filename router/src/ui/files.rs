//! Files of the page. They are part of the program, and load nothing from other servers.

use axum::http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HeaderName, REFERRER_POLICY,
    X_CONTENT_TYPE_OPTIONS,
};

const HTML: &str = "text/html; charset=utf-8";
const CSS: &str = "text/css; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";
const SVG: &str = "image/svg+xml";

/// Paths of the views, which are all the same page.
const VIEWS: [&str; 7] = [
    "/",
    "/map",
    "/hosts",
    "/services",
    "/ports",
    "/policy",
    "/events",
];

/// Path, content type and content of each file.
const FILES: [(&str, &str, &str); 22] = [
    ("/", HTML, include_str!("page/index.html")),
    ("/page.css", CSS, include_str!("page/page.css")),
    ("/map.css", CSS, include_str!("page/map.css")),
    ("/icon.svg", SVG, include_str!("page/icon.svg")),
    ("/address.js", SCRIPT, include_str!("page/address.js")),
    (
        "/applications.js",
        SCRIPT,
        include_str!("page/applications.js"),
    ),
    ("/cluster.js", SCRIPT, include_str!("page/cluster.js")),
    ("/daemon.js", SCRIPT, include_str!("page/daemon.js")),
    ("/drawing.js", SCRIPT, include_str!("page/drawing.js")),
    ("/element.js", SCRIPT, include_str!("page/element.js")),
    ("/events.js", SCRIPT, include_str!("page/events.js")),
    ("/graph.js", SCRIPT, include_str!("page/graph.js")),
    ("/hosts.js", SCRIPT, include_str!("page/hosts.js")),
    ("/main.js", SCRIPT, include_str!("page/main.js")),
    ("/map.js", SCRIPT, include_str!("page/map.js")),
    ("/overview.js", SCRIPT, include_str!("page/overview.js")),
    ("/policy.js", SCRIPT, include_str!("page/policy.js")),
    ("/ports.js", SCRIPT, include_str!("page/ports.js")),
    ("/section.js", SCRIPT, include_str!("page/section.js")),
    ("/services.js", SCRIPT, include_str!("page/services.js")),
    ("/warnings.js", SCRIPT, include_str!("page/warnings.js")),
    ("/words.js", SCRIPT, include_str!("page/words.js")),
];

/// Headers of all responses. The browser may load and execute only files of this server, and must
/// not parse strings as HTML (trusted types), so that names chosen by users can't inject code.
/// Nothing is cached on disk.
pub(super) const HEADERS: [(HeaderName, &str); 6] = [
    (
        CONTENT_SECURITY_POLICY,
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src \
         'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
         require-trusted-types-for 'script'; trusted-types 'none'",
    ),
    (X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (REFERRER_POLICY, "no-referrer"),
    (CACHE_CONTROL, "no-store"),
    (
        HeaderName::from_static("cross-origin-opener-policy"),
        "same-origin",
    ),
    (
        HeaderName::from_static("cross-origin-resource-policy"),
        "same-origin",
    ),
];

/// Returns the file with its content type.
pub(super) fn find(path: &str) -> Option<([(HeaderName, &'static str); 1], &'static str)> {
    let path = if VIEWS.contains(&path) { "/" } else { path };
    let (_, kind, text) = FILES.iter().find(|(at, ..)| *at == path)?;
    Some(([(CONTENT_TYPE, *kind)], *text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_referenced_by_the_page_exist() {
        for (path, _, text) in FILES {
            let quoted = text.split(['"', '\'']).skip(1).step_by(2);
            let named = quoted.filter_map(|word| word.strip_prefix("./"));
            for name in named {
                assert!(find(&format!("/{name}")).is_some(), "{path} needs {name}");
            }
        }
    }
}
