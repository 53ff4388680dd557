//! The traces are those of Python 3.15, Node.js 26, Java 25, Go 1.27 and Rust 1.100, with shorter paths and fewer frames.

use super::identifying_parts;
use crate::read::errors::group_of;

const PYTHON: &str = r#"Traceback (most recent call last):
  File "/app/a.py", line 4, in <module>
    charge(sys.argv[1])
    ~~~~~~^^^^^^^^^^^^^
  File "/app/a.py", line 2, in connect
    raise ConnectionError(f"no route for order {n}")
ConnectionError: no route for order 7
"#;

const PYTHON_CLIENT: &str = r#"ConnectionError: no route for order 7
  File "/app/a.py", line 3, in charge
    connect(n)
  File "/app/a.py", line 2, in connect
    raise ConnectionError(f"no route for order {n}")"#;

const NODE: &str = "/app/a.js:1
function connect(n){ throw new TypeError(`no route for order ${n}`) }
                     ^

TypeError: no route for order 7
    at connect (/app/a.js:1:28)
    at charge (/app/a.js:2:21)
    at Module._compile (node:internal/modules/cjs/loader:1968:14)

Node.js v26.15.1
";

const JAVA: &str = "Exception in thread \"main\" java.lang.IllegalStateException: the charge failed
\tat A.charge(A.java:2)
\tat A.main(A.java:3)
Caused by: java.io.IOException: no route for order 7
\tat A.connect(A.java:1)
\tat A.charge(A.java:2)
";

const GO: &str = "panic: no route for order 7

goroutine 1 [running]:
main.connect({0x7ffe626c79bf?, 0x38330ac601e0?})
\t./a.go:4 +0x45
main.main()
\t./a.go:5 +0x2f
";

const RUST: &str = "
thread 'main' (17438) panicked at connect.rs:1:23:
no route for order 7
stack backtrace:
   0: std::panicking::begin_panic::<&str>
             at /rustc/library/std/src/panicking.rs:747:5
   1: a::connect
";

#[test]
fn a_trace_is_reduced_to_its_message_and_its_innermost_frame() {
    let python = "ConnectionError: no route for order 7\nFile \"/app/a.py\", line 2, in connect";
    let java = "java.lang.IllegalStateException: the charge failed\n\
                Caused by: java.io.IOException: no route for order 7\nat A.connect(A.java:1)";
    for (trace, parts) in [
        (PYTHON, python),
        (PYTHON_CLIENT, python),
        (NODE, "TypeError: no route for order 7\nat connect (/app/a.js:1:28)"),
        (JAVA, java),
        (GO, "panic: no route for order 7\nmain.connect"),
        (RUST, "no route for order 7\nat connect.rs:1:23"),
    ] {
        assert_eq!(identifying_parts(trace).unwrap().join("\n"), parts);
    }
    assert_eq!(identifying_parts("no route\nat all"), None);
}

#[test]
fn only_the_message_and_the_innermost_frame_decide_the_group() {
    for trace in [PYTHON, PYTHON_CLIENT, NODE, JAVA, GO, RUST] {
        let group = group_of(trace);
        assert_eq!(group_of(&trace.replace("order 7", "order 123456")), group, "{trace}");
        assert_eq!(group_of(&trace.replace("charge(", "renew(")), group, "{trace}");
        assert_ne!(group_of(&trace.replace("no route", "no card")), group, "{trace}");
        assert_ne!(group_of(&trace.replace("connect", "resolve")), group, "{trace}");
    }
}

#[test]
fn output_before_a_trace_does_not_change_its_group() {
    let output =
        "the command ended with exit status: 1: loading\n".to_owned() + &"...\n".repeat(500);
    for trace in [PYTHON, NODE, JAVA, GO, RUST] {
        assert_eq!(group_of(&format!("{output}{trace}")), group_of(trace), "{trace}");
    }
}

#[test]
fn a_recovered_go_panic_has_the_frame_that_panicked() {
    let recovered = "panic: runtime error: index out of range [3] with length 2
panic({0x5f2a00?, 0xc000016108?})
\t/go/src/runtime/panic.go:783 +0x132
runtime.goPanicIndex(...)
\t/go/src/runtime/panic.go:115
main.(*Shop).charge(0xc000010000)
\t/app/a.go:9 +0x1d
";
    assert_eq!(identifying_parts(recovered).unwrap()[1], "main.(*Shop).charge");
}

#[test]
fn another_cause_or_line_of_the_message_is_another_group() {
    let python = format!(
        "{PYTHON}\nThe above exception was the direct cause of the following exception:\n\n{}",
        PYTHON.replace("ConnectionError: no route", "ChargeError: it failed")
    );
    let node = "TypeError: fetch failed\n    at charge (/app/a.js:2:21) {\n  \
                [cause]: Error: no route\n      at connect (node:net:1:2)\n}";
    let anyhow = "no route\n\nStack backtrace:\n   0: anyhow::msg\n             at /anyhow/src/backtrace.rs:27:14";
    let two_lines = PYTHON.replace("ConnectionError: no route", "ValueError: bad order\nno route");
    let group = "  | Traceback:\n  |   File \"/app/a.py\", line 2, in connect\n  | ExceptionGroup: many\n  \
                 +-+---- 1 ----\n    | OSError: no route\n    +----\n";

    for trace in [&python, node, anyhow, &two_lines, group] {
        assert_ne!(group_of(&trace.replace("no route", "no card")), group_of(trace), "{trace}");
    }
}
