//! A network's name as its user has typed it. Docker tells `t2_proxy` from `t2-proxy`; weft does not.

use serde::{Deserialize, Serialize};

use crate::Label;

/// One bit for each character of a name that was typed in its other form: a capital letter, or an
/// underscore for a hyphen. So no spelling stands for another name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Spelling(u64);

impl Spelling {
    pub fn of(typed: &str) -> Self {
        let label = typed.bytes().take_while(|byte| *byte != b'.');
        let others = label
            .zip(0..u64::BITS)
            .filter(|(byte, _)| *byte == b'_' || byte.is_ascii_uppercase());
        Self(others.map(|(_, at)| 1 << at).sum())
    }

    /// Returns `None` if the name was typed in its usual form.
    pub fn apply(self, name: &Label) -> Option<String> {
        let letters = name
            .as_str()
            .chars()
            .zip(0..u64::BITS)
            .map(|(letter, at)| match letter {
                _ if self.0 & (1 << at) == 0 => letter,
                '-' => '_',
                _ => letter.to_ascii_uppercase(),
            });
        let typed: String = letters.collect();
        (typed != name.as_str()).then_some(typed)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn typed_name_is_restored(typed in "x[a-cA-C0_-]{0,61}[aA]") {
            let name: Label = typed.parse().unwrap();
            prop_assert_eq!(Spelling::of(&typed).apply(&name).unwrap_or(name.to_string()), typed);
        }
    }
}
