//! A terminal of 24 lines and 80 columns, for commands that draw a screen and read keys.

use std::{
    io::{Read as _, Write as _},
    process::{Child, Command, Stdio},
    sync::mpsc::{self, Receiver},
    thread,
};

use crate::harness::{TIMEOUT, User};

pub(crate) struct Terminal {
    script: Child,
    output: Receiver<String>,
    /// The output that no wait has passed yet.
    unread: String,
}

impl Terminal {
    /// Runs `queue` with these words. Afterwards the terminal shows `ended with CODE`, and its own settings.
    pub(crate) fn run(user: &User, words: &str) -> Self {
        let queue = env!("CARGO_BIN_EXE_queue");
        let shell = format!("stty rows 24 cols 80; '{queue}' {words}; echo ended with $?; stty -a");
        let mut script = Command::new("script")
            .args(["-qfc", &shell, "/dev/null"])
            .envs([("TMPDIR", user.home.path().as_os_str()), ("TERM", "xterm".as_ref())])
            .env("NO_COLOR", "1")
            .env_remove("QUEUE_CONFIG")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let (mut stdout, (tell, output)) = (script.stdout.take().unwrap(), mpsc::channel());
        thread::spawn(move || {
            let mut bytes = [0; 4096];
            while let Ok(count @ 1..) = stdout.read(&mut bytes) {
                let _ = tell.send(String::from_utf8_lossy(&bytes[..count]).into_owned());
            }
        });
        Self { script, output, unread: String::new() }
    }

    /// Waits for this text, after the last text or key.
    pub(crate) fn wait_for(&mut self, expected: &str) {
        let deadline = std::time::Instant::now() + TIMEOUT;
        while !self.unread.contains(expected) {
            let more = self.output.recv_timeout(deadline - std::time::Instant::now());
            self.unread += &more.unwrap_or_else(|_| panic!("{expected}: {}", self.unread));
        }
        self.unread = self.unread.split_once(expected).unwrap().1.to_owned();
    }

    pub(crate) fn press(&mut self, key: &str) {
        self.unread.clear();
        self.script.stdin.as_mut().unwrap().write_all(key.as_bytes()).unwrap();
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        drop(self.script.kill());
        drop(self.script.wait());
    }
}
