//! Channel binding, which ties a handshake to the TLS session that carries it.

use core::fmt;

use blake3::Hash;

/// The channel that the handshake runs over (section 3, `mode` and `exporter`).
///
/// Both ends must use the same binding, or the MACs do not verify. `Debug` redacts the exporter value.
#[derive(Clone, Copy, Default)]
#[non_exhaustive]
pub enum ChannelBinding {
    /// A plain socket.
    #[default]
    None,
    /// A TLS session, identified by its exporter value. A relay that terminates TLS on both sides has two
    /// different exporter values, so the handshake fails.
    TlsExporter([u8; 32]),
}

impl ChannelBinding {
    pub(crate) fn is_tls(&self) -> bool {
        matches!(self, Self::TlsExporter(_))
    }

    pub(crate) fn mode(&self) -> u8 {
        match self {
            Self::None => 0,
            Self::TlsExporter(_) => 1,
        }
    }

    pub(crate) fn exporter(&self) -> &[u8; 32] {
        match self {
            Self::None => &[0; 32],
            Self::TlsExporter(value) => value,
        }
    }
}

/// Compares in constant time, because the exporter value is a secret.
impl PartialEq for ChannelBinding {
    fn eq(&self, other: &Self) -> bool {
        // `blake3::Hash` compares in constant time.
        let equal = Hash::from_bytes(*self.exporter()) == Hash::from_bytes(*other.exporter());
        equal && self.mode() == other.mode()
    }
}

impl Eq for ChannelBinding {}

impl fmt::Debug for ChannelBinding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::None => "None",
            Self::TlsExporter(_) => "TlsExporter(redacted)",
        })
    }
}
