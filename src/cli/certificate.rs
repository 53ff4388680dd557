//! Reads the files of a certificate from elsewhere, at the start and whenever they change.

use std::{fs, path::PathBuf, time::Duration};

use tls::{OutsideCertificate, OutsideError};
use tokio::{task::spawn_blocking, time::sleep};

use super::{Failure, server::unusable};
use crate::{config::Config, http::Tls};

/// How often to read the files. Their dates say too little: Kubernetes and certbot replace links.
const READ_EVERY: Duration = Duration::from_secs(2);

/// The files of `tls_cert_file` and `tls_key_file`, and the last certificate that was read.
pub(super) struct CertificateFiles {
    certificate: PathBuf,
    key: PathBuf,
    tls: Tls,
    served: Vec<u8>,
}

impl CertificateFiles {
    /// Makes `tls` serve the configured certificate, if there is one.
    pub(super) fn serve(config: &Config, tls: Option<&Tls>) -> Result<Option<Self>, Failure> {
        let files = config.tls_cert_file.clone().zip(config.tls_key_file.clone());
        let Some(((certificate, key), tls)) = files.zip(tls.cloned()) else { return Ok(None) };
        let mut files = Self { certificate, key, tls, served: Vec::new() };
        files.read()?;
        Ok(Some(files))
    }

    /// Serves each new certificate, until the future is dropped. While the files are unusable, the last one stays.
    pub(super) async fn follow(mut self) {
        let mut last_fault = None;
        loop {
            sleep(READ_EVERY).await;
            let reading = spawn_blocking(move || (self.read().err(), self));
            let Ok((failure, files)) = reading.await else { return };
            self = files;
            let fault = failure.map(|failure| failure.message().to_owned());
            if let Some(fault) = fault.as_ref().filter(|_| fault != last_fault) {
                tracing::warn!("the server keeps its last certificate: {fault}");
            }
            last_fault = fault;
        }
    }

    fn read(&mut self) -> Result<(), Failure> {
        let of_certificate = |reason: String| unusable("tls_cert_file", &self.certificate, &reason);
        let of_key = |reason: String| unusable("tls_key_file", &self.key, &reason);
        let chain =
            fs::read(&self.certificate).map_err(|error| of_certificate(error.to_string()))?;
        if chain == self.served && !chain.is_empty() {
            return Ok(());
        }
        let key = fs::read(&self.key).map_err(|error| of_key(error.to_string()))?;
        let certificate = OutsideCertificate::parse(&chain, &key).map_err(|error| match error {
            OutsideError::Certificate => of_certificate(error.to_string()),
            OutsideError::Key => of_key(error.to_string()),
        })?;
        self.tls.set_outside(certificate);
        self.served = chain;
        tracing::info!(file = %self.certificate.display(), "serves this certificate for its names");
        Ok(())
    }
}
