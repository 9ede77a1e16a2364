//! A headless browser on a host of the lab: Chromium, controlled by WebDriver.

use std::cell::RefCell;
use std::path::Path;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use weft_lab::{Host, Spawned};

const DRIVER: &str = "http://127.0.0.1:9515";
/// It may connect only to the page under test.
const FLAGS: [&str; 9] = [
    "--headless",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--host-resolver-rules=MAP * ~NOTFOUND , EXCLUDE 127.0.0.1",
    // Its sandbox does not support root, which the lab requires.
    "--no-sandbox",
];

/// Width and height of a screen.
pub(super) const DESKTOP: [u32; 2] = [1366, 768];
pub(super) const PHONE: [u32; 2] = [375, 667];
/// Codes of keys in WebDriver.
pub(super) const ENTER: &str = "\u{e007}";
pub(super) const ESCAPE: &str = "\u{e00c}";
const TAB: &str = "\u{e004}";
/// Script for the name of an element.
const NAME: &str = "const name = (one) => one.getAttribute('aria-label') ?? one.textContent;";

pub(super) struct Browser {
    host: Host,
    session: String,
    profile: tempfile::TempDir,
    driver: RefCell<Spawned>,
}

impl Browser {
    pub(super) fn open(host: &Host) -> Self {
        // Chromium aborts its requests when the host gets an address (ERR_NETWORK_CHANGED).
        host.wait_for_addresses();

        let mut driver = host.spawn_in_network("chromedriver", &["chromedriver", "--port=9515"]);
        driver.wait_for("started successfully", Duration::from_secs(20));
        let profile = tempfile::tempdir_in(host.dir()).unwrap();
        let mut flags: Vec<String> = FLAGS.iter().map(|flag| (*flag).to_owned()).collect();
        flags.push(format!("--user-data-dir={}", profile.path().display()));
        let mut browser = Self {
            host: host.clone(),
            session: String::new(),
            profile,
            driver: RefCell::new(driver),
        };
        let wanted = json!({"capabilities": {"alwaysMatch": {
            "goog:chromeOptions": {"args": flags},
            "goog:loggingPrefs": {"browser": "ALL"},
        }}});
        let session = browser.post("/session", &wanted);
        session["sessionId"]
            .as_str()
            .unwrap()
            .clone_into(&mut browser.session);
        browser.resize(DESKTOP);
        browser
    }

    pub(super) fn resize(&self, [width, height]: [u32; 2]) {
        // Windows have a minimum width; the emulated screen has none.
        let screen = json!({"width": width, "height": height, "deviceScaleFactor": 1, "mobile": width < 700});
        self.devtools("Emulation.setDeviceMetricsOverride", &screen);
    }

    /// Selects the `light` or `dark` colours.
    pub(super) fn prefer(&self, scheme: &str) {
        let features = json!({"features": [{"name": "prefers-color-scheme", "value": scheme}]});
        self.devtools("Emulation.setEmulatedMedia", &features);
    }

    /// Writes `NAME.png` into the directory `WEFT_SCREENSHOTS`, if that is set.
    pub(super) fn keep_screenshot(&self, name: &str) {
        let Some(dir) = std::env::var_os("WEFT_SCREENSHOTS") else {
            return;
        };
        let picture = self.devtools("Page.captureScreenshot", &json!({}));
        let file = Path::new(&dir).join(format!("{name}.png"));
        let decode = ["sh", "-c", "base64 -d >\"$0\"", file.to_str().unwrap()];
        let data = picture["data"].as_str().unwrap();
        self.host.run_with(&decode, data.as_bytes()).ok();
    }

