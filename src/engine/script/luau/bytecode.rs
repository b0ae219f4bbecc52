//! Lists the uses of global variables in bytecode.
//!
//! mlua gives no access to Luau's syntax tree, but the compiler has resolved every name. The format is that of Luau's
//! `Bytecode.h`. The linter's tests fail if a new Luau has another version of it.

/// The versions of the bytecode and of its type information.
const VERSIONS: [u8; 2] = [14, 3];

const GET_GLOBAL: u8 = 7;
const SET_GLOBAL: u8 = 8;
const GET_IMPORT: u8 = 12;
/// The instructions that have a second word.
pub(super) const LONG: [u8; 33] = [
    7, 8, 12, 15, 16, 20, 27, 28, 29, 30, 31, 32, 53, 55, 58, 60, 66, 74, 75, 77, 78, 79, 80, 83,
    84, 85, 86, 87, 88, 90, 91, 93, 94,
];

/// A read or an assignment of a global variable.
pub(in crate::script) struct GlobalUse<'b> {
    pub(in crate::script) name: &'b str,
    pub(in crate::script) line: usize,
    pub(in crate::script) is_assignment: bool,
    /// The position of the name among the constants of its function.
    pub(in crate::script) constant: u32,
}

/// Returns all uses in a script, or `None` if its bytecode has an unknown form.
pub(in crate::script) fn global_uses(bytecode: &[u8]) -> Option<Vec<GlobalUse<'_>>> {
    let mut reader = Reader(bytecode.strip_prefix(&VERSIONS)?);
    let (strings, mut uses) = (reader.list(Reader::sized)?, Vec::new());
    // The names of userdata types follow.
    while reader.byte()? != 0 {
        reader.varint()?;
    }
    for function in reader.list(Reader::sized)? {
        Reader(function).add_uses(&strings, &mut uses)?;
    }
    Some(uses)
}

/// Returns the length of the longest string in bytecode.
pub(in crate::script) fn longest_string(bytecode: &[u8]) -> Option<usize> {
    let strings = Reader(bytecode.get(VERSIONS.len()..)?).list(Reader::sized)?;
    Some(strings.iter().map(|text| text.len()).max().unwrap_or(0))
}

struct Reader<'b>(&'b [u8]);

impl<'b> Reader<'b> {
    fn take(&mut self, bytes: usize) -> Option<&'b [u8]> {
        self.0.split_off(..bytes)
    }

    fn byte(&mut self) -> Option<u8> {
        self.take(1)?.first().copied()
    }

    fn word(&mut self) -> Option<u32> {
        self.take(4)?.first_chunk().copied().map(u32::from_le_bytes)
    }

    fn varint(&mut self) -> Option<usize> {
        let digits = self.take(self.0.iter().position(|byte| *byte < 0x80)? + 1)?;
        Some(digits.iter().rfold(0, |value, byte| value << 7 | usize::from(byte & 0x7f)))
    }

    fn sized(&mut self) -> Option<&'b [u8]> {
        let bytes = self.varint()?;
        self.take(bytes)
    }

    fn list<T>(&mut self, item: impl Fn(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        (0..self.varint()?).map(|_| item(self)).collect()
    }

    /// Reads a constant. Returns its position among the strings from 1, or 0 if it is no string.
    fn constant(&mut self) -> Option<usize> {
        match self.byte()? {
            0 => Some(()),
            1 => self.take(1).map(drop),
            2 => self.take(8).map(drop),
            3 => return self.varint(),
            4 => self.take(4).map(drop),
            5 => self.list(Self::varint).map(drop),
            6 => self.varint().map(drop),
            7 => self.take(16).map(drop),
            8 => self.list(|field| field.varint().and(field.word())).map(drop),
            11 => self.take(32).map(drop),
            _ => None,
        }
        .map(|()| 0)
    }

    /// Reads the line of each word of a function's code. Both the offsets and their bases are stored as differences.
    fn lines(&mut self, words: usize) -> Option<Vec<usize>> {
        self.byte().filter(|has_lines| *has_lines != 0)?;
        let span = 1usize.checked_shl(self.byte()?.into())?;
        let (mut lines, mut base, mut offset) = (Vec::new(), 0u32, 0u8);
        for differences in self.take(words)?.chunks(span) {
            base = base.wrapping_add(self.word()?);
            for difference in differences {
                offset = offset.wrapping_add(*difference);
                lines.push(base as usize + usize::from(offset));
            }
        }
        Some(lines)
    }

    /// Reads one function.
    fn add_uses(mut self, strings: &[&'b [u8]], uses: &mut Vec<GlobalUse<'b>>) -> Option<()> {
        let (_sizes_and_flags, _types) = (self.take(5)?, self.sized()?);
        let (code, constants) = (self.list(Self::word)?, self.list(Self::constant)?);
        let (_children, _first_line, _name) =
            (self.list(Self::varint)?, self.varint()?, self.varint()?);
        let mut words = code.iter().zip(self.lines(code.len())?);
        while let Some((word, line)) = words.next() {
            let [operation, ..] = word.to_le_bytes();
            let operand = if LONG.contains(&operation) { *words.next()?.0 } else { 0 };
            let constant = match operation {
                GET_GLOBAL | SET_GLOBAL => operand,
                GET_IMPORT => (operand >> 20) & 1023,
                _ => continue,
            };
            let name = strings.get(constants.get(constant as usize)?.checked_sub(1)?)?;
            uses.push(GlobalUse {
                name: str::from_utf8(name).ok()?,
                line,
                is_assignment: operation == SET_GLOBAL,
                constant,
            });
        }
        Some(())
    }
}
