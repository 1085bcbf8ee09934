//! A model of hand-off tickets (`docs/internals/hand-off.md`) in which the attacker relays all messages
//! between the processes of a replica.

use std::collections::BTreeSet;
use std::fmt;

use stateright::{Model, Property};

use crate::term::{Knowledge, Term, hash};

/// An imported link's socket, ticket fields and codec state all belong to the same link.
pub const ITS_OWN: &str = "a link is imported with its own socket, fields and state";
/// An outdated state, or a second owner, would reuse record numbers (S-4).
pub const AS_IT_WAS: &str = "a link is imported once, in the state in which it was exported";
/// Guards against a model in which the claims hold only because no hand-off completes.
pub const ARRIVES: &str = "every link can reach the last process";

/// Two links, handed off from process 0 to process 1 and then to process 2.
const LINKS: u8 = 2;
const PROCESSES: u8 = 3;

/// The inputs of a ticket's MAC.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, missing_docs, reason = "the parts of the formula")]
pub enum Part {
    Nonce,
    Index,
    Socket,
    Fields,
    State,
}

/// A deliberate defect, or a known limitation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "test input")]
pub enum Flaw {
    /// The MAC omits this input.
    Omits(Part),
    /// Authentication is disabled, so anyone can compute the ticket key.
    Disabled,
}

/// The model: the hand-offs of one replica.
#[derive(Clone, Copy, Debug, Default)]
#[expect(clippy::exhaustive_structs, reason = "test input")]
pub struct Tickets {
    /// `None` for the real protocol.
    pub flaw: Option<Flaw>,
}

/// A link and its next record number. Both the ticket's fields and the codec state that follows them carry
/// one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[expect(clippy::exhaustive_structs, missing_docs, reason = "plain state, read by the claims")]
pub struct Content {
    pub link: u8,
    pub number: u8,
}

/// The message that carries one link. `nonce` identifies the receiving process, and `index` counts the
/// messages sent to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[expect(clippy::exhaustive_structs, missing_docs, reason = "plain state, read by the claims")]
pub struct Message {
    pub nonce: u8,
    pub index: u8,
    pub socket: u8,
    pub fields: Content,
    pub state: Content,
}

/// The ownership of the links and the history of the hand-offs.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[expect(clippy::exhaustive_structs, reason = "plain state, read by the claims")]
pub struct State {
    /// The process that owns each link, indexed by socket. `None` while the link is in transit.
    pub owners: [Option<u8>; LINKS as usize],
    /// The next record number of each link.
    pub numbers: [u8; LINKS as usize],
    /// Every message sent so far.
    pub sent: BTreeSet<Message>,
    /// For each process, the process whose greeting it received and the number of links exported since.
    pub exported: [Option<(u8, u8)>; PROCESSES as usize],
    /// The number of link messages that each process has received.
    pub received: [u8; PROCESSES as usize],
    /// Each imported message, and whether its link was in transit with exactly that state.
    pub imported: Vec<(Message, bool)>,
}

/// A transition.
#[derive(Clone, Copy, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "a closed set of transitions")]
pub enum Move {
    /// The owner of a link seals a record.
    Seal(u8),
    /// The owner of a link exports it to the process whose greeting the attacker relayed.
    Export(u8, u8),
    /// A process receives this message and imports the link.
    Import(Message),
    /// A process receives a message and refuses it.
    Refuse(u8),
}

impl fmt::Debug for Move {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Seal(link) => write!(f, "the owner of link {link} seals a record"),
            Self::Export(link, to) => write!(f, "the owner of link {link} exports it to process {to}"),
            Self::Import(message) => write!(f, "process {} imports {message:?}", message.nonce),
            Self::Refuse(process) => write!(f, "process {process} refuses a message"),
        }
    }
}

