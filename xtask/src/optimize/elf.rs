//! Reads and patches a linked x86-64 ELF file that has kept its symbols and relocations.
//!
//! Source: System V ABI, AMD64 supplement, "Relocation Types" and "Optimize GOTPCRELX Relocations".

use std::ops::Range;

use anyhow::{Context as _, bail, ensure};

/// The size of a symbol, and of a relocation.
const ENTRY_BYTES: usize = 24;
const STT_FUNC: u8 = 2;
const R_X86_64_PLT32: u8 = 4;
const R_X86_64_GOTPCREL: usize = 9;

struct Section {
    address: usize,
    /// Where it is in the file.
    bytes: Range<usize>,
}

/// Turns calls of the binary's own functions through the GOT into direct ones, and counts them.
///
/// rustc emits such calls in a form that the linker may not relax. BOLT would take each for a call
/// through a pointer, and leave it one.
pub(super) fn make_calls_direct(file: &mut [u8]) -> anyhow::Result<usize> {
    let (text, symbols) = (section(file, ".text")?, section(file, ".symtab")?);
    let relocations =
        section(file, ".rela.text").context("link the binary with -Wl,--emit-relocs")?;
    let mut calls = 0;
    for entry in relocations.bytes.step_by(ENTRY_BYTES) {
        let symbol = symbols.bytes.start + number(file, entry + 12, 4)? * ENTRY_BYTES;
        let target = function_address(file, symbol, &text)?;
        let is_through_got = number(file, entry + 8, 4)? == R_X86_64_GOTPCREL;
        let Some(target) = target.filter(|_| is_through_got) else { continue };
        // The address of the instruction's last four bytes.
        let operand = number(file, entry, 8)?;
        let start = (text.bytes.start + operand).checked_sub(text.address + 2);
        let instruction = start.and_then(|start| file.get_mut(start..start + 6));
        let instruction = instruction.context("a relocation is outside the code")?;
        let opcode = match instruction[..2] {
            [0xff, 0x15] => [0x67, 0xe8], // call *slot(%rip) becomes addr32 call target
            [0xff, 0x25] => [0x90, 0xe9], // jmp *slot(%rip) becomes nop; jmp target
            _ => continue,
        };
        let distance = i32::try_from(target)? - i32::try_from(operand + 4)?;
        instruction.copy_from_slice(&[&opcode[..], &distance.to_le_bytes()].concat());
        file[entry + 8] = R_X86_64_PLT32;
        calls += 1;
    }
    Ok(calls)
}

/// The names of the binary's own functions, for each of `parts` equally long parts of its code.
pub(super) fn function_names(file: &[u8], parts: usize) -> anyhow::Result<Vec<Vec<&str>>> {
    let (text, strings) = (section(file, ".text")?, section(file, ".strtab")?);
    let mut names = vec![Vec::new(); parts];
    for symbol in section(file, ".symtab")?.bytes.step_by(ENTRY_BYTES) {
        if let Some(address) = function_address(file, symbol, &text)? {
            let name = string(file, strings.bytes.start + number(file, symbol, 4)?)?;
            names[(address - text.address) * parts / text.bytes.len()].push(name);
        }
    }
    Ok(names)
}

/// The address of the symbol at this offset, if it is a function in `text`.
fn function_address(file: &[u8], symbol: usize, text: &Section) -> anyhow::Result<Option<usize>> {
    let address = number(file, symbol + 8, 8)?;
    let is_in_text = (text.address..text.address + text.bytes.len()).contains(&address);
    Ok((is_in_text && file[symbol + 4] & 0xf == STT_FUNC).then_some(address))
}

fn section(file: &[u8], name: &str) -> anyhow::Result<Section> {
    let is_x86_64 = file.starts_with(b"\x7fELF\x02\x01") && file.get(18) == Some(&62);
    ensure!(is_x86_64, "the binary is not an ELF file for x86-64");
    let (headers, count) = (number(file, 40, 8)?, number(file, 60, 2)?);
    let names = number(file, headers + number(file, 62, 2)? * 64 + 24, 8)?;
    for header in (0..count).map(|index| headers + index * 64) {
        if string(file, names + number(file, header, 4)?)? == name {
            let (address, start) = (number(file, header + 16, 8)?, number(file, header + 24, 8)?);
            return Ok(Section { address, bytes: start..start + number(file, header + 32, 8)? });
        }
    }
    bail!("the binary has no section {name}")
}

