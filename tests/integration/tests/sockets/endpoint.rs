//! Tests that an `Endpoint` either honours its configuration or fails to build.

use replink_frame::{Flags, ReplicaId, Version};
use replink_handshake::FlagPolicy;
use replink_tests::links::{ACCEPTOR, AUTH, config_with, shake_hands};
use replink_transport::config::{Config, Policy, UnusableConfig};
use replink_transport::{Endpoint, EndpointError, EndpointSettings};

/// Sets one protection to `required` in a configuration.
type Require = fn(&mut Config);

/// Applies `change` to a parsed configuration, and returns the error from building an endpoint, if any.
fn error_of(change: impl FnOnce(&mut Config)) -> Option<UnusableConfig> {
    let mut config = config_with(AUTH, "");
    change(&mut config);
    config.endpoint(ReplicaId(0), 1, 1).err()
}

/// Applies `change`, which must cause exactly one validation error, and returns that error's key.
#[track_caller]
fn invalid_key_of(change: impl FnOnce(&mut Config)) -> String {
    let error = error_of(change);
    let Some(UnusableConfig::Invalid(errors)) = error else { panic!("not refused: {error:?}") };
    assert_eq!(errors.iter().count(), 1, "{errors}");
    errors.iter().map(|error| error.key.clone()).collect()
}

#[test]
fn endpoint_is_refused_if_required_protection_is_impossible() {
    assert_eq!(error_of(|_| ()), None);
    assert_eq!(error_of(|config| config.link.forward_secrecy = Policy::Required), None);
    assert_eq!(error_of(|config| config.link.sealed = Policy::Required), None);
    // H-13, H-12
    let settings: [(&str, Require); 2] = [
        ("cluster.link.sealed", |config| config.link.sealed = Policy::Required),
        ("cluster.link.forward_secrecy", |config| config.link.forward_secrecy = Policy::Required),
    ];
    for (key, require) in settings {
        let invalid_key = invalid_key_of(|config| {
            require(config);
            config.auth.version = Version::V1;
        });
        assert_eq!(invalid_key, key);
        let invalid_key = invalid_key_of(|config| {
            require(config);
            config.auth.enabled = false;
        });
        assert_eq!(invalid_key, key);
    }
}

/// H-12: the checks on a configuration file also apply to settings built in code.
#[test]
fn migrating_endpoint_needs_a_key_and_no_required_flags() {
    let config = config_with(AUTH, "");
    let endpoint = config.endpoint(ReplicaId(0), 1, 1).unwrap();
    let settings = |keys, required| {
        let mut settings = EndpointSettings::new(endpoint.local().clone(), keys, config.roster());
        settings.migrating = true;
        settings.flags = FlagPolicy::new(Flags::NONE, required);
        settings
    };
    let keys = || config.auth.keys.clone();
    assert!(!endpoint.is_migrating());
    assert!(Endpoint::new(settings(keys(), Flags::NONE)).unwrap().is_migrating());
    let refused = |settings| Endpoint::new(settings).err();
    assert_eq!(refused(settings(None, Flags::NONE)), Some(EndpointError::CannotMigrate));
    assert_eq!(refused(settings(keys(), Flags::SEALED)), Some(EndpointError::CannotMigrate));
    let config = config_with(&format!("{AUTH}\nmigrating = true"), "");
    assert!(config.endpoint(ReplicaId(0), 1, 1).unwrap().is_migrating());
}

/// The release defaults to the configured one, and the embedder can override it.
#[test]
fn an_endpoint_has_the_release_and_the_source_of_its_configuration() {
    let mut config = config_with(AUTH, "");
    (config.release, config.source) = (4, Some("127.0.0.2".parse().unwrap()));
    let endpoint = config.endpoint(ReplicaId(0), None, 1).unwrap();
    assert_eq!((endpoint.local().release, endpoint.source()), (4, config.source));
    assert_eq!(config.endpoint(ReplicaId(0), 7, 1).unwrap().local().release, 7);
}

#[test]
fn endpoint_needs_a_key_and_a_roster_entry() {
    assert_eq!(invalid_key_of(|config| config.auth.keys = None), "cluster.auth");
    let error = error_of(|config| drop(config.nodes.remove(0)));
    assert_eq!(error, Some(UnusableConfig::Endpoint(EndpointError::UnknownReplica(ReplicaId(0)))));
}

/// `EndpointSettings` enables sealing and forward secrecy by default.
#[test]
fn links_of_an_endpoint_made_in_code_are_sealed_too() {
    let config = config_with(AUTH, "");
    let [dialing, answering] = [0, ACCEPTOR].map(|replica| {
        let local = config.endpoint(ReplicaId(replica), 1, 1).unwrap().local().clone();
        Endpoint::new(EndpointSettings::new(local, config.auth.keys.clone(), config.roster())).unwrap()
    });
    let (dialed, accepted) = shake_hands(&dialing, &answering);
    for end in [dialed.unwrap(), accepted.unwrap()] {
        assert_eq!(end.peer().flags, Flags::SEALED | Flags::EPHEMERAL | Flags::POST_QUANTUM);
    }
}
