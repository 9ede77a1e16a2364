//! Adds names to the addresses in records.

use std::net::SocketAddr;

use weft_host::address_owner::{Addresses, called};
use weft_model::view::View;

use super::message::Record;

pub(super) fn give(view: &View, records: &mut [Record]) {
    if records.is_empty() {
        return;
    }

    let all = Addresses::of(view);
    for record in records {
        let service = all.service(record.to.ip());
        let service = service.map(|s| s.spec.name.to_string());
        record.names = [
            name_at(&all, record.from),
            name_at(&all, record.translated_to),
            service.unwrap_or_default(),
        ];
    }
}

fn name_at(all: &Addresses, address: SocketAddr) -> String {
    let endpoint = all.endpoint(address.ip());
    endpoint.map(|e| called(all.view, e)).unwrap_or_default()
}
