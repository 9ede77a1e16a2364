//! First phase: reads the state directory and decides how the node comes to its cluster. Nothing in
//! the kernel is changed yet.

use std::path::Path;
use std::sync::Arc;

use anyhow::Result;
use weft_core::crypto::Random;
use weft_core::identity::Identity;
use weft_core::node::{self, Start};
use weft_core::store::Stored;
use weft_core::sync::Past;
use weft_core::token::Token;
use weft_core::vm::VmGeneration;
use weft_host::config::UpConfig;
use weft_host::core_thread::Inbox;
use weft_host::store::disk::Disk;
use weft_host::store::witness::Witness;
use weft_host::warning::DaemonWarning;
use weft_kernel::Host;
use weft_model::in_use::InUse;
use weft_model::{NodeId, Secret};

use crate::background::Origin;
use crate::lifecycle::choice::{self, Membership};
use crate::lifecycle::machine::Machine;
use crate::lifecycle::membership;
use crate::lifecycle::state::StateDir;
use crate::lifecycle::stop::weft_netns_name;

pub(crate) struct Prepared {
    pub(crate) node: NodeParts,
    pub(super) disk: Disk,
    pub(crate) facts: Facts,
}

/// Parameters of a new node.
pub(crate) struct NodeParts {
    pub(super) vm: VmGeneration,
    pub(super) identity: Identity,
    pub(crate) random: Random,
    pub(super) inbox: Inbox,
    pub(super) stored: Stored,
    pub(crate) start: Start,
}

/// Decisions and findings of this phase that all later ones need.
#[derive(Clone)]
pub(crate) struct Facts {
    pub(crate) me: NodeId,
    pub(super) wireguard_secret: Secret<32>,
    /// Name of weft's network namespace.
    pub(crate) netns: String,
    /// The namespace did not exist, so no earlier daemon left anything in the kernel.
    pub(crate) fresh: bool,
    pub(crate) origin: Origin,
    /// The host joins with an invitation for ephemeral hosts.
    pub(super) is_ephemeral: bool,
    /// Why a new cluster does not have the default address range.
    pub(crate) range_reason: Option<String>,
    /// Damaged files that were recreated. They are reported once, at this start.
    pub(super) lost_files: Vec<DaemonWarning>,
}

impl Prepared {
    pub(crate) fn new(config: &UpConfig, state: &StateDir, host: &Host) -> Result<Self> {
        let vm = VmGeneration::present(weft_kernel::vm_resume_count());
        let mut random = Random::from_kernel();

        state.settle_identity()?;
        let key_is_new = !state.has_identity();
        let machine = Machine::at(Path::new("/"));
        let (identity, lost_file) = state.identity(&mut random, &machine, config.options.rebind)?;
        let me = identity.id();
        let wireguard_secret = identity.wireguard_secret();

        let inbox = Inbox::default();
        let database = state.database();
        membership::check_file(&database, config.join.is_some())?;
        let witness = Arc::new(Witness::new(&config.run_dir, &database));
        let past = if witness.is_unchanged() {
            Past::Whole
        } else {
            Past::Unsure
        };
        let (disk, stored) = Disk::open(&database, witness.record_after(inbox.disk()))?;

        let saved = Contents {
            database: &database,
            me: &me,
            key_is_new,
            stored: &stored,
            past,
        };
        let decision = decide(config, host, &saved)?;
        let netns = weft_netns_name(&me);
        let is_ephemeral = match &decision.start {
            Start::Join { token, .. } => token.body().is_ephemeral(),
            Start::Found { .. } | Start::Resume(_) => false,
        };

        Ok(Self {
            node: NodeParts {
                vm,
                identity,
                random,
                inbox,
                stored,
                start: decision.start,
            },
            disk: disk.with_witness(witness),
            facts: Facts {
                wireguard_secret,
                me,
                fresh: !Path::new(weft_kernel::NETNS_DIR).join(&netns).exists(),
                netns,
                is_ephemeral,
                origin: decision.origin,
                range_reason: decision.range_reason,
                lost_files: lost_file.into_iter().collect(),
            },
        })
    }
}

/// Contents of the state directory.
struct Contents<'a> {
    database: &'a Path,
    me: &'a NodeId,
    key_is_new: bool,
    stored: &'a Stored,
    past: Past,
}

struct Decision {
    start: Start,
    origin: Origin,
    range_reason: Option<String>,
}

/// Decides whether the node creates, joins or resumes a cluster.
fn decide(config: &UpConfig, host: &Host, contents: &Contents<'_>) -> Result<Decision> {
    let token = config
        .join
        .as_ref()
        .map(|token| Token::parse(token.expose()))
        .transpose()?;
    let joins = token.as_ref().map(|token| &token.body().cluster);

    let membership =
        match membership::cluster(contents.database, contents.me, contents.stored, joins)? {
            Some(cluster) => Some(Membership {
                cluster,
                range: node::range_of(contents.stored)?,
                holds: node::holds(contents.stored, contents.me),
            }),
            None => None,
        };
    let origin = choice::origin(membership.as_ref(), joins, config.options.range)?;

    let mut range_reason = None;
    let start = match (origin, token) {
        (Origin::Returned, _) => Start::Resume(contents.past),
        (Origin::Joined, Some(token)) => Start::Join {
            token: Box::new(token.via(&config.via)),
            in_use: in_use(host)?,
            key_is_new: contents.key_is_new,
        },
        (Origin::Joined | Origin::Founded, _) => {
            let chosen = choice::founding_range(config.options.range, &in_use(host)?)?;
            range_reason = chosen.reason;
            Start::Found {
                range: chosen.range,
            }
        }
    };

    Ok(Decision {
        start,
        origin,
        range_reason,
    })
}

/// Returns an error if a new cluster could not have the configured address range.
pub fn examine_range(config: &UpConfig) -> Result<()> {
    choice::founding_range(config.options.range, &in_use(&Host::current()?)?).map(drop)
}

/// Addresses in use on this host, including that of the SSH client that runs `weft up`.
fn in_use(host: &Host) -> Result<Vec<InUse>> {
    let mut found = host.in_use()?;
    let session = std::env::var("SSH_CONNECTION").unwrap_or_default();
    found.extend(choice::login(&session));
    Ok(found)
}
