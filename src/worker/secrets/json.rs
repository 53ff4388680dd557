//! Masks secrets in JSON, which stays valid.

use serde_json::{Value, value::RawValue};

use super::Secrets;

impl Secrets {
    /// Masks each string and number of a value that the cluster stores. The rest stays as it was written.
    pub fn masked_json(&self, json: &RawValue) -> Box<RawValue> {
        let mut output = String::new();
        let mut rest = json.get();
        while let Some(at) = rest.find(|sign: char| matches!(sign, '"' | '-' | '0'..='9')) {
            output.push_str(&rest[..at]);
            rest = &rest[at..];

            let (scalar, after) = rest.split_at(scalar_bytes(rest));
            let text = serde_json::from_str(scalar).unwrap_or_else(|_| scalar.to_owned());
            let masked = self.masked(&text);
            if masked == text {
                output.push_str(scalar);
            } else {
                output.push_str(&Value::String(masked).to_string());
            }
            rest = after;
        }
        output.push_str(rest);
        RawValue::from_string(output).expect("only strings replace strings and numbers")
    }
}

/// The length of the string or number with which `json` begins.
pub(super) fn scalar_bytes(json: &str) -> usize {
    if !json.starts_with('"') {
        let is_outside = |sign: char| !matches!(sign, '0'..='9' | '+' | '-' | '.' | 'e' | 'E');
        return json.find(is_outside).unwrap_or(json.len());
    }

    let mut is_escaped = false;
    for (at, byte) in json.bytes().enumerate().skip(1) {
        if byte == b'"' && !is_escaped {
            return at + 1;
        }
        is_escaped = byte == b'\\' && !is_escaped;
    }
    json.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_strings_and_numbers_with_secrets_change() {
        let secrets = Secrets::new(vec!["a\"b\\".to_owned(), "987654".to_owned()], None);
        let given = r#"{"z": "x a\"b\\", "a\u0022b\\": [987654, -1.50e+400, true, "\ud800"]}"#;
        let masked = secrets.masked_json(&RawValue::from_string(given.to_owned()).unwrap());
        assert_eq!(masked.get(), r#"{"z": "x ***", "***": ["***", -1.50e+400, true, "\ud800"]}"#);
    }
}
