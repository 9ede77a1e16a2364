//! The lists and watches of Kubernetes' API server, on the loopback address of hosts.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, BufRead, BufReader, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::fd::AsFd;
use std::sync::{Arc, Condvar, Mutex};
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use weft_lab::Host;

#[derive(Default)]
pub(crate) struct State {
    /// By collection, namespace and name.
    objects: BTreeMap<(String, String, String), Value>,
    /// All events, each with its collection. A resource version is a number of events.
    events: Vec<(String, String)>,
    /// Watches from before this version get the status 410.
    oldest_version: usize,
    /// Connections are closed at once.
    pub(crate) is_down: bool,
    /// The watches of this collection get no events.
    pub(crate) stalled: Option<&'static str>,
    /// Number of watches so far.
    watches: usize,
    /// The watches up to this number send nothing, and stay open.
    hanging: usize,
    /// Paths of all lists.
    pub(crate) requests: Vec<String>,
    /// Paths of the requests that came while it was down.
    pub(crate) unanswered: Vec<String>,
}

impl State {
    /// Forgets all events, as etcd's compaction does.
    pub(crate) fn compact(&mut self) {
        self.oldest_version = self.events.len();
    }

    /// Makes the open watches hang, as behind a load balancer that has lost their server.
    pub(crate) fn hang(&mut self) {
        self.hanging = self.watches;
    }

    /// Sets the resource version back, as restoring etcd from a backup does.
    pub(crate) fn rewind(&mut self) {
        self.events.clear();
    }
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
pub(crate) struct Api {
    shared: Arc<Shared>,
    listeners: Vec<TcpListener>,
}

impl Api {
    /// Starts to serve on a host. Returns the directory for `--kubernetes`.
    pub(crate) fn serve(&mut self, host: &Host) -> String {
        let netns = fs::File::open(host.netns().path()).unwrap();
        let listener = weft_kernel::inside(netns.as_fd(), || TcpListener::bind("127.0.0.1:8001"));
        let listener = listener.unwrap().unwrap();
        self.listeners.push(listener.try_clone().unwrap());

        let shared = self.shared.clone();
        std::thread::spawn(move || {
            while let Ok((stream, _)) = listener.accept() {
                let shared = shared.clone();
                std::thread::spawn(move || shared.answer(stream));
            }
        });

        let account = host.dir().join("account");
        fs::create_dir_all(&account).unwrap();
        fs::write(account.join("server"), "http://127.0.0.1:8001\r\n").unwrap();
        account.to_str().unwrap().to_owned()
    }

    pub(crate) fn with<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let result = change(&mut self.shared.state.lock().unwrap());
        self.shared.changed.notify_all();
        result
    }

    /// Creates or replaces an object. Its UID is its name, unless it has one.
    pub(crate) fn put(&self, collection: &str, mut object: Value) {
        self.with(|state| {
            let version = state.events.len() + 1;
            let metadata = &mut object["metadata"];
            metadata["resourceVersion"] = json!(version.to_string());
            metadata["generation"] = json!(version);
            if metadata["uid"].is_null() {
                metadata["uid"] = metadata["name"].clone();
            }

            let event = json!({"type": "MODIFIED", "object": object});
            state
                .events
                .push((collection.to_owned(), event.to_string()));
            let [namespace, name] = ["namespace", "name"]
                .map(|key| object["metadata"][key].as_str().unwrap_or("").to_owned());
            let key = (collection.to_owned(), namespace, name);
            state.objects.insert(key, object);
        });
    }

    pub(crate) fn change(
        &self,
        collection: &str,
        namespace: &str,
        name: &str,
        change: impl FnOnce(&mut Value),
    ) {
        let key = (collection.to_owned(), namespace.to_owned(), name.to_owned());
        let mut object = self.with(|state| state.objects[&key].clone());
        change(&mut object);
        self.put(collection, object);
    }

    pub(crate) fn delete_all(&self, collection: &str) {
        self.with(|state| {
            let all = std::mem::take(&mut state.objects).into_iter();
            let (deleted, kept) = all.partition(|(key, _)| key.0 == collection);
            state.objects = kept;
            for (_, mut object) in deleted {
                object["metadata"]["resourceVersion"] = json!((state.events.len() + 1).to_string());
                let event = json!({"type": "DELETED", "object": object});
                state
                    .events
                    .push((collection.to_owned(), event.to_string()));
            }
        });
    }
}

