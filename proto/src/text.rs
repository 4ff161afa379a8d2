//! Decodes and quotes untrusted text. Nodes and the command line share these rules.

use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

/// Decodes bytes as text, and strips a byte-order mark.
///
/// # Errors
/// Returns a human-readable reason why the bytes are not UTF-8. The reason quotes at most one byte.
pub fn decode(bytes: &[u8]) -> Result<&str, String> {
    let convert = |from| format!("it is {from}; convert it: iconv -f {from} -t UTF-8");
    match bytes {
        [0x1f, 0x8b, ..] => return Err("it is compressed; unpack it: gunzip".to_owned()),
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => return Err(convert("UTF-32")),
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => return Err(convert("UTF-16")),
        // UTF-16 that starts with an ASCII character. Without a byte-order mark, iconv must be told the byte order.
        [0, 1..=0x7f, ..] => return Err(convert("UTF-16BE")),
        [1..=0x7f, 0, ..] => return Err(convert("UTF-16LE")),
        _ => {}
    }
    let text = std::str::from_utf8(bytes).map_err(|error| {
        let at = error.valid_up_to();
        match error.error_len() {
            None => "it ends in the middle of a character: it was cut short".to_owned(),
            Some(_) => format!("byte {} (0x{:02x}) is not UTF-8", at + 1, bytes[at]),
        }
    })?;
    Ok(text.strip_prefix('\u{feff}').unwrap_or(text))
}

/// Percent-decodes a text (RFC 3986, section 2.1). Returns `None` if it has a stray `%`, or the result is not UTF-8.
pub fn percent_decode(text: &str) -> Option<String> {
    let mut parts = text.split('%');
    let mut bytes = Vec::from(parts.next()?);
    for part in parts {
        let (digits, rest) = part.split_at_checked(2)?;
        bytes.extend(hex::decode(digits).ok()?.into_iter().chain(rest.bytes()));
    }
    String::from_utf8(bytes).ok()
}

/// Whether a terminal interprets a character instead of displaying it. Such characters are C0, DEL and C1, the line and
/// paragraph separators, and the bidirectional controls (Unicode's property `Bidi_Control`).
pub fn is_control(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Quotes a text as one word for a POSIX shell. Control characters are written as escape sequences.
pub fn word(text: &str) -> String {
    quoted(text.as_bytes())
}

/// Quotes a path as one word for a POSIX shell, in a form that no program mistakes for an option. `-` still means
/// standard input.
pub fn path(path: &Path) -> String {
    match path.as_os_str().as_bytes() {
        bytes @ [b'-', _, ..] => quoted(&[b"./", bytes].concat()),
        bytes => quoted(bytes),
    }
}

fn quoted(bytes: &[u8]) -> String {
    let text = std::str::from_utf8(bytes).ok().filter(|text| !text.contains(is_control));
    let Some(text) = text else { return dollar_quoted(bytes) };
    let is_plain = |c: char| c.is_alphanumeric() || "/._-+:,@%=".contains(c);
    // Quote a leading `=`, because zsh expands `=name` to the path of a command.
    match text.chars().all(is_plain) && !text.is_empty() && !text.starts_with('=') {
        true => text.to_owned(),
        false => format!("'{}'", text.replace('\'', r"'\''")),
    }
}

/// Quotes with `$'…'` from POSIX.1-2024. Single quotes in the text are escaped in octal, so they cannot end the
/// quoting. A shell without this syntax therefore misreads the word, but executes nothing.
fn dollar_quoted(bytes: &[u8]) -> String {
    let spell = |&byte: &u8| match byte {
        b'\n' => r"\n".to_owned(),
        b'\\' => r"\\".to_owned(),
        // An argument cannot contain NUL. bash would end the word at the NUL, and the truncated word might refer to
        // something else.
        0 => r"\\0".to_owned(),
        b' '..=b'~' if byte != b'\'' => char::from(byte).to_string(),
        _ => format!("\\{byte:03o}"),
    };
    format!("$'{}'", bytes.iter().map(spell).collect::<String>())
}
