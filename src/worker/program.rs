//! Checks whether a program can be started, as far as possible without starting it.

use std::{
    env,
    ffi::{OsStr, OsString},
    fmt, fs,
    io::{self, Read as _},
    os::unix::ffi::OsStrExt as _,
    path::{Path, PathBuf},
};

use rustix::{
    fs::{Access, access},
    io::Errno,
};

/// The folders that are searched for programs if `PATH` isn't set.
const DEFAULT_PATH: &str = "/bin:/usr/bin";
/// How much of a script's first line the system reads, bytes.
const FIRST_LINE_BYTES: u64 = 256;

/// A command that could not be started. Nothing runs.
#[derive(Debug, thiserror::Error)]
#[error("cannot run {}: {error}{hint}", program.display())]
pub struct StartError {
    program: OsString,
    error: io::Error,
    hint: StartErrorCause,
}

/// The likely reason why a program that exists can't be started.
#[derive(Debug, Clone, PartialEq, Eq)]
enum StartErrorCause {
    Nothing,
    /// The script's first line names this interpreter, which doesn't exist.
    NoInterpreter(String),
    /// The script's first line ends with CR LF, as on Windows.
    CarriageReturn,
    /// The program exists, but not the loader that it needs.
    NoLoader,
    /// The program is a text whose first line names no interpreter.
    NoFirstLine,
}

impl StartError {
    /// Adds the probable cause, if the program's file shows it.
    pub(super) fn new(program: &OsStr, error: io::Error) -> Self {
        let hint = match find(program) {
            Err(found) if found.error.kind() == error.kind() => found.hint,
            Ok(()) if error.kind() == io::ErrorKind::NotFound => StartErrorCause::NoLoader,
            Ok(()) if error.raw_os_error() == Some(Errno::NOEXEC.raw_os_error()) => {
                StartErrorCause::NoFirstLine
            }
            Ok(()) | Err(_) => StartErrorCause::Nothing,
        };
        Self { program: program.to_owned(), error, hint }
    }

    /// Whether the program doesn't exist, as opposed to a program that can't be executed.
    pub fn is_not_found(&self) -> bool {
        self.error.kind() == io::ErrorKind::NotFound
    }
}

impl fmt::Display for StartErrorCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nothing => Ok(()),
            Self::NoInterpreter(name) => {
                write!(f, ": its first line names {name}, which doesn't exist")
            }
            Self::CarriageReturn => {
                f.write_str(": it has Windows line endings (CR LF); save it with LF")
            }
            Self::NoLoader => {
                f.write_str(": the file exists, but its loader or a library is missing")
            }
            Self::NoFirstLine => f.write_str(": a script needs a first line like #!/bin/sh"),
        }
    }
}

/// Looks for a program where the system will look, and checks that it can be executed.
///
/// # Errors
/// [`StartError`], if starting the program would fail.
pub fn find(program: &OsStr) -> Result<(), StartError> {
    let failed = |(error, hint)| StartError { program: program.to_owned(), error, hint };
    search_path(program).and_then(|path| check_interpreter(&path)).map_err(failed)
}

type ProgramCheckError = (io::Error, StartErrorCause);

/// The first executable file of this name in the folders of `PATH`. A name with a slash is used as a
/// path.
fn search_path(program: &OsStr) -> Result<PathBuf, ProgramCheckError> {
    if program.as_bytes().contains(&b'/') {
        return may_run(Path::new(program)).map(|()| program.into()).map_err(plain);
    }
    let folders = env::var_os("PATH").unwrap_or_else(|| DEFAULT_PATH.into());
    let mut refused = Errno::NOENT.into();
    for folder in env::split_paths(&folders) {
        let path = folder.join(program);
        match may_run(&path) {
            Ok(()) => return Ok(path),
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => refused = error,
            Err(_) => {}
        }
    }
    Err(plain(refused))
}

fn plain(error: io::Error) -> ProgramCheckError {
    (error, StartErrorCause::Nothing)
}

fn may_run(path: &Path) -> io::Result<()> {
    if fs::metadata(path)?.is_dir() {
        return Err(Errno::ACCESS.into());
    }
    Ok(access(path, Access::EXEC_OK)?)
}

/// Checks that the interpreter in a script's first line exists.
fn check_interpreter(path: &Path) -> Result<(), ProgramCheckError> {
    let mut first_line = Vec::new();
    let read = fs::File::open(path)
        .and_then(|file| file.take(FIRST_LINE_BYTES).read_to_end(&mut first_line));
    let line = first_line.split(|byte| *byte == b'\n').next().unwrap_or_default();
    // An executable file need not be readable.
    let Some(line) = line.strip_prefix(b"#!").filter(|_| read.is_ok()) else { return Ok(()) };
    let mut words = line.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
    let Some(interpreter) = words.next() else { return Ok(()) };
    let is_missing = |name: &[u8]| search_path(OsStr::from_bytes(name)).is_err();
    let named = if interpreter.ends_with(b"/env") {
        // `env` looks for the first word that is neither an option nor a variable.
        words.find(|word| !word.starts_with(b"-") && !word.contains(&b'='))
    } else {
        None
    };
    let missing = [Some(interpreter), named].into_iter().flatten().find(|name| is_missing(name));
    let hint = match missing {
        // The system treats the CR as part of the interpreter's name, although `split` has removed it
        // here.
        _ if line.ends_with(b"\r") => StartErrorCause::CarriageReturn,
        Some(name) => StartErrorCause::NoInterpreter(String::from_utf8_lossy(name).into_owned()),
        None => return Ok(()),
    };
    Err((Errno::NOENT.into(), hint))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[track_caller]
    fn problem(program: impl AsRef<OsStr>) -> StartError {
        find(program.as_ref()).unwrap_err()
    }

    #[test]
    fn a_program_is_found_as_the_system_finds_it() {
        find(OsStr::new("sh")).unwrap();
        find(OsStr::new("/bin/sh")).unwrap();
        assert!(problem("no-such-program").is_not_found());
        assert!(problem("/nonexistent/x").is_not_found());
        assert!(!problem("/").is_not_found());
    }

    #[test]
    fn a_script_is_refused_with_what_is_wrong_with_it() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("script");
        let script = |text: &str, mode| {
            fs::write(&path, text).unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
        };
        script("#!/bin/sh\n", 0o755);
        find(path.as_os_str()).unwrap();
        script("#!/usr/bin/env -S X=1 sh -e\n", 0o755);
        find(path.as_os_str()).unwrap();
        script("#!/bin/sh\n", 0o644);
        assert!(!problem(&path).is_not_found());
        for (text, hint) in [
            ("#!/usr/bin/pyhton x\n", "its first line names /usr/bin/pyhton"),
            ("#!/usr/bin/env pyhton\n", "its first line names pyhton"),
            ("#!/bin/sh\r\nexit\r\n", "CR LF"),
            ("#!/usr/bin/env sh\r\nexit\r\n", "CR LF"),
        ] {
            script(text, 0o755);
            let problem = problem(&path);
            assert!(problem.is_not_found() && problem.to_string().contains(hint), "{problem}");
        }
    }
}
