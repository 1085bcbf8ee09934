//! The stored form of a join's result, and of an identity.

use replink_tokio::{CommittedRoster, HistoryId, Identity, Joined, Member, ReplicaId, Role};

use super::simulation::voter;

/// The form in which identities are on disks. Never change it.
#[derive(serde::Serialize)]
pub(crate) enum StoredIdentity {
    Founder { member: Member, roster: CommittedRoster },
    Joiner(Joined),
}

/// Replicas have this text on their disks. Never change it.
const STORED: &str = r#"{
    "member": {"id": 4, "address": "[fd00::4]:7400", "role": "standby", "joined": 7},
    "roster": {
        "version": 8,
        "history": "f00000000000002a",
        "members": [
            {"id": 1, "address": "a:7400", "role": "voter", "joined": 0},
            {"id": 4, "address": "[fd00::4]:7400", "role": "standby", "joined": 7}
        ]
    }
}"#;

#[test]
fn a_stored_join_keeps_its_meaning() {
    let joined: Joined = serde_json::from_str(STORED).unwrap();
    let address: std::net::SocketAddr = "[fd00::4]:7400".parse().unwrap();
    let member = Member::new(ReplicaId(4), address, Role::Standby, 7);
    let roster = CommittedRoster::new(8, [voter(1, "a", 0), member.clone()]);
    assert_eq!(joined.member, member);
    assert_eq!(joined.roster, roster.with_history(HistoryId::new(0xf000_0000_0000_002a)));
}

#[test]
fn a_join_is_written_as_it_was_read() {
    let joined: Joined = serde_json::from_str(STORED).unwrap();
    let expected: serde_json::Value = serde_json::from_str(STORED).unwrap();
    assert_eq!(serde_json::to_value(joined).unwrap(), expected);
}

#[test]
fn a_roster_needs_no_history() {
    let roster = CommittedRoster::new(u64::MAX, [voter(255, "a", 0)]);
    let text = serde_json::to_string(&roster).unwrap();
    assert_eq!(serde_json::from_str::<CommittedRoster>(&text).unwrap(), roster);
    let empty: CommittedRoster = serde_json::from_str(r#"{"version": 0, "members": []}"#).unwrap();
    assert_eq!(empty, CommittedRoster::default());
}

#[test]
fn a_damaged_join_is_an_error() {
    for (intact, damaged, reason) in [
        ("a:7400", "a", "member 1 has an invalid address"),
        ("voter", "leader", "member 1 has an invalid role"),
        ("f00000000000002a", "0000000000000000", "not the identity of a history"),
        (r#""id": 1"#, r#""id": 256"#, "expected u8"),
    ] {
        let error = serde_json::from_str::<Joined>(&STORED.replace(intact, damaged)).unwrap_err();
        assert!(error.to_string().contains(reason), "{error}");
    }
}

#[test]
fn an_identity_keeps_its_stored_form() {
    let joined: Joined = serde_json::from_str(STORED).unwrap();
    let founder = StoredIdentity::Founder { member: joined.member.clone(), roster: joined.roster.clone() };
    for released in [founder, StoredIdentity::Joiner(joined.clone())] {
        let bytes = postcard::to_vec(&released).unwrap();
        let identity: Identity = postcard::from_bytes(&bytes).unwrap();
        assert_eq!((identity.member(), identity.roster()), (&joined.member, &joined.roster));
        assert_eq!(postcard::to_vec(&identity).unwrap(), bytes);
        assert_eq!(serde_json::to_string(&identity).unwrap(), serde_json::to_string(&released).unwrap());
    }
}
