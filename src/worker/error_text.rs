//! The error text of a failed command. The most informative line comes first, because people see it first and errors
//! are grouped by it.

/// The number of characters of an error that decide its group (`state::errors`).
const GROUPED_BY: usize = 300;

/// The error of a command whose end is described by `ended`, and whose last output was `output`.
pub(super) fn error(ended: &str, output: &str) -> String {
    let line = main_line(output);
    match output {
        "" => ended.to_owned(),
        _ if line == output => format!("{line}\n{ended}"),
        // Pads with spaces, so that the rest of the output doesn't put equal errors into different groups.
        _ => format!("{:<GROUPED_BY$}\n{output}", format!("{line}\n{ended}")),
    }
}

/// The line that says what went wrong: the exception's line if there is a stack trace, else the last line.
fn main_line(output: &str) -> &str {
    let lines: Vec<&str> = output.lines().filter(|line| !line.trim().is_empty()).collect();
    let is_indented = |line: &str| line.starts_with([' ', '\t']);
    let after_last = |is_head: &dyn Fn(&str) -> bool| {
        let head = lines.iter().rposition(|line| is_head(line))?;
        lines[head + 1..].iter().find(|line| !is_indented(line))
    };
    let python = || after_last(&|line| line.starts_with("Traceback (most recent call last)"));
    let rust = || after_last(&|line| line.contains(" panicked at "));
    let go = || lines.iter().rfind(|line| line.starts_with("panic: "));
    // In JavaScript and Java the stack frames come after the error's line.
    let is_frame = |line: &str| is_indented(line) && line.trim_start().starts_with("at ");
    let above_frames = || {
        let pair = lines.windows(2).rfind(|pair| !is_indented(pair[0]) && is_frame(pair[1]));
        pair.map(|pair| &pair[0])
    };
    let line = python().or_else(rust).or_else(go).or_else(above_frames).or(lines.last());
    line.map_or("", |line| line.trim())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_line_that_says_what_went_wrong_comes_first() {
        for (output, message) in [
            ("no disk", "no disk"),
            ("reading a.txt\nno disk", "no disk"),
            (
                "begins\nTraceback (most recent call last):\n  File \"a.py\", line 1, in <module>\nValueError: no disk\n  it is full\nsee the manual",
                "ValueError: no disk",
            ),
            (
                "a.js:1\nthrow new Error('no disk')\n^\n\nError: no disk\n    at Object.<anonymous> (a.js:1:7)\n    at node:internal\n\nNode.js v22.0.0",
                "Error: no disk",
            ),
            (
                "Exception in thread \"main\" X: a\n\tat A.main(A.java:3)\nCaused by: Y: no disk\n\tat B.b(B.java:3)\n\t... 1 more",
                "Caused by: Y: no disk",
            ),
            (
                "thread 'main' panicked at src/main.rs:2:5:\nno disk\nnote: run with `RUST_BACKTRACE=1` environment variable to display a backtrace",
                "no disk",
            ),
            (
                "panic: no disk\n\ngoroutine 1 [running]:\nmain.main()\n\ta.go:4 +0x18\nexit status 2",
                "panic: no disk",
            ),
        ] {
            assert_eq!(main_line(output), message);
            assert!(error("it ended", output).starts_with(&format!("{message}\nit ended")));
        }
        assert_eq!(error("it ended", ""), "it ended");
    }

    #[test]
    fn what_else_was_printed_does_not_decide_the_group_of_an_error() {
        let beginning =
            |output| error("it ended", output).chars().take(GROUPED_BY).collect::<String>();
        assert_eq!(beginning("mail to ann\nno disk"), beginning("mail to bob\nno disk"));
        assert!(error("it ended", "mail to ann\nno disk").ends_with("\nmail to ann\nno disk"));
    }
}
