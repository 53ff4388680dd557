//! The flags of `queue worker --post`.

use std::{fs::File, io::Read as _, time::Duration};

use clap::Args;

use crate::{
    cli::{base::Failure, server::descriptors},
    config::{self, secret_file, text_of},
    worker::{Endpoint, SECRET_PREFIX, Secrets, Signer, Url},
};

/// The size limit of a file of secrets. Their signatures must fit into one header.
const FILE_BYTES_MAX: u64 = 4 << 10;

/// Where to post jobs. The values are checked here and not by clap, whose errors would show them.
#[derive(Debug, Args)]
pub(super) struct PostArgs {
    /// Post each job to this URL (a webhook), instead of running a command.
    #[arg(id = "post", long = "post", value_name = "URL", conflicts_with = "command")]
    url: Option<String>,
    /// Sign requests as Standard Webhooks with each secret in this file, one per line. Required unless the URL is on
    /// this machine.
    #[arg(
        long = "post-secret-file",
        value_name = "FILE",
        requires = "post",
        conflicts_with = "command"
    )]
    secret_file: Option<String>,
    /// Fail the attempt if the URL doesn't respond within this time.
    #[arg(id = "post_timeout", long = "post-timeout", value_name = "DURATION", default_value = "30s",
          value_parser = config::duration, requires = "post", conflicts_with = "command")]
    timeout: Duration,
}

impl PostArgs {
    /// The endpoint that the flags name, if any. Adds its secrets to `secrets`.
    pub(super) fn endpoint(&self, secrets: &Secrets) -> Result<Option<Endpoint>, Failure> {
        let Some(url) = &self.url else { return Ok(None) };
        let invalid = |problem: &str| Failure::usage(format!("--post {problem}"));
        let url = Url::parse(url).map_err(invalid)?;
        if self.timeout.is_zero() {
            return Err(Failure::usage("--post-timeout must be longer than 0, such as `30s`"));
        }
        let signer = self.secret_file.as_deref().map(signer).transpose();
        let signer =
            signer.map_err(|problem| Failure::usage(format!("--post-secret-file: {problem}")))?;
        secrets.add(url.secrets());
        match &signer {
            Some(signer) => secrets.add(signer.secrets()),
            None if url.is_loopback() => {}
            None => {
                return Err(invalid(&format!(
                    "requires --post-secret-file, because {url} isn't a loopback address, so others could post jobs to it"
                )));
            }
        }
        // Each slot has a connection, and no command inherits the limit.
        descriptors::raise_limit();
        Endpoint::new(url, signer, self.timeout).map(Some).map_err(invalid)
    }
}

fn signer(file: &str) -> Result<Signer, String> {
    let mut bytes = Vec::new();
    let read = File::open(file).and_then(|it| it.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes));
    match read {
        Err(_) if file.contains(SECRET_PREFIX) || secret_file(file).is_err() => Err(
            "names no file that can be read, and looks like a secret, which isn't shown here: save it in a file, and name that \
             file"
                .to_owned(),
        ),
        Err(error) => Err(format!("cannot read {file}: {error}")),
        Ok(length) if length as u64 > FILE_BYTES_MAX => Err(format!("{file} is larger than 4 KiB")),
        Ok(_) => text_of(&bytes).and_then(Signer::parse).map_err(|problem| format!("{file} {problem}")),
    }
}
