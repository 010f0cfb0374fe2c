//! The instructions of the filter (RFC 9669). They mean:
//!
//! ```text
//! if the interface is loopback, or now < deadline { PASS }
//! else if the packet is outgoing and not TCP { LOSE }
//! else { DROP }
//! ```

use std::os::fd::AsRawFd;

use data_path::reactor::bpf::{Direction, Instruction, Variable};
use nix::libc;

/// Sends no reset and no ICMP error. TCP tries again later, but a UDP sender would get `EPERM`.
pub(super) const DROP: i32 = 0;
pub(super) const PASS: i32 = 1;
/// Drops like a full queue. A UDP sender gets no error, but TCP would give up within seconds.
const LOSE: i32 = 2;

const LOOPBACK_INDEX: i32 = 1;

// Offsets in `struct __sk_buff` and `struct bpf_sock`.
const PACKET_IN_INTERFACE: i16 = 36;
const PACKET_OUT_INTERFACE: i16 = 40;
const PACKET_SOCKET: i16 = 168;
const SOCKET_TYPE: i16 = 8;
const SOCKET_MARK: i16 = 16;

// The kernel's helper functions.
const SK_FULLSOCK: i32 = 95;
const KTIME_GET_BOOT_NS: i32 = 125;

// Registers. A call preserves only the last.
const RESULT: u8 = 0;
const ARGUMENT: u8 = 1;
const PACKET: u8 = 6;

// Operations.
const LOAD_WIDE: u8 = 0x18;
const LOAD_U32: u8 = 0x61;
const LOAD_U64: u8 = 0x79;
const STORE_U32: u8 = 0x63;
const COPY: u8 = 0xbf;
const SET: u8 = 0xb7;
const SKIP_IF_NOT_CONSTANT: u8 = 0x55;
const SKIP_IF_AT_LEAST: u8 = 0x3d;
const CALL: u8 = 0x85;
const EXIT: u8 = 0x95;
/// The source that makes [`LOAD_WIDE`] load the address of a map's value.
const MAP_VALUE: u8 = 2;

pub(super) fn program(direction: Direction, deadline: &Variable) -> Vec<Instruction> {
    let interface = match direction {
        Direction::In => PACKET_IN_INTERFACE,
        Direction::Out => PACKET_OUT_INTERFACE,
        Direction::NewSocket => unreachable!("that program sees no packets"),
    };
    let mut code = Code(Vec::new());
    code.add(COPY, PACKET, ARGUMENT, 0, 0);
    code.add(LOAD_U32, RESULT, PACKET, interface, 0);
    code.end_if(RESULT, LOOPBACK_INDEX, PASS);

    code.add(CALL, 0, 0, 0, KTIME_GET_BOOT_NS);
    code.add(LOAD_WIDE, ARGUMENT, MAP_VALUE, 0, deadline.as_raw_fd());
    code.add(0, 0, 0, 0, 0);
    code.add(LOAD_U64, ARGUMENT, ARGUMENT, 0, 0);
    code.add(SKIP_IF_AT_LEAST, RESULT, ARGUMENT, Code::END_LENGTH, 0);
    code.end(PASS);

    if direction == Direction::In {
        code.end(DROP);
        return code.0;
    }
    code.add(LOAD_U64, ARGUMENT, PACKET, PACKET_SOCKET, 0);
    code.end_if(ARGUMENT, 0, DROP);
    code.add(CALL, 0, 0, 0, SK_FULLSOCK);
    code.end_if(RESULT, 0, DROP);
    code.add(LOAD_U32, RESULT, RESULT, SOCKET_TYPE, 0);
    code.end_if(RESULT, libc::SOCK_STREAM, DROP);
    code.end(LOSE);
    code.0
}

/// Returns the program that gives each new socket this mark.
pub(super) fn marker(mark: u32) -> Vec<Instruction> {
    let mut code = Code(Vec::new());
    code.add(SET, RESULT, 0, 0, mark.cast_signed());
    code.add(STORE_U32, ARGUMENT, RESULT, SOCKET_MARK, 0);
    code.end(PASS);
    code.0
}

struct Code(Vec<Instruction>);

impl Code {
    /// The number of instructions that [`Self::end`] adds.
    const END_LENGTH: i16 = 2;

    #[allow(
        clippy::host_endian_bytes,
        reason = "BPF uses the byte order of the host"
    )]
    fn add(&mut self, operation: u8, to: u8, from: u8, offset: i16, constant: i32) {
        let registers = if cfg!(target_endian = "little") {
            from << 4 | to
        } else {
            to << 4 | from
        };
        let ([a, b], [c, d, e, f]) = (offset.to_ne_bytes(), constant.to_ne_bytes());
        self.0.push([operation, registers, a, b, c, d, e, f]);
    }

    fn end(&mut self, verdict: i32) {
        self.add(SET, RESULT, 0, 0, verdict);
        self.add(EXIT, 0, 0, 0, 0);
    }

    fn end_if(&mut self, register: u8, value: i32, verdict: i32) {
        self.add(SKIP_IF_NOT_CONSTANT, register, 0, Self::END_LENGTH, value);
        self.end(verdict);
    }
}
