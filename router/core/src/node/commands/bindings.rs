//! Stores the application that has got an unbound name of a service or rule.

use crate::catalog::Written;
use crate::node::replica::Replica;
use weft_model::WallMicros;
use weft_model::objects::{Binding, Kind, Object, WriteError, label_key};
use weft_model::view::NewBinding;

/// Returns whether this node has written the binding's object last.
pub(in crate::node) fn is_own(binding: &NewBinding, replica: &Replica) -> bool {
    let writer = match binding {
        NewBinding::Service(name, _) => replica.catalog.writer_of(Kind::SERVICE, &label_key(name)),
        NewBinding::Rule { stored, .. } => replica.catalog.writer_of(stored.kind(), &stored.key()),
    };
    writer == Some(replica.id())
}

/// Writes nothing if the object was removed or bound since the caller's view.
pub(in crate::node) fn write_binding(
    binding: &NewBinding,
    wall: WallMicros,
    replica: &mut Replica,
) -> Result<Written, WriteError> {
    let catalog = &mut replica.catalog;
    match binding {
        NewBinding::Service(name, binding) => match catalog.service(name) {
            Some(mut service) if service.spec.binding == Some(Binding::Unbound) => {
                service.spec.binding = Some(binding.clone());
                catalog.put_service(&service, &replica.me, wall)
            }
            _ => Ok(Written::default()),
        },
        NewBinding::Rule { stored, bound } => {
            let Some(old) = catalog.shared_object(stored.kind(), &stored.key()) else {
                return Ok(Written::default());
            };
            let (new, old) = ([Object::Rule((**bound).clone())], [old]);
            catalog.check_room(&new, &old, wall)?;
            let written = catalog.put(&new[0], &replica.me, wall)?;
            Ok(written.and(catalog.remove(stored.kind(), &stored.key(), &replica.me, wall)?))
        }
    }
}
