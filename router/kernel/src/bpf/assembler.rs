//! Assembler with labels and forward jumps.

use super::Helper;

/// An encoded instruction: opcode, registers, offset, immediate.
pub(crate) type Instruction = [u8; 8];

/// A memory operand: base register and offset. A pair, so that programs read like assembly.
pub(crate) type Address = (Reg, i16);

/// Registers. R0 to R5 are overwritten by calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Reg {
    R0 = 0,
    R1 = 1,
    R2 = 2,
    R3 = 3,
    R4 = 4,
    R5 = 5,
    R6 = 6,
    R7 = 7,
    R8 = 8,
    R9 = 9,
    /// Frame pointer: the stack is below it.
    Frame = 10,
}

/// Width of a load or store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Size {
    Word = 0x00,
    Half = 0x08,
    Byte = 0x10,
    Double = 0x18,
}

/// Condition of a jump; all comparisons are unsigned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Compare {
    Equal = 0x10,
    Above = 0x20,
    /// The operands have a set bit in common.
    Common = 0x40,
    Unequal = 0x50,
    Below = 0xa0,
}

/// Target of jumps, bound before or after them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Label(usize);

#[derive(Debug, Default)]
pub(crate) struct Assembler {
    instructions: Vec<Instruction>,
    /// Position of each label, once it is bound.
    labels: Vec<Option<usize>>,
    /// Jumps and their targets.
    jumps: Vec<(usize, Label)>,
}

const LD_IMM: u8 = 0x00;
const LDX: u8 = 0x01;
const ST: u8 = 0x02;
const STX: u8 = 0x03;
const ALU: u8 = 0x04;
const JMP: u8 = 0x05;
const JMP32: u8 = 0x06;
const ALU64: u8 = 0x07;
/// The second operand is a register.
const BY_REGISTER: u8 = 0x08;
const MEM: u8 = 0x60;
const ATOMIC: u8 = 0xc0;
const ADD: u8 = 0x00;
const MUL: u8 = 0x20;
const OR: u8 = 0x40;
const AND: u8 = 0x50;
const LSH: u8 = 0x60;
const RSH: u8 = 0x70;
const XOR: u8 = 0xa0;
const MOV: u8 = 0xb0;
const END_TO_BE: u8 = 0xd8;
const ALWAYS: u8 = 0x00;
const CALL: u8 = 0x80;
const EXIT: u8 = 0x90;
/// Immediates of atomic instructions, which select the operation. Since Linux 5.12, except for
/// adding.
const COMPARE_AND_EXCHANGE: i32 = 0xf1;
/// Source register of a load whose immediate is the descriptor of a map.
const PSEUDO_MAP_FD: u8 = 1;
/// The same for a pointer into the map's only value.
const PSEUDO_MAP_VALUE: u8 = 2;

impl Assembler {
    fn put(&mut self, opcode: u8, to: u8, from: u8, offset: i16, immediate: i32) {
        let mut instruction = [opcode, registers(to, from), 0, 0, 0, 0, 0, 0];
        instruction[2..4].copy_from_slice(&offset.to_ne_bytes());
        instruction[4..].copy_from_slice(&immediate.to_ne_bytes());
        self.instructions.push(instruction);
    }

    /// Makes a label, to be bound later.
    pub(crate) fn label(&mut self) -> Label {
        self.labels.push(None);
        Label(self.labels.len() - 1)
    }

    /// Binds a label to the current position.
    pub(crate) fn bind(&mut self, label: Label) {
        self.labels[label.0] = Some(self.instructions.len());
    }

    pub(crate) fn set(&mut self, to: Reg, value: i32) {
        self.put(ALU64 | MOV, to as u8, 0, 0, value);
    }

    pub(crate) fn copy(&mut self, to: Reg, from: Reg) {
        self.put(ALU64 | MOV | BY_REGISTER, to as u8, from as u8, 0, 0);
    }

    pub(crate) fn add(&mut self, to: Reg, value: i32) {
        self.put(ALU64 | ADD, to as u8, 0, 0, value);
    }

    pub(crate) fn add_both(&mut self, to: Reg, from: Reg) {
        self.put(ALU64 | ADD | BY_REGISTER, to as u8, from as u8, 0, 0);
    }

