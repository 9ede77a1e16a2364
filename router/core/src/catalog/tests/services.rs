//! Companion records of services, which disappear with their service, whichever version removes it.

use super::*;
use weft_model::objects::WriteError;

fn described(vip: u8, text: &str) -> Service {
    let mut service = web("web", vip);
    service.spec.description = Some(text.to_owned());
    service
}

fn description(catalog: &mut Catalog) -> Option<String> {
    let service = catalog.services().pop()?;
    service.spec.description.clone()
}

impl Pair {
    /// One catalog writes, and the other receives the records.
    fn write(&mut self, by: usize, write: impl FnOnce(&mut Catalog, &Identity) -> Written) {
        let written = write(&mut self.catalogs[by], &identity(by as u8 + 1));
        self.pass_on(by, &written);
    }

    fn put(&mut self, by: usize, service: &Service) {
        self.write(by, |catalog, me| {
            catalog.put_service(service, me, NOON).unwrap()
        });
    }

    /// Acts like a node of the first release, which knows only the main record.
    fn put_record(&mut self, by: usize, service: &Service) {
        let record = Object::Service(service.record());
        self.write(by, |catalog, me| catalog.put(&record, me, NOON).unwrap());
    }

    fn remove_record(&mut self, by: usize) {
        self.write(by, |catalog, me| {
            catalog.remove(Kind::SERVICE, b"web", me, NOON).unwrap()
        });
    }

    fn see(&mut self, text: Option<&str>) {
        for catalog in &mut self.catalogs {
            assert_eq!(description(catalog).as_deref(), text);
        }
        let [one, two] = &self.catalogs;
        assert_eq!(one.digest(), two.digest());
    }
}

#[test]
fn the_last_description_counts_whoever_wrote_it() {
    let mut pair = Pair::new();
    pair.put(0, &described(2, "the shop"));
    pair.see(Some("the shop"));
    pair.put(1, &described(2, "the till"));
    pair.see(Some("the till"));
    pair.put(0, &described(2, "the shop"));
    pair.see(Some("the shop"));
    pair.put(1, &web("web", 2));
    pair.see(None);
}

#[test]
fn an_edit_of_the_main_record_keeps_the_description() {
    let mut pair = Pair::new();
    pair.put(0, &described(2, "the shop"));
    let mut edited = web("web", 3);
    edited.spec.ports[0].target = 8080;
    pair.put_record(1, &edited);
    pair.see(Some("the shop"));
    assert_eq!(pair.catalogs[0].services()[0].spec.ports, edited.spec.ports);
    assert!(pair.catalogs[0].orphaned_extras().is_empty());
}

#[test]
fn a_service_created_again_has_no_description() {
    let mut pair = Pair::new();
    pair.put(0, &described(2, "the shop"));
    pair.remove_record(1);
    let of_web = [(Kind::SERVICE_EXTRAS, b"web".to_vec())];
    assert!(
        pair.catalogs
            .iter_mut()
            .all(|catalog| catalog.services().is_empty())
    );
    assert_eq!(pair.catalogs[0].orphaned_extras(), of_web);
    assert!(pair.catalogs[1].orphaned_extras().is_empty(), "not its own");

    pair.put_record(1, &web("web", 2));
    pair.see(None);
    assert_eq!(pair.catalogs[0].orphaned_extras(), of_web);
    pair.put(1, &described(2, "the till"));
    // Its writer removes the old one, which doesn't affect the other member's.
    pair.write(0, |catalog, me| {
        catalog
            .remove(Kind::SERVICE_EXTRAS, b"web", me, NOON)
            .unwrap()
    });
    pair.see(Some("the till"));
    assert!(pair.catalogs[0].orphaned_extras().is_empty());
}

#[test]
fn a_service_without_room_for_its_description_is_not_written_at_all() {
    let mut pair = Pair::new();
    let before = pair.catalogs[0].revision();
    let long = "x".repeat(crate::record::MAX_RECORD);
    let result = pair.catalogs[0].put_service(&described(2, &long), &identity(1), NOON);
    assert_eq!(result, Err(WriteError::TooLarge));
    assert_eq!(pair.catalogs[0].revision(), before);
}

#[test]
fn a_member_at_its_limit_of_descriptions_writes_services_without_them() {
    let mut pair = Pair::new();
    let named = |number: usize, text: Option<String>| {
        let mut service = web(&format!("web-{number}"), 2);
        service.spec.description = text;
        service
    };
    let catalog = &mut pair.catalogs[0];
    catalog.set_held_back(Some("why".to_owned()));
    let mut number = 0;
    let error = loop {
        let service = named(number, Some("x".repeat(256)));
        match catalog.put_service(&service, &identity(1), NOON) {
            Ok(_) => number += 1,
            Err(error) => break error,
        }
    };
    assert_eq!(error, WriteError::HeldBack("why".to_owned()));
    assert!(number > 100, "{number}");
    let plain = catalog.put_service(&named(number, None), &identity(1), NOON);
    assert_eq!(plain.unwrap().records.len(), 1);
}
