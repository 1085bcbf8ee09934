//! Copies Linux extended attributes, which hold a file's POSIX ACL and security label.

use std::fs::File;
use std::io;
use std::path::Path;

use rustix::fs::{XattrFlags, fgetxattr, flistxattr, fremovexattr, fsetxattr, getxattr};
use rustix::io::Errno;

/// The kernel's limit on the size of one value, and of the list of names.
const SIZE_MAX: usize = 64 * 1024;

const ACL: &[u8] = b"system.posix_acl_access";

/// Attributes that hold a hash or signature of the content, and so are wrong for a changed file.
const CONTENT_HASHES: [&[u8]; 2] = [b"security.ima", b"security.evm"];

/// Returns whether the file at `path` has a POSIX ACL.
pub(super) fn has_acl(path: &Path) -> bool {
    getxattr(path, ACL, &mut vec![0; SIZE_MAX][..]).is_ok()
}

/// Gives the new file `to` the extended attributes of `from`.
pub(super) fn copy(from: &File, to: &File) -> io::Result<()> {
    let mut list = vec![0; SIZE_MAX];
    let len = match flistxattr(from, &mut list[..]) {
        Err(Errno::NOTSUP) => return Ok(()),
        len => len?,
    };
    let mut names: Vec<_> = list[..len].split(|&byte| byte == 0).filter(|name| !name.is_empty()).collect();
    names.retain(|name| !CONTENT_HASHES.contains(name));
    // The ACL goes last, because it may take away the write permission that `user.*` attributes require.
    names.sort_by_key(|name| name.starts_with(b"system."));
    // The new file may have inherited the default ACL of its directory.
    if !names.contains(&ACL) && value(to, ACL).is_ok() {
        fremovexattr(to, ACL)?;
    }
    for name in names {
        copy_one(from, to, name).map_err(|error| {
            let (name, error) = (String::from_utf8_lossy(name), io::Error::from(error));
            io::Error::new(error.kind(), format!("can't preserve its attribute {name}: {error}"))
        })?;
    }
    Ok(())
}

fn copy_one(from: &File, to: &File, name: &[u8]) -> Result<(), Errno> {
    let wanted = value(from, name)?;
    // Setting a security label can need a privilege even if the label does not change.
    if value(to, name).is_ok_and(|current| current == wanted) {
        return Ok(());
    }
    fsetxattr(to, name, &wanted, XattrFlags::empty())
}

fn value(file: &File, name: &[u8]) -> Result<Vec<u8>, Errno> {
    let mut value = vec![0; SIZE_MAX];
    let len = fgetxattr(file, name, &mut value[..])?;
    value.truncate(len);
    Ok(value)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{MetadataExt, PermissionsExt};

    use replink_tests::skip::skipped;
    use rustix::fs::setxattr;

    use super::*;
    use crate::rotate::disk::{check_readers, replace};

    const NO_ACLS: &str = "the file system has no ACLs";

    /// Encodes `user::rw-, user:SELF:r--, group::---, mask::r--, other::---` in the kernel's format.
    fn acl() -> Vec<u8> {
        const NO_ID: u32 = u32::MAX;
        let user = rustix::process::geteuid().as_raw();
        let mut acl = 2u32.to_le_bytes().to_vec();
        for (tag, rights, id) in
            [(1u16, 6u16, NO_ID), (2, 4, user), (4, 0, NO_ID), (16, 4, NO_ID), (32, 0, NO_ID)]
        {
            acl.extend([&tag.to_le_bytes()[..], &rights.to_le_bytes(), &id.to_le_bytes()].concat());
        }
        acl
    }

    /// Sets an attribute. Returns `false` if the file system does not support it.
    fn set(path: &Path, name: &[u8], value: &[u8]) -> bool {
        match setxattr(path, name, value, XattrFlags::empty()) {
            Err(Errno::NOTSUP) => false,
            result => result.map(|()| true).unwrap(),
        }
    }

    #[test]
    fn replaced_file_keeps_its_acl_and_attributes() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("cluster.toml");
        fs::write(&path, "before").unwrap();
        let attributes = [(ACL, acl()), (b"user.ticket", b"OPS-17".to_vec())];
        let supported: Vec<_> =
            attributes.into_iter().filter(|(name, value)| set(&path, name, value)).collect();
        if supported.len() < 2 {
            skipped("an ACL or a user attribute, which the file system does not support");
        }
        let mode = fs::metadata(&path).unwrap().mode();
        replace(&path, "before", "after").unwrap();
        for (name, expected) in supported {
            assert_eq!(value(&File::open(&path).unwrap(), name), Ok(expected));
        }
        assert_eq!(fs::metadata(&path).unwrap().mode(), mode);
    }

    #[test]
    fn replaced_file_does_not_inherit_the_default_acl_of_its_directory() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("cluster.toml");
        fs::write(&path, "before").unwrap();
        if !set(directory.path(), b"system.posix_acl_default", &acl()) {
            return skipped(NO_ACLS);
        }
        replace(&path, "before", "after").unwrap();
        assert!(!has_acl(&path));
    }

    #[test]
    fn new_key_without_the_acl_of_the_old_one_is_refused() {
        let [old, new] = [(); 2].map(|()| tempfile::NamedTempFile::new().unwrap());
        if !set(old.path(), ACL, &acl()) {
            return skipped(NO_ACLS);
        }
        let problem = check_readers(old.path(), new.path()).unwrap_err();
        assert!(problem.contains("setfacl") && !problem.contains("chmod"), "{problem}");
        // The old file's mask and its rights for other users are not copied.
        fs::set_permissions(&old, PermissionsExt::from_mode(0o666)).unwrap();
        let problem = check_readers(old.path(), new.path()).unwrap_err();
        assert!(problem.contains("setfacl --set-file=- -m mask::r,other::- "), "{problem}");
        set(new.path(), ACL, &acl());
        assert_eq!(check_readers(old.path(), new.path()), Ok(()));
    }
}
