//! Finds the strings in a module, for the law checker. A wrong guess only costs a test case.
//!
//! Compilers store strings in four ways: as the constants of an inlined comparison, back to back
//! with an address and a length elsewhere (Rust), as UTF-16 objects (AssemblyScript), or between
//! separators (C, WebAssembly text).

use std::ops::RangeInclusive;

use wasmparser::{DataKind, FunctionBody, Operator, Parser, Payload, Result};

/// The lengths of the strings that are kept, in bytes. Longer ones are messages.
const LENGTHS: RangeInclusive<usize> = 1..=40;

const MAX_STRINGS: usize = 1_024;

/// The most initial memory that is searched.
const MAX_IMAGE_BYTES: usize = 4 << 20;

/// How many instructions may lie between the address of a string and its length.
const MAX_DISTANCE: usize = 3;

/// The class ID in the header of an AssemblyScript string.
const STRING_CLASS: usize = 2;

/// The short strings of a valid module. Those that look like names come first.
pub(crate) fn of(wasm: &[u8]) -> Result<Vec<String>> {
    let (mut image, mut bodies) = (Image::default(), Vec::new());
    for payload in Parser::new(0).parse_all(wasm) {
        match payload? {
            Payload::CodeSectionEntry(body) => bodies.push(body),
            Payload::DataSection(segments) => {
                for segment in segments {
                    let segment = segment?;
                    if let DataKind::Active { offset_expr, .. } = segment.kind
                        && let Operator::I32Const { value } =
                            offset_expr.get_operators_reader().read()?
                    {
                        image.write(value.cast_unsigned() as usize, segment.data);
                    }
                }
            }
            _ => {}
        }
    }
    let mut found = Found::default();
    for body in &bodies {
        found.search_code(body, &image)?;
    }
    found.search_data(&image);
    found.0.sort_by_key(|text| !text.chars().all(is_in_name));
    Ok(found.0)
}

fn is_in_name(letter: char) -> bool {
    letter.is_alphanumeric() || letter == '_' || letter == '-'
}

/// The start of the initial memory.
#[derive(Default)]
struct Image(Vec<u8>);

impl Image {
    fn write(&mut self, address: usize, bytes: &[u8]) {
        let end = address.saturating_add(bytes.len());
        if end <= MAX_IMAGE_BYTES {
            // AssemblyScript leaves out the zero that ends the last character.
            self.0.resize(self.0.len().max(end + 1), 0);
            self.0[address..end].copy_from_slice(bytes);
        }
    }

    fn bytes(&self, address: usize, length: usize) -> &[u8] {
        self.0.get(address..address.saturating_add(length)).unwrap_or_default()
    }
}

#[derive(Default)]
struct Found(Vec<String>);

impl Found {
    fn add(&mut self, bytes: &[u8]) {
        if LENGTHS.contains(&bytes.len())
            && self.0.len() < MAX_STRINGS
            && let Ok(text) = str::from_utf8(bytes)
            && text.starts_with(char::is_alphanumeric)
            && text.chars().all(|it| is_in_name(it) || " .:/".contains(it))
            && !self.0.iter().any(|known| known == text)
        {
            self.0.push(text.to_owned());
        }
    }

    fn search_code(&mut self, body: &FunctionBody<'_>, image: &Image) -> Result<()> {
        use Operator::{I32Const, I32Eq, I32Ne, I32Xor, I64Const, I64Eq, I64Ne, I64Xor};

        // The latest constant and its position.
        let mut latest: Option<(u64, usize)> = None;
        let mut compared = Comparison::default();
        for (position, operator) in body.get_operators_reader()?.into_iter().enumerate() {
            let operand = latest.filter(|&(_, at)| at + 1 == position).map(|(value, _)| value);
            let value = match operator? {
                I32Const { value } => u64::from(value.cast_unsigned()),
                I64Const { value } => value.cast_unsigned(),
                operator => {
                    let is_test = matches!(operator, I32Eq | I32Ne | I64Eq | I64Ne);
                    if let Some(operand) = operand
                        && (is_test || matches!(operator, I32Xor | I64Xor))
                    {
                        compared.push(operand);
                    }
                    if is_test || ends_comparison(&operator) {
                        // A single byte is more likely a number or a delimiter.
                        let text = std::mem::take(&mut compared).text;
                        self.add(if text.len() > 1 { &text } else { &[] });
                    }
                    continue;
                }
            };
            if let Some((earlier, at)) = latest.replace((value, position))
                && position - at <= MAX_DISTANCE + 1
                && let (Ok(a), Ok(b)) = (usize::try_from(earlier), usize::try_from(value))
            {
                self.add(image.bytes(a, b));
                self.add(image.bytes(b, a));
            }
        }
        Ok(())
    }

