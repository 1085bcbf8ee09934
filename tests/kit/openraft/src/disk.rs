//! [`Disk`]: what survives a simulated node's crash. The state machine is a list of lines.

use std::collections::BTreeMap;
use std::ops::RangeBounds;
use std::sync::{Arc, Mutex, MutexGuard};

use tokio::sync::watch;

/// The types that one version of openraft stores.
pub trait Stored: Clone + Default {
    type Vote;
    type LogId;
    type Entry: Clone;
    type Meta: Clone + Default;

    fn last_index(meta: &Self::Meta) -> Option<u64>;
}

#[derive(Clone, Default)]
pub struct Disk<V: Stored> {
    log: Arc<Mutex<Log<V>>>,
    pub machine: Machine<V>,
    /// While this is set, appends wait, and with them the whole `Raft`.
    pub is_stalled: watch::Sender<bool>,
    /// While this is set, appends return, but are not flushed. On 0.10, the `Raft` then keeps running.
    pub is_flush_stalled: watch::Sender<bool>,
    /// How often the entry at each index has been read.
    pub reads: Arc<Mutex<BTreeMap<u64, u32>>>,
}

pub struct Log<V: Stored> {
    pub vote: Option<V::Vote>,
    pub purged: Option<V::LogId>,
    pub entries: BTreeMap<u64, V::Entry>,
}

impl<V: Stored> Default for Log<V> {
    fn default() -> Self {
        Self { vote: None, purged: None, entries: BTreeMap::new() }
    }
}

impl<V: Stored> Disk<V> {
    pub fn lines(&self) -> Vec<String> {
        self.machine.lines.borrow().clone()
    }

    pub fn log(&self) -> MutexGuard<'_, Log<V>> {
        self.log.lock().unwrap()
    }

    pub fn entries(&self, range: impl RangeBounds<u64>) -> Vec<V::Entry> {
        self.log().entries.range(range).map(|(_, entry)| entry.clone()).collect()
    }

    pub(crate) fn read(&self, range: impl RangeBounds<u64>) -> Vec<V::Entry> {
        let range = (range.start_bound(), range.end_bound());
        for (&index, _) in self.log().entries.range(range) {
            *self.reads.lock().unwrap().entry(index).or_default() += 1;
        }
        self.entries(range)
    }

    pub(crate) fn keep(&self, range: impl RangeBounds<u64>) {
        self.log().entries.retain(|index, _| range.contains(index));
    }

    pub(crate) async fn wait_while_stalled(&self) {
        wait_while(&self.is_stalled).await;
    }
}

pub(crate) async fn wait_while(flag: &watch::Sender<bool>) {
    flag.subscribe().wait_for(|&is_set| !is_set).await.unwrap();
}

#[derive(Clone, Default)]
pub struct Machine<V: Stored> {
    pub lines: watch::Sender<Vec<String>>,
    /// While this is set, the installation of a snapshot waits.
    pub is_stalled: watch::Sender<bool>,
    applied: Arc<Mutex<V::Meta>>,
    snapshot: Arc<Mutex<Option<Image<V>>>>,
    /// The file that openraft 0.9 has last opened to receive a snapshot.
    pub(crate) received: Arc<Mutex<Vec<u8>>>,
}

/// A snapshot.
#[derive(Clone)]
pub struct Image<V: Stored> {
    pub meta: V::Meta,
    pub bytes: Vec<u8>,
}

/// A snapshot that is not yet the machine's current one.
pub struct Builder<V: Stored>(Machine<V>, Image<V>);

impl<V: Stored> Machine<V> {
    pub fn applied(&self) -> MutexGuard<'_, V::Meta> {
        self.applied.lock().unwrap()
    }

    pub fn install(&self, image: Image<V>) {
        let text = str::from_utf8(&image.bytes).unwrap();
        self.lines.send_replace(text.split_terminator('\n').map(str::to_owned).collect());
        *self.applied() = image.meta.clone();
        *self.snapshot.lock().unwrap() = Some(image);
    }

    pub fn snapshot(&self) -> Option<Image<V>> {
        self.snapshot.lock().unwrap().clone()
    }

    pub(crate) fn builder(&self) -> Builder<V> {
        let text: String = self.lines.borrow().iter().flat_map(|line| [line, "\n"]).collect();
        Builder(self.clone(), Image { meta: self.applied().clone(), bytes: text.into() })
    }
}

impl<V: Stored> Builder<V> {
    pub(crate) fn build(&self) -> Image<V> {
        let Self(machine, built) = self;
        let mut current = machine.snapshot.lock().unwrap();
        // A newer one may have been installed meanwhile.
        current.take_if(|current| V::last_index(&current.meta) < V::last_index(&built.meta));
        current.get_or_insert_with(|| built.clone()).clone()
    }
}
