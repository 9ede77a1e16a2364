//! Severity, subject and remedy of a warning.

use std::fmt::Display;

use crate::control::{Severity, Subject, SubjectKind};
use crate::shell::ShellCommand;

/// An enum of warnings.
pub trait Classified {
    fn class(&self) -> Class;

    /// The command that fixes the problem, if there is one.
    fn remedy(&self) -> Option<ShellCommand> {
        None
    }
}

/// Programs rely on both fields, so they never change for a released warning.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Class {
    pub severity: Severity,
    /// `None` for the reporting host, or the whole cluster.
    pub subject: Option<Subject>,
}

impl Class {
    pub const ERROR: Self = Self::new(Severity::Error);
    pub const WARNING: Self = Self::new(Severity::Warning);
    pub const NOTE: Self = Self::new(Severity::Note);

    const fn new(severity: Severity) -> Self {
        Self {
            severity,
            subject: None,
        }
    }

    #[must_use]
    pub fn about(self, kind: SubjectKind, name: impl Display) -> Self {
        let name = name.to_string();
        Self {
            subject: Some(Subject { kind, name }),
            ..self
        }
    }
}
