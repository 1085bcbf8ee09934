//! Seeds for the `exchange` target: combinations of configurations and hosts, different chunk sizes, and each
//! disturbance at each step.

pub fn seeds() -> Vec<Vec<u8>> {
    let mut seeds = Vec::new();
    // Every ring, version and flag policy of the dialer, against four acceptor configurations.
    for dialer in 0..32 {
        for acceptor in [0, 1, 4, 12] {
            seeds.push(vec![dialer, acceptor, 1]);
        }
    }
    // An introduction with each flag policy, to an acceptor that has opted in and to one that has not.
    for dialer in [0x20, 0x21, 0x24, 0x28, 0x2c] {
        for acceptor in [0, 0x80, 0x84, 0x86] {
            seeds.push(vec![dialer, acceptor, 1]);
        }
    }
    // Busy, draining, and refusing after authentication: with whole frames, and byte by byte.
    for acceptor in [0x20, 0x30, 0x40] {
        seeds.push(vec![0, acceptor, 1]);
        seeds.push([vec![0, acceptor, 1], [0, 0, 1, 0].repeat(300)].concat());
    }
    // Each kind of host before an honest one.
    for first in 0..4 {
        for dialer in [0, 1] {
            seeds.push(vec![dialer, 0, 2 | first << 2]);
            for second in 0..4 {
                seeds.push(vec![dialer, 0, 3 | first << 2 | second << 4]);
            }
        }
    }
    // An attacker sends garbage in pieces, with or without EOF.
    for (end, garbage) in [b"HTTP/1.1 400 Bad Request\r\n\r\n".repeat(10), vec![0; 256], vec![15; 300]]
        .into_iter()
        .flat_map(|garbage| [false, true].map(|end| (end, garbage.clone())))
    {
        let mut seed = vec![0, 0, 2 | 1 << 2, 0, 255, 0, 255];
        for piece in garbage.chunks(200) {
            seed.extend([0x85, piece.len() as u8 - 1]);
            seed.extend(piece);
        }
        seed.extend([0, 17].repeat(20));
        seed.extend(if end { &[0x84, 0][..] } else { &[] });
        seeds.push(seed);
    }
    // One disturbance after `steps` steps: a timeout, an error, EOF, extra bytes, a flipped bit or an
    // unexpected call.
    for steps in 0..8 {
        for disturbance in [2, 3, 4, 5, 6, 7].into_iter().flat_map(|action| [action, action | 0x80]) {
            let head = [if steps < 6 { 4 } else { 3 }, 0, 2];
            let script = [0, 255, 1, 255].repeat(4);
            let seed = [&head[..], &script[..steps * 2], &[disturbance, 160]].concat();
            seeds.push([&seed[..], &[7; 20]].concat());
        }
    }
    // ML-KEM: a link, an introduction and a late reject, and then each disturbance at each step.
    seeds.extend([vec![0x4c, 6, 1], vec![0x6c, 0x86, 1], vec![0x4c, 0x46, 1]]);
    for rounds in 4..18 {
        for disturbance in (2..8).flat_map(|action| [action, action | 0x80]) {
            seeds.push(
                [&[0x4c, 6, 1][..], &[0, 255, 1, 255].repeat(rounds), &[disturbance, 16], &[7; 20]].concat(),
            );
        }
    }
    seeds
}
