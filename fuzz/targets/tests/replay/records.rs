//! Checks the targets' reference implementation of records against the test vectors.

use replink_fuzz::mac;
use replink_fuzz::records::{Direction, FROM_DIALER, OVERHEAD, Opened};
use replink_tests::vectors::{self, unhex};

#[test]
fn reference_records_match_the_test_vectors() {
    let sealed = vectors::v2().into_iter().filter(|vector| !vector.records.is_empty());
    let mut checked = 0;
    for vector in sealed {
        let secret = mac::subkey(&vector.session, FROM_DIALER);
        assert_eq!(secret[..], unhex(&vector.subkeys[FROM_DIALER]));
        let mut direction = Direction::new(secret, 0);
        let mut stream = Vec::new();
        let mut plaintext = Vec::new();
        for record in vector.records {
            assert_eq!(direction.number(), record.number);
            assert_eq!(direction.seal(&record.plaintext), record.record);
            plaintext.extend(record.plaintext);
            stream.extend(record.record);
        }
        let opened = Opened::of(&stream, Direction::new(secret, 0));
        assert!(opened.fault.is_none() && opened.end() == stream.len());
        assert!(opened.plaintext == plaintext);
        for later in vector.records_much_later {
            direction.skip_to(later.number);
            assert_eq!(direction.secret()[..], later.secret);
            let mut opening = direction.clone();
            assert_eq!(direction.seal(&later.plaintext), later.record);
            let (ciphertext, tag) = later.record[4..].split_at(later.record.len() - OVERHEAD);
            assert_eq!(opening.open(ciphertext, tag), Some(later.plaintext));
            assert_eq!(direction.secret()[..], later.secret_after);
            checked += 1;
        }
    }
    assert!(checked > 0);
}
