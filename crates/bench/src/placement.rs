//! Pins the ends of a connection to CPU cores.

use std::thread;

use crate::Failure;

/// Where the threads of a window run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Placement {
    /// Each end runs on its own core: the first sender on the first core that this process may use, and its
    /// receiver on the second. Further connections use the next pairs of cores, wrapping around.
    Pinned,
    /// The scheduler places the threads, and may migrate them.
    Floating,
}

/// A thread's role on its connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum End {
    /// The end that sends, dials, or starts a round trip.
    Sender,
    /// The end that receives, accepts, or replies.
    Receiver,
}

impl Placement {
    /// Returns the name shown in results.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Pinned => "pinned",
            Self::Floating => "not pinned",
        }
    }

    /// Returns `Pinned` if pinning works here, and otherwise `Floating` with the reason. Pinning needs two
    /// cores and permission to set thread affinity.
    pub fn available() -> (Self, Option<Failure>) {
        // Try on a temporary thread, so that the caller's affinity does not change.
        let tried = thread::scope(|scope| {
            scope.spawn(|| pin_current_thread(&Cores::allowed()?, End::Receiver, 0)).join()
        });
        match tried {
            Ok(Ok(())) => (Self::Pinned, None),
            Ok(Err(failure)) => (Self::Floating, Some(failure)),
            Err(_) => (Self::Floating, Some("the thread that tested pinning panicked".into())),
        }
    }
}

/// The cores that this process may use.
#[derive(Debug)]
pub(crate) struct Cores(Vec<usize>);

impl Cores {
    /// Returns the core for one end of the connection with index `connection`.
    fn of(&self, end: End, connection: usize) -> usize {
        let pair = connection % (self.0.len() / 2);
        self.0[2 * pair + usize::from(end == End::Receiver)]
    }
}

#[cfg(target_os = "linux")]
impl Cores {
    /// Returns the cores in the calling thread's affinity mask.
    ///
    /// # Errors
    ///
    /// Fails if there are fewer than two, or the mask cannot be read.
    pub(crate) fn allowed() -> Result<Self, Failure> {
        use rustix::thread::{CpuSet, sched_getaffinity};

        let allowed = sched_getaffinity(None)?;
        let cores: Vec<_> = (0..CpuSet::MAX_CPU).filter(|&core| allowed.is_set(core)).collect();
        if cores.len() < 2 { Err("only one core is available".into()) } else { Ok(Self(cores)) }
    }
}

/// Pins the calling thread to the core for this end of the connection.
#[cfg(target_os = "linux")]
pub(crate) fn pin_current_thread(cores: &Cores, end: End, connection: usize) -> Result<(), Failure> {
    use rustix::thread::{CpuSet, sched_setaffinity};

    let mut own = CpuSet::new();
    own.set(cores.of(end, connection));
    Ok(sched_setaffinity(None, &own)?)
}

#[cfg(not(target_os = "linux"))]
impl Cores {
    pub(crate) fn allowed() -> Result<Self, Failure> {
        Err("thread pinning is not supported on this system".into())
    }
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn pin_current_thread(cores: &Cores, end: End, connection: usize) -> Result<(), Failure> {
    Err(format!("cannot pin a thread to core {} on this system", cores.of(end, connection)).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_end_gets_its_own_core_and_pairs_wrap_around() {
        let core = |count: usize, connection| {
            let cores = Cores((10..10 + count).collect());
            [End::Sender, End::Receiver].map(|end| cores.of(end, connection))
        };
        assert_eq!([core(2, 0), core(2, 1)], [[10, 11], [10, 11]]);
        assert_eq!([core(5, 0), core(5, 1), core(5, 2)], [[10, 11], [12, 13], [10, 11]]);
    }

    #[test]
    fn checking_availability_does_not_pin_the_caller() {
        let cores = || Cores::allowed().map(|cores| cores.0).ok();
        let before = cores();
        let (placement, reason) = Placement::available();
        assert_eq!(placement == Placement::Floating, reason.is_some());
        assert_eq!(cores(), before);
    }
}
