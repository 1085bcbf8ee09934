//! The frame header and its accessors.

use replink_transport::frame::{GenericHeader, HEADER_SIZE};

use crate::pointers;
use crate::status::{Failure, guarded, guarded_or};

/// A frame header in wire format. Multi-byte numbers are little-endian, and the struct needs no alignment.
/// Application fields are sent unchanged.
#[repr(C)]
#[derive(Clone, Copy, Debug)]
#[expect(clippy::exhaustive_structs, reason = "the wire format fixes this layout")]
pub struct ReplinkHeader {
    /// For the application's use.
    pub checksum: [u8; 16],
    /// For the application's use.
    pub checksum_body: [u8; 16],
    /// The cluster's id.
    pub cluster: [u8; 16],
    /// The size of header plus body, in bytes. Read it with `replink_header_size`.
    pub size: [u8; 4],
    /// For the application's use; see `replink_header_view`.
    pub view: [u8; 4],
    /// For the application's use, typically its software release.
    pub release: [u8; 4],
    /// The type of the frame: any value except 0, 14 to 16, and 248 to 255.
    pub command: u8,
    /// For the application's use.
    pub replica: u8,
    /// Reserved for the transport; must be zero.
    pub reserved_frame: [u8; 66],
    /// For the application's use.
    pub reserved_command: [u8; 128],
}

const _: () = assert!(size_of::<ReplinkHeader>() == HEADER_SIZE && align_of::<ReplinkHeader>() == 1);

impl ReplinkHeader {
    pub(crate) fn from_header(header: &GenericHeader) -> *const Self {
        std::ptr::from_ref(header).cast()
    }

    pub(crate) fn as_header(&self) -> &GenericHeader {
        // SAFETY: both types are 256 bytes with alignment 1, and every bit pattern is valid.
        unsafe { &*std::ptr::from_ref(self).cast() }
    }
}

/// Returns the size of header plus body in bytes, or 0 if `header` is null.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn replink_header_size(header: *const ReplinkHeader) -> u32 {
    // SAFETY: the caller passes null or a valid header.
    guarded_or(0, || Ok(unsafe { pointers::borrowed(header, "header") }?.as_header().size.get()))
}

/// Returns the `view` field, or 0 if `header` is null.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn replink_header_view(header: *const ReplinkHeader) -> u32 {
    // SAFETY: the caller passes null or a valid header.
    guarded_or(0, || Ok(unsafe { pointers::borrowed(header, "header") }?.as_header().view.get()))
}

/// Sets the `view` field. Does nothing if `header` is null.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn replink_header_set_view(header: *mut ReplinkHeader, view: u32) {
    guarded(|| {
        // SAFETY: the caller passes null or a valid header that no other thread is using.
        let header = unsafe { header.as_mut() }.ok_or_else(|| Failure::null("header"))?;
        header.view = view.to_le_bytes();
        Ok(())
    });
}
