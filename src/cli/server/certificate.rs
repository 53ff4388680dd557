//! Reads the files of a certificate from elsewhere, at the start and whenever they change.

use std::{path::PathBuf, time::Duration};

use quorate::http::Tls;
use tls::ExternalCertificate;
use tokio::{task::spawn_blocking, time::sleep};

use crate::{
    cli::{
        base::Failure,
        input::key_files::{read, unusable},
    },
    config::Config,
};

/// How often to read the files. Their dates say too little: Kubernetes and certbot replace links.
const READ_EVERY: Duration = Duration::from_secs(2);

/// The files of a certificate, and their last usable contents.
pub(super) struct CertificateWatcher {
    files: CertificatePaths,
    tls: Tls,
    served: Option<CertificateAndKeyBytes>,
}

impl CertificateWatcher {
    /// Makes `tls` serve the configured certificate, if there is one.
    pub(super) fn serve(config: &Config, tls: Option<&Tls>) -> Result<Option<Self>, Failure> {
        let Some((files, tls)) = CertificatePaths::from_config(config).zip(tls.cloned()) else {
            return Ok(None);
        };
        let mut files = Self { files, tls, served: None };
        files.read()?;
        Ok(Some(files))
    }

    /// Serves each new certificate, until the future is dropped. While the files are unusable, the last one stays.
    pub(super) async fn follow(mut self) {
        let mut last_error = None;
        loop {
            sleep(READ_EVERY).await;
            let reading = spawn_blocking(move || (self.read().err(), self));
            let Ok((failure, files)) = reading.await else { return };
            self = files;
            let error = failure.map(|failure| failure.message().to_owned());
            if let Some(error) = error.as_ref().filter(|_| error != last_error) {
                tracing::warn!("the server keeps its last certificate: {error}");
            }
            last_error = error;
        }
    }

    fn read(&mut self) -> Result<(), Failure> {
        let files = self.files.read()?;
        if self.served.as_ref() != Some(&files) {
            self.tls.set_outside(self.files.parse(&files, &self.tls)?);
            self.served = Some(files);
            let file = self.files.certificate.display();
            tracing::info!(%file, "serving this certificate for its host names");
        }
        Ok(())
    }
}

/// Checks the configured certificate, if there is one, as a server with `tls` does at its start.
pub(super) fn check(config: &Config, tls: Option<&Tls>) -> Result<(), Failure> {
    let Some((files, tls)) = CertificatePaths::from_config(config).zip(tls) else { return Ok(()) };
    files.parse(&files.read()?, tls).map(drop)
}

/// The files of `tls_cert_file` and `tls_key_file`.
struct CertificatePaths {
    certificate: PathBuf,
    key: PathBuf,
}

/// The contents of both files.
type CertificateAndKeyBytes = (Vec<u8>, Vec<u8>);

impl CertificatePaths {
    fn from_config(config: &Config) -> Option<Self> {
        let (certificate, key) = config.tls_cert_file.clone().zip(config.tls_key_file.clone())?;
        Some(Self { certificate, key })
    }

    fn read(&self) -> Result<CertificateAndKeyBytes, Failure> {
        Ok((read("tls_cert_file", &self.certificate)?, read("tls_key_file", &self.key)?))
    }

    fn parse(
        &self,
        (chain, key): &CertificateAndKeyBytes,
        tls: &Tls,
    ) -> Result<ExternalCertificate, Failure> {
        let parsed = ExternalCertificate::parse(chain, key);
        let checked = parsed.and_then(|parsed| tls.check_outside(&parsed).map(|()| parsed));
        checked.map_err(|error| {
            if error.is_of_key() {
                unusable("tls_key_file", &self.key, &error.to_string())
            } else {
                unusable("tls_cert_file", &self.certificate, &error.to_string())
            }
        })
    }
}
