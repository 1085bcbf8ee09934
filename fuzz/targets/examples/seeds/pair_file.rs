//! Seeds for the `pair_file` target.

/// Returns valid files, files with one error each, and files in the middle of a key rotation.
pub fn seeds() -> Vec<Vec<u8>> {
    let head = |replica: &str| format!("pair secrets of replica {replica}, app replink\n").into_bytes();
    let line = |peer: &str, secret: u8| [peer.as_bytes(), b" ", &[secret], b"\n"].concat();
    let both = [line("1", 0xc0), line("2", 0xf5)].concat();
    let digits = |count: usize| [b"1 ", &b"5b0C".repeat(count / 4)[..], b"\n"].concat();
    let files = [
        [head("0"), both.clone()].concat(),
        [b"# a comment\n\n".to_vec(), head("0"), b"# peer, secret\n".to_vec(), both.clone()].concat(),
        [head("0"), both.clone(), line("7", 0xf7), line("1", 0xf8)].concat(),
        [head("0"), line("1", 0xc0), line("2", 0xc0)].concat(),
        [head("0"), line("1", 0xc0), line("2", 0xc1)].concat(),
        [head("0"), line("0", 0xc0), both.clone()].concat(),
        [head("1"), line("0", 0xc0), line("2", 0xf6)].concat(),
        [head("7"), both.clone()].concat(),
        [head("7"), both.clone(), line("0", 0xf7)].concat(),
        [head("256"), both.clone()].concat(),
        [head("0"), line("1", 0xf5).repeat(8), line("2", 0xf7)].concat(),
        [head("0"), line("1", 0xf5).repeat(9), line("2", 0xf7)].concat(),
        [head("0"), digits(64), line("2", 0xf7)].concat(),
        [head("0"), digits(60), line("2", 0xf7)].concat(),
        [head("0"), b"1\n2 3 4\nx \xc0\n".to_vec()].concat(),
        [b"\xef\xbb\xbf".to_vec(), head("0"), both.clone()].concat(),
        [b"\xff\xfe".to_vec(), head("0"), both.clone()].concat(),
        b"pair secrets of replica 0, app other\n".to_vec(),
        String::from_utf8_lossy(&head("0")).replace('\n', "\r\n").into_bytes(),
        Vec::new(),
        // Blanks around the header are allowed. Other damage from copying and pasting is not.
        [b" \tpair secrets of replica 0, app replink \t\r\n".to_vec(), both.clone()].concat(),
        [b"```\n".to_vec(), head("0"), both.clone(), b"```\n".to_vec()].concat(),
        [head("0"), line("1\u{a0}", 0xc0), line("2", 0xf5)].concat(),
        // More errors than the loader keeps, and more bytes than it reads.
        [head("0"), b"x\n".repeat(1002)].concat(),
        [head("0"), both.clone(), b"#".to_vec(), vec![0xf7; 1024]].concat(),
    ];
    files.iter().flat_map(|file| [3, 0, 1].map(|replica| [&[replica], &file[..]].concat())).collect()
}
