//! BPF maps and programs, through bpf(2). They are freed with their last descriptor; a device keeps
//! the program attached to it, and that program its maps.

use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};

use nix::sys::resource::{Resource, setrlimit};

use crate::bpf::{Instruction, LINE};

/// Map types (linux/bpf.h).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u32)]
pub(crate) enum MapKind {
    Hash = 1,
    /// Keys are 32-bit indices, and every element exists.
    Array = 2,
    /// Finds the longest matching prefix.
    LpmTrie = 11,
}

/// Lengths of a map's keys and values in bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ElementSize {
    pub(crate) key: usize,
    pub(crate) value: usize,
}

/// A map, and the lengths of its keys and values in bytes.
#[derive(Debug)]
pub(crate) struct Map {
    fd: OwnedFd,
    key: usize,
    value: usize,
}

/// A program for the ingress of devices.
#[derive(Debug)]
pub(crate) struct Classifier {
    fd: OwnedFd,
    /// Id that the kernel assigned.
    id: u32,
}

const MAP_CREATE: libc::c_long = 0;
const MAP_LOOKUP: libc::c_long = 1;
const MAP_UPDATE: libc::c_long = 2;
const MAP_DELETE: libc::c_long = 3;
const PROG_LOAD: libc::c_long = 5;
const PROG_ATTACH: libc::c_long = 8;
const PROG_DETACH: libc::c_long = 9;
const PROG_GET_FD_BY_ID: libc::c_long = 13;
const MAP_GET_FD_BY_ID: libc::c_long = 14;
const OBJ_GET_INFO: libc::c_long = 15;
const PROG_QUERY: libc::c_long = 16;
const MAP_LOOKUP_BATCH: libc::c_long = 24;
/// `BPF_TCX_INGRESS`.
const TCX_INGRESS: u32 = 46;
/// `BPF_F_BEFORE` without another program: runs before all others.
const BEFORE: u32 = 1 << 3;
/// `BPF_F_REPLACE`.
const REPLACE: u32 = 1 << 2;
/// Maximum number of programs on a device, far more than expected.
const MAX_ATTACHED: usize = 16;
/// Maximum number of maps of a program.
const MAX_MAPS: usize = 8;
/// `BPF_PROG_TYPE_SCHED_CLS`.
const SCHED_CLS: u32 = 3;
/// `BPF_F_NO_PREALLOC`, which this map type requires.
const NO_PREALLOC: u32 = 1;
/// `BPF_F_MMAPABLE`: the array's values start at a page boundary.
const MMAPABLE: u32 = 1 << 10;
/// Size of the verifier's log in bytes.
const LOG: usize = 1 << 16;
/// No program calls a helper that is restricted to GPL code.
const LICENSE: &[u8] = b"MIT\0";

#[derive(Default)]
#[repr(C)]
struct CreateMap {
    kind: u32,
    key: u32,
    value: u32,
    entries: u32,
    flags: u32,
    inner: u32,
    numa: u32,
    name: [u8; 16],
}

#[derive(Default)]
#[repr(C)]
struct Element {
    map: u32,
    padding: u32,
    key: u64,
    value: u64,
    flags: u64,
}

/// Arguments for reading many elements.
#[derive(Default)]
#[repr(C)]
struct Batch {
    after: u64,
    last: u64,
    keys: u64,
    values: u64,
    count: u32,
    map: u32,
}

#[derive(Default)]
#[repr(C)]
struct LoadProgram {
    kind: u32,
    count: u32,
    instructions: u64,
    license: u64,
    log_level: u32,
    log_len: u32,
    log: u64,
    kernel_version: u32,
    flags: u32,
    name: [u8; 16],
}

#[derive(Default)]
#[repr(C)]
struct Info {
    fd: u32,
    len: u32,
    info: u64,
}

/// First members of `struct bpf_prog_info`.
#[derive(Default)]
#[repr(C)]
struct ProgramInfo {
    kind: u32,
    id: u32,
    tag: [u8; 8],
    lengths: [u32; 2],
    instructions: [u64; 2],
    load_time: u64,
    user: u32,
    map_count: u32,
    maps: u64,
    name: [u8; 16],
}

/// First members of `struct bpf_map_info`.
#[derive(Default)]
#[repr(C)]
struct MapInfo {
    kind: u32,
    id: u32,
    key: u32,
    value: u32,
    entries: u32,
    flags: u32,
    name: [u8; 16],
}

