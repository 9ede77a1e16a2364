use std::collections::BTreeMap;
use std::net::{Ipv4Addr, Ipv6Addr};

use proptest::prelude::*;

use super::*;

/// By element and direction.
type Values = BTreeMap<(u16, bool), Vec<u8>>;

/// A collector that knows only RFC 7011 and the received templates.
#[derive(Default)]
struct Collector {
    templates: BTreeMap<u16, Vec<Field>>,
    flows: Vec<Values>,
    sequence: u32,
}

fn take<'a>(bytes: &mut &'a [u8], length: usize) -> &'a [u8] {
    let (taken, rest) = bytes.split_at(length);
    *bytes = rest;
    taken
}

fn number(bytes: &mut &[u8], length: usize) -> u64 {
    let bytes = take(bytes, length).iter();
    bytes.fold(0, |number, octet| number << 8 | u64::from(*octet))
}

impl Collector {
    fn hear(&mut self, message: &[u8]) {
        assert!(message.len() <= MAX);
        let mut rest = message;
        assert_eq!(number(&mut rest, 2), 10);
        assert_eq!(number(&mut rest, 2), message.len() as u64);
        assert_eq!(number(&mut rest, 4), 1_700_000_000);
        assert_eq!(
            number(&mut rest, 4),
            u64::from(self.sequence),
            "no record was lost"
        );
        assert_eq!(number(&mut rest, 4), 0x0102_0304);
        while !rest.is_empty() {
            let (id, length) = (number(&mut rest, 2) as u16, number(&mut rest, 2) as usize);
            let mut set = take(&mut rest, length - SET_HEADER);
            assert!(!set.is_empty(), "RFC 7011: a set has at least one record");
            while !set.is_empty() {
                match id {
                    TEMPLATES => self.learn(&mut set),
                    _ => self.record(id, &mut set),
                }
            }
        }
    }

    fn learn(&mut self, set: &mut &[u8]) {
        let (id, count) = (number(set, 2) as u16, number(set, 2));
        assert!(id > 255);
        let fields = (0..count).map(|_| {
            let (element, length) = (number(set, 2) as u16, number(set, 2) as u16);
            let is_reverse = element & OF_ENTERPRISE != 0;
            if is_reverse {
                assert_eq!(number(set, 4), 29305);
            }
            let element = element & !OF_ENTERPRISE;
            Field {
                element,
                length,
                is_reverse,
            }
        });
        self.templates.insert(id, fields.collect());
    }

    fn record(&mut self, id: u16, set: &mut &[u8]) {
        let fields = &self.templates[&id];
        let values = fields.iter().map(|field| {
            let length = match field.length {
                VARIABLE => number(set, 1) as usize,
                length => usize::from(length),
            };
            (
                (field.element, field.is_reverse),
                take(set, length).to_vec(),
            )
        });
        let values: Values = values.collect();
        assert_eq!(values.len(), fields.len(), "no element is repeated");
        self.flows.push(values);
        self.sequence += 1;
    }
}

fn writer() -> Writer {
    Writer {
        domain: 0x0102_0304,
        name: "h1".to_owned(),
        sequence: 0,
    }
}

const NOW: Duration = Duration::from_secs(1_700_000_000);

fn place(is_ipv6: bool) -> impl Strategy<Value = SocketAddr> {
    any::<(u128, u16)>().prop_map(move |(ip, port)| {
        let ip = if is_ipv6 {
            IpAddr::from(Ipv6Addr::from(ip))
        } else {
            IpAddr::from(Ipv4Addr::from(ip as u32))
        };
        SocketAddr::new(ip, port)
    })
}

fn record() -> impl Strategy<Value = Record> {
    let places = any::<bool>().prop_flat_map(|six| [place(six), place(six), place(six)]);
    let volumes = any::<[(u64, u64); 2]>();
    let names = ["[a-z0-9.-]{0,63}", ".{0,200}", "[a-z]{0,300}"];
    (places, any::<u8>(), volumes, any::<[u32; 2]>(), names).prop_map(
        |([from, to, translated_to], proto, volumes, [began, last], names)| {
            let volume = |(packets, bytes)| Volume { packets, bytes };
            Record {
                proto,
                from,
                via: Via::Host,
                to,
                translated_to,
                sent: volume(volumes[0]),
                received: volume(volumes[1]),
                began: Duration::from_millis(began.into()),
                last: Duration::from_millis(last.into()),
                reason: Reason::Active,
                names,
            }
        },
    )
}

fn bytes(ip: IpAddr) -> Vec<u8> {
    match ip {
        IpAddr::V4(ip) => ip.octets().to_vec(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    }
}

proptest! {
    #[test]
    fn collector_reads_what_was_written(records in prop::collection::vec(record(), 0..60)) {
        let (mut writer, mut collector) = (writer(), Collector::default());
        collector.hear(&writer.templates(NOW));
        for message in writer.flows(NOW, &records) {
            collector.hear(&message);
        }
        prop_assert_eq!(collector.sequence, writer.sequence);
        prop_assert_eq!(collector.flows.len(), records.len());
        for (record, read) in records.iter().zip(&collector.flows) {
            let of = |element| &read[&(element, false)];
            let back = |element| &read[&(element, true)];
            let elements = if record.from.is_ipv6() { [27, 28, 282] } else { [8, 12, 226] };
            for (element, place) in elements.into_iter().zip([record.from, record.to, record.translated_to]) {
                prop_assert_eq!(of(element), &bytes(place.ip()));
            }
            prop_assert_eq!(of(7), &record.from.port().to_be_bytes().to_vec());
            prop_assert_eq!(of(11), &record.to.port().to_be_bytes().to_vec());
            prop_assert_eq!(of(228), &record.translated_to.port().to_be_bytes().to_vec());
            prop_assert_eq!(of(1), &record.sent.bytes.to_be_bytes().to_vec());
            prop_assert_eq!(of(2), &record.sent.packets.to_be_bytes().to_vec());
            prop_assert_eq!(back(1), &record.received.bytes.to_be_bytes().to_vec());
            prop_assert_eq!(back(2), &record.received.packets.to_be_bytes().to_vec());
            prop_assert_eq!(of(152), &(record.began.as_millis() as u64).to_be_bytes().to_vec());
            prop_assert_eq!(of(153), &(record.last.as_millis() as u64).to_be_bytes().to_vec());
            prop_assert_eq!(of(300), b"h1");
            for (name, read) in record.names.iter().zip([of(350), back(350), of(96)]) {
                prop_assert!(std::str::from_utf8(read).is_ok_and(|read| name.starts_with(read)));
                prop_assert!(read.len() == name.len() || read.len() + 4 > LONGEST_TEXT);
            }
        }
    }
}
