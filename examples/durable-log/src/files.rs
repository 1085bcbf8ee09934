//! [`Files`]: a directory of JSON files, each of which survives a crash either whole or unchanged.

use std::io;
use std::path::{Path, PathBuf};

use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::fs::{self, File};

#[derive(Clone)]
pub(crate) struct Files {
    directory: PathBuf,
}

impl Files {
    pub(crate) async fn open(directory: PathBuf) -> io::Result<Self> {
        fs::create_dir_all(&directory).await?;
        sync(&directory.join("..")).await?;
        Ok(Self { directory })
    }

    /// Returns `None` if the file has never been written.
    pub(crate) async fn read<T: DeserializeOwned>(&self, name: &str) -> io::Result<Option<T>> {
        let path = self.directory.join(name);
        let value = match fs::read(&path).await {
            Ok(bytes) => serde_json::from_slice(&bytes).map_err(io::Error::from),
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => Err(error),
        };
        value.map(Some).map_err(|error| io::Error::other(format!("cannot read {}: {error}", path.display())))
    }

    /// Returns once the disk has `value`.
    pub(crate) async fn write(&self, name: &str, value: &impl Serialize) -> io::Result<()> {
        let path = self.directory.join(name);
        let temporary = path.with_extension("new");
        fs::write(&temporary, serde_json::to_vec(value)?).await?;
        sync(&temporary).await?;
        fs::rename(temporary, path).await?;
        sync(&self.directory).await
    }
}

async fn sync(path: &Path) -> io::Result<()> {
    File::open(path).await?.sync_all().await
}
