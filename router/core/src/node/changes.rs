//! Collects changes of the view and of the tunnels, so that the shell is notified once for many.

use super::io::Output;

/// Changes that the shell has not been notified of yet.
#[derive(Debug)]
pub(super) struct Changes {
    /// Counts the views that the shell was notified of.
    revision: u64,
    view: bool,
    tunnels: bool,
}

impl Default for Changes {
    fn default() -> Self {
        Self {
            revision: 0,
            view: true,
            tunnels: true,
        }
    }
}

impl Changes {
    pub(super) fn revision(&self) -> u64 {
        self.revision
    }

    pub(super) fn mark_view(&mut self) {
        self.view = true;
    }

    pub(super) fn mark_view_if(&mut self, changed: bool) {
        self.view |= changed;
    }

    pub(super) fn mark_tunnels(&mut self) {
        self.tunnels = true;
    }

    pub(super) fn mark_tunnels_if(&mut self, changed: bool) {
        self.tunnels |= changed;
    }

    /// Notifies the shell of all changes.
    pub(super) fn show(&mut self, out: &mut Vec<Output>) {
        self.show_tunnels(out);
        if std::mem::take(&mut self.view) {
            self.revision += 1;
            out.push(Output::View);
        }
    }

    /// Notifies the shell of changed tunnels, which are part of the view, too. Returns whether they
    /// changed.
    pub(super) fn show_tunnels(&mut self, out: &mut Vec<Output>) -> bool {
        let changed = std::mem::take(&mut self.tunnels);
        if changed {
            self.mark_view();
            out.push(Output::Tunnels);
        }
        changed
    }
}
