//! `replink keygen`: generates a shared secret, or the pair secrets of a cluster.

mod pairwise;

use std::process::ExitCode;

use replink_transport::{EntropyError, secret_bytes};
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
    let secret = match generate() {
        Ok(secret) => secret,
        Err(error) => return fail(error),
    };
    // Bypass the stdout buffer, which is never wiped.
    let line = Zeroizing::new([secret.as_bytes(), b"\n"].concat());
    match output::print_unbuffered(&line) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => fail(format_args!("can't write the secret: {error}")),
    }
}

/// Returns 256 random bits as 64 hexadecimal digits. The secret is this text itself, not the bits it encodes
/// (K-1).
pub(crate) fn generate() -> Result<Zeroizing<String>, EntropyError> {
    Ok(Zeroizing::new(crate::hex::encode(&*secret_bytes()?)))
}
