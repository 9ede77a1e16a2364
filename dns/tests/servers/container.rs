//! The name server in a container, on real sockets on loopback, with another name server that
//! echoes queries.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use hickory_proto::op::{Message, Query, ResponseCode};
use hickory_proto::rr::{Name, RecordType};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;
use weft_dns::container::{Endpoints, OtherServers, Server, Shared, serve};
use weft_dns::{ResolvConf, Upstreams};
use weft_model::objects::{Endpoint, EndpointKind};
use weft_model::view::View;
use weft_model::{AddressPlan, ClusterId, EndpointId, Label, NodeId, Proto};

const SOON: Duration = Duration::from_secs(60);
const LOOPBACK: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

/// One container each in three networks; the client is in the first two.
fn view() -> View {
    let cluster = ClusterId([0xab; 16]);
    let plan = AddressPlan::new(AddressPlan::DEFAULT_RANGE, &cluster).unwrap();
    let me = NodeId([1; 32]);
    let label = |text: &str| Label::parse(text).unwrap();
    let endpoint = |(name, network, n): (&str, &str, u8)| Endpoint {
        id: EndpointId([n; 8]),
        node: me,
        kind: EndpointKind::Container,
        names: vec![label(name)],
        network: label(network),
        ip: Ipv4Addr::new(10, 32, 1, n),
        labels: Default::default(),
        is_spare: false,
    };
    let endpoints = [("web", "default", 1), ("db", "blue", 2), ("far", "red", 3)];
    View {
        endpoints: endpoints.map(endpoint).into(),
        ..View::empty(me, cluster, plan)
    }
}

/// Forwards all queries to one server.
struct To(SocketAddr);

impl OtherServers for To {
    fn original_server(&self, _: Proto, _: SocketAddr, _: SocketAddr) -> io::Result<SocketAddr> {
        Ok(self.0)
    }

    async fn udp(&self, server: SocketAddr) -> io::Result<UdpSocket> {
        let socket = UdpSocket::bind((LOOPBACK, 0)).await?;
        socket.connect(server).await?;
        Ok(socket)
    }

    async fn tcp(&self, server: SocketAddr) -> io::Result<TcpStream> {
        TcpStream::connect(server).await
    }

    async fn bypasses_filter(&self, _: SocketAddr) -> bool {
        true
    }
}

/// Answers queries by echoing them, followed by bytes that no DNS library would accept. Over TCP it
/// answers twice.
struct Repeater {
    at: SocketAddr,
    received: Arc<Mutex<usize>>,
}

fn repeated(query: &[u8]) -> Vec<u8> {
    let mut answer = [query, b"of another server"].concat();
    answer[2] |= 0x80;
    answer
}

async fn repeater() -> Repeater {
    let (socket, listener) = crate::loopback::async_sockets();
    let at = socket.local_addr().unwrap();
    let received = Arc::new(Mutex::new(0));
    let count = received.clone();
    tokio::spawn(async move {
        let mut buffer = [0; 4096];
        loop {
            let (length, from) = socket.recv_from(&mut buffer).await.unwrap();
            *count.lock().unwrap() += 1;
            let answer = repeated(&buffer[..length]);
            // A forged answer comes first.
            let mut forged = answer.clone();
            forged[0] ^= 1;
            socket.send_to(&forged, from).await.unwrap();
            socket.send_to(&answer, from).await.unwrap();
        }
    });
    let count = received.clone();
    tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        while let Ok(query) = hear(&mut stream).await {
            *count.lock().unwrap() += 1;
            let answer = repeated(&query);
            say(&mut stream, &answer).await;
            say(&mut stream, &answer).await;
        }
    });
    Repeater { at, received }
}

async fn hear(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut message = vec![0; usize::from(stream.read_u16().await?)];
    stream.read_exact(&mut message).await?;
    Ok(message)
}

async fn say(stream: &mut TcpStream, message: &[u8]) {
    let length = u16::try_from(message.len()).unwrap().to_be_bytes();
    let whole = [&length, message].concat();
    stream.write_all(&whole).await.unwrap();
}

