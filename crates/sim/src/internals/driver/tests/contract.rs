//! Tests that the simulated driver panics when a shard breaks the `Driver` contract.

use replink_transport::Bytes;
use replink_transport::codec::GatherWrite;
use replink_transport::memory::SendBatch;

use super::*;

fn batch() -> SendBatch {
    Bytes::from_static(b"some bytes").into()
}

#[test]
#[should_panic(expected = "a second receive was started on Token(1)")]
fn a_second_receive_panics() {
    let mut world = World::new(1);
    let _ends = world.connect();
    world.drivers[NEAR].receive(CONNECTION, None, 1);
    world.drivers[NEAR].receive(CONNECTION, None, 1);
}

#[test]
#[should_panic(expected = "a second send was started on Token(1)")]
fn a_second_send_panics_until_the_first_is_taken() {
    let mut world = World::new(1);
    let _ends = world.connect();
    world.drivers[NEAR].send(CONNECTION, batch());
    world.drivers[NEAR].wait(None, &mut Vec::new()).unwrap();
    world.drivers[NEAR].send(CONNECTION, batch());
}

#[test]
#[should_panic(expected = "an operation on Token(9), which is not registered")]
fn an_operation_on_an_unregistered_token_panics() {
    World::new(1).drivers[NEAR].receive(Token(9), None, 1);
}

#[test]
#[should_panic(expected = "an operation on Token(1), which is not registered")]
fn an_operation_on_a_dropped_registration_panics() {
    let mut world = World::new(1);
    let [near, _far] = world.connect();
    drop(near.registration);
    world.drivers[NEAR].send(CONNECTION, batch());
}

#[test]
#[should_panic(expected = "a receive on Token(7), which is not a connection")]
fn a_receive_while_connecting_panics() {
    let mut world = World::new(1);
    let _registration = world.drivers[NEAR].connect(Token(7), far(), None).unwrap();
    world.drivers[NEAR].receive(Token(7), None, 1);
}

#[test]
#[should_panic(expected = "a receive of zero bytes")]
fn a_receive_of_zero_bytes_panics() {
    let mut world = World::new(1);
    let _ends = world.connect();
    world.drivers[NEAR].receive(CONNECTION, None, 0);
}

#[test]
#[should_panic(expected = "a receive into an empty buffer")]
fn a_receive_into_an_empty_buffer_panics() {
    let mut world = World::new(1);
    let _ends = world.connect();
    world.drivers[NEAR].receive(CONNECTION, Some(ReceiveMemory::with_len(0)), 1);
}

#[test]
#[should_panic(expected = "an empty send")]
fn an_empty_send_panics() {
    let mut world = World::new(1);
    let _ends = world.connect();
    world.drivers[NEAR].send(CONNECTION, SendBatch::default());
}

#[test]
#[should_panic(expected = "Token(1) is registered twice")]
fn registering_a_token_twice_panics() {
    let mut world = World::new(1);
    let [near, _far] = world.connect();
    let _again = world.drivers[NEAR].register(CONNECTION, &near.socket);
}

#[test]
#[should_panic(expected = "is registered twice, the first time as")]
fn registering_a_connection_twice_panics() {
    let mut world = World::new(1);
    let [near, _far] = world.connect();
    let _again = world.drivers[NEAR].register(Token(8), &near.socket);
}

#[test]
#[should_panic(expected = "is written to while a send is in flight")]
fn a_direct_write_during_a_send_panics() {
    let mut world = World::new(1);
    let [near, _far] = world.connect();
    world.drivers[NEAR].send(CONNECTION, batch());
    let _ = near.socket.write_gathered(&[io::IoSlice::new(b"others")]);
}

#[test]
#[should_panic(expected = "blocks are not recycled")]
fn leaking_blocks_panics() {
    let mut world = World::new(1);
    let [near, _far] = world.connect();
    let mut kept = Vec::new();
    for _ in 0..100 {
        world.drivers[FAR].receive(CONNECTION, None, 1);
        while near.socket.write_gathered(&[io::IoSlice::new(b"some")]).is_err() {}
        world.run_with(SECOND, |_, _, ended| match ended {
            Completion::Received { memory, .. } => kept.push(memory),
            other => panic!("{other:?}"),
        });
    }
}

#[test]
#[should_panic(expected = "is not registered")]
fn releasing_twice_panics() {
    let mut world = World::new(1);
    let [near, _far] = world.connect();
    let departures = std::sync::Arc::default();
    world.drivers[NEAR].release(near.registration);
    world.drivers[NEAR].release(Registration::new(CONNECTION, &departures));
}
