//! Finds a secret however it is escaped. Programs disagree about which characters need it, so each may have any of its spellings.

/// How a text begins.
#[derive(Default)]
pub(super) struct Beginning {
    /// The length of the secret as the text spells it, bytes. 0 if it isn't there.
    pub(super) secret_bytes: usize,
    /// Whether the text ends within a spelling of the secret.
    pub(super) may_continue: bool,
}

/// Compares the beginning of `text` with `secret`.
pub(super) fn beginning(text: &[u8], secret: &str) -> Beginning {
    let mut found = Beginning::default();
    // This excludes nearly all output, without an allocation.
    let plain_start = secret.bytes().take_while(|byte| is_never_escaped(char::from(*byte)));
    if plain_start.zip(text).any(|(expected, byte)| expected != *byte) {
        return found;
    }

    // There may be several, because `\\` is one backslash or two.
    let mut ends = vec![0];
    for sign in secret.chars() {
        let mut next_ends = Vec::new();
        for spelling in spellings(sign) {
            for &end in &ends {
                let rest = &text[end..];
                if rest.starts_with(spelling.as_bytes()) {
                    next_ends.push(end + spelling.len());
                } else if spelling.as_bytes().starts_with(rest) {
                    found.may_continue = true;
                }
            }
        }
        if next_ends.is_empty() {
            return found;
        }
        next_ends.sort_unstable();
        next_ends.dedup();
        ends = next_ends;
    }
    found.secret_bytes = ends.last().copied().unwrap_or(0);
    found
}

/// The bytes with which a spelling of `secret` can begin.
pub(super) fn first_bytes(secret: &str) -> Vec<u8> {
    let starts = secret.chars().take(1).flat_map(spellings);
    starts.filter_map(|start| start.bytes().next()).collect()
}

fn is_never_escaped(sign: char) -> bool {
    sign.is_ascii_alphanumeric() || matches!(sign, '-' | '.' | '_')
}

/// The ways in which URLs, JSON, shells and Python write a character.
fn spellings(sign: char) -> Vec<String> {
    let plain = sign.to_string();
    if is_never_escaped(sign) {
        return vec![plain];
    }

    let by_byte = |spell: fn(u8) -> String| plain.bytes().map(spell).collect::<String>();
    let by_unit = |spell: fn(u16) -> String| plain.encode_utf16().map(spell).collect::<String>();
    let mut all = vec![
        format!(r"\{sign}"),
        by_byte(|byte| format!("%{byte:02X}")),
        by_byte(|byte| format!("%{byte:02x}")),
        by_byte(|byte| format!(r"\x{byte:02x}")),
        by_byte(|byte| format!(r"\{byte:03o}")),
        by_unit(|unit| format!(r"\u{unit:04x}")),
        by_unit(|unit| format!(r"\u{unit:04X}")),
    ];
    let special: &[&str] = match sign {
        ' ' => &["+"],
        '\n' => &[r"\n"],
        '\r' => &[r"\r"],
        '\t' => &[r"\t"],
        '\'' => &[r"'\''", r#"'"'"'"#],
        _ => &[],
    };
    all.extend(special.iter().copied().map(str::to_owned));
    all.push(plain);
    all
}