/// Arguments for attaching and detaching a program.
#[derive(Default)]
#[repr(C)]
struct Attachment {
    device: u32,
    program: u32,
    attach_type: u32,
    flags: u32,
    replaced: u32,
    relative: u32,
    revision: u64,
}

/// Arguments for listing the programs on a device.
#[derive(Default)]
#[repr(C)]
struct Query {
    device: u32,
    attach_type: u32,
    flags: u32,
    attach_flags: u32,
    programs: u64,
    count: u32,
    padding: u32,
    program_flags: u64,
    links: u64,
    link_flags: u64,
    revision: u64,
}

impl Map {
    /// Creates an empty map, or an array of zeroes.
    pub(crate) fn new(
        kind: MapKind,
        name: &str,
        ElementSize { key, value }: ElementSize,
        entries: usize,
    ) -> io::Result<Self> {
        let flags = match kind {
            MapKind::LpmTrie => NO_PREALLOC,
            // Aligns each value to a cache line.
            MapKind::Array if value == LINE => MMAPABLE,
            _ => 0,
        };
        let mut wanted = CreateMap {
            kind: kind as u32,
            key: length(key)?,
            value: length(value)?,
            // The kernel refuses maps without room.
            entries: length(entries.max(1))?,
            flags,
            name: named(name),
            ..CreateMap::default()
        };

        // SAFETY: the structure is the one of this command and contains no pointers.
        let made = unsafe { bpf(MAP_CREATE, &mut wanted) };
        Ok(Self {
            fd: descriptor(made?)?,
            key,
            value,
        })
    }

    pub(crate) fn descriptor(&self) -> i32 {
        self.fd.as_raw_fd()
    }

    /// Inserts or replaces an element.
    pub(crate) fn put(&self, key: &[u8], value: &[u8]) -> io::Result<()> {
        if (key.len(), value.len()) != (self.key, self.value) {
            return Err(io::ErrorKind::InvalidInput.into());
        }

        let mut element = self.element(key);
        element.value = value.as_ptr() as u64;
        // SAFETY: the kernel reads `self.key` bytes of the key and `self.value` bytes of the value.
        // Both have that length, as checked above, and live until the call returns.
        unsafe { bpf(MAP_UPDATE, &mut element) }.map(drop)
    }

    /// Removes an element, if it exists.
    pub(crate) fn remove(&self, key: &[u8]) -> io::Result<()> {
        if key.len() != self.key {
            return Err(io::ErrorKind::InvalidInput.into());
        }

        let mut element = self.element(key);
        // SAFETY: the kernel reads `self.key` bytes of the key, which has that length and lives
        // until the call returns.
        match unsafe { bpf(MAP_DELETE, &mut element) } {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            other => other.map(drop),
        }
    }

    /// Looks up an element.
    pub(crate) fn get(&self, key: &[u8]) -> io::Result<Vec<u8>> {
        if key.len() != self.key {
            return Err(io::ErrorKind::InvalidInput.into());
        }

        // The kernel copies values in units of eight bytes.
        let mut value = vec![0; self.value.next_multiple_of(8)];
        let mut element = self.element(key);
        element.value = value.as_mut_ptr() as u64;

        // SAFETY: the kernel reads `self.key` bytes of the key and writes at most `self.value`
        // bytes, rounded up to eight. Both buffers have that length and live until the call
        // returns.
        unsafe { bpf(MAP_LOOKUP, &mut element) }?;
        value.truncate(self.value);
        Ok(value)
    }

    /// Returns the first values of an array, one after the other. Needs Linux 5.6.
    pub(crate) fn first_values(&self, count: usize) -> io::Result<Vec<u8>> {
        let mut last = vec![0u8; self.key];
        let mut keys = vec![0u8; self.key * count];
        let mut values = vec![0u8; self.value * count];
        let mut batch = Batch {
            last: last.as_mut_ptr() as u64,
            keys: keys.as_mut_ptr() as u64,
            values: values.as_mut_ptr() as u64,
            count: length(count)?,
            map: self.fd.as_raw_fd() as u32,
            ..Batch::default()
        };

        // SAFETY: the kernel writes one key to `last`, and at most `count` keys and values to the
        // other buffers. All have that length and live until the call returns.
        unsafe { bpf(MAP_LOOKUP_BATCH, &mut batch) }?;
        Ok(values)
    }

