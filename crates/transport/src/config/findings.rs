//! [`Findings`]: what loading has noticed about the secrets, and which of that stops it.

use std::cell::RefCell;

use super::access::is_secret_volume;
use super::reader::Reporter;
use super::remarks::SecretRemark;

/// The remarks about the secrets, each with the key of `[cluster.auth]` that it concerns.
///
/// Whether a remark is an error is known only at the end, because a variable can enable authentication.
#[derive(Default, Debug)]
pub(super) struct Findings(RefCell<Vec<(Option<String>, SecretRemark)>>);

impl Findings {
    /// Adds `remarks` about `key`, or about the whole table.
    pub(super) fn add(&self, key: Option<&str>, remarks: impl IntoIterator<Item = SecretRemark>) {
        let mut findings = self.0.borrow_mut();
        for remark in remarks {
            if !findings.iter().any(|(_, known)| concern_one_volume(known, &remark)) {
                findings.push((key.map(str::to_owned), remark));
            }
        }
    }

    /// Reports each secret that others could guess, read or replace. A reload that brings one then fails, so
    /// the replica keeps its good key.
    pub(super) fn refuse_exposed(&self, auth: &Reporter<'_>) {
        let findings = self.0.borrow();
        // A secret that is too short has its error already.
        let is_new = |key: &Option<String>| !key.as_ref().is_some_and(|key| auth.is_reported(key));
        let exposed: Vec<_> =
            findings.iter().filter(|(key, remark)| is_exposure(remark) && is_new(key)).collect();
        for (key, remark) in exposed {
            match key {
                Some(key) => auth.error(key, remark.problem(), remark.remedy()),
                None => auth.section_error(&remark.problem(), remark.remedy()),
            }
        }
    }

    pub(super) fn into_remarks(self) -> Vec<SecretRemark> {
        self.0.into_inner().into_iter().map(|(_, remark)| remark).collect()
    }
}

/// A volume usually holds several files, and one warning is enough.
fn concern_one_volume(one: &SecretRemark, other: &SecretRemark) -> bool {
    use SecretRemark::OpenDirectory;
    matches!((one, other), (OpenDirectory { directory: one, .. }, OpenDirectory { directory: other, .. }) if one == other)
}

/// Returns whether `remark` means that others could guess, read or replace a secret.
pub fn is_exposure(remark: &SecretRemark) -> bool {
    match remark {
        SecretRemark::Placeholder { .. } => true,
        // Access for the group takes a deliberate step, and is how Kubernetes passes a key to a pod's user.
        SecretRemark::LoosePermissions { file, mode, .. } => {
            let (others_read, others_write) = (mode & 0o004 != 0, mode & 0o002 != 0);
            others_write || others_read && !is_secret_volume(file)
        }
        SecretRemark::OddByte { .. }
        | SecretRemark::OpenDirectory { .. }
        | SecretRemark::Flawed { .. }
        | SecretRemark::ForeignOwner { .. } => false,
    }
}
