//! Finds what identifies an error in a stack trace of Python, Node.js, Java, Go or Rust.

/// Returns the error's type and message, its root cause if the trace names one, and the innermost frame. `None` without a trace.
pub(super) fn identifying_parts(error: &str) -> Option<Vec<String>> {
    let lines: Vec<&str> = error.lines().map(without_margin).collect();
    let (message, frame) = parse_python(&lines)
        .or_else(|| parse_rust(&lines))
        .or_else(|| parse_go(&lines))
        .or_else(|| parse_node_or_java(&lines))?;

    let cause = root_cause(&lines).map(|line| line.trim().to_owned());
    Some([Some(message), cause, Some(frame.trim().to_owned())].into_iter().flatten().collect())
}

/// Python draws a margin before the lines of an exception group.
fn without_margin(line: &str) -> &str {
    line.trim_start().strip_prefix("| ").unwrap_or(line)
}

fn is_indented(line: &str) -> bool {
    line.starts_with([' ', '\t'])
}

fn is_cause(line: &str) -> bool {
    line.starts_with("Caused by") || line.trim_start().starts_with("[cause]: ")
}

/// Python's interpreter prints the root cause first, with its own frames. The others print it last.
fn root_cause<'a>(lines: &[&'a str]) -> Option<&'a str> {
    let is_link = |line: &&str| {
        line.starts_with("The above exception was")
            || line.starts_with("During handling of the above")
    };
    let Some(first_link) = lines.iter().position(is_link) else {
        return lines.iter().copied().rfind(|line| is_cause(line));
    };

    let first_trace = &lines[..first_link];
    let last_frame = first_trace.iter().rposition(|line| line.starts_with("  File \""))?;
    first_trace[last_frame..].iter().copied().find(|line| !line.is_empty() && !is_indented(line))
}

/// The interpreter prints the exception after the frames. The Python client puts it before them.
fn parse_python<'a>(lines: &[&'a str]) -> Option<(String, &'a str)> {
    let is_frame = |line: &&str| line.starts_with("  File \"") && line.contains("\", line ");
    let outermost = lines.iter().position(is_frame)?;
    let innermost = lines.iter().rposition(is_frame)?;

    // The message may have several lines, and the exceptions of a group follow it.
    let rest = lines[innermost..].iter().skip_while(|line| line.is_empty() || is_indented(line));
    let paragraph: Vec<&str> = rest.copied().take_while(|line| !line.is_empty()).collect();
    if paragraph.first().is_some_and(|line| !is_cause(line) && !line.starts_with("In the group")) {
        let texts = paragraph.into_iter().filter(|line| !line.trim_start().starts_with("+-"));
        return Some((texts.collect::<Vec<_>>().join("\n"), lines[innermost]));
    }

    let before = lines[..outermost].iter().filter(|line| !line.starts_with("  …"));
    Some((before.copied().collect::<Vec<_>>().join("\n"), lines[innermost]))
}

/// `thread 'main' panicked at src/main.rs:2:5:`, and the message in the next line.
fn parse_rust<'a>(lines: &[&'a str]) -> Option<(String, &'a str)> {
    let at = lines.iter().position(|line| line.contains(" panicked at "))?;
    let (_, location) = lines[at].split_once(" panicked ")?;
    let message = lines.get(at + 1)?;
    Some(((*message).to_owned(), location.trim_end_matches(':')))
}

/// A frame has two lines: the function with its arguments, and the indented file.
fn parse_go<'a>(lines: &[&'a str]) -> Option<(String, &'a str)> {
    let frames =
        lines.array_windows().filter(|[_, file]| file.starts_with('\t') && file.contains(".go:"));
    let functions: Vec<&str> =
        frames.filter_map(|[call, _]| Some(call.rsplit_once('(')?.0)).collect();

    // A recovered panic's stack begins with the code that recovered it.
    let after_panic = functions.iter().position(|name| *name == "panic").map_or(0, |at| at + 1);
    let innermost = functions[after_panic..].iter().find(|name| !name.starts_with("runtime"))?;

    let from_marker = |line: &&'a str| {
        let at = line.find("panic: ").or_else(|| line.find("fatal error: "))?;
        Some(&line[at..])
    };
    let message = lines.iter().find_map(from_marker).unwrap_or(lines[0]);
    Some((message.to_owned(), innermost))
}

/// The message precedes the frames, of which the innermost comes first. Each cause follows with its own frames.
fn parse_node_or_java<'a>(lines: &[&'a str]) -> Option<(String, &'a str)> {
    let is_frame = |line: &&str| is_indented(line) && line.trim_start().starts_with("at ");
    let first = lines.iter().position(is_frame)?;
    let last_cause = lines.iter().rposition(|line| is_cause(line)).unwrap_or(0);
    let innermost = lines[last_cause..].iter().copied().find(is_frame).unwrap_or(lines[first]);

    // Other output, or the line of source code, may come before the message. Without a type, nothing shows where that ends.
    let before = &lines[..first];
    let typed =
        before.iter().enumerate().rev().find_map(|(at, line)| Some((at, starting_at_type(line)?)));
    let (start, first_line) = typed.or_else(|| Some((0, *before.first()?)))?;
    let message = [&[first_line], &before[start + 1..]].concat().join("\n");
    Some((message, innermost))
}

/// Returns a line from its first type on, such as `TypeError:`, `Error [ERR_X]:` or `java.io.IOException`.
fn starting_at_type(line: &str) -> Option<&str> {
    let mut rest = line;
    loop {
        let (word, after) = rest.split_once(' ').unwrap_or((rest, ""));
        let name = word.strip_suffix(':');
        let is_name = name.is_some() || after.is_empty() || after.starts_with('[');
        let name = name.unwrap_or(word);
        if is_name && (name.ends_with("Error") || name.ends_with("Exception")) {
            return Some(rest);
        }
        if after.is_empty() {
            return None;
        }
        rest = after;
    }
}

#[cfg(test)]
mod tests;
