//! Lists the names that a script uses, from the bytecode of Luau's own compiler.
//!
//! The compiler has already resolved the scopes. Without optimisation, each use of a global, field or
//! method is one instruction. A new version of the format makes [`uses`] return `None`.

use mlua::chunk::Compiler;

const VERSION: u8 = 14;
const TYPES_VERSION: u8 = 3;

const LOADK: u8 = 5;
const GETGLOBAL: u8 = 7;
const SETGLOBAL: u8 = 8;
const SETTABLE: u8 = 14;
const GETTABLEKS: u8 = 15;
const SETTABLEKS: u8 = 16;
const NAMECALL: u8 = 20;

/// The opcodes that are followed by a word with an operand.
const WITH_OPERAND: [u8; 33] = [
    7, 8, 12, 15, 16, 20, 27, 28, 29, 30, 31, 32, 53, 55, 58, 60, 66, 74, 75, 77, 78, 79, 80, 83,
    84, 85, 86, 87, 88, 90, 91, 93, 94,
];

/// A way to use a name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Access {
    ReadGlobal,
    WriteGlobal,
    /// A field of the global that the previous instruction has read.
    ReadMember,
    WriteField,
    CallMethod,
}

/// One use of a name.
#[derive(Debug)]
pub(super) struct Use {
    pub(super) access: Access,
    pub(super) name: String,
    pub(super) line: usize,
    pub(super) is_in_function: bool,
}

struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn bytes(&mut self, length: usize) -> Option<&'a [u8]> {
        self.0.split_off(..length)
    }

    fn byte(&mut self) -> Option<u8> {
        self.0.split_off_first().copied()
    }

    fn word(&mut self) -> Option<u32> {
        Some(u32::from_le_bytes(self.bytes(4)?.try_into().ok()?))
    }

    /// Reads a number in LEB128.
    fn number(&mut self) -> Option<usize> {
        let mut number = 0;
        for shift in (0..35).step_by(7) {
            let byte = self.byte()?;
            number |= usize::from(byte & 127) << shift;
            if byte < 128 {
                return Some(number);
            }
        }
        None
    }

    fn block(&mut self) -> Option<&'a [u8]> {
        let length = self.number()?;
        self.bytes(length)
    }

    fn list<T>(&mut self, mut read: impl FnMut(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        (0..self.number()?).map(|_| read(self)).collect()
    }

    /// Reads a constant, and returns its position in the table of strings, or 0 for another type.
    fn constant(&mut self) -> Option<usize> {
        match self.byte()? {
            0 => {}
            1 => drop(self.byte()?),
            2 => drop(self.bytes(8)?),
            3 => return self.number(),
            5 => drop(self.list(Self::number)?),
            6 => drop(self.number()?),
            8 => drop(self.list(|it| it.number().and(it.word()))?),
            _ => return None,
        }
        Some(0)
    }

    /// Reads the line of each of `count` words of code.
    fn lines(&mut self, count: usize) -> Option<Vec<usize>> {
        let group = 1_usize.checked_shl(self.byte()?.into())?;
        let (mut base, mut offset) = (0_u32, 0_u8);
        let mut lines = Vec::new();
        for deltas in self.bytes(count)?.chunks(group) {
            base = base.wrapping_add(self.word()?);
            for delta in deltas {
                offset = offset.wrapping_add(*delta);
                lines.push(base as usize + usize::from(offset));
            }
        }
        Some(lines)
    }
}

/// Returns the uses of names in `source`, with those of each function in order.
pub(super) fn uses(source: &str) -> Option<Vec<Use>> {
    let bytecode = Compiler::new()
        .set_optimization_level(0)
        .compile(source)
        .ok()?;
    let mut reader = Reader(bytecode.strip_prefix(&[VERSION, TYPES_VERSION])?);
    let strings = reader.list(Reader::block)?;
    // The names of types of userdata.
    while reader.byte()? != 0 {
        reader.number()?;
    }
    let functions = reader.list(Reader::block)?;
    let main = reader.number()?;
    let mut uses = Vec::new();
    for (index, function) in functions.into_iter().enumerate() {
        read_function(Reader(function), &strings, index != main, &mut uses)?;
    }
    Some(uses)
}

fn read_function(
    mut reader: Reader<'_>,
    strings: &[&[u8]],
    is_in_function: bool,
    uses: &mut Vec<Use>,
) -> Option<()> {
    // The sizes and flags, and the types.
    reader.bytes(5)?;
    reader.block()?;
    let code = reader.list(Reader::word)?;
    let constants = reader.list(Reader::constant)?;
    // The inner functions, the first line and the name.
    reader.list(Reader::number)?;
    reader.number()?;
    reader.number()?;
    reader.byte().filter(|has_lines| *has_lines != 0)?;
    let lines = reader.lines(code.len())?;

    let mut words = code.into_iter().zip(lines);
    // The register into which the previous instruction has read a global.
    let mut global = None;
    // The constant that was last loaded into each register.
    let mut loaded = [None; 256];
    while let Some((word, line)) = words.next() {
        let [opcode, target, source, key] = word.to_le_bytes();
        let previous = std::mem::replace(&mut global, (opcode == GETGLOBAL).then_some(target));
        let mut operand = match WITH_OPERAND.contains(&opcode) {
            true => Some(words.next()?.0),
            false => None,
        };
        let access = match opcode {
            GETGLOBAL => Access::ReadGlobal,
            SETGLOBAL => Access::WriteGlobal,
            GETTABLEKS if previous == Some(source) => Access::ReadMember,
            SETTABLEKS => Access::WriteField,
            NAMECALL => Access::CallMethod,
            // A table's constructor loads each key into a register.
            SETTABLE => {
                operand = loaded[usize::from(key)].take();
                Access::WriteField
            }
            LOADK => {
                loaded[usize::from(target)] = Some(word >> 16);
                continue;
            }
            _ => continue,
        };
        let position = operand.and_then(|it| constants.get(it as usize)?.checked_sub(1));
        let Some(name) = position.and_then(|it| strings.get(it)) else {
            continue;
        };
        uses.push(Use {
            access,
            name: String::from_utf8_lossy(name).into_owned(),
            line,
            is_in_function,
        });
    }
    Some(())
}