impl Drop for Api {
    fn drop(&mut self) {
        if let Ok(mut state) = self.shared.state.lock() {
            state.is_down = true;
        }
        self.shared.changed.notify_all();
        for listener in &self.listeners {
            let _ = socket2::SockRef::from(listener).shutdown(Shutdown::Both);
        }
    }
}

impl Shared {
    fn answer(&self, mut stream: TcpStream) -> io::Result<()> {
        let lines = BufReader::new(&stream).lines().map_while(Result::ok);
        let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
        let target = head.first().and_then(|line| line.split(' ').nth(1));
        let Some((path, query)) = target.and_then(|target| target.split_once('?')) else {
            return Ok(());
        };
        let query: BTreeMap<&str, &str> = query
            .split('&')
            .filter_map(|pair| pair.split_once('='))
            .collect();
        let segments: Vec<&str> = path.rsplit('/').collect();
        let collection = segments[0];
        let namespace = (segments[2] == "namespaces").then(|| segments[1].replace("%2D", "-"));

        let mut state = self.state.lock().unwrap();
        if state.is_down {
            state.unanswered.push(path.to_owned());
            return Ok(());
        }
        let page = if query.contains_key("watch") {
            state.watches += 1;
            None
        } else {
            state.requests.push(path.to_owned());
            Some(state.page(collection, namespace.as_deref(), &query))
        };
        let number = state.watches;
        drop(state);

        stream.set_nodelay(true)?;
        stream.write_all(b"HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n")?;
        match page {
            Some(page) => stream.write_all(page.to_string().as_bytes()),
            None => self.watch(stream, number, collection, &query),
        }
    }

    fn watch(
        &self,
        mut stream: TcpStream,
        number: usize,
        collection: &str,
        query: &BTreeMap<&str, &str>,
    ) -> io::Result<()> {
        let mut version: usize = query["resourceVersion"].parse().unwrap();
        let end = Instant::now() + Duration::from_secs(query["timeoutSeconds"].parse().unwrap());
        loop {
            let state = self.state.lock().unwrap();
            let is_idle = |state: &mut State| {
                !state.is_down
                    && (state.events.len() <= version || state.stalled == Some(collection))
            };
            let rest = end.saturating_duration_since(Instant::now());
            let waited = self.changed.wait_timeout_while(state, rest, is_idle);
            let (state, timeout) = waited.unwrap();
            let hangs = |state: &mut State| !state.is_down && number <= state.hanging;
            let state = self.changed.wait_while(state, hangs).unwrap();
            if state.is_down || timeout.timed_out() {
                return Ok(());
            }
            if version < state.oldest_version {
                let gone = json!({"type": "ERROR", "object": {"code": 410, "message": "too old"}});
                return writeln!(stream, "{gone}");
            }

            let events = state.events[version..].iter();
            let own = events.filter(|(of, _)| of == collection);
            let mut text: String = own.flat_map(|(_, event)| [event, "\n"]).collect();
            version = state.events.len();
            let metadata =
                json!({"resourceVersion": version.to_string(), "creationTimestamp": null});
            let empty = json!({"metadata": metadata, "spec": {"containers": null}, "status": {}});
            text += &format!("{}\n", json!({"type": "BOOKMARK", "object": empty}));
            drop(state);
            stream.write_all(text.as_bytes())?;
        }
    }
}

impl State {
    /// The token for the next page has the version of the first page and an offset.
    fn page(
        &self,
        collection: &str,
        namespace: Option<&str>,
        query: &BTreeMap<&str, &str>,
    ) -> Value {
        let (version, offset) = match query["continue"].split_once('x') {
            Some((version, offset)) => (version.to_owned(), offset.parse().unwrap()),
            None => (self.events.len().to_string(), 0),
        };
        let limit: usize = query["limit"].parse().unwrap();
        let service = query
            .get("labelSelector")
            .and_then(|text| text.split("%3D").nth(1));

        let all = self.objects.iter().filter(|((of, own, name), _)| {
            of == collection
                && namespace.is_none_or(|namespace| namespace == own)
                && service.is_none_or(|service| service == name)
        });
        let items: Vec<&Value> = all.skip(offset).take(limit).map(|(_, one)| one).collect();
        let next = match items.len() == limit {
            true => format!("{version}x{}", offset + limit),
            false => String::new(),
        };
        json!({"items": items, "metadata": {"resourceVersion": version, "continue": next}})
    }
}
