//! Recognizes a generated secret that stands in place of a key file's path.
//!
//! An error message simply omits every path that it cannot read. Serialized settings cannot do that, because
//! a real path must survive a round trip. So whatever could be a usual name counts as a path, and that
//! includes a passphrase.

use replink_handshake::SECRET_LEN_MIN;

/// The longest part of a name such as `db01-use1-2027q1`, or of a UUID.
const SHORT_PART_MAX: usize = 12;

/// Returns whether `text` looks like the content of a key file or a pair file, and not like its path.
pub(super) fn is_misplaced_secret(text: &str) -> bool {
    if text.len() < SECRET_LEN_MIN {
        return false;
    }
    let text = text.trim();
    let is_hex = text.chars().all(|char| char.is_ascii_hexdigit() || char == '-');
    let is_base64 = text.chars().all(|char| char.is_ascii_alphanumeric() || "+/=".contains(char));
    if text.contains('\n') || is_hex || (is_base64 && text.ends_with('=')) {
        return true;
    }
    // Base64 has these separators too, but they hardly ever enclose a word, or leave only short parts.
    let parts = || text.split(['/', '-', '_']);
    let is_word = |part: &str| part.len() >= 3 && part.chars().all(|char| char.is_ascii_lowercase());
    let is_name =
        text.contains('.') || parts().any(is_word) || parts().all(|part| part.len() <= SHORT_PART_MAX);
    let is_in_directory = text.contains('/') && !(is_base64 && text.contains(char::is_uppercase));
    !is_name && !is_in_directory && is_scrambled(text)
}

/// Returns whether `text` switches to a capital, or between letters and digits, at every fourth character or
/// more often. Random text does so at almost every second one, and a name once in each word.
fn is_scrambled(text: &str) -> bool {
    let is_switch = |&(before, after): &(u8, u8)| {
        (before.is_ascii_lowercase() && after.is_ascii_uppercase())
            || (before.is_ascii_alphabetic() && after.is_ascii_digit())
            || (before.is_ascii_digit() && after.is_ascii_alphabetic())
    };
    let switches = text.bytes().zip(text.bytes().skip(1)).filter(is_switch).count();
    4 * switches >= text.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEX: &str = "9f2c41d7b08e63a5c1f47d20e9b3865a0d7c2e91f4a6b8305e1d9c7f2a4b6083";

    #[test]
    fn generated_secrets_are_recognized() {
        for secret in [
            HEX,
            &format!("{HEX}\n"),
            &format!("# replica-0.keys\n1 {HEX}\n2 {HEX}\n"),
            "3f8a1c52-7d94-4b06-a2e1-c95d08b7f643",
            "/k3Vq9+ZtR1mXo7cWb2LyH5nAe8Jd0UfGs4Ti6PxQwE=",
            "k3Vq9+ZtR1mXo7cWb2/yH5nAe8Jd0UfGs4Ti6PxQwEr7Bz1NhK9uCv3YlM5aD8jS",
            "k3Vq9-ZtR1mXo7cWb2_yH5nAe8Jd0UfGs4Ti6PxQwEr",
            "k3vq9ztr1mxo7cwb2yh5nae8jd0ufgs4ti6p",
        ] {
            assert!(is_misplaced_secret(secret), "{secret}");
        }
    }

    #[test]
    fn paths_are_no_secrets() {
        for path in [
            "cafe",
            "replink-key-3f8a1c52-7d94-4b06-a2e1-c95d08b7f643",
            "k8s-ec2-use1-az2-db01-s3cr3t-2027q1",
            &format!("key-{HEX}"),
            "orders-production-cluster-2027-q1-secret",
            "OrdersProductionClusterSharedSecret2027",
            "/Users/Shared/Orders2/ClusterSecretKey",
            "/run/secrets/ORDERS_CLUSTER_SHARED_SECRET",
            "/var/lib/k3Vq9ZtR1mXo7cWb2yH5nAe8Jd0UfGs4Ti6PxQwEr",
            &format!("{HEX}.key"),
            &format!("./{HEX}"),
            &format!("/data1/{HEX}"),
            &format!("$CREDENTIALS_DIRECTORY/{HEX}"),
        ] {
            assert!(!is_misplaced_secret(path), "{path}");
        }
    }
}
