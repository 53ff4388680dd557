//! Parses a configuration file, TOML or YAML, into a tree.
//!
//! Both formats convert unquoted words: `007` becomes 7, `no` becomes false, `1.10` becomes 1.1. That is wrong
//! for names and labels, so a value keeps its original text beside the converted one.

use std::{collections::BTreeMap, path::Path};

use serde::{
    Deserialize, Deserializer,
    de::{MapAccess, SeqAccess, Visitor},
};
use serde_saphyr::{Error as YamlError, Spanned};
use toml::de::{DeTable, DeValue};

/// A table's entries by key.
pub(super) type Table = BTreeMap<String, Node>;

/// A value of a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Node {
    /// `null`, `~` or no value.
    Nothing,
    /// A single value.
    Scalar(Scalar),
    /// A list.
    List(Vec<Node>),
    /// Values by key.
    Table(Table),
}

/// A single value, as text and converted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Scalar {
    /// The text in the file, without quotes; used for names.
    pub(super) written: String,
    /// The converted value: a whole number in decimal digits, or `true` or `false`; `16` for `0x10`.
    pub(super) meant: String,
}

impl Node {
    /// A single value.
    pub(super) fn scalar(&self) -> Option<&Scalar> {
        if let Self::Scalar(scalar) = self { Some(scalar) } else { None }
    }

    /// Returns the text of a single value.
    pub(super) fn written(&self) -> Option<String> {
        self.scalar().map(|scalar| scalar.written.clone())
    }

    fn same(text: impl Into<String>) -> Self {
        let written: String = text.into();
        Self::Scalar(Scalar { meant: written.clone(), written })
    }
}

/// Parses a file's text: YAML if its name ends so (JSON is YAML), else TOML. An empty file is an empty table.
///
/// # Errors
/// The first error and its line.
pub(super) fn parse(path: &Path, text: &str) -> Result<Table, String> {
    let ending = path.extension().unwrap_or_default().to_ascii_lowercase();
    match ending.to_str() {
        Some("yaml" | "yml" | "json") => yaml(text),
        Some("toml") => toml(text),
        _ => toml(text).map_err(|problem| {
            format!("{problem} (read as TOML; if the file is YAML, name it .yaml or .yml)")
        }),
    }
}

fn toml(text: &str) -> Result<Table, String> {
    let table = DeTable::parse(text).map_err(|error| {
        let message = first_line(error.message());
        match error.span().and_then(|span| text.get(..span.start)) {
            Some(before) => format!("line {}: {message}", before.matches('\n').count() + 1),
            None => message,
        }
    })?;
    Ok(toml_table(text, table.get_ref()))
}

fn toml_table(text: &str, table: &DeTable<'_>) -> Table {
    let entry = |(key, value): (&toml::Spanned<_>, &toml::Spanned<DeValue<'_>>)| {
        let key: &std::borrow::Cow<'_, str> = key.get_ref();
        (key.to_string(), toml_node(text, value))
    };
    table.iter().map(entry).collect()
}

fn toml_node(text: &str, value: &toml::Spanned<DeValue<'_>>) -> Node {
    let written = || text.get(value.span()).unwrap_or_default().trim().to_owned();
    match value.get_ref() {
        DeValue::String(text) => Node::same(text.as_ref()),
        DeValue::Integer(number) => {
            let meant = i64::from_str_radix(number.as_str(), number.radix());
            let meant = meant.map_or_else(|_| written(), |number| number.to_string());
            Node::Scalar(Scalar { written: written(), meant })
        }
        DeValue::Float(_) | DeValue::Boolean(_) | DeValue::Datetime(_) => Node::same(written()),
        DeValue::Array(items) => {
            Node::List(items.iter().map(|item| toml_node(text, item)).collect())
        }
        DeValue::Table(table) => Node::Table(toml_table(text, table)),
    }
}

fn yaml(text: &str) -> Result<Table, String> {
    let document = serde_saphyr::from_str::<Option<Spanned<YamlValue>>>(text);
    let document = document.map_err(|error| yaml_error(&error))?;
    match document.map_or(Node::Nothing, |document| yaml_node(text, document)) {
        Node::Table(table) => Ok(table),
        Node::Nothing => Ok(Table::new()),
        Node::Scalar(_) | Node::List(_) => Err("must be a list of `key: value`".into()),
    }
}