    fn element(&self, key: &[u8]) -> Element {
        Element {
            map: self.fd.as_raw_fd() as u32,
            key: key.as_ptr() as u64,
            ..Element::default()
        }
    }
}

impl Classifier {
    /// Loads a program into the kernel, which verifies it. The maps it refers to must be open.
    pub(crate) fn load(name: &str, instructions: &[Instruction]) -> io::Result<Self> {
        let mut program = LoadProgram {
            kind: SCHED_CLS,
            count: length(instructions.len())?,
            instructions: instructions.as_ptr() as u64,
            license: LICENSE.as_ptr() as u64,
            name: named(name),
            ..LoadProgram::default()
        };

        // SAFETY: the kernel reads `count` instructions and a zero-terminated string; both live
        // until the call returns.
        let loaded = unsafe { bpf(PROG_LOAD, &mut program) };
        let fd = loaded.and_then(descriptor).map_err(|error| {
            match verifier_log(&mut program).as_str() {
                "" => error,
                why => io::Error::new(error.kind(), format!("{error}: {why}")),
            }
        })?;

        let id = program_info(&fd, &mut [])?.id;
        Ok(Self { fd, id })
    }

    pub(crate) fn descriptor(&self) -> u32 {
        self.fd.as_raw_fd() as u32
    }

    pub(crate) fn id(&self) -> u32 {
        self.id
    }
}

/// Position among the programs of a device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Turn {
    First,
    Last,
}

impl Classifier {
    /// Attaches the program to the ingress of a device in the calling thread's namespace. It stays
    /// attached when this is dropped.
    ///
    /// # Errors
    /// `EINVAL` before Linux 6.6.
    pub(crate) fn attach(&self, device: u32, turn: Turn) -> io::Result<()> {
        let mut wanted = Attachment {
            device,
            program: self.descriptor(),
            attach_type: TCX_INGRESS,
            flags: if turn == Turn::First { BEFORE } else { 0 },
            ..Attachment::default()
        };
        // SAFETY: the structure is the one of this command and contains no pointers.
        unsafe { bpf(PROG_ATTACH, &mut wanted) }.map(drop)
    }

    /// Replaces the program with this id at the ingress of a device. This takes microseconds.
    /// [`Self::attach`] and [`detach`] take 10 ms, during which no device on the machine can be
    /// changed: the kernel waits for all CPUs (RCU).
    ///
    /// # Errors
    /// `ENOENT` if the other program is not attached, `EINVAL` before Linux 6.6.
    pub(crate) fn replace(&self, device: u32, other: u32) -> io::Result<()> {
        let other = open_by_id(PROG_GET_FD_BY_ID, other)?;
        let mut wanted = Attachment {
            device,
            program: self.descriptor(),
            attach_type: TCX_INGRESS,
            flags: REPLACE,
            replaced: other.as_raw_fd() as u32,
            ..Attachment::default()
        };
        // SAFETY: the structure is the one of this command and contains no pointers.
        unsafe { bpf(PROG_ATTACH, &mut wanted) }.map(drop)
    }
}

/// The kernel's error for processes without rights in the initial user namespace, and for kernels
/// without BPF.
pub(crate) fn is_forbidden(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EPERM | libc::ENOSYS))
}

/// Returns the ids of all programs attached to a device's ingress by TCX, including those of other
/// software.
///
/// # Errors
/// `EINVAL` before Linux 6.6.
pub(crate) fn attached(device: u32) -> io::Result<Vec<u32>> {
    let mut ids = vec![0_u32; MAX_ATTACHED];
    let mut query = Query {
        device,
        attach_type: TCX_INGRESS,
        programs: ids.as_mut_ptr() as u64,
        count: length(ids.len())?,
        ..Query::default()
    };

    // SAFETY: the kernel writes at most `count` numbers to `programs`, which has that length and
    // lives until the call returns.
    unsafe { bpf(PROG_QUERY, &mut query) }?;
    ids.truncate(query.count as usize);
    Ok(ids)
}

fn open_by_id(command: libc::c_long, id: u32) -> io::Result<OwnedFd> {
    // The id, and no flags.
    let mut wanted = [id, 0, 0];
    // SAFETY: the kernel reads three numbers.
    descriptor(unsafe { bpf(command, &mut wanted) }?)
}

