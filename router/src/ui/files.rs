//! Files of the page. They are part of the program, and load nothing from other servers.

use axum::http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HeaderName, REFERRER_POLICY,
    X_CONTENT_TYPE_OPTIONS,
};

const HTML: &str = "text/html; charset=utf-8";
const CSS: &str = "text/css; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";
const SVG: &str = "image/svg+xml";

/// Path, content type and content of each file.
const FILES: [(&str, &str, &str); 12] = [
    ("/", HTML, include_str!("page/index.html")),
    ("/page.css", CSS, include_str!("page/page.css")),
    ("/icon.svg", SVG, include_str!("page/icon.svg")),
    ("/main.js", SCRIPT, include_str!("page/main.js")),
    ("/daemon.js", SCRIPT, include_str!("page/daemon.js")),
    ("/cluster.js", SCRIPT, include_str!("page/cluster.js")),
    ("/element.js", SCRIPT, include_str!("page/element.js")),
    ("/words.js", SCRIPT, include_str!("page/words.js")),
    ("/picture.js", SCRIPT, include_str!("page/picture.js")),
    ("/lists.js", SCRIPT, include_str!("page/lists.js")),
    ("/flows.js", SCRIPT, include_str!("page/flows.js")),
    ("/events.js", SCRIPT, include_str!("page/events.js")),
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