fn yaml_error(error: &YamlError) -> String {
    let at = error.location().map_or_else(String::new, |at| format!("line {}: ", at.line()));
    let problem = match error.without_snippet() {
        YamlError::DuplicateMappingKey { key: Some(key), .. } => {
            return format!("{at}`{key}` is set twice");
        }
        problem => first_line(&problem.to_string()),
    };
    if problem.contains("tab") {
        return format!("{at}YAML requires spaces for indentation, not tabs");
    }
    if problem.contains("multiple YAML documents") {
        return format!("{at}a second document begins (`---`), but a file can have only one");
    }
    problem.trim_start_matches("error: ").to_owned()
}

/// A value as YAML converts it, before its original text is added.
enum YamlValue {
    Nothing,
    Text(String),
    /// A whole number, `true` or `false`, like [`Scalar::meant`].
    Plain(String),
    /// Any other number.
    Number,
    List(Vec<Spanned<YamlValue>>),
    Table(BTreeMap<String, Spanned<YamlValue>>),
}

fn yaml_node(text: &str, value: Spanned<YamlValue>) -> Node {
    // The position of the value itself, not of an alias that refers to it.
    let span = value.defined.span();
    let written = || {
        let start = usize::try_from(span.byte_offset()?).ok()?;
        let length = usize::try_from(span.byte_len()?).ok()?;
        let written = text.get(start..start.checked_add(length)?)?.trim();
        (!written.is_empty()).then(|| written.to_owned())
    };
    match value.value {
        YamlValue::Nothing => Node::Nothing,
        YamlValue::Text(text) => Node::same(text),
        YamlValue::Plain(meant) => {
            Node::Scalar(Scalar { written: written().unwrap_or_else(|| meant.clone()), meant })
        }
        YamlValue::Number => written().map_or(Node::Nothing, Node::same),
        YamlValue::List(items) => {
            Node::List(items.into_iter().map(|item| yaml_node(text, item)).collect())
        }
        YamlValue::Table(table) => {
            let entries = table.into_iter();
            Node::Table(entries.map(|(key, value)| (key, yaml_node(text, value))).collect())
        }
    }
}

impl<'de> Deserialize<'de> for YamlValue {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(YamlValueVisitor)
    }
}

struct YamlValueVisitor;

