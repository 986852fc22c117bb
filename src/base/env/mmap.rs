//! Read-only maps of files.

use std::collections::BTreeMap;
use std::io;
use std::ops::{Deref, Range};
use std::os::unix::net::UnixDatagram;
use std::sync::{Arc, LazyLock, RwLock};

use bytes::Bytes;

use super::File;
use super::mutex::{read_lock, write_lock};

/// The length of each map, by its address.
static MAPS: RwLock<BTreeMap<usize, usize>> = RwLock::new(BTreeMap::new());

/// Returns the size of the slices that are not part of a [`Map`]. The kernel can reclaim the memory of the others.
pub fn unmapped_bytes(slices: &[Bytes]) -> usize {
    if slices.is_empty() {
        return 0;
    }
    let maps = read_lock(&MAPS);
    let is_mapped = |at: usize| maps.range(..=at).next_back().is_some_and(|(start, len)| at - start < *len);
    slices.iter().filter(|slice| !is_mapped(slice.as_ptr().addr())).map(Bytes::len).sum()
}

/// A read-only map of the first `len` bytes of a file.
///
/// Reading a page that is not in memory blocks on the disk.
#[derive(Debug)]
pub struct Map {
    map: Arc<memmap2::Mmap>,
    /// All of it, so that a slice costs no allocation.
    bytes: Bytes,
}

impl Map {
    /// Maps the first `len` bytes of `file`, whose blocks must all be allocated.
    ///
    /// The caller must never shrink the file while the map lives; [`super::Disk::remove`] is fine.
    #[expect(unsafe_code, reason = "a map is unsafe where others can shrink the file")]
    pub fn new(file: &File, len: usize) -> io::Result<Self> {
        if (file.len()?) < len as u64 {
            return Err(io::Error::new(
                io::ErrorKind::UnexpectedEof,
                "the mapping extends beyond the end of the file",
            ));
        }
        // SAFETY: the file has at least `len` bytes, store segments are never shrunk while they are open, and
        // the `lock` file in the store's root keeps other brokers out. Bytes may change under the map only
        // beyond the published end of the log, which nobody reads.
        let map = unsafe { memmap2::MmapOptions::new().len(len).map(file.as_std())? };
        write_lock(&MAPS).insert(map.as_ptr().addr(), len);
        let map = Arc::new(map);
        Ok(Self { bytes: Bytes::from_owner(Owner(Arc::clone(&map))), map })
    }

    /// Returns `range` as bytes that keep the map alive, without a copy. `None` if it is out of bounds.
    pub fn slice(&self, range: Range<usize>) -> Option<Bytes> {
        self.get(range.clone())?;
        Some(self.bytes.slice(range))
    }

    /// Reads the pages of `range` into memory. Where the disk cannot, that is an error, and not a signal that ends the process, as a look at
    /// the bytes would be. An empty or wrong range is none.
    pub fn load(&self, range: Range<usize>) -> io::Result<()> {
        let Some(bytes) = self.get(range.clone()).filter(|bytes| !bytes.is_empty()) else { return Ok(()) };
        let loaded = match super::portable::populate(&self.map, range) {
            // Linux before 5.14 does not know it.
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => touch(bytes),
            loaded => loaded,
        };
        match loaded {
            Err(error) if rustix::io::Errno::from_io_error(&error) == Some(rustix::io::Errno::FAULT) => {
                Err(rustix::io::Errno::IO.into())
            }
            loaded => loaded,
        }
    }

    /// Gives the pages of `range` back to the system; they are read again from the file when needed.
    #[expect(unsafe_code, reason = "madvise(MADV_DONTNEED) is unsafe for private maps")]
    pub fn release(&self, range: Range<usize>) {
        if self.get(range.clone()).is_some_and(|bytes| !bytes.is_empty()) {
            // SAFETY: the map is shared and read-only, so dropping its pages loses nothing: the next access
            // reads the same bytes from the page cache or the file.
            let _ = unsafe {
                self.map.unchecked_advise_range(
                    memmap2::UncheckedAdvice::DontNeed,
                    range.start,
                    range.end - range.start,
                )
            };
        }
    }
}

impl Deref for Map {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.map
    }
}

/// Starts to load `bytes` into the CPU cache, on x86-64. It neither waits nor causes a page fault.
pub fn prefetch(bytes: &[u8]) {
    const CACHE_LINE: usize = 64;
    bytes.iter().step_by(CACHE_LINE).chain(bytes.last()).for_each(prefetch_line);
}

#[cfg(target_arch = "x86_64")]
#[expect(unsafe_code, reason = "the intrinsic is declared with a target feature")]
fn prefetch_line(byte: &u8) {
    use std::arch::x86_64::{_MM_HINT_T1, _mm_prefetch};
    // SAFETY: every x86-64 CPU has SSE, and the instruction does not access memory in a way that the program can observe.
    unsafe { _mm_prefetch::<_MM_HINT_T1>(std::ptr::from_ref(byte).cast()) }
}

#[cfg(not(target_arch = "x86_64"))]
fn prefetch_line(_: &u8) {}

/// Reads a byte of each page. The kernel does that for a datagram, and reports an unreadable page as `EFAULT` instead of SIGBUS.
fn touch(bytes: &[u8]) -> io::Result<()> {
    const PAGE: usize = 4096;
    const PAGES_PER_CALL: usize = 256;
    static PAIR: LazyLock<Option<(UnixDatagram, UnixDatagram)>> = LazyLock::new(|| UnixDatagram::pair().ok());
    for part in bytes.chunks(PAGES_PER_CALL * PAGE) {
        let probes = part.iter().step_by(PAGE).chain(part.last());
        let slices: Vec<_> =
            probes.clone().map(|byte| io::IoSlice::new(std::slice::from_ref(byte))).collect();
        match PAIR.as_ref().map(|(sender, receiver)| (rustix::io::writev(sender, &slices), receiver)) {
            // Each thread discards one datagram, though not necessarily its own.
            Some((Ok(_), receiver)) => drop(receiver.recv(&mut [0])),
            Some((Err(error @ rustix::io::Errno::FAULT), _)) => return Err(error.into()),
            // A lack of descriptors or buffers must not look like a corrupt disk.
            _ => _ = std::hint::black_box(probes.fold(0_u8, |sum, byte| sum.wrapping_add(*byte))),
        }
    }
    Ok(())
}

struct Owner(Arc<memmap2::Mmap>);

impl Drop for Owner {
    fn drop(&mut self) {
        write_lock(&MAPS).remove(&self.0.as_ptr().addr());
    }
}

impl AsRef<[u8]> for Owner {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}