/// Describes a program. Fills `maps` with the ids of its maps, as far as there is room.
fn program_info(program: &OwnedFd, maps: &mut [u32]) -> io::Result<ProgramInfo> {
    let mut info = ProgramInfo {
        map_count: length(maps.len())?,
        maps: maps.as_mut_ptr() as u64,
        ..ProgramInfo::default()
    };
    // SAFETY: it is the structure for programs. The kernel writes at most `map_count` numbers to
    // `maps`, which lives until the call returns.
    unsafe { fill(program, &mut info) }?;
    Ok(info)
}

/// Reads the description of an object.
///
/// # Safety
/// `info` starts as the kernel's structure for this type of object, and its pointers are valid
/// until the call returns.
unsafe fn fill<T>(object: &OwnedFd, info: &mut T) -> io::Result<()> {
    let mut wanted = Info {
        fd: object.as_raw_fd() as u32,
        len: size_of::<T>() as u32,
        info: std::ptr::from_mut(info) as u64,
    };
    // SAFETY: the kernel writes at most `len` bytes to `info`. The caller guarantees the rest.
    unsafe { bpf(OBJ_GET_INFO, &mut wanted) }.map(drop)
}

/// Returns the name that a program was loaded with.
pub(crate) fn name(id: u32) -> io::Result<String> {
    let program = open_by_id(PROG_GET_FD_BY_ID, id)?;
    Ok(text(&program_info(&program, &mut [])?.name))
}

/// Finds the map of a program with this name, if it has the given type and size.
pub(crate) fn map_of(
    program: u32,
    kind: MapKind,
    name: &str,
    ElementSize { key, value }: ElementSize,
    entries: usize,
) -> io::Result<Option<Map>> {
    let program = open_by_id(PROG_GET_FD_BY_ID, program)?;
    let mut maps = [0_u32; MAX_MAPS];
    let count = program_info(&program, &mut maps)?.map_count as usize;

    for id in maps.iter().take(count) {
        let fd = open_by_id(MAP_GET_FD_BY_ID, *id)?;
        let mut info = MapInfo::default();
        // SAFETY: it is the structure for maps and contains no pointers.
        unsafe { fill(&fd, &mut info) }?;

        let matches = info.kind == kind as u32
            && text(&info.name) == name
            && (info.key as usize, info.value as usize) == (key, value)
            && info.entries as usize == entries;
        if matches {
            return Ok(Some(Map { fd, key, value }));
        }
    }
    Ok(None)
}

/// Reverses [`named`].
fn text(name: &[u8; 16]) -> String {
    let text = name.split(|octet| *octet == 0).next().unwrap_or_default();
    String::from_utf8_lossy(text).into_owned()
}

/// Detaches a program from the device.
pub(crate) fn detach(device: u32, id: u32) -> io::Result<()> {
    let program = open_by_id(PROG_GET_FD_BY_ID, id)?;
    let mut attachment = Attachment {
        device,
        program: program.as_raw_fd() as u32,
        attach_type: TCX_INGRESS,
        ..Attachment::default()
    };
    // SAFETY: the structure is the one of this command and contains no pointers.
    unsafe { bpf(PROG_DETACH, &mut attachment) }.map(drop)
}

#[cfg(test)]
impl Classifier {
    /// Runs the program on a packet, by default as if received on `lo` of an empty namespace.
    /// Returns the verdict and the changed packet.
    pub(crate) fn try_on(&self, packet: &[u8]) -> (i32, Vec<u8>) {
        self.try_on_super(packet, 0)
    }