impl Tickets {
    fn mac(self, message: Message) -> Term {
        let part = |part, value: u8| {
            let is_covered = self.flaw != Some(Flaw::Omits(part));
            Term::Number(if is_covered { value.into() } else { 0 })
        };
        let content = |of, content: Content| part(of, content.link * 16 + content.number);
        hash([
            Term::Secret(0),
            part(Part::Nonce, message.nonce),
            part(Part::Index, message.index),
            part(Part::Socket, message.socket),
            content(Part::Fields, message.fields),
            content(Part::State, message.state),
        ])
    }

    fn known(self, state: &State) -> Knowledge {
        let mut known = Knowledge::new();
        if self.flaw == Some(Flaw::Disabled) {
            known.learn(Term::Secret(0));
        }
        state.sent.iter().for_each(|message| known.learn(self.mac(*message)));
        known
    }
}

impl Model for Tickets {
    type State = State;
    type Action = Move;

    fn init_states(&self) -> Vec<State> {
        vec![State {
            owners: [Some(0); LINKS as usize],
            numbers: [0; LINKS as usize],
            sent: BTreeSet::new(),
            exported: [None; PROCESSES as usize],
            received: [0; PROCESSES as usize],
            imported: Vec::new(),
        }]
    }

    fn actions(&self, state: &State, moves: &mut Vec<Move>) {
        for link in 0..LINKS {
            let Some(owner) = state.owners[usize::from(link)] else { continue };
            if state.numbers[usize::from(link)] == 0 {
                moves.push(Move::Seal(link));
            }
            let observed = state.exported[usize::from(owner)].map(|(to, _)| to);
            let others =
                (1..PROCESSES).filter(|to| *to != owner && observed.is_none_or(|observed| observed == *to));
            moves.extend(others.map(|to| Move::Export(link, to)));
        }
        let known = self.known(state);
        let contents = |of: fn(&Message) -> Content| state.sent.iter().map(of).collect::<BTreeSet<_>>();
        let (all_fields, states) = (contents(|message| message.fields), contents(|message| message.state));
        for nonce in 1..PROCESSES {
            let index = state.received[usize::from(nonce)];
            if index > LINKS {
                continue;
            }
            moves.push(Move::Refuse(nonce));
            for socket in 0..LINKS {
                for fields in &all_fields {
                    let whole = states.iter().map(|state| Message {
                        nonce,
                        index,
                        socket,
                        fields: *fields,
                        state: *state,
                    });
                    moves
                        .extend(whole.filter(|message| known.derives(&self.mac(*message))).map(Move::Import));
                }
            }
        }
    }

    fn next_state(&self, state: &State, action: Move) -> Option<State> {
        let mut next = state.clone();
        match action {
            Move::Seal(link) => next.numbers[usize::from(link)] += 1,
            Move::Export(link, to) => {
                let owner = next.owners[usize::from(link)].take()?;
                let (nonce, index) = next.exported[usize::from(owner)].unwrap_or((to, 0));
                next.exported[usize::from(owner)] = Some((nonce, index + 1));
                let content = Content { link, number: next.numbers[usize::from(link)] };
                next.sent.insert(Message { nonce, index, socket: link, fields: content, state: content });
            }
            Move::Import(message) => {
                let socket = usize::from(message.socket);
                let is_latest = [message.fields, message.state]
                    .iter()
                    .all(|content| content.number == next.numbers[usize::from(content.link)]);
                next.imported.push((message, next.owners[socket].is_none() && is_latest));
                next.owners[socket] = Some(message.nonce);
                next.received[usize::from(message.nonce)] += 1;
            }
            Move::Refuse(process) => next.received[usize::from(process)] += 1,
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::sometimes(ARRIVES, |_: &Self, state: &State| state.owners == [Some(2); LINKS as usize]),
            Property::always(ITS_OWN, |_: &Self, state: &State| {
                state.imported.iter().all(|(message, _)| {
                    message.fields == message.state && message.fields.link == message.socket
                })
            }),
            Property::always(AS_IT_WAS, |_: &Self, state: &State| {
                state.imported.iter().all(|(_, is_current)| *is_current)
            }),
        ]
    }
}
