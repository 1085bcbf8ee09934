//! `replink keygen`: generates a shared secret, or the pair secrets of a cluster.

mod pairwise;

use std::io;
use std::os::fd::AsFd;
use std::process::ExitCode;

use replink_transport::{EntropyError, secret_bytes};
use rustix::fs::{FileType, Mode};
use zeroize::Zeroizing;

use crate::arguments::KeygenOptions;
use crate::exit::fail;
use crate::output;

pub(crate) fn run(options: &KeygenOptions) -> ExitCode {
    if options.pairwise {
        let (Some(config), Some(out)) = (&options.config, &options.out) else {
            return fail("--pairwise needs --config and --out"); // clap enforces this
        };
        return pairwise::run(config, &options.own, out);
    }
    if options.out.is_some() {
        // A real name in this advice could be that of the key in use, which the shell would overwrite.
        return fail(
            "--out needs --pairwise; a shared secret goes to stdout, so write its file with: \
             (umask 077 && replink keygen > NEW_FILE)",
        );
    }
    let secret = match generate() {
        Ok(secret) => secret,
        Err(error) => return fail(error),
    };
    // Bypass the stdout buffer, which is never wiped.
    let line = Zeroizing::new([secret.as_bytes(), b"\n"].concat());
    if let Err(error) = output::print_unbuffered(&line) {
        return fail(format_args!("can't write the secret: {error}"));
    }
    if is_world_readable_file(&io::stdout()) {
        tracing::warn!("all users can read the new key file; run chmod 600 on it");
    }
    ExitCode::SUCCESS
}

fn is_world_readable_file(stream: &impl AsFd) -> bool {
    rustix::fs::fstat(stream).is_ok_and(|status| {
        FileType::from_raw_mode(status.st_mode).is_file()
            && Mode::from_raw_mode(status.st_mode).contains(Mode::ROTH)
    })
}

/// Returns 256 random bits as 64 hexadecimal digits. The secret is this text itself, not the bits it encodes
/// (K-1).
pub(crate) fn generate() -> Result<Zeroizing<String>, EntropyError> {
    Ok(Zeroizing::new(crate::hex::encode(&*secret_bytes()?)))
}