    fn search_data(&mut self, image: &Image) {
        let words = image.0.as_chunks::<4>().0;
        for (index, pair) in words.windows(2).enumerate() {
            let [first, length] = [pair[0], pair[1]].map(|word| u32::from_le_bytes(word) as usize);
            if first == STRING_CLASS && length <= 2 * LENGTHS.end() {
                let units = image.bytes(4 * (index + 2), length).as_chunks::<2>().0;
                let units = Vec::from_iter(units.iter().map(|&unit| u16::from_le_bytes(unit)));
                self.add(String::from_utf16_lossy(&units).as_bytes());
            }
            self.add(image.bytes(first, length));
        }
        // Shorter runs occur by chance in tables of numbers.
        let runs = image.0.split(|&byte| byte.is_ascii() && !is_in_name(byte.into()));
        runs.filter(|run| run.len() > 2).for_each(|run| self.add(run));
    }
}

fn ends_comparison(operator: &Operator<'_>) -> bool {
    use Operator::{BrIf, Call, End, I32Eqz, I64Eqz, If, Select};
    matches!(operator, I32Eqz | I64Eqz | BrIf { .. } | If { .. } | Select | Call { .. } | End)
}

/// A string that is compared in pieces of 1 to 8 bytes. LLVM combines them with `xor` and `or`.
#[derive(Default)]
struct Comparison {
    text: Vec<u8>,
    /// The length of the last piece.
    width: usize,
}

impl Comparison {
    fn push(&mut self, piece: u64) {
        let bytes = piece.to_le_bytes();
        let piece = &bytes[..bytes.iter().take_while(|&&byte| byte != 0).count()];
        // A piece as wide as the previous one may overlap it: `bloc` and `cked`.
        let most = if piece.len() == self.width { self.width } else { 0 };
        let overlap = (1..most).rfind(|&length| self.text.ends_with(&piece[..length]));
        self.text.extend_from_slice(&piece[overlap.unwrap_or(0)..]);
        self.width = piece.len();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn strings(items: &str) -> Vec<String> {
        of(&wat::parse_str(format!("(module (memory 17) {items})")).unwrap()).unwrap()
    }

    #[test]
    fn adjacent_strings_are_split_by_the_addresses_in_code_and_data() {
        let found = strings(
            r#"(data (i32.const 0x100000) "opendonein reviewed!" "\08\00\10\00\09\00\00\00")
            (func $equals (param i32 i32))
            (func (param i32)
                (call $equals (i32.const 0x100004) (i32.const 4))
                nop nop nop nop
                (i32.store offset=4 (local.get 0) (i32.const 4))
                (i32.store (local.get 0) (i32.const 0x100000)))"#,
        );
        assert_eq!(found, ["done", "open", "opendonein", "reviewed", "in review"]);
    }

    #[test]
    fn inlined_comparisons_are_reassembled() {
        let piece = |bits: u8, text: &str| {
            let value = text.bytes().rfold(0_u64, |value, byte| (value << 8) | u64::from(byte));
            format!("(i{bits}.xor (i{bits}.load (local.get 0)) (i{bits}.const {value}))")
        };
        for (bits, first, second, whole) in [
            (32, "bloc", "cked", "blocked"),
            (32, "draf", "t", "draft"),
            (32, "ne", "w", "new"),
            (64, "in_progr", "progress", "in_progress"),
            (64, "cancelle", "d", "cancelled"),
        ] {
            let (first, second) = (piece(bits, first), piece(bits, second));
            let found = strings(&format!(
                "(func (param i32)
                    (drop (i{bits}.eqz (i{bits}.or {first} {second})))
                    (drop (i32.eq (i32.load8_u (local.get 0)) (i32.const 0x61)))
                    (drop (i32.ne (i32.load (local.get 0)) (i32.const 0x656e6f64))))"
            ));
            assert_eq!(found, [whole, "done"]);
        }
    }

    #[test]
    fn utf16_objects_and_separated_strings_are_found() {
        let found = strings(
            r#"(data (i32.const 1024) "held\00to\00" "\02\00\00\00\08\00\00\00" "d\00o\00n\00e")
            (data (i32.const -1) "beyond the memory")"#,
        );
        assert_eq!(found, ["done", "held"]);
    }
}
