//! Reads the owner of a data directory without opening the directory.

use std::{io, path::Path};

use crate::{
    Disk, OpenError, codec,
    directory::{Identity, read_cell},
};

/// Returns the label of the peer that a data directory belongs to, or `None` if the directory has no owner yet or
/// doesn't exist. This takes no lock and writes nothing, so another process may have the directory open.
///
/// # Errors
/// Those of [`read_cell`]: [`OpenError::Corrupt`] and [`OpenError::Io`].
pub fn label_of(disk: &dyn Disk, path: &Path) -> Result<Option<String>, OpenError> {
    let file = path.join("identity");
    let body = match read_cell(disk, &file) {
        Ok(Some(body)) => body,
        Ok(None) => return Ok(None),
        Err(OpenError::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => {
            return Ok(None);
        }
        Err(error) => return Err(error),
    };
    match codec::decode::<Identity>(&body) {
        Ok(identity) => Ok(Some(identity.label)),
        Err(error) => Err(OpenError::Corrupt { file, offset: 0, reason: error.to_string() }),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::{
        directory::{DataDirectory, write_cell},
        disk::{MemoryDisk, PowerLossMode},
    };

    // Situation: a process has a directory open. Claim: another process can read its owner. If the directory doesn't
    // exist, it isn't created.
    #[test]
    fn a_directory_says_whose_it_is_without_being_opened() {
        let disk = Arc::new(MemoryDisk::new(PowerLossMode::Lose, 1));
        let data = Path::new("/data");
        assert_eq!(label_of(&*disk, data).unwrap(), None);
        let identity = Identity {
            peer_id: 7,
            cluster: "prod".to_owned(),
            cluster_id: 0,
            group_id: 0,
            label: "a".to_owned(),
        };
        let open = DataDirectory::open(Arc::clone(&disk) as Arc<dyn Disk>, data, identity).unwrap();
        assert_eq!(label_of(&*disk, data).unwrap().as_deref(), Some("a"));
        drop(open);
        write_cell(&*disk, &data.join("identity"), b"nobody's").unwrap();
        assert!(matches!(label_of(&*disk, data), Err(OpenError::Corrupt { .. })));
    }
}