    /// Waits for a link whose name begins like this, and clicks it.
    pub(super) fn follow(&self, start: &str) {
        let script = format!(
            "{NAME} const link = [...document.querySelectorAll('a')].find((a) => name(a).startsWith({}));
            link?.dispatchEvent(new MouseEvent('click', {{ bubbles: true, cancelable: true }}));
            return Boolean(link)",
            json!(start)
        );
        let end = Instant::now() + Duration::from_secs(30);
        while self.script(&script) != true {
            assert!(
                Instant::now() < end,
                "no link {start}: {}\n{:#?}",
                self.text(),
                self.complaints()
            );
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    pub(super) fn press(&self, keys: &str) {
        let actions = keys.chars().flat_map(|key| {
            ["keyDown", "keyUp"].map(|action| json!({"type": action, "value": key}))
        });
        let keyboard =
            json!({"type": "key", "id": "keyboard", "actions": Value::from_iter(actions)});
        self.command("actions", &json!({"actions": [keyboard]}));
    }

    /// Name of the element that has the focus.
    pub(super) fn focused(&self) -> String {
        let name = self.script(&format!("{NAME} return name(document.activeElement)"));
        name.as_str().unwrap().to_owned()
    }

    /// Presses the tab key until the name of the focused element begins like this.
    pub(super) fn tab_to(&self, start: &str) {
        for _ in 0..100 {
            self.press(TAB);
            if self.focused().starts_with(start) {
                return;
            }
        }
        panic!("the keyboard does not reach {start}: {}", self.text());
    }

    pub(super) fn go(&self, address: &str) {
        self.command("url", &json!({"url": address}));
    }

    /// Result of a script on the page.
    pub(super) fn script(&self, script: &str) -> Value {
        self.command("execute/sync", &json!({"script": script, "args": []}))
    }

    /// All text on the page.
    pub(super) fn text(&self) -> String {
        let text = self.script("return document.body.innerText");
        text.as_str().unwrap_or_default().to_owned()
    }

    /// Through the DevTools protocol.
    pub(super) fn devtools(&self, command: &str, with: &Value) -> Value {
        let body = json!({"cmd": command, "params": with});
        self.command("goog/cdp/execute", &body)
    }

    /// Errors on the page's console: failed scripts, and violations of its content security policy.
    pub(super) fn complaints(&self) -> Vec<String> {
        let log = self.command("se/log", &json!({"type": "browser"}));
        let entries = log.as_array().into_iter().flatten();
        let severe = entries.filter(|entry| entry["level"] == "SEVERE");
        severe.map(|entry| entry["message"].to_string()).collect()
    }

    /// Minimizes the window.
    pub(super) fn minimize(&self) {
        self.command("window/minimize", &json!({}));
    }

    /// Roles and names of all controls, as a screen reader gets them.
    pub(super) fn controls(&self) -> Vec<(String, String)> {
        let tree = self.devtools("Accessibility.getFullAXTree", &json!({}));
        let nodes = tree["nodes"].as_array().into_iter().flatten();
        let text = |value: &Value| value["value"].as_str().unwrap_or_default().to_owned();
        let all = nodes
            .filter(|node| node["ignored"] == false)
            .map(|node| (text(&node["role"]), text(&node["name"])));
        let roles = [
            "button",
            "checkbox",
            "link",
            "searchbox",
            "switch",
            "textbox",
        ];
        all.filter(|(role, _)| roles.contains(&role.as_str()))
            .collect()
    }

    fn command(&self, name: &str, body: &Value) -> Value {
        self.post(&format!("/session/{}/{name}", self.session), body)
    }

    fn post(&self, path: &str, body: &Value) -> Value {
        let address = format!("{DRIVER}{path}");
        let answer = self.host.run_with(
            &["curl", "-sS", "--data-binary", "@-", &address],
            body.to_string().as_bytes(),
        );
        let answer = answer.json();
        assert!(answer["value"]["error"].is_null(), "{path}: {answer}");
        answer["value"].clone()
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        let address = format!("{DRIVER}/session/{}", self.session);
        self.host.run(&["curl", "-sS", "-X", "DELETE", &address]);
        self.driver.borrow_mut().terminate(Duration::from_secs(10));
        let _ = std::fs::remove_dir_all(self.profile.path());
    }
}