    /// The same with a GSO packet, whose segments have so much payload each.
    pub(crate) fn try_on_super(&self, packet: &[u8], segment: u32) -> (i32, Vec<u8>) {
        let mut context = [0_u32; CONTEXT / 4];
        context[Context::SegmentSize as usize / 4] = segment;
        let mut out = vec![0_u8; packet.len() + 256];
        let mut test = TestRun {
            program: self.descriptor(),
            len: packet.len() as u32,
            len_out: out.len() as u32,
            data: packet.as_ptr() as u64,
            data_out: out.as_mut_ptr() as u64,
            context_len: CONTEXT as u32,
            context: context.as_ptr() as u64,
            flags: CHECKSUM_COMPLETE,
            ..TestRun::default()
        };
        // SAFETY: the kernel reads `len` bytes of the packet and `context_len` bytes at `context`,
        // and writes at most `len_out` bytes to `data_out`. All live until the call returns.
        let run = |test: &mut TestRun| unsafe { bpf(PROG_TEST_RUN, test) }.map(drop);

        let mut result = run(&mut test);
        if matches!(&result, Err(error) if error.raw_os_error() == Some(libc::EINVAL)) {
            eprintln!("not checked before Linux 6.11: the network card's checksum");
            test.flags = 0;
            result = run(&mut test);
        }
        result.expect("root runs the test, and the network card's checksum stays right");
        out.truncate(test.len_out as usize);
        (test.verdict as i32, out)
    }
}

#[cfg(test)]
use crate::bpf::Context;

#[cfg(test)]
const PROG_TEST_RUN: libc::c_long = 10;

#[cfg(test)]
#[derive(Default)]
#[repr(C)]
struct TestRun {
    program: u32,
    verdict: u32,
    len: u32,
    len_out: u32,
    data: u64,
    data_out: u64,
    repeat: u32,
    duration: u32,
    context_len: u32,
    context_len_out: u32,
    context: u64,
    context_out: u64,
    flags: u32,
    processor: u32,
}

/// `BPF_F_TEST_SKB_CHECKSUM_COMPLETE`: the packet comes with the sum of its bytes, as from some
/// network cards. The run fails with `EBADMSG` if that sum is wrong afterwards.
#[cfg(test)]
const CHECKSUM_COMPLETE: u32 = 1 << 2;

/// Length in bytes of the part of `struct __sk_buff` that tests set.
#[cfg(test)]
const CONTEXT: usize = Context::SegmentSize as usize + 4;

/// Returns the verifier's last messages for a program that was refused.
fn verifier_log(program: &mut LoadProgram) -> String {
    let mut log = vec![0_u8; LOG];
    program.log_level = 1;
    program.log_len = LOG as u32;
    program.log = log.as_mut_ptr() as u64;

    // SAFETY: as for the first call, and the kernel writes at most `log_len` bytes to the log,
    // which has that length.
    let again = unsafe { bpf(PROG_LOAD, program) };
    if let Ok(fd) = again {
        drop(descriptor(fd));
    }

    let text = String::from_utf8_lossy(&log);
    let lines = text.trim_end_matches('\0').lines();
    let output: Vec<&str> = lines
        .filter(|line| !line.starts_with("processed"))
        .collect();
    output[output.len().saturating_sub(4)..].join("; ")
}

/// # Safety
/// `attributes` has the layout that `command` requires, and its pointers are valid until the call
/// returns.
unsafe fn bpf<T>(command: libc::c_long, attributes: &mut T) -> io::Result<libc::c_long> {
    let mut call = || {
        let at = std::ptr::from_mut(attributes);
        // SAFETY: guaranteed by the caller; the length is that of the structure.
        match unsafe { libc::syscall(libc::SYS_bpf, command, at, size_of::<T>()) } {
            -1 => Err(io::Error::last_os_error()),
            answer => Ok(answer),
        }
    };

    match call() {
        // Before Linux 5.11, maps count as locked memory, which processes may have little of.
        Err(error) if error.raw_os_error() == Some(libc::EPERM) && command != MAP_LOOKUP => {
            let all = libc::RLIM_INFINITY;
            setrlimit(Resource::RLIMIT_MEMLOCK, all, all)?;
            call()
        }
        other => other,
    }
}

fn descriptor(answer: libc::c_long) -> io::Result<OwnedFd> {
    let fd = libc::c_int::try_from(answer).map_err(io::Error::other)?;
    // SAFETY: the kernel just returned this descriptor, so it has no other owner.
    Ok(unsafe { OwnedFd::from_raw_fd(fd) })
}

fn length(count: usize) -> io::Result<u32> {
    u32::try_from(count).map_err(io::Error::other)
}

/// Shortens a name to 15 bytes, as shown by `bpftool`.
fn named(name: &str) -> [u8; 16] {
    let mut out = [0; 16];
    for (to, from) in out.iter_mut().take(15).zip(name.bytes()) {
        *to = from;
    }
    out
}
