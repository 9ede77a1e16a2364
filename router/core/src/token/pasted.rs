//! Finds a token in pasted text: a command line, JSON, or a mail that was wrapped, quoted or
//! reformatted.

use super::{MAX_TEXT, PREFIX, Proof, Token, TokenError, proof};

/// Length of a signature, a secret and a checksum in base64: no token is shorter.
const MIN_ENCODED: usize = 134;

/// The only token in `text`. Its checksum shows where it ends, and which characters in between
/// don't belong to it.
pub(super) fn find(text: &str) -> Result<Token, TokenError> {
    let text = as_printed(text);
    let mut found: Vec<Token> = Vec::new();
    for rest in text.split(PREFIX).skip(1) {
        if let Some(token) = leading_token(rest)
            && !found.contains(&token)
        {
            found.push(token);
        }
    }

    match found.len() {
        0 if text.to_ascii_lowercase().contains(PREFIX) => Err(TokenError::Garbled),
        0 => Err(other_version(&text)),
        1 => Ok(found.remove(0)),
        several => Err(TokenError::Several(several)),
    }
}

/// Reverts what mail programs, word processors and Markdown do to characters.
fn as_printed(text: &str) -> String {
    let mut plain = String::with_capacity(text.len());
    for letter in text.chars() {
        match letter {
            // Hyphens that look alike, and a dash that replaces two of them.
            '\u{2010}' | '\u{2011}' | '\u{2212}' => plain.push('-'),
            '\u{2013}' | '\u{2014}' => plain.push_str("--"),
            // Invisible characters.
            '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}' => {}
            other => plain.push(other),
        }
    }

    let plain = plain.replace("\\_", "_");
    // Phones capitalise the first letter of a sentence.
    let plain = plain.replace("Weft1_", PREFIX);

    if plain.contains(PREFIX) {
        plain
    } else {
        // A line may also break within the prefix.
        plain.chars().filter(|c| !c.is_whitespace()).collect()
    }
}

/// The token at the beginning of `text`, which may be in several pieces.
fn leading_token(text: &str) -> Option<Token> {
    let mut encoded = String::new();
    let pieces = text.split(|c| !is_base64url(c));
    let mut pieces = pieces.filter(|piece| !piece.is_empty());
    while let Some(piece) = pieces.next() {
        encoded.push_str(piece);
        if encoded.len() > MAX_TEXT {
            return None;
        }
        if encoded.len() >= MIN_ENCODED
            && let Ok(token) = Token::decode(&encoded)
        {
            return completed(token, pieces);
        }
    }
    None
}

/// Adds the proof in the next pieces to a token that needs one.
fn completed<'a>(token: Token, pieces: impl Iterator<Item = &'a str>) -> Option<Token> {
    if token.body().is_proven_by(None) {
        return Some(token);
    }

    let letters: String = pieces.flat_map(str::chars).take(proof::LETTERS).collect();
    let proof = Proof::from_text(&letters)?;
    let is_own = token.body().is_proven_by(Some(&proof));
    is_own.then(|| token.with_proof(proof))
}

fn is_base64url(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '-' || c == '_'
}

fn other_version(text: &str) -> TokenError {
    let versions = text.split("weft").skip(1).filter_map(|rest| {
        let (version, _) = rest.split_once('_')?;
        let is_number = !version.is_empty() && version.bytes().all(|b| b.is_ascii_digit());
        (is_number && version.len() < 6).then(|| version.to_owned())
    });
    versions
        .map(TokenError::Version)
        .next()
        .unwrap_or(TokenError::NotAToken)
}

#[cfg(test)]
mod tests {
    use super::super::tests::token;
    use super::*;

    fn wrapped(text: &str, width: usize, before: &str, after: &str) -> String {
        let letters: Vec<char> = text.chars().collect();
        let lines = letters.chunks(width).map(String::from_iter);
        lines.map(|line| format!("{before}{line}{after}")).collect()
    }

    #[test]
    fn a_token_is_found_however_it_was_pasted() {
        let (token, _) = token(2, 2);
        let text = token.text();
        let join = format!("weft up --join {text}");
        for pasted in [
            format!("'{text}'"),
            format!("\u{201c}{text}\u{201d}"),
            format!("<{text}>."),
            format!("```sh\n{text}\n```"),
            format!("# for the new host\r\n{text}\r\n"),
            format!("Here it is:\n\n{text}\n\nRegards\nAnna"),
            format!("host2# sudo {join} --name db-1 --port 7000"),
            format!("{{\n  \"token\": \"{text}\"\n}}\n"),
            format!("{{\"token\":\"{text}\\n\"}}"),
            format!("{text}\n{text}\n"),
            format!("\u{feff}\u{a0}{text}\u{a0}"),
            wrapped(&join, 72, "", "\n"),
            wrapped(&join, 76, "> ", "\r\n") + "> Thanks\r\n",
            wrapped(&text, 75, "", "=\r\n"),
            wrapped(&text, 60, "    ", " \\\n"),
            wrapped(&text, 3, "\u{200b}", "\u{a0}"),
            text.replace('_', "\\_"),
            text.replace("--", "\u{2014}").replace('-', "\u{2011}"),
        ] {
            assert_eq!(Token::parse(&pasted).as_ref(), Ok(&token), "{pasted}");
        }
    }

    #[test]
    fn of_two_tokens_none_is_chosen() {
        let both = [token(1, 1).0.text(), token(2, 1).0.text()].join("\n");
        assert_eq!(Token::parse(&both), Err(TokenError::Several(2)));
        // An incomplete one doesn't count.
        let text = token(1, 1).0.text();
        let cut = format!("{}\n{text}", &text[..90]);
        assert_eq!(Token::parse(&cut), Ok(token(1, 1).0));
    }

    #[test]
    fn letters_that_lost_their_case_are_an_error() {
        let text = token(1, 1).0.text();
        for changed in [text.to_ascii_uppercase(), text.to_ascii_lowercase()] {
            assert_eq!(Token::parse(&changed), Err(TokenError::Garbled));
        }
        assert_eq!(Token::parse("weft up --join"), Err(TokenError::NotAToken));
        let later = text.replace("weft1_", "weft up --join weft12_");
        assert_eq!(
            Token::parse(&later),
            Err(TokenError::Version("12".to_owned()))
        );
    }
}
