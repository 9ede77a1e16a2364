//! Stores the [bindings](weft_model::binding) of names that had no container when their service or
//! rule was created.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tracing::info;
use weft_core::node::Command;
use weft_model::view::View;

use crate::core_thread::Core;
use crate::error::ApiError;

/// How long the other hosts leave a binding to the object's last writer. The user's next edit is
/// most likely made there, and a write of another host at the same moment would undo it.
const WRITER_TIMEOUT: Duration = Duration::from_secs(2);

pub async fn watch(core: Core) {
    core.may_write().await;
    let mut passes = core.passes();
    let mut unstored_since = None;

    while let Some(view) = passes.next().await {
        if view.unstored_bindings.is_empty() || !view.may_publish(&view.me) {
            unstored_since = None;
            continue;
        }

        let due = *unstored_since.get_or_insert_with(Instant::now) + WRITER_TIMEOUT;
        let is_due = due <= Instant::now();
        if !is_due {
            passes.repeat_at(due);
        }
        let substitutes = is_due && is_substitute(&view);
        match store(&core, &view, !substitutes).await {
            Ok(()) if substitutes => info!("bound a name in place of the host that wrote it"),
            Ok(()) => {}
            Err(error) => passes.fail(format!("can't store the binding of a name: {}", error.0)),
        }
    }
}

/// Whether this host stores the bindings that their writers have not stored.
fn is_substitute(view: &View) -> bool {
    let members = view.members.iter().map(|member| member.id);
    let able = members.filter(|id| view.answers(id) && view.may_publish(id));
    able.filter(|id| !view.behind.contains_key(id)).min() == Some(view.me)
}

async fn store(core: &Core, view: &View, only_own: bool) -> Result<(), ApiError> {
    let bindings = view.unstored_bindings.clone();
    core.command(Command::StoreBindings { bindings, only_own })
        .await?;
    Ok(())
}

/// Returns a view whose rules are stored as it has them, so that a command can remove them.
pub(crate) async fn stored_view(core: &Core) -> Result<Arc<View>, ApiError> {
    let view = core.current_view()?;
    if !view.unstored_bindings.is_empty() {
        store(core, &view, false).await?;
    }
    Ok(view)
}