    pub(crate) fn mask(&mut self, to: Reg, bits: i32) {
        self.put(ALU64 | AND, to as u8, 0, 0, bits);
    }

    pub(crate) fn or(&mut self, to: Reg, from: Reg) {
        self.put(ALU64 | OR | BY_REGISTER, to as u8, from as u8, 0, 0);
    }

    pub(crate) fn xor(&mut self, to: Reg, from: Reg) {
        self.put(ALU64 | XOR | BY_REGISTER, to as u8, from as u8, 0, 0);
    }

    pub(crate) fn multiply(&mut self, to: Reg, from: Reg) {
        self.put(ALU64 | MUL | BY_REGISTER, to as u8, from as u8, 0, 0);
    }

    pub(crate) fn shift_left(&mut self, to: Reg, bits: i32) {
        self.put(ALU64 | LSH, to as u8, 0, 0, bits);
    }

    pub(crate) fn shift_right(&mut self, to: Reg, bits: i32) {
        self.put(ALU64 | RSH, to as u8, 0, 0, bits);
    }

    /// Converts the lower 16 bits between host and network byte order.
    pub(crate) fn swap_half(&mut self, register: Reg) {
        self.put(ALU | END_TO_BE, register as u8, 0, 0, 16);
    }

    /// Loads from `base + offset`.
    pub(crate) fn load(&mut self, size: Size, to: Reg, (base, offset): Address) {
        let opcode = LDX | MEM | size as u8;
        self.put(opcode, to as u8, base as u8, offset, 0);
    }

    pub(crate) fn store(&mut self, size: Size, (base, offset): Address, from: Reg) {
        let opcode = STX | MEM | size as u8;
        self.put(opcode, base as u8, from as u8, offset, 0);
    }

    /// Stores the lowest bytes of `value`.
    pub(crate) fn store_value(&mut self, size: Size, (base, offset): Address, value: i32) {
        self.put(ST | MEM | size as u8, base as u8, 0, offset, value);
    }

    /// Adds atomically to a 64-bit value.
    pub(crate) fn atomic_add(&mut self, at: Address, from: Reg) {
        self.atomic(at, from, ADD.into());
    }

    /// Sets the bits of `from` atomically.
    pub(crate) fn atomic_or(&mut self, at: Address, from: Reg) {
        self.atomic(at, from, OR.into());
    }

    /// Clears all bits that `from` lacks, atomically.
    pub(crate) fn atomic_and(&mut self, at: Address, from: Reg) {
        self.atomic(at, from, AND.into());
    }

    /// Atomic compare and exchange: stores `from` if the value equals R0. R0 gets the old value.
    pub(crate) fn compare_exchange(&mut self, at: Address, from: Reg) {
        self.atomic(at, from, COMPARE_AND_EXCHANGE);
    }

    fn atomic(&mut self, (base, offset): Address, from: Reg, operation: i32) {
        let opcode = STX | ATOMIC | Size::Double as u8;
        self.put(opcode, base as u8, from as u8, offset, operation);
    }

    /// Loads a 64-bit constant.
    pub(crate) fn set_double(&mut self, to: Reg, value: u64) {
        let opcode = LD_IMM | Size::Double as u8;
        self.put(opcode, to as u8, 0, 0, value as i32);
        self.put(0, 0, 0, 0, (value >> 32) as i32);
    }

    /// Loads the map with this descriptor.
    pub(crate) fn map(&mut self, to: Reg, descriptor: i32) {
        let opcode = LD_IMM | Size::Double as u8;
        self.put(opcode, to as u8, PSEUDO_MAP_FD, 0, descriptor);
        // Upper half of the constant.
        self.put(0, 0, 0, 0, 0);
    }

    /// Loads a pointer into the only value of an array. Since Linux 5.2.
    pub(crate) fn map_value(&mut self, to: Reg, descriptor: i32, offset: i32) {
        let opcode = LD_IMM | Size::Double as u8;
        self.put(opcode, to as u8, PSEUDO_MAP_VALUE, 0, descriptor);
        self.put(0, 0, 0, 0, offset);
    }

    pub(crate) fn call(&mut self, helper: Helper) {
        self.put(JMP | CALL, 0, 0, 0, helper as i32);
    }

    pub(crate) fn exit(&mut self) {
        self.put(JMP | EXIT, 0, 0, 0, 0);
    }

