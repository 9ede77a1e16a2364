//! Reads the invitation for `weft up --join`: from the command line, a file or standard input.

use std::fmt;
use std::io::{BufRead, IsTerminal};
use std::path::Path;

use anyhow::{Context, bail};
use serde::{Deserialize, Serialize};
use weft_core::token;
use weft_core::token::TokenError;
use weft_model::control::Via;

use crate::system::saved_text;

/// An invitation in its printed form. It is secret: neither `Debug` nor errors contain it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Token(String);

impl Token {
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token(***)")
    }
}

/// Reads `TOKEN`, `@FILE`, or `-` for standard input.
pub fn resolve(source: &str) -> anyhow::Result<Token> {
    let text = match source.strip_prefix('@') {
        Some(path) => saved_text::read(Path::new(path)).context("the invitation")?,
        None if source == "-" && std::io::stdin().is_terminal() => pasted()?,
        None if source == "-" => saved_text::read_from(std::io::stdin().lock())
            .context("can't read the invitation from standard input")?,
        None => source.to_owned(),
    };
    if text.trim().is_empty() {
        bail!("the invitation is empty; to create one, run on a member: weft token");
    }

    match token::Token::parse(&text) {
        // An invitation is never a valid file name, so the `@` may be missing.
        Err(TokenError::NotAToken) if Path::new(source).is_file() => resolve(&format!("@{source}")),
        read => Ok(Token(read?.text())),
    }
}

/// Reads the values of `--via`. Their default port is that in the invitation.
pub(super) fn via(texts: &[String], invitation: Option<&Token>) -> anyhow::Result<Vec<Via>> {
    if texts.is_empty() {
        return Ok(Vec::new());
    }
    let invitation =
        invitation.context("--via adds an address to an invitation, so it needs --join")?;
    let port = token::Token::parse(invitation.expose())?.body().port();
    super::via::of_members(texts, port.unwrap_or(super::DEFAULT_PORT))
}

/// Reads from a terminal, which has no end of file, until the invitation is complete.
fn pasted() -> anyhow::Result<String> {
    eprintln!("Paste the invitation, then press Enter:");

    let mut text = String::new();
    let mut input = std::io::stdin().lock();
    while token::Token::parse(&text).is_err() {
        let length = input.read_line(&mut text)?;
        if length == 0 {
            break;
        }
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use weft_core::crypto::Random;
    use weft_core::identity::Identity;
    use weft_core::token::TokenBody;
    use weft_model::ClusterId;

    use super::*;

    fn invitation() -> String {
        let mut random = Random::from_seed([1; 32]);
        let issuer = Identity::generate(&mut random);
        let body = TokenBody {
            cluster: ClusterId([1; 16]),
            id: [0; 16],
            issuer: issuer.id(),
            issued_at: 0,
            expires_at: 1,
            uses: 1,
            members: vec![],
        };
        let token = token::Token::issue(&issuer, &random.secret(), body);
        token.unwrap().text()
    }

    #[test]
    fn invitation_is_read_from_argument_or_file_and_never_shown() {
        let text = invitation();
        let token = resolve(&format!(" {text} \n")).unwrap();
        assert_eq!(token.expose(), text);
        assert_eq!(format!("{token:?}"), "Token(***)");

        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("token.txt");
        let saved = format!("\u{feff}PS> weft token\r\n{text}\r\n");
        let bytes = saved.encode_utf16().flat_map(u16::to_le_bytes);
        std::fs::write(&path, bytes.collect::<Vec<u8>>()).unwrap();
        for source in [format!("@{}", path.display()), path.display().to_string()] {
            assert_eq!(resolve(&source).unwrap(), token);
        }
    }

    #[test]
    fn invalid_invitation_is_rejected_without_repeating_it() {
        for bad in [
            "",
            "two words secret",
            "weft1_secret",
            "@/nonexistent/token",
        ] {
            let error = format!("{:#}", resolve(bad).unwrap_err());
            assert!(
                !error.contains("secret") && !error.contains('\n'),
                "{error}"
            );
        }
    }
}