/// A little-endian number of `width` bytes.
fn number(file: &[u8], at: usize, width: usize) -> anyhow::Result<usize> {
    let bytes = file.get(at..at + width).context("the binary is truncated")?;
    Ok(bytes.iter().rfold(0, |number, byte| number << 8 | usize::from(*byte)))
}

fn string(file: &[u8], at: usize) -> anyhow::Result<&str> {
    Ok(std::ffi::CStr::from_bytes_until_nul(file.get(at..).unwrap_or_default())?.to_str()?)
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    const TEXT_ADDRESS: u64 = 0x1000;

    fn words(words: &[u64]) -> Vec<u8> {
        words.iter().flat_map(|word| word.to_le_bytes()).collect()
    }

    /// A file with this code. Symbol 0 is a library's function, and symbol 1 is `own`, at the
    /// code's start. Each of `uses` is an operand's offset, and the symbol whose GOT slot it names.
    pub(in crate::optimize) fn file(code: &[u8], uses: &[(u64, u64)]) -> Vec<u8> {
        let symbols = words(&[2 << 32, 0, 0, 2 << 32 | 33, TEXT_ADDRESS, 0]);
        let relocation =
            |&(at, symbol): &(u64, u64)| words(&[TEXT_ADDRESS + at, symbol << 32 | 9, 0]);
        let relocations = Vec::from_iter(uses.iter().flat_map(relocation));
        let strings = b".strtab\0.text\0.symtab\0.rela.text\0own\0";
        let mut file = words(&[0x01_02_46_4c_45_7f, 0, 62 << 16, 0, 0, 64, 0, 4 << 32]);
        let mut contents = Vec::<u8>::new();
        for (name, content) in [(0, &strings[..]), (8, code), (14, &symbols), (22, &relocations)] {
            let start = 5 * 64 + contents.len() as u64;
            file.extend(words(&[name, 0, TEXT_ADDRESS, start, content.len() as u64, 0, 0, 0]));
            contents.extend(content);
        }
        [file, contents].concat()
    }

    #[test]
    fn only_calls_and_jumps_to_own_functions_become_direct() {
        let (call, jump, load) = ([0xff, 0x15], [0xff, 0x25], [0x8b, 0x05]);
        let code = [call, jump, load, call].map(|it| [it[0], it[1], 7, 7, 7, 7]).concat();
        let mut file = file(&code, &[(2, 1), (8, 1), (14, 1), (20, 0)]);
        assert_eq!(make_calls_direct(&mut file).unwrap(), 2);
        let patched = &file[section(&file, ".text").unwrap().bytes];
        assert_eq!(patched[..6], [0x67, 0xe8, 0xfa, 0xff, 0xff, 0xff]); // call -6
        assert_eq!(patched[6..12], [0x90, 0xe9, 0xf4, 0xff, 0xff, 0xff]); // jmp -12
        assert_eq!(patched[12..], code[12..]);
        assert_eq!(function_names(&file, 2).unwrap(), [vec!["own"], vec![]]);
    }

    #[test]
    fn a_file_that_cannot_be_patched_is_an_error() {
        let error = |file: &[u8]| make_calls_direct(&mut file.to_vec()).unwrap_err().to_string();
        let mut whole = file(&[0; 6], &[(2, 1)]);
        assert_eq!(error(b"#!/bin/sh"), "the binary is not an ELF file for x86-64");
        assert_eq!(error(&whole[..whole.len() - 12]), "the binary is truncated");
        whole[4 * 64] = 33; // Renames the relocations.
        assert_eq!(error(&whole), "link the binary with -Wl,--emit-relocs");
    }
}