    pub(crate) fn go_to(&mut self, label: Label) {
        self.jumps.push((self.instructions.len(), label));
        self.put(JMP | ALWAYS, 0, 0, 0, 0);
    }

    /// Jumps to `label` if the whole register matches. Pointers may be compared with 0.
    pub(crate) fn jump_if(&mut self, left: Reg, is: Compare, right: i32, label: Label) {
        self.jumps.push((self.instructions.len(), label));
        self.put(JMP | is as u8, left as u8, 0, 0, right);
    }

    /// Jumps to `label` if the lower 32 bits of the register match.
    pub(crate) fn jump_if_word(&mut self, left: Reg, is: Compare, right: i32, label: Label) {
        self.jumps.push((self.instructions.len(), label));
        self.put(JMP32 | is as u8, left as u8, 0, 0, right);
    }

    /// Jumps to `label` if the comparison of two registers holds.
    pub(crate) fn jump_if_both(&mut self, left: Reg, is: Compare, right: Reg, label: Label) {
        self.jumps.push((self.instructions.len(), label));
        let opcode = JMP | is as u8 | BY_REGISTER;
        self.put(opcode, left as u8, right as u8, 0, 0);
    }

    /// Returns the program. The kernel refuses jumps to labels that were never bound.
    pub(crate) fn finish(mut self) -> Vec<Instruction> {
        for (at, label) in self.jumps {
            let to = self.labels[label.0].unwrap_or(usize::MAX);
            // Relative to the instruction after the jump.
            let distance = to.wrapping_sub(at + 1) as i16;
            self.instructions[at][2..4].copy_from_slice(&distance.to_ne_bytes());
        }
        self.instructions
    }
}

/// Both register numbers share a byte.
fn registers(to: u8, from: u8) -> u8 {
    if cfg!(target_endian = "big") {
        to << 4 | from
    } else {
        from << 4 | to
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg(target_endian = "little")]
    fn instructions_are_laid_out_as_the_kernel_reads_them() {
        let mut program = Assembler::default();
        let out = program.label();
        program.copy(Reg::R6, Reg::R1);
        program.load(Size::Half, Reg::R0, (Reg::R7, 12));
        program.jump_if(Reg::R0, Compare::Unequal, 8, out);
        program.store(Size::Word, (Reg::Frame, -4), Reg::R0);
        program.map(Reg::R1, 5);
        program.map_value(Reg::R0, 6, 32);
        program.call(Helper::MapLookup);
        program.atomic_add((Reg::R0, 8), Reg::R1);
        program.add_both(Reg::R1, Reg::R2);
        program.mask(Reg::R1, 0xf0);
        program.shift_right(Reg::R1, 2);
        program.set_double(Reg::R2, 0x0102_0304_8506_0708);
        program.compare_exchange((Reg::R3, 16), Reg::R4);
        program.bind(out);
        program.set(Reg::R0, -1);
        program.exit();
        let expected = [
            [0xbf, 0x16, 0, 0, 0, 0, 0, 0],
            [0x69, 0x70, 12, 0, 0, 0, 0, 0],
            [0x55, 0x00, 13, 0, 8, 0, 0, 0],
            [0x63, 0x0a, 0xfc, 0xff, 0, 0, 0, 0],
            [0x18, 0x11, 0, 0, 5, 0, 0, 0],
            [0; 8],
            [0x18, 0x20, 0, 0, 6, 0, 0, 0],
            [0, 0, 0, 0, 32, 0, 0, 0],
            [0x85, 0, 0, 0, 1, 0, 0, 0],
            [0xdb, 0x10, 8, 0, 0, 0, 0, 0],
            [0x0f, 0x21, 0, 0, 0, 0, 0, 0],
            [0x57, 0x01, 0, 0, 0xf0, 0, 0, 0],
            [0x77, 0x01, 0, 0, 2, 0, 0, 0],
            [0x18, 0x02, 0, 0, 8, 7, 6, 0x85],
            [0, 0, 0, 0, 4, 3, 2, 1],
            [0xdb, 0x43, 16, 0, 0xf1, 0, 0, 0],
            [0xb7, 0, 0, 0, 0xff, 0xff, 0xff, 0xff],
            [0x95, 0, 0, 0, 0, 0, 0, 0],
        ];
        assert_eq!(program.finish(), expected);
    }
}
