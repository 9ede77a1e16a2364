//! The files of the stories. One service, the *subject*, can have data.

use serde_json::{Value, json};

use crate::model::Model;

pub(super) const PROJECT: &str = "shop";
/// The names that the subject has in turn.
pub(super) const SUBJECTS: [&str; 2] = ["db", "pg"];

/// The place in which the subject stores data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Mount {
    None,
    #[default]
    Volume,
    LogDirectory,
    /// The file does not show it.
    OfImage,
    FileServer,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct File {
    pub(super) subject: &'static str,
    pub(super) mount: Mount,
    pub(super) is_global: bool,
    pub(super) is_dependency: bool,
}

pub(super) fn model(services: Value) -> Model {
    let volumes = json!({
        "data": {"name": "shop_data"},
        "nfs": {"name": "shop_nfs", "driver_opts": {"type": "nfs"}},
    });
    let file = json!({"name": PROJECT, "services": services, "volumes": volumes});
    Model::parse(file.to_string().as_bytes()).unwrap()
}

impl File {
    pub(super) fn with(mount: Mount) -> Self {
        Self {
            subject: SUBJECTS[0],
            mount,
            is_global: false,
            is_dependency: false,
        }
    }

    pub(super) fn model(&self) -> Model {
        let volumes = match self.mount {
            Mount::None | Mount::OfImage => json!([]),
            Mount::Volume => json!([{"type": "volume", "source": "data"}]),
            Mount::FileServer => json!([{"type": "volume", "source": "nfs"}]),
            Mount::LogDirectory => json!([{"type": "bind", "source": "/srv/shop/logs"}]),
        };
        let mode = if self.is_global {
            "global"
        } else {
            "replicated"
        };
        let needs = if self.is_dependency {
            json!({self.subject: {}})
        } else {
            json!({})
        };
        model(json!({
            self.subject: {"volumes": volumes, "deploy": {"mode": mode}},
            "web": {"depends_on": needs},
            "scheduler": {"deploy": {"replicas": 1}},
        }))
    }
}
