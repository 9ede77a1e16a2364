//! Opens and identifies the network namespaces of containers.

use std::fs::File;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;

use weft_life::{Attachment, Namespace};

/// Returns `None` if the namespace can't be identified.
pub(crate) fn identify(netns: &OwnedFd) -> Option<Namespace> {
    let file = File::from(netns.try_clone().ok()?);
    let inode = file.metadata().ok()?.ino();
    Some(Namespace::new(weft_kernel::boot_id()?, inode))
}

/// Opens the namespace that the attachment's target has now.
pub(crate) fn open_target(attachment: &Attachment) -> Option<OwnedFd> {
    let checked = attachment.namespace().map(Namespace::number);
    weft_kernel::reopen_netns(&attachment.target, checked).ok()
}

/// Opens the attachment's namespace, if it still exists.
pub(crate) fn reopen(attachment: &Attachment) -> Option<OwnedFd> {
    let netns = open_target(attachment)?;
    let is_same = *attachment.namespace()? == identify(&netns)?;
    is_same.then_some(netns)
}
