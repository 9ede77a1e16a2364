//! The network layouts of popular Compose files, restated with the lab's image.

use super::comparison::{Layout, compare};

/// Defines a test for the file with this name, with the services of each host.
macro_rules! layout {
    ($name:ident, $services:expr $(, $field:ident: $value:expr)?) => {
        #[test]
        fn $name() {
            let usual = Layout {
                name: stringify!($name),
                file: include_str!(concat!("layouts/", stringify!($name), ".yaml")),
                services: $services,
                flags: "",
                needs_override: false,
            };
            compare(&Layout { $($field: $value,)? ..usual });
        }
    };
}

layout!(immich, ["database redis learning", "server"]);
layout!(authentik, ["postgresql", "server worker"]);
layout!(supabase, ["db studio", "realtime kong"]);
layout!(jitsi, ["prosody jicofo", "web jvb"]);
layout!(voting, ["db redis", "vote result worker"]);
layout!(mastodon, ["db sidekiq", "web"]);
layout!(mailcow, ["redis-mail unbound-mail", "postfix-mail nginx-mail"], needs_override: true);
layout!(pihole, ["upstream", "pihole"], needs_override: true);
layout!(wg_easy, ["proxy", "wg-easy"], needs_override: true);
layout!(open_webui, ["ollama", "open-webui"]);
layout!(piggymetrics, ["dns config", "gateway account-service"]);
layout!(kafka, ["zookeeper", "kafka"], flags: "--scale kafka=2");
layout!(gluetun, ["library", "gluetun torrent"]);
layout!(gitlab, ["runner", "gitlab"], needs_override: true);
