//! Parses the key of an STM variable from a command-line argument.

use holdfast_client::stm::{Key, KeyError, Part};

use crate::output::{Code, Failure};

/// Parses a variable's key as a Python literal. A word that is not a literal is taken as a plain string.
///
/// A word that looks like a number is accepted only in the number's canonical form, such as `7` or `1.5`. `007`, `1.10`
/// and `12e4567` are refused. The user may mean them as names, but read as numbers they would equal other keys (`007`
/// would be `7`). This rule also applies inside a tuple.
pub(super) fn parse_key(word: &str) -> Result<Key, String> {
    let key = word.parse().map_err(|error: KeyError| error.to_string())?;
    check_numbers(word).map(|()| key)
}

/// Parses the key at the start of a text. Returns the key and the remaining text.
pub(super) fn split_key(text: &str) -> Result<(Key, &str), String> {
    let (key, rest) = Key::split_from(text).map_err(|error| error.to_string())?;
    check_numbers(&text[..text.len() - rest.len()])?;
    Ok((key, rest))
}

/// Refuses numbers that are not in canonical form. Checks the whole key, or each unquoted part of a tuple.
fn check_numbers(key: &str) -> Result<(), String> {
    if !key.starts_with('(') {
        return check_number(key, |text| format!(" (\"{text}\" in a shell)"));
    }
    let (mut unquoted, mut quote, mut characters) = (String::new(), None, key.chars());
    while let Some(c) = characters.next() {
        match (quote, c) {
            (None, '\'' | '"') => quote = Some(c),
            (None, _) => unquoted.push(c),
            (Some(_), '\\') => _ = characters.next(),
            (Some(open), _) => quote = quote.filter(|_| c != open),
        }
    }
    unquoted
        .split(['(', ',', ')'])
        .try_for_each(|word| check_number(word.trim(), |_| String::new()))
}

fn check_number(word: &str, hint: fn(&Part) -> String) -> Result<(), String> {
    let Ok(part @ (Part::Int(_) | Part::Float(_))) = word.trim().parse::<Part>() else {
        return Ok(());
    };
    let number = part.to_string();
    if number == word {
        return Ok(());
    }
    let text = Part::from(word);
    Err(format!(
        "{word:?} may be a text or a number: write {text} for the text{}, {number} for the number",
        hint(&text)
    ))
}

pub(super) fn bad_key(why: String) -> Failure {
    Failure::new(Code::Usage, why).help("keys are spelt balance, 7, '7', b'x' or ('account', 7)")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Different names that look like numbers stay different keys.
    #[test]
    fn keys_are_numbers_only_as_numbers_are_printed() {
        for word in ["7", "-7", "1.5", "7.0", "1e999", "True", "None", "balance", "'007'", "7a"] {
            assert_eq!(parse_key(word), Ok(word.parse().unwrap()), "{word}");
        }
        for word in ["192.168.0.1", "2026-11-26", "1__0", "inf", "0b1", "true", " x", ""] {
            assert_eq!(parse_key(word), Ok(Key::new(word).unwrap()), "{word}");
        }
        for (word, number) in [
            ("007", "7"),
            ("1.10", "1.1"),
            ("12e4567", "1e999"),
            ("-12e4567", "-1e999"),
            ("1_000", "1000"),
            ("+1", "1"),
            ("0x10", "16"),
            ("1e5", "100000.0"),
            (".5", "0.5"),
            ("5.", "5.0"),
            ("-0", "0"),
            (" 7", "7"),
            ("7 ", "7"),
            ("123456789012345678.0", "1.2345678901234568e17"),
        ] {
            let why = parse_key(word).unwrap_err();
            assert!(why.contains(&format!("write '{word}' for the text")), "{why}");
            assert!(why.ends_with(&format!("{number} for the number")), "{why}");
        }
        assert_eq!(split_key("7 1"), Ok((Key::new(7).unwrap(), " 1")));
        assert_eq!(split_key("('007', 1) 1"), Ok((Key::new(("007", 1)).unwrap(), " 1")));
        assert!(split_key("007 1").is_err());
    }

    /// `('v', 1.10)` must not become the key `('v', 1.1)`.
    #[test]
    fn numbers_in_tuples_are_checked_too() {
        for word in ["('v', 1.1)", "( 7 ,-2.5,)", "('1.10', b\"007\")", r"('\', 1.10, ', None)"] {
            assert_eq!(parse_key(word), Ok(word.parse().unwrap()), "{word}");
        }
        for word in ["('v', 1.10)", "(1.10,)", r#"('\\', ("'", 1.10))"#] {
            let why = parse_key(word).unwrap_err();
            assert!(why.ends_with("write '1.10' for the text, 1.1 for the number"), "{why}");
            assert_eq!(split_key(&format!("{word} 1")), Err(why));
        }
        assert!(split_key("('v', 1) 1.10").is_ok());
    }
}