impl<'de> Visitor<'de> for YamlValueVisitor {
    type Value = YamlValue;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("a value")
    }

    fn visit_unit<E>(self) -> Result<YamlValue, E> {
        Ok(YamlValue::Nothing)
    }

    fn visit_none<E>(self) -> Result<YamlValue, E> {
        Ok(YamlValue::Nothing)
    }

    fn visit_some<D: Deserializer<'de>>(self, deserializer: D) -> Result<YamlValue, D::Error> {
        YamlValue::deserialize(deserializer)
    }

    fn visit_str<E>(self, text: &str) -> Result<YamlValue, E> {
        Ok(YamlValue::Text(text.to_owned()))
    }

    fn visit_bool<E>(self, truth: bool) -> Result<YamlValue, E> {
        Ok(YamlValue::Plain(truth.to_string()))
    }

    fn visit_i64<E>(self, number: i64) -> Result<YamlValue, E> {
        Ok(YamlValue::Plain(number.to_string()))
    }

    fn visit_u64<E>(self, number: u64) -> Result<YamlValue, E> {
        Ok(YamlValue::Plain(number.to_string()))
    }

    fn visit_i128<E>(self, _: i128) -> Result<YamlValue, E> {
        Ok(YamlValue::Number)
    }

    fn visit_u128<E>(self, _: u128) -> Result<YamlValue, E> {
        Ok(YamlValue::Number)
    }

    fn visit_f64<E>(self, _: f64) -> Result<YamlValue, E> {
        Ok(YamlValue::Number)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<YamlValue, A::Error> {
        let mut list = vec![];
        while let Some(item) = items.next_element()? {
            list.push(item);
        }
        Ok(YamlValue::List(list))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<YamlValue, A::Error> {
        let mut table = BTreeMap::new();
        while let Some((key, value)) = entries.next_entry()? {
            table.insert(key, value);
        }
        Ok(YamlValue::Table(table))
    }
}

fn first_line(text: &str) -> String {
    text.lines().next().unwrap_or_default().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(name: &str, text: &str) -> Table {
        parse(Path::new(name), text).unwrap()
    }

    // What YAML reads as numbers, truths and nothing. Claim: each keeps its text, wherever it stands.
    #[test]
    fn a_bare_word_of_yaml_keeps_its_text() {
        for word in [
            "007", "01", "no", "off", "Yes", "1e3", "0x10", "0o7", "1.10", "1_000", "-0", ".5",
            "+1",
        ] {
            let text = format!(
                "a: {word}\r\nb: [x, {word} ]\nc: {{d: {word}, {word}: é}} # {word}\n{word}: &w {word}\ne: *w\n"
            );
            let table = of("c.yaml", &text);
            let Node::List(list) = &table["b"] else { panic!("it is a list") };
            let Node::Table(inner) = &table["c"] else { panic!("it is a table") };
            for node in [&table["a"], &list[1], &inner["d"], &table[word], &table["e"]] {
                assert_eq!(node.written().as_deref(), Some(word), "{text}");
            }
            assert_eq!(inner[word].written().as_deref(), Some("é"));
        }
        let quoted = of("c.yaml", "a: \"0x10\"\nb: '007 '\nc: !!str 007\nd: ~\n");
        let written = |key| quoted[key].written();
        assert_eq!((written("a"), written("b")), (Some("0x10".into()), Some("007 ".into())));
        assert_eq!((written("c"), &quoted["d"]), (Some("007".into()), &Node::Nothing));
    }

    #[test]
    fn a_number_of_toml_keeps_its_text_too() {
        let table =
            of("c", "a = 0x10\nb = 1.10\nc = 1_000\nd = 2026-01-02\ne = 'é'\n[f]\n01 = true\n");
        let both = |key| {
            let Scalar { written, meant } = table[key].scalar().unwrap();
            (written.as_str(), meant.as_str())
        };
        assert_eq!((both("a"), both("b")), (("0x10", "16"), ("1.10", "1.10")));
        assert_eq!((both("c"), both("d")), (("1_000", "1000"), ("2026-01-02", "2026-01-02")));
        let Node::Table(inner) = &table["f"] else { panic!("it is a table") };
        assert_eq!(inner["01"].written().as_deref(), Some("true"));
    }

    #[test]
    fn the_name_says_the_format_in_any_case() {
        for name in ["c.yaml", "c.YAML", "c.Yml", "C.JSON"] {
            assert_eq!(of(name, r#"{"a": 1}"#).len(), 1, "{name}");
        }
        for name in ["c.toml", "C.TOML", "c", "c.conf"] {
            assert_eq!(of(name, "a = 1").len(), 1, "{name}");
        }
        let problem = parse(Path::new("/etc/queue/config"), "a: 1\n").unwrap_err();
        assert!(problem.starts_with("line 1: ") && problem.contains(".yaml"), "{problem}");
    }

    #[test]
    fn what_does_not_parse_is_said_in_one_line() {
        for (name, text, problem) in [
            ("c.yaml", "a: 1\na: 2\n", "line 2: `a` is set twice"),
            ("c.yaml", "a:\n\tb: 1\n", "line 2: YAML requires spaces"),
            ("c.yaml", "a: 1\n---\nb: 1\n", "line 3: a second document begins"),
            ("c.yaml", "- a\n", "must be a list of `key: value`"),
            ("c.toml", "a = 1\na = 2\n", "line 2: duplicate key"),
            ("c.toml", "a = 1\nb = = 2\n", "line 2: "),
        ] {
            let message = parse(Path::new(name), text).unwrap_err();
            assert!(message.starts_with(problem) && message.lines().count() == 1, "{message}");
        }
    }
}
