//! Adds names to the addresses in records.

use weft_host::address_owner::called;
use weft_model::owner::{Addresses, Via};
use weft_model::view::View;

use super::message::Record;

pub(super) fn give(view: &View, records: &mut [Record]) {
    if records.is_empty() {
        return;
    }

    let all = Addresses::of(view);
    for record in records {
        let client = all.owner(record.from.ip(), record.via).client();
        let server = all.owner(record.translated_to.ip(), Via::Host).server();
        let service = all.owner(record.to.ip(), Via::Host).service();
        let names = [
            client.map(|client| called(view, client)),
            server.map(|server| called(view, server)),
            service.map(|service| service.spec.name.to_string()),
        ];
        record.names = names.map(Option::unwrap_or_default);
    }
}
