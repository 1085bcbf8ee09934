//! Seeds for the `introduction` target: a body of each kind, bodies at and beyond each limit, and each way to
//! spoil a reply.

pub fn seeds() -> Vec<Vec<u8>> {
    let members =
        roster(&[(0, 0, "10.0.0.1:7400"), (3, 1, "[fe80::1%2]:1"), (255, 0, "Replica-0.example.:80")]);
    let address = bytes(b"replica-4:7400");
    let mut bodies = vec![
        [&[1], &members[..]].concat(),
        [&[3, 3], &members[..]].concat(),
        [&[4, 3], &address[..]].concat(),
        [&[5], &bytes("déjà vu".as_bytes())[..]].concat(),
        [&[5], &bytes(&[0xff])[..]].concat(),
        vec![6],
        vec![7],
    ];
    bodies.extend([0, 1024, 1025].map(|len| [&[2], &address[..], &bytes(&vec![7; len])].concat()));
    bodies.extend([256, 257].map(|len| [&[5], &bytes(&vec![b'a'; len])[..]].concat()));
    // After a valid member: a repeated id, an unknown role, a wildcard address and port 0.
    for invalid in [(1, 0, "b:1"), (2, 2, "b:1"), (2, 0, "[::ffff:0.0.0.0]:1"), (2, 0, "b:0")] {
        bodies.push([&[1], &roster(&[(1, 0, "a:1"), invalid])[..]].concat());
    }

    // A trailer with a history, a confirmation, both, unknown flags, and one that lacks a byte.
    for (history, flags) in [(5u64, &[0][..]), (0, &[1]), (5, &[1]), (0, &[0xfe]), (5, &[])] {
        for kind in [&[1][..], &[3, 3]] {
            bodies.push([kind, &members, &history.to_le_bytes(), flags].concat());
        }
    }

    // Bytes: mode, switches, read size, record size, position (2), changes to the header, body.
    let call = |switches: u8, size: u8, position: u8, changes: &[u8], body: &[u8]| {
        [&[1, switches, size, size, position, 0], changes, body].concat()
    };
    let mut seeds = Vec::new();
    for body in &bodies {
        seeds.extend([[&[0], &body[..]].concat(), call(0, 255, 0, &[0], body)]);
    }
    // Sealed, in the clear, without a header, and a late reject. Each is intact, has a flipped bit, or is cut
    // short.
    for switches in (0..4).flat_map(|stream| [stream, stream + 8, stream + 16]) {
        seeds.extend(
            [(0, 2), (255, 161)].map(|(size, position)| call(switches, size, position, &[0], &bodies[0])),
        );
    }
    // A request, a ping, another cluster, a reserved byte, a sealed late reject, and sizes at and above the
    // limit.
    let sizes = [[1, 3, 0, 0, 0x40, 1, 0], [1, 3, 0, 1, 0x40, 1, 0]];
    let others = [[1, 6, 2, 5], [1, 6, 2, 250], [1, 2, 2, 0], [1, 8, 2, 1], [1, 25, 3, 0]];
    let changes = others.iter().map(|change| &change[..]).chain(sizes.iter().map(|change| &change[..]));
    seeds.extend(changes.map(|change| call(0, 9, 0, change, &bodies[0])));
    seeds
}

fn bytes(field: &[u8]) -> Vec<u8> {
    [&(field.len() as u16).to_le_bytes(), field].concat()
}

/// Encodes roster 9, given each member's id, role and address.
fn roster(members: &[(u8, u8, &str)]) -> Vec<u8> {
    let mut roster = [&9u64.to_le_bytes()[..], &(members.len() as u16).to_le_bytes()].concat();
    for &(id, role, address) in members {
        roster.extend([&[id, role][..], &7u64.to_le_bytes(), &bytes(address.as_bytes())].concat());
    }
    roster
}
