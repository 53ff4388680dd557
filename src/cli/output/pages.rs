//! Prints long responses page by page as they arrive, so that they need the memory of only one page.
//!
//! JSON output is one object, as if it came in one response: `{"items":[…],"next":…,"rev":…}`. The other formats
//! print the pages one after the other.

use std::collections::BTreeMap;

use serde_json::{Value, value::RawValue};
use wire::PAGE_MAX;

use super::report::{
    CommandOutput, OutputStyle, StdoutState, cannot_print, print, print_to_reader,
};
use crate::{cli::base::Failure, config::Format};

/// A response that is being printed.
#[derive(Debug)]
pub(crate) struct PagePrinter {
    style: OutputStyle,
    /// The field that contains the items.
    list: &'static str,
    /// Whether a page has been printed.
    is_begun: bool,
    /// The number of printed items.
    items: usize,
}

impl PagePrinter {
    /// Prints nothing yet, so that a failure before the first page prints only the error.
    pub(crate) fn new(style: OutputStyle, list: &'static str) -> Self {
        Self { style, list, is_begun: false, items: 0 }
    }

    /// Prints a page that isn't the last; returns `Gone` if the reader closed the pipe.
    pub(crate) fn print(&mut self, page: &CommandOutput) -> Result<StdoutState, Failure> {
        let text = self.text(page);
        print_to_reader(&text).map_err(|error| cannot_print(&error))
    }

    /// Prints the last page, the other fields of the whole response (an object), and a note for people. If it is
    /// also the first page, JSON is printed as it came.
    pub(crate) fn finish(
        mut self,
        page: &CommandOutput,
        rest: &Value,
        note: Option<&str>,
    ) -> Result<(), Failure> {
        let mut text =
            if self.is_begun { self.text(page) + &self.end(rest) } else { page.render(self.style) };
        if let (Format::Table, Some(note)) = (self.style.format, note) {
            text.extend([" ", note, "\n"]);
        }
        print(&text).map_err(|error| cannot_print(&error))
    }

    fn text(&mut self, page: &CommandOutput) -> String {
        let begin = if self.is_begun { String::new() } else { format!("{{\"{}\":[", self.list) };
        let items = page.items.as_deref().unwrap_or_default();
        let separator = if self.items == 0 || items.is_empty() { "" } else { "," };
        self.is_begun = true;
        self.items += items.len();
        match self.style.format {
            Format::Json => format!("{begin}{separator}{}", items.join(",")),
            Format::Jsonl | Format::Plain | Format::Table => page.render(self.style),
        }
    }

    fn end(&self, rest: &Value) -> String {
        if self.style.format != Format::Json {
            return String::new();
        }
        let field = |(name, value): (&String, &Value)| format!(",\"{name}\":{value}");
        let rest: String = rest.as_object().into_iter().flatten().map(field).collect();
        format!("]{rest}}}\n")
    }
}

/// Returns the items of a response unchanged, including fields that only a newer server knows.
pub(crate) fn items_of(body: &[u8], list: &str) -> Vec<String> {
    let fields: Option<BTreeMap<String, Box<RawValue>>> = serde_json::from_slice(body).ok();
    let items = fields.and_then(|fields| serde_json::from_str(fields.get(list)?.get()).ok());
    let items: Vec<Box<RawValue>> = items.unwrap_or_default();
    items.into_iter().map(|item| Box::<str>::from(item).into()).collect()
}

/// Returns how many items to request next while `left` are wanted.
pub(crate) fn page_size(left: u64) -> u32 {
    u32::try_from(left).unwrap_or(PAGE_MAX).min(PAGE_MAX)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn page(items: &[&str]) -> CommandOutput {
        let items: Vec<String> = items.iter().map(|item| (*item).to_owned()).collect();
        let json = format!("{{\"items\": [{}], \"next\": null}}", items.join(", "));
        CommandOutput {
            json: json.into(),
            plain: items.clone(),
            items: Some(items),
            ..CommandOutput::default()
        }
    }

    /// What is printed of these pages.
    fn printed(format: Format, pages: &[CommandOutput]) -> String {
        let style = OutputStyle { format, is_colored: false, is_terminal: false };
        let mut whole = PagePrinter::new(style, "items");
        let mut texts: Vec<String> = pages.iter().map(|page| whole.text(page)).collect();
        texts.push(whole.end(&json!({"next": null, "rev": 7})));
        texts.concat()
    }

    #[test]
    fn pages_of_json_are_one_object_in_the_end() {
        let pages = [page(&["1", "2"]), page(&[]), page(&["3"])];
        let whole = printed(Format::Json, &pages);
        assert_eq!(whole, "{\"items\":[1,2,3],\"next\":null,\"rev\":7}\n");
        let whole = printed(Format::Json, &[page(&[]), page(&["3"]), page(&["4"])]);
        assert_eq!(whole, "{\"items\":[3,4],\"next\":null,\"rev\":7}\n");
    }

    #[test]
    fn pages_of_any_other_format_follow_each_other() {
        let pages = [page(&["1", "2"]), page(&[]), page(&["3"])];
        for format in [Format::Jsonl, Format::Plain] {
            assert_eq!(printed(format, &pages), "1\n2\n3\n");
        }
    }

    #[test]
    fn items_stay_as_they_came() {
        let body =
            br#"{"rev":7,"items":[{"n":  1.0,"of a newer server":[1]},{"n":2}],"next":null}"#;
        let items = [r#"{"n":  1.0,"of a newer server":[1]}"#, r#"{"n":2}"#];
        assert_eq!(items_of(body, "items"), items);
        assert!(items_of(body, "next").is_empty());
    }

    #[test]
    fn a_page_is_at_most_1000_items() {
        assert_eq!((page_size(7), page_size(1001), page_size(u64::MAX)), (7, 1000, 1000));
    }
}