fn start(server: SocketAddr) -> (SocketAddr, Endpoints, Server) {
    let sockets = crate::loopback::sockets();
    let at = sockets.udp[0].local_addr().unwrap();
    let view = Arc::new(view());
    let shared = Shared::new(
        Arc::new(move || view.clone()),
        Upstreams::new(ResolvConf::of(Vec::new())),
        Arc::default(),
        true,
        weft_dns::no_filter(),
    );
    let inhabitant = Endpoints::default();
    inhabitant.with(|ids| ids.extend([EndpointId([1; 8]), EndpointId([2; 8])]));
    let server = serve(&shared, sockets, inhabitant.clone(), To(server)).unwrap();
    (at, inhabitant, server)
}

fn question(name: &str) -> Vec<u8> {
    let mut message = Message::query();
    message.metadata.recursion_desired = true;
    message.add_query(Query::query(Name::from_ascii(name).unwrap(), RecordType::A));
    message.to_vec().unwrap()
}

async fn ask(at: SocketAddr, query: &[u8]) -> Vec<u8> {
    let socket = UdpSocket::bind((LOOPBACK, 0)).await.unwrap();
    socket.send_to(query, at).await.unwrap();
    let mut buffer = vec![0; 4096];
    let answer = timeout(SOON, socket.recv(&mut buffer)).await;
    buffer.truncate(answer.expect("an answer in time").unwrap());
    buffer
}

fn addresses(answer: &[u8]) -> Vec<String> {
    let answer = Message::from_vec(answer).unwrap();
    answer.answers.iter().map(|r| r.data.to_string()).collect()
}

#[tokio::test]
async fn only_cluster_names_are_answered_by_weft() {
    let repeater = repeater().await;
    let (at, inhabitant, _server) = start(repeater.at);
    assert_eq!(addresses(&ask(at, &question("web.")).await), ["10.32.1.1"]);
    let full = question("db.weft.internal.");
    assert_eq!(addresses(&ask(at, &full).await), ["10.32.1.2"]);
    let nobody = ask(at, &question("nobody.weft.internal.")).await;
    let code = Message::from_vec(&nobody).unwrap().metadata.response_code;
    assert_eq!(code, ResponseCode::NXDomain);
    assert_eq!(
        *repeater.received.lock().unwrap(),
        0,
        "all of it stays here"
    );
    // A name of another network, one of the container engine's, an external one, and a malformed
    // query.
    for other in ["far.", "engines-own.", "www.example.com."] {
        let query = question(other);
        assert_eq!(ask(at, &query).await, repeated(&query), "{other}");
    }
    assert_eq!(ask(at, b"nonsense").await, repeated(b"nonsense"));
    inhabitant.with(|ids| ids.remove(&EndpointId([2; 8])));
    let query = question("db.");
    assert_eq!(ask(at, &query).await, repeated(&query));
}

#[tokio::test]
async fn one_connection_gets_answers_of_both_servers() {
    let repeater = repeater().await;
    let (at, _inhabitant, _server) = start(repeater.at);
    let mut stream = TcpStream::connect(at).await.unwrap();
    let (own, other) = (question("web."), question("www.example.com."));
    let mut next = async |query: Option<&[u8]>| {
        if let Some(query) = query {
            say(&mut stream, query).await;
        }
        let answer = timeout(SOON, hear(&mut stream)).await;
        answer.expect("an answer in time").unwrap()
    };
    assert_eq!(addresses(&next(Some(&own)).await), ["10.32.1.1"]);
    assert_eq!(next(Some(&other)).await, repeated(&other));
    assert_eq!(next(None).await, repeated(&other), "the second of two");
    assert_eq!(addresses(&next(Some(&own)).await), ["10.32.1.1"]);
}

#[tokio::test]
async fn a_refusing_name_server_is_reported_at_once() {
    let nobody = UdpSocket::bind((LOOPBACK, 0)).await.unwrap();
    let away = nobody.local_addr().unwrap();
    drop(nobody);
    let (at, _inhabitant, _server) = start(away);
    let answer = ask(at, &question("www.example.com.")).await;
    let code = Message::from_vec(&answer).unwrap().metadata.response_code;
    assert_eq!(code, ResponseCode::ServFail);
    assert_eq!(addresses(&ask(at, &question("web.")).await), ["10.32.1.1"]);
}
