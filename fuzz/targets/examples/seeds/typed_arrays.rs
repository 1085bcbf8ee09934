//! Seeds for the `typed_arrays` target.

/// Returns typed arrays alone, in a map, beside text that looks like one, in a list that lacks an element,
/// and cut off.
pub fn seeds() -> Vec<Vec<u8>> {
    let short = [0xd8, 64, 0x43, 0, 23, 200];
    let long = [&[0xd8, 64, 0x58, 40][..], &[24; 40]].concat();
    vec![
        short.to_vec(),
        [&[0xa1, 0x61, b'k'][..], &long].concat(),
        [&[0x9f, 0x46][..], &short, &short, &[0xf9, 0x7e, 0, 0xff]].concat(),
        [&[0x82][..], &short].concat(),
        long[..20].to_vec(),
    ]
}
