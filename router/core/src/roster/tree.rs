//! The admissions of a roster, indexed because [`super::ballot`] evaluates them several times for
//! each revocation.

use std::collections::{BTreeMap, BTreeSet};

use super::Rights;
use super::link::{Body, Link};
use super::verdict::{Links, MemberKeys, Revocations};
use weft_model::NodeId;

/// Nodes are numbered in the order of their ids.
pub(super) struct Tree<'a> {
    ids: Vec<NodeId>,
    founder: Option<Edge<'a>>,
    /// Admissions of each node, in the order of their issuers and indices.
    parents: Vec<Vec<Edge<'a>>>,
    /// Admissions by each issuer, but only those of other issuers. Most nodes never admit another
    /// one.
    issuers: Vec<Vec<Edge<'a>>>,
}

/// An admission.
#[derive(Clone, Copy)]
pub(super) struct Edge<'a> {
    link: &'a Link,
    index: u32,
    node: usize,
    pub(super) by: usize,
    rights: Rights,
}

/// The nodes that are admitted if the chains end at certain indices.
pub(super) struct Admitted<'a> {
    tree: &'a Tree<'a>,
    issuers: BTreeMap<usize, Issuer>,
}

#[derive(Clone, Copy)]
struct Issuer {
    rights: Rights,
    depth: u32,
    /// Index of its first record that doesn't count.
    end: u32,
}

impl Issuer {
    fn admits(&self, edge: &Edge<'_>) -> bool {
        edge.index < self.end && self.rights.has(Rights::INVITE) && self.rights.has(edge.rights)
    }
}

impl<'a> Admitted<'a> {
    /// Returns the admission that counts for a node, and the node's depth.
    pub(super) fn get(&self, node: usize) -> Option<(&'a Edge<'a>, u32)> {
        if let Some(founder) = self.tree.founder.as_ref().filter(|edge| edge.node == node) {
            return Some((founder, 0));
        }
        let valid = self.tree.parents[node].iter().filter_map(|edge| {
            let issuer = self.issuers.get(&edge.by)?;
            issuer.admits(edge).then_some((edge, issuer.depth + 1))
        });
        valid.min_by_key(|(_, depth)| *depth)
    }

    pub(super) fn contains(&self, node: usize) -> bool {
        self.get(node).is_some()
    }

    pub(super) fn is_voter(&self, node: usize) -> bool {
        self.get(node)
            .is_some_and(|(edge, _)| edge.rights.has(Rights::VOTE))
    }
}

impl<'a> Tree<'a> {
    pub(super) fn new(founder: &NodeId, links: &Links<'a>) -> Self {
        let mut ids = Vec::from_iter(links.keys().map(|(issuer, _)| *issuer));
        ids.dedup();
        ids.extend(links.values().filter_map(|link| Some(link.admission()?.id)));
        ids.sort_unstable();
        ids.dedup();
        let edge = |link: &'a Link, node: &NodeId| {
            Some(Edge {
                link,
                index: link.index,
                node: ids.binary_search(node).ok()?,
                by: ids.binary_search(&link.issuer).ok()?,
                rights: link.admission()?.rights,
            })
        };
        let mut edges = Vec::new();
        let mut has_unknown = None;
        for link in links.values() {
            match &link.body {
                Body::Unknown => has_unknown = Some(link.issuer),
                Body::Admit(new) if has_unknown != Some(link.issuer) => {
                    edges.extend(edge(link, &new.id));
                }
                _ => {}
            }
        }
        let has_children = BTreeSet::from_iter(edges.iter().map(|edge| edge.by));
        let [mut parents, mut issuers] = [(); 2].map(|()| vec![Vec::new(); ids.len()]);
        for edge in edges {
            parents[edge.node].push(edge);
            issuers[edge.by].extend(has_children.contains(&edge.node).then_some(edge));
        }
        let founder = links
            .get(&(*founder, 0))
            .and_then(|link| edge(link, founder));
        Self {
            ids,
            founder,
            parents,
            issuers,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.ids.len()
    }

    pub(super) fn number(&self, id: &NodeId) -> Option<usize> {
        self.ids.binary_search(id).ok()
    }

    /// Evaluates the admissions, level by level. Records of a node from index `end_of(node)` on
    /// don't count.
    pub(super) fn admit(&self, end_of: impl Fn(usize) -> u32) -> Admitted<'_> {
        let mut issuers = BTreeMap::new();
        let mut level = Vec::from_iter(&self.founder);
        let mut depth = 0;
        while !level.is_empty() {
            // The sort is stable, so the first admission of a node counts.
            level.sort_by_key(|edge| edge.node);
            for edge in std::mem::take(&mut level) {
                issuers.entry(edge.node).or_insert_with(|| {
                    let issuer = Issuer {
                        rights: edge.rights,
                        depth,
                        end: end_of(edge.node),
                    };
                    level.extend(
                        self.issuers[edge.node]
                            .iter()
                            .filter(|next| issuer.admits(next)),
                    );
                    issuer
                });
            }
            depth += 1;
        }
        Admitted {
            tree: self,
            issuers,
        }
    }

    /// The same with the chains of revoked nodes cut at their last valid admission.
    pub(super) fn admit_despite(&self, revoked: &Revocations) -> Admitted<'_> {
        self.admit(|node| {
            revoked
                .get(&self.ids[node])
                .map_or(u32::MAX, |end| end.valid_links)
        })
    }

    /// All admitted nodes, including the revoked ones.
    pub(super) fn members(&self, revoked: &Revocations) -> BTreeMap<NodeId, MemberKeys> {
        let admitted = self.admit_despite(revoked);
        let keys = (0..self.len()).filter_map(|node| {
            let (edge, depth) = admitted.get(node)?;
            let admission = edge.link.admission()?;
            Some(MemberKeys {
                id: self.ids[edge.node],
                noise: admission.noise,
                rights: edge.rights,
                name: admission.name.clone(),
                depth,
                admitted_by: (edge.link.issuer, edge.index),
            })
        });
        keys.map(|keys| (keys.id, keys)).collect()
    }
}
