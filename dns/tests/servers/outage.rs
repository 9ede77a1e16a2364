//! External names while the host's resolvers don't answer.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering::Relaxed};
use std::time::Duration;

use hickory_proto::op::{Message, OpCode, Query, ResponseCode};
use hickory_proto::rr::rdata::A;
use hickory_proto::rr::{Name, RData, Record, RecordType};
use tokio::net::UdpSocket;
use tokio::time::timeout;
use weft_dns::{Config, Limits, ResolvConf, Upstreams, serve};
use weft_model::view::View;
use weft_model::{AddressPlan, ClusterId, NodeId};

const SOON: Duration = Duration::from_secs(60);
/// TTL of answers from the cache that have expired (RFC 8767 §4).
const STALE_TTL: u32 = 30;

/// Resolver whose records have a TTL of one second. It answers with the response code in the
/// number.
async fn resolver() -> (SocketAddr, Arc<AtomicU16>) {
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let addr = socket.local_addr().unwrap();
    let code = Arc::new(AtomicU16::new(ResponseCode::NoError.into()));
    let answers = code.clone();
    tokio::spawn(async move {
        let mut buffer = [0; 512];
        loop {
            let (length, from) = socket.recv_from(&mut buffer).await.unwrap();
            let request = Message::from_vec(&buffer[..length]).unwrap();
            let mut reply = Message::response(request.metadata.id, OpCode::Query);
            reply.queries.clone_from(&request.queries);
            let [high, low] = answers.load(Relaxed).to_be_bytes();
            reply.metadata.response_code = ResponseCode::from(high, low);
            if reply.metadata.response_code == ResponseCode::NoError {
                let name = request.queries[0].name().clone();
                let address = RData::A(A::new(192, 0, 2, 1));
                reply.answers = vec![Record::from_rdata(name, 1, address)];
            }
            let reply = reply.to_vec().unwrap();
            socket.send_to(&reply, from).await.unwrap();
        }
    });
    (addr, code)
}

async fn ask(server: SocketAddr, name: &str) -> Message {
    let mut request = Message::query();
    request.metadata.recursion_desired = true;
    let name = Name::from_ascii(name).unwrap();
    request.add_query(Query::query(name, RecordType::A));
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let request = request.to_vec().unwrap();
    socket.send_to(&request, server).await.unwrap();
    let mut buffer = [0; 512];
    let length = timeout(SOON, socket.recv(&mut buffer)).await.unwrap();
    Message::from_vec(&buffer[..length.unwrap()]).unwrap()
}

#[tokio::test]
async fn an_address_that_was_known_outlives_resolvers_that_fail() {
    let (upstream, code) = resolver().await;
    let sockets = crate::loopback::sockets();
    let server = sockets.udp[0].local_addr().unwrap();
    let cluster = ClusterId([0xab; 16]);
    let plan = AddressPlan::new(AddressPlan::DEFAULT_RANGE, &cluster).unwrap();
    let view = Arc::new(View::empty(NodeId([1; 32]), cluster, plan));
    let upstreams = Upstreams::new(ResolvConf::of(vec![upstream]));
    let handle = serve(Config {
        socket_source: Arc::new(weft_dns::unbound_socket),
        sockets,
        view: Arc::new(move || view.clone()),
        upstreams: upstreams.clone(),
        limits: Limits::default(),
        counters: Arc::default(),
        ipv6: true,
        opener: weft_dns::no_filter(),
    });
    let handle = handle.unwrap();

    for failure in [ResponseCode::ServFail, ResponseCode::Refused] {
        code.store(ResponseCode::NoError.into(), Relaxed);
        let name = format!("{}.example.", u16::from(failure));
        assert_eq!(ask(server, &name).await.answers.len(), 1);
        code.store(failure.into(), Relaxed);
        // The answer is fresh until its second is over.
        let mut reply = ask(server, &name).await;
        while reply.answers.first().is_some_and(|a| a.ttl != STALE_TTL) {
            reply = ask(server, &name).await;
        }
        assert_eq!(reply.metadata.response_code, ResponseCode::NoError);
        assert_eq!(reply.answers.len(), 1, "{failure}");
        let unknown = ask(server, "unknown.example.").await;
        assert_eq!(unknown.metadata.response_code, failure);
    }

    // A name that no longer exists is no failure.
    code.store(ResponseCode::NXDomain.into(), Relaxed);
    let gone = ask(server, "2.example.").await;
    assert_eq!(gone.metadata.response_code, ResponseCode::NXDomain);

    // Without an uplink, the host's resolv.conf often names only the host itself.
    let unused = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    // A connected socket keeps other tests from the port, and the kernel refuses all other senders.
    unused.connect(upstream).await.unwrap();
    upstreams.set(ResolvConf::of(vec![unused.local_addr().unwrap()]));
    assert_eq!(ask(server, "5.example.").await.answers.len(), 1);
    handle.shutdown().await;
}
