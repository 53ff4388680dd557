//! A page's blocks, and the account of which of them ran.

use std::{
    collections::BTreeMap,
    fmt::Write as _,
    fs,
    io::{self, Write as _},
    path::Path,
    sync::Mutex,
};

/// The pages for operators, each with its name in [`INSTALL`].
pub(crate) const PAGES: [(&str, &str); 9] = [
    ("cluster", "docs/cluster.md"),
    ("security", "docs/security.md"),
    ("production", "docs/production.md"),
    ("recover", "docs/recover.md"),
    ("upgrade", "docs/upgrade.md"),
    ("troubleshooting", "docs/troubleshooting.md"),
    ("metrics", "docs/metrics.md"),
    ("packaging", "packaging/README.md"),
    ("kubernetes", "docs/kubernetes.md"),
];
/// The script that runs blocks as root. It takes them with `$(PAGE 'WORDS')`.
const INSTALL: &str = "packaging/test/install.sh";

/// Commands or settings, as a page has them.
#[derive(Debug, Clone)]
pub(crate) struct Block {
    /// The file and the line.
    pub(crate) location: String,
    pub(crate) text: String,
    /// The page's reason why it can't run.
    mark: Option<String>,
}

impl Block {
    /// Commands that come from another file than a page.
    pub(crate) fn new(location: &str, text: String) -> Self {
        Self { location: location.to_owned(), text, mark: None }
    }

    /// The block with a value that the page leaves to its reader.
    #[track_caller]
    pub(crate) fn with(&self, example: &str, value: &str) -> Self {
        assert!(self.text.contains(example), "{} has no {example}", self.location);
        Self { text: self.text.replace(example, value), ..self.clone() }
    }

    /// Of a block that shows a terminal: the commands, and what they print.
    pub(crate) fn session(&self) -> (Self, String) {
        let commands = self.text.lines().filter_map(|line| line.strip_prefix("$ "));
        let printed = self.text.lines().filter(|line| !line.starts_with("$ "));
        let text = commands.collect::<Vec<_>>().join("\n");
        (Self { text, ..self.clone() }, printed.collect::<Vec<_>>().join("\n"))
    }
}

/// A page for operators.
pub(crate) struct Page {
    name: &'static str,
    path: &'static str,
    blocks: Vec<Block>,
    /// The blocks that a test has taken, by their index, with the reason if it skipped them.
    taken: Mutex<BTreeMap<usize, Option<String>>>,
}

impl Page {
    pub(crate) fn named(name: &str) -> Self {
        let (name, path) = PAGES.into_iter().find(|page| page.0 == name).unwrap();
        Self::parse(name, path, &read(path))
    }

    fn parse(name: &'static str, path: &'static str, page: &str) -> Self {
        let (mut blocks, mut before) = (Vec::new(), "");
        let mut lines = page.lines().zip(1..);
        while let Some((line, number)) = lines.next() {
            if let Some(indent) = line.find("```").filter(|at| line[..*at].trim().is_empty()) {
                let inside = lines.by_ref().take_while(|(line, _)| line.trim() != "```");
                let text = inside.flat_map(|(line, _)| [line.get(indent..).unwrap_or(""), "\n"]);
                let mark = before.trim().strip_prefix("<!-- not run: ");
                let mark = mark.and_then(|mark| mark.strip_suffix(" -->")).map(str::to_owned);
                blocks.push(Block {
                    location: format!("{path}:{number}"),
                    text: text.collect(),
                    mark,
                });
            }
            before = line;
        }
        Self { name, path, blocks, taken: Mutex::default() }
    }

    /// Takes the only block that has these words, to run it.
    #[track_caller]
    pub(crate) fn block(&self, words: &str) -> Block {
        let index = self.find(words);
        self.taken.lock().unwrap().insert(index, None);
        self.blocks[index].clone()
    }

    /// Notes that this machine lacks the Debian package that a block needs.
    #[track_caller]
    pub(crate) fn skip(&self, words: &str, package: &str) {
        let reason = format!("skipped: it needs the package {package}");
        self.taken.lock().unwrap().insert(self.find(words), Some(reason));
    }

    /// Notes that a script outside these tests runs a block.
    #[track_caller]
    pub(crate) fn leave_to(&self, script: &str, words: &str) {
        self.taken.lock().unwrap().insert(self.find(words), Some(format!("run only by {script}")));
    }

    #[track_caller]
    fn find(&self, words: &str) -> usize {
        let found = (0..self.blocks.len()).filter(|index| self.blocks[*index].text.contains(words));
        let found: Vec<usize> = found.collect();
        assert_eq!(found.len(), 1, "one block of {} must have {words:?}", self.path);
        found[0]
    }

    /// Fails if a block is left over. Prints how many ran, and the others.
    pub(crate) fn finish(self) {
        let account = self.account(&read(INSTALL)).unwrap_or_else(|faults| panic!("{faults}"));
        // Unlike `eprint!`, this shows when the test passes.
        io::stderr().write_all(account.as_bytes()).unwrap();
    }

    fn account(&self, install: &str) -> Result<String, String> {
        let call = format!("$({} '", self.name);
        let as_root = install.split(&call).skip(1).map(|rest| rest.split_once('\'').unwrap().0);
        let as_root: Vec<usize> = as_root.map(|words| self.find(words)).collect();
        let taken = self.taken.lock().unwrap();
        let (mut run, mut others, mut faults) = (0, String::new(), String::new());
        for (index, Block { location, text, mark }) in self.blocks.iter().enumerate() {
            _ = match (mark, taken.get(&index), as_root.contains(&index)) {
                (Some(reason), None, false) => writeln!(others, "  {location} is marked: {reason}"),
                (Some(_), ..) => writeln!(faults, "{location} runs: remove its mark"),
                (None, None, false) => writeln!(
                    faults,
                    "{location} runs in no test: add it to one, or write `<!-- not run: REASON -->` before it"
                ),
                (None, _, false) if text.contains("sudo ") => {
                    writeln!(faults, "{location} needs root: add it to {INSTALL}")
                }
                (None, None, true) => writeln!(others, "  {location} runs only in {INSTALL}"),
                (None, Some(Some(reason)), _) => writeln!(others, "  {location} is {reason}"),
                (None, Some(None), _) => {
                    run += 1;
                    Ok(())
                }
            };
        }
        let account = format!("{}: {run} of {} blocks ran\n{others}", self.path, self.blocks.len());
        if faults.is_empty() { Ok(account) } else { Err(faults) }
    }
}

/// Reads a file of the project.
pub(crate) fn read(path: &str) -> String {
    fs::read_to_string(root().join(path)).unwrap()
}

pub(crate) fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

#[test]
fn a_block_must_run_or_be_marked() {
    let text = "1. Step\n   ```sh\n   sudo one\n   ```\n<!-- not run: why -->\n```\ntwo\n```\n```\nthree\n```";
    let (page, install) = (Page::parse("p", "p.md", text), "on a \"$(p 'one')\"");
    assert_eq!(page.block("one").text, "sudo one\n");
    assert!(page.account(install).unwrap_err().starts_with("p.md:9 runs in no test"));
    page.block("three");
    assert!(page.account("").unwrap_err().starts_with("p.md:2 needs root"));
    let account = page.account(install).unwrap();
    assert_eq!(account, "p.md: 2 of 3 blocks ran\n  p.md:6 is marked: why\n");
    page.block("two");
    assert_eq!(page.account(install).unwrap_err(), "p.md:6 runs: remove its mark\n");
}
