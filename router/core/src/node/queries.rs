//! Passes on questions between the daemons of members: see
//! [`Question`](weft_model::diagnostics::Question).

use super::cluster::Cluster;
use super::io::{Answer, Output, Reply};
use super::requests::fail;
use weft_model::{ErrorKind, NodeId, Now};

impl Cluster {
    pub(super) fn on_query(
        &mut self,
        from: NodeId,
        id: u64,
        question: Vec<u8>,
        out: &mut Vec<Output>,
    ) {
        let request = self.requests.check(from, id);
        out.push(Output::Query {
            from,
            request,
            question,
        });
    }

    pub(super) fn on_queried(&mut self, now: Now, request: u64, answer: Result<Vec<u8>, String>) {
        if let Some((from, id)) = self.requests.checked(request) {
            let answer = answer.map_or_else(Answer::No, Answer::Data);
            self.answer(now, &from, id, &answer);
        }
    }

    pub(super) fn finish_query(
        &self,
        command: u64,
        answer: Option<(NodeId, Answer)>,
        out: &mut Vec<Output>,
    ) {
        let text = match answer {
            Some((_, Answer::Data(data))) => {
                return out.push(Output::Reply(command, Ok(Reply::Data(data))));
            }
            Some((node, Answer::No(why))) => self.quote(&node, &why),
            _ => "the node did not answer in time".to_owned(),
        };
        fail(command, ErrorKind::Unavailable, text, out);
    }
}
