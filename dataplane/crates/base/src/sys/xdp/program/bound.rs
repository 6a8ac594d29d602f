//! Loads the XDP program for one device, so that it can read the NIC's receive timestamps.
//!
//! The kernel gives them only to a program that is loaded for its device (`BPF_F_XDP_DEV_BOUND_ONLY`). The program must call a
//! kernel function by its number in the kernel's type information (Documentation/networking/xdp-rx-metadata.rst). The loader
//! supports neither. So this file replaces the call of `CALL_RX_TIMESTAMP` in the object, and loads the program itself.

use std::borrow::Cow;
use std::collections::HashSet;
use std::ffi::CStr;
use std::io;
use std::os::fd::{AsFd, AsRawFd, FromRawFd, OwnedFd, RawFd};

use aya::maps::Map;
use aya::programs::{Xdp, loaded_programs};
use aya::{Btf, Ebpf};
use aya_obj::Object;
use aya_obj::btf::BtfKind;
use aya_obj::generated::bpf_insn;
use aya_obj::programs::XdpAttachType;
use sluice_bpf_common::CALL_RX_TIMESTAMP;

use super::error::{not_loaded, program_error, refusal};
use super::link::program_id;
use super::{BpfError, Interface};

/// The kernel function that reads the timestamp of the frame at hand (net/core/xdp.c).
const RX_TIMESTAMP: &str = "bpf_xdp_metadata_rx_timestamp";

// linux/bpf.h.
const BPF_PROG_LOAD: libc::c_long = 5;
const BPF_PROG_TYPE_XDP: u32 = 6;
const BPF_XDP: u32 = 37;
const BPF_F_XDP_HAS_FRAGS: u32 = 1 << 5;
const BPF_F_XDP_DEV_BOUND_ONLY: u32 = 1 << 6;
const BPF_CALL: u8 = 0x85;
const BPF_PSEUDO_KFUNC_CALL: u8 = 2;
/// Bytes for the verifier's log: its last lines have the reason.
const LOG_BYTES: usize = 1 << 20;

/// The first fields of `union bpf_attr` for `BPF_PROG_LOAD`.
#[repr(C)]
struct LoadAttr {
    kind: u32,
    instruction_count: u32,
    instructions: u64,
    license: u64,
    log_level: u32,
    log_size: u32,
    log: u64,
    kernel_version: u32,
    flags: u32,
    name: [u8; 16],
    interface: u32,
    attach_type: u32,
}

/// Loads program `name` of `object` for `interface`, over the maps that `ebpf` has made of the same object.
pub(super) fn load(object: &[u8], ebpf: &Ebpf, name: &'static str, interface: &Interface) -> Result<Xdp, BpfError> {
    let refused =
        |reason: String| BpfError::NoNicTime { interface: interface.name.clone(), driver: interface.driver(), reason };
    let function = Btf::from_sys_fs().map_err(|error| error.to_string());
    let function = function
        .and_then(|btf| btf.id_by_type_name_kind(RX_TIMESTAMP, BtfKind::Func).map_err(|error| error.to_string()));
    let function = function
        .map_err(|error| refused(format!("the kernel has no {RX_TIMESTAMP} ({error}): use kernel 6.3 or newer")))?;
    let (mut instructions, license) = relocated(object, ebpf, name)?;
    call_kernel(&mut instructions, function);
    let fd =
        load_bound(&instructions, &license, name, interface).map_err(|(error, log)| match error.raw_os_error() {
            Some(libc::EPERM | libc::ENOMEM) => not_loaded(error, &log),
            _ => refused(format!("the kernel answers {}", refusal(&error, &log))),
        })?;
    let kernel = |source| BpfError::Kernel { what: "reading the XDP program's id".into(), source };
    let id = program_id(fd.as_raw_fd()).map_err(kernel)?;
    let info = loaded_programs().flatten().find(|program| program.id() == id);
    let info = info.ok_or_else(|| kernel(io::Error::from_raw_os_error(libc::ENOENT)))?;
    // Keep the descriptor until the program has its own one.
    let program = Xdp::from_program_info(info, Cow::Borrowed(name), XdpAttachType::Interface).map_err(program_error);
    drop(fd);
    program
}

/// The program's instructions with the maps' descriptors in their places, and the object's licence.
fn relocated(object: &[u8], ebpf: &Ebpf, name: &str) -> Result<(Vec<bpf_insn>, std::ffi::CString), BpfError> {
    let failed = |error: &dyn std::fmt::Display| BpfError::Object(error.to_string());
    let mut object = Object::parse(object).map_err(|error| failed(&error))?;
    let own = object.maps.clone();
    let maps = ebpf.maps().filter_map(|(name, map)| Some((name, descriptor(map)?, own.get(name)?)));
    let text: HashSet<usize> = object.functions.keys().map(|(section, _)| *section).collect();
    object.relocate_maps(maps, &text).map_err(|error| failed(&error))?;
    object.relocate_calls(&text).map_err(|error| failed(&error))?;
    let function = object.programs.get(name).and_then(|program| object.functions.get(&program.function_key()));
    let function = function.ok_or_else(|| BpfError::Object(format!("it has no program {name}")))?;
    Ok((function.instructions.clone(), object.license.clone()))
}

