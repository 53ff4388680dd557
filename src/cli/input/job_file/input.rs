//! The text of a file or pipe, which can be read more than once.

use std::{
    env,
    fs::{self, File},
    io::{self, BufRead, Cursor, IsTerminal as _, Read as _, Seek as _, SeekFrom},
    os::{fd::AsFd as _, unix::fs::OpenOptionsExt as _},
    path::Path,
};

use indicatif::ProgressBar;
use ulid::Ulid;
use wire::BATCH_ITEMS_MAX;

use super::{error::ImportError, parsed_job::JOB_BYTES_MAX};
use crate::cli::{base::Failure, input::decoded::text_reader, output::report::print_stderr};

pub(super) type Text = Box<dyn BufRead + Send>;

/// A text whose beginning has been read.
pub(super) struct Input {
    /// The whole text, or at least as much as the first request holds.
    pub(super) beginning: String,
    /// The text after the beginning; `None` if there is none.
    rest: Option<Text>,
    /// The file, and where its text begins and ends; `None` for a pipe.
    file: Option<(File, u64, u64)>,
    progress: ProgressBar,
}

/// Opens a file, or stdin for `-`.
pub(crate) fn open(path: &Path) -> Result<File, Failure> {
    let cannot = |error| Failure::usage(format!("cannot read {}: {error}", path.display()));
    if path == Path::new("-") {
        if io::stdin().is_terminal() {
            print_stderr("reading jobs from the terminal; end with Ctrl-D on an empty line\n");
        }
        return io::stdin().as_fd().try_clone_to_owned().map(File::from).map_err(cannot);
    }
    if path.is_dir() {
        return Err(cannot(io::Error::other("it is a folder")));
    }
    File::open(path).map_err(cannot)
}

/// Creates a file without a name, which only this process can read.
pub(crate) fn temporary_file() -> io::Result<File> {
    let path = env::temp_dir().join(format!("quorate-items-{}", Ulid::generate()));
    let file = File::options().read(true).write(true).create_new(true).mode(0o600).open(&path)?;
    fs::remove_file(path).map(|()| file)
}

impl Input {
    pub(super) fn new(file: File, progress: ProgressBar) -> Result<Self, ImportError> {
        let opened = || {
            let metadata = file.metadata()?;
            let start = if metadata.is_file() { Some((&file).stream_position()?) } else { None };
            let text = text_reader(Box::new(file.try_clone()?))?;
            Ok((text, start.map(|start| (file, start, metadata.len()))))
        };
        let (text, file) = opened().map_err(|error| ImportError::from_io(1, &error))?;

        let mut input =
            Self { beginning: String::new(), rest: Some(Box::new(text)), file, progress };
        input.read_until(BATCH_ITEMS_MAX, JOB_BYTES_MAX)?;
        Ok(input)
    }

    /// Whether the beginning is the whole text.
    pub(super) fn is_whole(&self) -> bool {
        self.rest.is_none()
    }

    /// Whether the text can be read only once.
    pub(super) fn is_stream(&self) -> bool {
        self.file.is_none() && !self.is_whole()
    }

    /// Extends the beginning to this length, or to the end of the text.
    pub(super) fn read_on(&mut self, bytes: usize) -> Result<(), ImportError> {
        self.read_until(usize::MAX, bytes)
    }

    fn read_until(&mut self, lines_max: usize, bytes_max: usize) -> Result<(), ImportError> {
        let mut lines = 0;
        while let Some(rest) = &mut self.rest
            && lines < lines_max
            && self.beginning.len() < bytes_max
        {
            let piece = rest.fill_buf().map_err(|error| ImportError::from_io(1, &error))?;
            let text = String::from_utf8_lossy(piece);
            lines += text.lines().filter(|line| !line.trim().is_empty()).count();
            self.beginning.push_str(&text);
            match piece.len() {
                0 => self.rest = None,
                length => rest.consume(length),
            }
        }
        Ok(())
    }

    /// Copies a pipe to a temporary file, so that it can be read again.
    pub(super) fn spool(&mut self) -> Result<(), ImportError> {
        if !self.is_stream() {
            return Ok(());
        }
        let mut copy = temporary_file().map_err(ImportError::Spool)?;
        let length = io::copy(&mut self.text()?, &mut copy).map_err(|error| {
            let is_of_input = error.raw_os_error().is_none();
            if is_of_input { ImportError::from_io(1, &error) } else { ImportError::Spool(error) }
        })?;
        self.file = Some((copy, 0, length));
        Ok(())
    }

    /// Returns the text from its start. What is appended to a file meanwhile is left out, because nothing has checked it.
    pub(super) fn text(&mut self) -> Result<Text, ImportError> {
        let beginning = Cursor::new(self.beginning.clone());
        let Some(rest) = &mut self.rest else { return Ok(Box::new(beginning)) };
        let Some((file, start, end)) = &self.file else {
            let rest = std::mem::replace(rest, Box::new(io::empty()));
            return Ok(Box::new(self.progress.wrap_read(beginning.chain(rest))));
        };

        let length = end.saturating_sub(*start);
        super::show_length(&self.progress, length);
        let reopened = || {
            let mut file = file.try_clone()?;
            file.seek(SeekFrom::Start(*start))?;
            text_reader(Box::new(self.progress.wrap_read(file.take(length))))
        };
        Ok(Box::new(reopened().map_err(|error| ImportError::from_io(1, &error))?))
    }
}
