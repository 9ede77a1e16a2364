//! The loaded programs of the fast path and their tables, which are updated while the programs stay
//! attached.

use std::collections::BTreeMap;
use std::io;

use super::contents::{Contents, Elements};
use super::table::{KeySet, Shape, Table};
use super::{FastCounters, ProgramConfig};
use crate::filter::fastpath::program::{
    self, HomeValue, OwnerValue, RouteValue, Setting, VethValue,
};
use crate::filter::fastpath::{Allowed, Backend};
use crate::linux::system::bpf::{Classifier, MapKind};

const VETHS: Shape = Shape {
    name: "weft_legs",
    kind: MapKind::Hash,
    value: VethValue::LEN,
};
const HOMES: Shape = Shape {
    name: "weft_homes",
    kind: MapKind::Hash,
    value: HomeValue::LEN,
};
const ROUTES: Shape = Shape {
    name: "weft_ways",
    kind: MapKind::LpmTrie,
    value: RouteValue::LEN,
};
const OWNERS: Shape = Shape {
    name: "weft_owners",
    kind: MapKind::LpmTrie,
    value: OwnerValue::LEN,
};

#[derive(Debug)]
pub(super) struct Programs {
    pub(super) contents: Contents,
    /// Descriptor of the map with peers' counters.
    traffic: i32,
    translated: KeySet<Backend>,
    allowed: KeySet<Allowed>,
    veths: Table,
    homes: Table,
    routes: Table,
    owners: BTreeMap<&'static str, Table>,
    pub(super) from_veths: Classifier,
    /// By carrier.
    pub(super) from_peers: BTreeMap<&'static str, Classifier>,
}

impl Programs {
    pub(super) fn load(config: &ProgramConfig, counters: &FastCounters) -> io::Result<Self> {
        let contents = Contents::of(config, counters);
        let traffic = counters.map()?.descriptor();
        let translated = KeySet::new(contents.translated())?;
        let allowed = KeySet::new(contents.allowed.as_ref())?;
        let setting = setting(&contents, &translated, &allowed, traffic);

        let veths = Table::new(VETHS, &contents.veths)?;
        let homes = Table::new(HOMES, &contents.homes)?;
        let routes = Table::new(ROUTES, &contents.routes)?;
        let mut programs = Self {
            from_veths: from_veths(&setting, &veths, &routes)?,
            contents: Contents::default(),
            traffic,
            translated,
            allowed,
            veths,
            homes,
            routes,
            owners: BTreeMap::new(),
            from_peers: BTreeMap::new(),
        };

        for (carrier, owners) in &contents.owners {
            programs.update_carrier(&setting, carrier, owners, true)?;
        }
        programs.contents = contents;
        Ok(programs)
    }

    /// Updates tables and programs. Programs that had to be reloaded are not attached to any device
    /// yet.
    ///
    /// # Errors
    /// The kernel refuses an update. The state of the programs is unknown then, so the caller must
    /// remove them.
    pub(super) fn update(&mut self, wanted: Contents) -> io::Result<()> {
        if self.contents == wanted {
            return Ok(());
        }

        let mut reload_all = self.contents.ula != wanted.ula;
        reload_all |= self.translated.update(wanted.translated())?;
        reload_all |= self.allowed.update(wanted.allowed.as_ref())?;
        let setting = setting(&wanted, &self.translated, &self.allowed, self.traffic);

        let veths_replaced = self.veths.update(&wanted.veths)?;
        let routes_replaced = self.routes.update(&wanted.routes)?;
        if reload_all || veths_replaced || routes_replaced {
            self.from_veths = from_veths(&setting, &self.veths, &self.routes)?;
        }

        let homes_replaced = self.homes.update(&wanted.homes)?;
        for (carrier, owners) in &wanted.owners {
            self.update_carrier(&setting, carrier, owners, reload_all || homes_replaced)?;
        }

        self.owners
            .retain(|carrier, _| wanted.owners.contains_key(carrier));
        self.from_peers
            .retain(|carrier, _| wanted.owners.contains_key(carrier));
        self.contents = wanted;
        Ok(())
    }

    fn update_carrier(
        &mut self,
        setting: &Setting,
        carrier: &'static str,
        wanted: &Elements,
        mut is_changed: bool,
    ) -> io::Result<()> {
        if let Some(owners) = self.owners.get_mut(carrier) {
            is_changed |= owners.update(wanted)?;
        } else {
            self.owners.insert(carrier, Table::new(OWNERS, wanted)?);
            is_changed = true;
        }

        if is_changed && let Some(owners) = self.owners.get(carrier) {
            let program = program::from_peers(setting, &self.homes.known, &owners.known);
            let program = Classifier::load("weft_from_peers", &program)?;
            self.from_peers.insert(carrier, program);
        }
        Ok(())
    }

    /// Returns the program for a device, and its name for `bpftool`.
    pub(super) fn for_device(&self, name: &str) -> (&Classifier, &'static str) {
        match self.from_peers.get(name) {
            Some(program) => (program, "from_peers"),
            None => (&self.from_veths, "from_legs"),
        }
    }
}

fn setting(
    contents: &Contents,
    translated: &KeySet<Backend>,
    allowed: &KeySet<Allowed>,
    traffic: i32,
) -> Setting {
    Setting {
        ula: contents.ula,
        translated: translated.descriptor(),
        any_port: translated.any_port(),
        traffic,
        allowed: allowed.descriptor(),
        any_allowed: allowed.any_port(),
    }
}

fn from_veths(setting: &Setting, veths: &Table, routes: &Table) -> io::Result<Classifier> {
    let program = program::from_veths(setting, &veths.known, &routes.known);
    Classifier::load("weft_from_legs", &program)
}
