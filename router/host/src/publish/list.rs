//! Collects the tables of all hosts for `weft port ls`.

use weft_model::NodeId;
use weft_model::diagnostics::Question;
use weft_model::ports::rows::{self, HostRow, PortList, PortState};
use weft_model::text::clean;
use weft_model::view::View;

use super::{Publisher, is_here};
use crate::error::ApiError;
use crate::members::portion;

impl Publisher {
    pub async fn list(&self) -> Result<PortList, ApiError> {
        let view = self.core.current_view()?;
        let members: Vec<NodeId> = view.members.iter().map(|member| member.id).collect();
        self.list_of(&members).await
    }

    /// Lists the ports of this host and of these members.
    pub async fn list_of(&self, members: &[NodeId]) -> Result<PortList, ApiError> {
        let view = self.core.current_view()?;
        let question = |_, last: Option<&HostRow>| Question::Ports {
            after: last.cloned().map(Box::new),
        };
        let (mut answers, firewalls) = tokio::join!(
            self.core.ask_members(&view, members, question),
            self.restrictions_on(&view, members, None)
        );
        answers.by.values_mut().flatten().for_each(clean_row);
        answers.by.insert(view.me, self.own_rows(&view).await);

        for (host, restrictions) in &firewalls.by {
            if let Some(rows) = answers.by.get_mut(host) {
                let parts = rows.drain(..).map(|row| row.behind_firewall(restrictions));
                *rows = parts.flatten().collect();
            }
        }
        // Without its verdicts, a host's ports would look open.
        for (name, why) in firewalls.silent {
            let member = view.members.iter().find(|one| one.name.as_str() == name);
            answers.by.retain(|id, _| Some(*id) != member.map(|m| m.id));
            answers.silent.entry(name).or_insert(why);
        }

        Ok(PortList {
            ports: rows::combine(&view, &answers.by),
            silent: answers.silent,
        })
    }

    /// Answers [`Question::Ports`].
    pub async fn rows_for_member(&self, after: Option<&HostRow>) -> Result<Vec<u8>, ApiError> {
        let view = self.core.current_view()?;
        let listing = self.server.lock().await.rows.clone();
        let rows = listing.read(after.is_none(), self.own_rows(&view)).await;
        Ok(portion(rows.iter().filter(|row| Some(*row) > after)))
    }

    pub(super) async fn own_rows(&self, view: &View) -> Vec<HostRow> {
        let publishing = self.publishing().await;
        rows::of_host(
            view,
            &publishing.table(view),
            publishing.at.as_ref(),
            is_here,
        )
    }
}

fn clean_row(row: &mut HostRow) {
    clean(&mut row.publication.leads_to);
    match &mut row.state {
        PortState::Open(opening) => opening.firewall = None,
        PortState::Closed(closure) => {
            clean(&mut closure.reason);
            closure.firewall = None;
        }
    }
}
