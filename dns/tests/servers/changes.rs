//! Lookups while names change all the time.

use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use hickory_proto::op::{Message, Query, ResponseCode};
use hickory_proto::rr::{Name, RData, RecordType};
use weft_dns::{Config, Limits, ResolvConf, Upstreams, serve};
use weft_model::objects::Endpoint;
use weft_model::view::View;
use weft_model::{AddressPlan, ClusterId, EndpointId, Label, NodeId};

const NAMES: u16 = 10_000;
/// The core computes one view for all changes of such an interval.
const CHANGES_OF_A_VIEW: usize = 50;
/// Queries in progress at the same time: far fewer than a socket's buffer holds.
const AT_ONCE: u16 = 32;
const SOON: Duration = Duration::from_secs(60);

/// The third and fourth byte of the address identify its owner, the second one counts changes.
fn address(name: u16, changes: u8) -> Ipv4Addr {
    let [high, low] = name.to_be_bytes();
    Ipv4Addr::new(10, 32 + changes, high, low)
}

fn view() -> View {
    let cluster = ClusterId([0xab; 16]);
    let plan = AddressPlan::new(AddressPlan::DEFAULT_RANGE, &cluster).unwrap();
    let me = NodeId([1; 32]);
    let endpoint = |n: u16| {
        let id = EndpointId((u64::from(n)).to_be_bytes());
        let names = vec![Label::parse(&format!("n{n}")).unwrap()];
        Endpoint {
            names,
            ..Endpoint::new(id, me, address(n, 0))
        }
    };
    View {
        endpoints: (0..NAMES).map(endpoint).collect(),
        ..View::empty(me, cluster, plan)
    }
}

/// Looks up names, many at once, and returns their addresses in the same order. Each query must be
/// answered.
fn ask(socket: &UdpSocket, names: impl Iterator<Item = u16>) -> Vec<Ipv4Addr> {
    let names: Vec<u16> = names.collect();
    for name in &names {
        let mut question = Message::query();
        question.metadata.id = *name;
        let request = Name::from_ascii(format!("n{name}.weft.internal.")).unwrap();
        question.add_query(Query::query(request, RecordType::A));
        socket.send(&question.to_vec().unwrap()).unwrap();
    }
    let mut buffer = [0; 512];
    let mut answer = |name: &u16| {
        let length = socket
            .recv(&mut buffer)
            .expect("every question is answered");
        let reply = Message::from_vec(&buffer[..length]).unwrap();
        assert_eq!(reply.metadata.id, *name, "in the order of the questions");
        assert_eq!(reply.metadata.response_code, ResponseCode::NoError);
        match reply.answers.as_slice() {
            [one] => match one.data {
                RData::A(ip) => ip.0,
                ref other => panic!("{other}"),
            },
            others => panic!("{others:?}"),
        }
    };
    names.iter().map(&mut answer).collect()
}

#[tokio::test]
async fn no_question_is_lost_while_ten_thousand_names_change() {
    let newest = Arc::new(Mutex::new(Arc::new(view())));
    let source = newest.clone();
    let sockets = crate::loopback::sockets();
    let server: SocketAddr = sockets.udp[0].local_addr().unwrap();
    let handle = serve(Config {
        socket_source: Arc::new(weft_dns::unbound_socket),
        sockets,
        view: Arc::new(move || source.lock().unwrap().clone()),
        upstreams: Upstreams::new(ResolvConf::of(Vec::new())),
        limits: Limits {
            per_client_rate: u32::MAX,
            ..Limits::default()
        },
        counters: Arc::default(),
        ipv6: true,
        opener: weft_dns::no_filter(),
    })
    .unwrap();
    let changing = thread::spawn(move || {
        let mut view = View::clone(&newest.lock().unwrap());
        for first in (0..usize::from(NAMES)).step_by(CHANGES_OF_A_VIEW) {
            view.revision += 1;
            for endpoint in &mut view.endpoints[first..first + CHANGES_OF_A_VIEW] {
                let [_, _, high, low] = endpoint.ip.octets();
                endpoint.ip = address(u16::from_be_bytes([high, low]), 1);
            }
            *newest.lock().unwrap() = Arc::new(view.clone());
        }
    });

    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    socket.connect(server).unwrap();
    socket.set_read_timeout(Some(SOON)).unwrap();
    let mut questions = 0;
    while !changing.is_finished() {
        let first = questions as u16 % (NAMES - AT_ONCE);
        for (name, ip) in (first..).zip(ask(&socket, first..first + AT_ONCE)) {
            assert!([0, 1].map(|changes| address(name, changes)).contains(&ip));
        }
        questions += u64::from(AT_ONCE);
    }
    changing.join().unwrap();
    // An answer may be slightly outdated.
    while ask(&socket, std::iter::once(NAMES - 1)) != [address(NAMES - 1, 1)] {
        questions += 1;
    }
    questions += 1;
    for first in (0..NAMES).step_by(100) {
        let now: Vec<Ipv4Addr> = (first..first + 100).map(|name| address(name, 1)).collect();
        assert_eq!(ask(&socket, first..first + 100), now);
        questions += 100;
    }
    let seen = handle.counters();
    assert_eq!((seen.queries, seen.from_cluster), (questions, questions));
    handle.shutdown().await;
}
