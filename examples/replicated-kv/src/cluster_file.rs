//! Reads `[cluster]` from the configuration file.

use std::path::Path;

use replink_transport::config::{Config, DriverChoice};

/// The smallest usable `max_frame_size`. A frame must hold a 1 MiB value or snapshot chunk plus its envelope.
const FRAME_SIZE_MIN: u32 = 2 * 1024 * 1024;

/// Loads the file, which may omit its roster, and checks the settings that the store depends on.
pub(crate) fn read(path: &Path) -> Result<Config, String> {
    let loader = Config::loader().optional_nodes().environment_overrides();
    let (config, file) = (loader.load(path).map_err(|errors| errors.to_string())?, path.display());
    if config.link.max_frame_size < FRAME_SIZE_MIN {
        return Err(format!(
            "{file} sets cluster.link.max_frame_size below 2MiB, which is too small for a 1 MiB value or \
             snapshot chunk; raise it"
        ));
    }
    if config.link.driver == DriverChoice::IoUring {
        return Err(format!(
            "{file} sets cluster.link.driver = \"io_uring\", but the store polls its links with tokio; set it to \
             \"auto\" or \"poll\""
        ));
    }
    Ok(config)
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    const NODES: &str = "[[cluster.nodes]]\nid = 0\naddress = '127.0.0.1:7400'\n";

    fn load(extra: &str, mode: u32) -> Result<Config, String> {
        let directory = tempfile::TempDir::new().unwrap();
        let path = directory.path().join("cluster.toml");
        let key = "a-secret-of-a-test-of-32-bytes-or-more";
        fs::write(&path, format!("[cluster]\nname = 'test'\nauth.shared_secret = '{key}'\n{extra}")).unwrap();
        fs::set_permissions(&path, Permissions::from_mode(mode)).unwrap();
        read(&path)
    }

    /// With smaller frames, large writes would fail with "no leader".
    #[test]
    fn max_frame_size_below_2_mib_is_rejected() {
        for (size, fits) in [("1MiB", false), ("2047KiB", false), ("2MiB", true)] {
            for nodes in [NODES, ""] {
                let read = load(&format!("link.max_frame_size = '{size}'\n{nodes}"), 0o600);
                assert_eq!(read.is_ok(), fits, "{size}: {read:?}");
            }
        }
    }

    /// The check must catch this before a hot upgrade stops the running process.
    #[test]
    fn io_uring_driver_is_rejected() {
        for (driver, fits) in [("io_uring", false), ("auto", true), ("poll", true)] {
            assert_eq!(load(&format!("link.driver = '{driver}'\n{NODES}"), 0o600).is_ok(), fits, "{driver}");
        }
    }

    #[test]
    fn readable_key_is_refused_with_or_without_a_roster() {
        for nodes in [NODES, ""] {
            let error = load(nodes, 0o644).unwrap_err();
            assert!(error.contains("mode 0644"), "{error}");
            load(nodes, 0o600).unwrap();
        }
    }
}
