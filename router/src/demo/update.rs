//! The step that replaces both web servers while an outside client sends requests.

use std::fs;

use anyhow::ensure;

use super::story::{Story, by_node};
use super::testbed::PART;

impl Story {
    pub(super) fn update(&mut self) -> anyhow::Result<()> {
        self.chapter("Both web servers are replaced, while the laptop sends requests");
        let server = format!("{}:8080", self.testbed.site("gamma").addr);
        self.typed(
            "laptop",
            &format!("GET http://{server}/      (in a loop, without retries)"),
        );
        let dir = self.testbed.dir.join("laptop");
        let log = dir.join("visits");
        let visit = format!("{PART} visit {server} updated");
        let client = self.testbed.start("laptop", &visit, &log)?;
        let wait_for_response = |name: &str| {
            self.testbed.wait_until(&format!("{name} responds"), || {
                Ok(fs::read_to_string(log.with_extension("out"))?.contains(name))
            })
        };

        for host in ["alpha", "beta"] {
            let (old, new) = (format!("web-{host}"), format!("new-{host}"));
            wait_for_response(&old)?;
            self.start_web_server(host, &new)?;
            wait_for_response(&new)?;
            self.run(host, &format!("stop {old}"))?;
        }
        self.wait_for_two_backends()?;

        fs::write(dir.join("updated"), "")?;
        let output = self.testbed.finish(client, &log, &visit)?;
        ensure!(output.status.success(), "the client has failed");
        let requests = by_node(&String::from_utf8(output.stdout)?)?.values().sum();
        self.figures.update_requests = requests;
        self.success(&format!("all {requests} requests were answered"));
        self.note("`weft compose up` drains the containers of a project in the same way.");
        Ok(())
    }
}