/// The kinds of maps that the object has, and its constants.
fn descriptor(map: &Map) -> Option<RawFd> {
    match map {
        Map::Array(data) | Map::HashMap(data) | Map::PerCpuArray(data) | Map::XskMap(data) => {
            Some(data.fd().as_fd().as_raw_fd())
        }
        _ => None,
    }
}

/// Turns each call of the number that stands for it into one of the kernel's `function`.
fn call_kernel(instructions: &mut [bpf_insn], function: u32) {
    for call in instructions {
        if call.code == BPF_CALL && call.src_reg() == 0 && call.imm == CALL_RX_TIMESTAMP {
            call.set_src_reg(BPF_PSEUDO_KFUNC_CALL);
            call.imm = function as i32;
        }
    }
}

/// `BPF_PROG_LOAD`; after a refusal the error, and the verifier's log.
fn load_bound(
    instructions: &[bpf_insn],
    license: &CStr,
    name: &str,
    interface: &Interface,
) -> Result<OwnedFd, (io::Error, String)> {
    let mut log = vec![0_u8; LOG_BYTES];
    let mut short = [0; 16];
    // The kernel needs a name that ends with 0.
    short.iter_mut().zip(name.bytes().take(15)).for_each(|(byte, of)| *byte = of);
    let frags = if name == sluice_bpf_common::PROGRAM_FRAGS { BPF_F_XDP_HAS_FRAGS } else { 0 };
    let mut attr = LoadAttr {
        kind: BPF_PROG_TYPE_XDP,
        instruction_count: instructions.len() as u32,
        instructions: instructions.as_ptr() as u64,
        license: license.as_ptr() as u64,
        log_level: 1,
        log_size: log.len() as u32,
        log: log.as_mut_ptr() as u64,
        kernel_version: 0,
        flags: BPF_F_XDP_DEV_BOUND_ONLY | frags,
        name: short,
        interface: interface.index,
        attach_type: BPF_XDP,
    };
    // SAFETY: `attr` is writable for the size given; its pointers are to the instructions, the terminated licence and the log, which
    // all outlive the call, with the sizes beside them. The kernel takes missing trailing fields as zero.
    let result = unsafe { libc::syscall(libc::SYS_bpf, BPF_PROG_LOAD, &raw mut attr, size_of::<LoadAttr>()) };
    if result < 0 {
        let error = io::Error::last_os_error();
        return Err((error, CStr::from_bytes_until_nul(&log).unwrap_or_default().to_string_lossy().into_owned()));
    }
    // SAFETY: the call returned a new descriptor, and this is its only owner.
    Ok(unsafe { OwnedFd::from_raw_fd(result as RawFd) })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn instruction(code: u8, source: u8, imm: i32) -> bpf_insn {
        let mut instruction = bpf_insn { code, _bitfield_1: Default::default(), off: 0, imm };
        instruction.set_src_reg(source);
        instruction
    }

    #[test]
    fn only_the_call_that_stands_for_the_kernels_function_is_changed() {
        let before = [
            (BPF_CALL, 0, 208),
            (BPF_CALL, 0, CALL_RX_TIMESTAMP),
            (BPF_CALL, 1, CALL_RX_TIMESTAMP),
            (0xb7, 0, CALL_RX_TIMESTAMP),
        ];
        let mut instructions: Vec<bpf_insn> =
            before.iter().map(|(code, source, imm)| instruction(*code, *source, *imm)).collect();
        call_kernel(&mut instructions, 65_398);
        let after: Vec<(u8, u8, i32)> = instructions.iter().map(|i| (i.code, i.src_reg(), i.imm)).collect();
        let mut expected = before.to_vec();
        expected[1] = (BPF_CALL, BPF_PSEUDO_KFUNC_CALL, 65_398);
        assert_eq!(after, expected);
    }

    #[test]
    fn the_attribute_lies_as_the_kernel_reads_it() {
        use std::mem::offset_of;
        // linux/bpf.h, union bpf_attr, "struct { /* anonymous struct used by BPF_PROG_LOAD command */".
        let fields = [
            offset_of!(LoadAttr, license),
            offset_of!(LoadAttr, log),
            offset_of!(LoadAttr, flags),
            offset_of!(LoadAttr, name),
            offset_of!(LoadAttr, interface),
            offset_of!(LoadAttr, attach_type),
        ];
        assert_eq!((fields, size_of::<LoadAttr>()), ([16, 32, 44, 48, 64, 68], 72));
    }
}
