//! Skips the escape sequences of terminals (ECMA-48): colours, cursor movements, titles and links.

use std::iter;

const ESCAPE: char = '\x1b';
/// The spellings of [`ESCAPE`] in a text that a program has quoted, such as Python's `repr` of a command's output.
const SPELLINGS: [&str; 7] = [r"\x1b", r"\x1B", r"\033", r"\e", r"\u001b", r"\u001B", r"\u{1b}"];

/// Returns the characters of a text that belong to no escape sequence.
pub(crate) fn without_escapes(mut text: &str) -> impl Iterator<Item = char> {
    iter::from_fn(move || {
        while let Some(rest) = after_sequence(text) {
            text = rest;
        }
        let character = text.chars().next()?;
        text = &text[character.len_utf8()..];
        Some(character)
    })
}

/// Returns the text after the sequence at its start; `None` if it starts with no sequence.
fn after_sequence(text: &str) -> Option<&str> {
    let mut characters = text.chars();
    let (first, rest) = (characters.next()?, characters.as_str());
    match first {
        ESCAPE => Some(match characters.next() {
            Some('[') => after_control(characters.as_str()),
            Some(']' | 'P' | 'X' | '^' | '_') => after_string(characters.as_str()),
            _ => {
                let rest = rest.trim_start_matches(|character| matches!(character, ' '..='/'));
                rest.strip_prefix(|character| matches!(character, '0'..='~')).unwrap_or(rest)
            }
        }),
        // The same sequences, begun by a single character.
        '\u{9b}' => Some(after_control(rest)),
        '\u{90}' | '\u{98}' | '\u{9d}'..='\u{9f}' => Some(after_string(rest)),
        '\\' => {
            let rest = SPELLINGS.iter().find_map(|spelling| text.strip_prefix(spelling))?;
            let rest = rest.strip_prefix('[')?;
            let rest = rest.trim_start_matches(|character| matches!(character, '0'..=';' | '?'));
            rest.strip_prefix(|character: char| character.is_ascii_alphabetic())
        }
        _ => None,
    }
}

/// Skips the parameters and the final character of a control sequence, such as `1;31m`.
fn after_control(text: &str) -> &str {
    let rest = text.trim_start_matches(|character| matches!(character, ' '..='?'));
    rest.strip_prefix(|character| matches!(character, '@'..='~')).unwrap_or(rest)
}

/// Skips a title, the address of a link or a similar string. A string without an end stays, because it may contain the
/// message.
fn after_string(text: &str) -> &str {
    let end = text.trim_start_matches(|character: char| !character.is_control());
    end.strip_prefix(['\x07', '\u{9c}']).or_else(|| end.strip_prefix("\x1b\\")).unwrap_or(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_of_sequence_is_skipped() {
        for text in [
            "\x1b[1;31mno\x1b[0m disk",
            "\x1b[38:2::255:0:0mno \x1b[Kdisk\x1b(B\x1b[m",
            "\x1b[?25l\x1b[2 q\x1b7no disk\x1b8",
            "\x1b]0;title\x07no \x1b]8;;http://a/1\x1b\\disk\x1b]8;;\x1b\\",
            "\x1bP1$r\x1b\\\u{9b}31mno\u{9d}0;title\u{9c} disk",
            r"\x1b[31mno\033[0m \u001b[1;4mdisk\e[K\u{1b}[m",
            "\x1b]no disk",
            "no disk\x1b[3",
            "no disk\x1b",
        ] {
            assert_eq!(without_escapes(text).collect::<String>(), "no disk", "{text:?}");
        }
    }

    #[test]
    fn other_text_stays() {
        for text in ["", "[31m é\r\n\t", r"C:\e[1] \x1b \", r"\x1b["] {
            assert_eq!(without_escapes(text).collect::<String>(), text);
        }
    }
}
