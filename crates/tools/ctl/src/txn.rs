//! `ctl txn`: parses a transaction in etcdctl's notation, which is comparisons, success operations and
//! failure operations, separated by empty lines.

use std::io::{BufRead, IsTerminal as _};

use anyhow::{Context as _, bail};
use clap::{Args, Parser};
use quorate::client::{Client, Compare, Is, Op, OpResponse, TxnResponse};

use super::printer::{OutputFormat, Printer};
use super::{json, keys, lease};

/// Execute a transaction read from standard input.
///
/// The input has three blocks, each ended by an empty line. The first holds comparisons such as 'mod("key") >
/// "0"' (on version, create, mod, value or lease; with =, !=, < or >). The second holds the operations to run
/// if all comparisons succeed, and the third those to run otherwise. Operations are get, put and del, with
/// their usual options.
#[derive(Debug, Args)]
pub struct TxnArgs {
    /// Prompt for each block.
    #[arg(short, long)]
    interactive: bool,
}

/// One operation line.
#[derive(Parser)]
#[command(no_binary_name = true, disable_help_flag = true, disable_help_subcommand = true)]
enum TxnOperation {
    Get(keys::GetArgs),
    Put(keys::PutArgs),
    Del(keys::DelArgs),
}

impl TxnArgs {
    pub async fn run(self, client: &Client, out: &mut Printer) -> anyhow::Result<()> {
        let mut lines = LineReader { input: std::io::stdin().lock(), number: 0 };
        let prompt = self.interactive || std::io::stdin().is_terminal();
        let txn = read(&mut lines, |text| {
            if prompt {
                eprintln!("{text}")
            }
        })?;
        let reply = client.txn(txn).await?;
        match out.output() {
            OutputFormat::Json => out.json(&json::txn(&reply)),
            OutputFormat::Fields => out.fields(|fields| fields.txn(&reply)),
            _ => print(&reply, out),
        }
    }
}

fn print(reply: &TxnResponse, out: &mut Printer) -> anyhow::Result<()> {
    out.line(if reply.succeeded { "SUCCESS" } else { "FAILURE" })?;
    for response in &reply.responses {
        out.line("")?;
        match response {
            OpResponse::Get(reply) => keys::print_range(reply, out)?,
            OpResponse::Put(reply) => keys::print_put(reply, out)?,
            OpResponse::Delete(reply) => keys::print_delete(reply, out)?,
            OpResponse::Txn(reply) => print(reply, out)?,
        }
    }
    Ok(())
}

/// Reads the input line by line, and tracks the line number for error messages.
struct LineReader<R> {
    input: R,
    number: usize,
}

impl<R: BufRead> LineReader<R> {
    /// Parses the lines of one block with `parse`. A block ends at an empty line or at the end of the input.
    fn read_block<T>(&mut self, parse: impl Fn(&str) -> anyhow::Result<T>) -> anyhow::Result<Vec<T>> {
        let mut parsed = Vec::new();
        loop {
            let mut line = String::new();
            let read = self.input.read_line(&mut line).context("cannot read the transaction")?;
            self.number += 1;
            let line = line.trim();
            if read == 0 || line.is_empty() {
                return Ok(parsed);
            }
            parsed.push(parse(line).with_context(|| format!("line {}: {line}", self.number))?);
        }
    }
}

fn read<R: BufRead>(
    lines: &mut LineReader<R>,
    prompt: impl Fn(&str),
) -> anyhow::Result<quorate::client::Txn> {
    prompt("compares:");
    let compares = lines.read_block(parse_comparison)?;
    prompt("success requests (get, put, del):");
    let success = lines.read_block(parse_operation)?;
    prompt("failure requests (get, put, del):");
    let failure = lines.read_block(parse_operation)?;
    if success.is_empty() && failure.is_empty() {
        bail!("the transaction has no operation");
    }
    Ok(quorate::client::Txn::new().when(compares).and_then(success).or_else(failure))
}

fn parse_operation(line: &str) -> anyhow::Result<Op> {
    match TxnOperation::try_parse_from(split_words(line)?) {
        Ok(TxnOperation::Get(get)) => get.to_txn_op(),
        Ok(TxnOperation::Put(put)) => put.to_txn_op(),
        Ok(TxnOperation::Del(del)) => Ok(del.to_txn_op()),
        Err(error) => {
            let text = error.to_string();
            bail!("{}", text.lines().next().unwrap_or_default().trim_start_matches("error: "))
        }
    }
}

/// Parses a comparison of the form `target("key") operator "operand"`.
fn parse_comparison(line: &str) -> anyhow::Result<Compare> {
    let syntax_hint = || "a comparison has the form mod(\"key\") > \"0\"";
    let (target, rest) = line.split_once('(').with_context(syntax_hint)?;
    let (key, rest) = next_word(rest)?.with_context(syntax_hint)?;
    let rest = rest.trim_start().strip_prefix(')').with_context(syntax_hint)?.trim_start();
    let end = rest.find(|char: char| !"=!<>".contains(char)).with_context(syntax_hint)?;
    let operator = match &rest[..end] {
        "=" | "==" => Is::Equal,
        "!=" => Is::NotEqual,
        "<" => Is::Less,
        ">" => Is::Greater,
        other => bail!("{other:?} is not one of =, !=, <, >"),
    };
    let (operand, rest) = next_word(&rest[end..])?.with_context(syntax_hint)?;
    if !rest.trim().is_empty() {
        bail!("unexpected text after the comparison: {rest}");
    }
    let number = || operand.parse::<i64>().with_context(|| format!("{operand:?} is not a number"));
    Ok(match target.trim().to_ascii_lowercase().as_str() {
        "ver" | "version" => Compare::version(key, operator, number()?),
        "c" | "create" => Compare::create_revision(key, operator, number()?),
        "m" | "mod" => Compare::mod_revision(key, operator, number()?),
        "val" | "value" => Compare::value(key, operator, operand),
        "lease" => Compare::lease(key, operator, lease::id(&operand).map_err(anyhow::Error::msg)?),
        other => bail!("{other:?} is not one of version, create, mod, value, lease"),
    })
}

fn split_words(line: &str) -> anyhow::Result<Vec<String>> {
    let mut parsed = Vec::new();
    let mut rest = line;
    while let Some((next, after)) = next_word(rest)? {
        parsed.push(next);
        rest = after;
    }
    Ok(parsed)
}

/// Returns the next word and the remaining text. Double quotes allow spaces and escapes (`\n`, `\t`, `\r`,
/// `\\`, `\"`, `\xNN`); single quotes are literal. Outside quotes, a word ends at whitespace or ')'.
fn next_word(text: &str) -> anyhow::Result<Option<(String, &str)>> {
    let text = text.trim_start();
    if text.is_empty() {
        return Ok(None);
    }
    let mut parsed = String::new();
    let mut rest = text.char_indices();
    let mut quote = None;
    while let Some((offset, char)) = rest.next() {
        match (quote, char) {
            (None, '"' | '\'') => quote = Some(char),
            (None, char) if char.is_whitespace() || char == ')' => {
                return Ok(Some((parsed, &text[offset..])));
            }
            (Some(open), char) if char == open => quote = None,
            (Some('"'), '\\') => match rest.next().map(|(_, char)| char) {
                Some('n') => parsed.push('\n'),
                Some('t') => parsed.push('\t'),
                Some('r') => parsed.push('\r'),
                Some(char @ ('\\' | '"' | '\'')) => parsed.push(char),
                Some('x') => {
                    let digits: String = rest.by_ref().take(2).map(|(_, char)| char).collect();
                    match u8::from_str_radix(&digits, 16) {
                        Ok(byte) if byte.is_ascii() => parsed.push(char::from(byte)),
                        _ => bail!("\\x{digits} is not an ASCII character"),
                    }
                }
                other => bail!(
                    "\\{} is not a valid escape sequence",
                    other.map_or(String::new(), |char| char.to_string())
                ),
            },
            (_, char) => parsed.push(char),
        }
    }
    match quote {
        Some(open) => bail!("a quote {open} is not closed"),
        None => Ok(Some((parsed, ""))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn transaction(text: &str) -> anyhow::Result<quorate::client::Txn> {
        read(&mut LineReader { input: text.as_bytes(), number: 0 }, |_| {})
    }

    #[test]
    fn three_blocks_make_a_transaction() {
        let read = transaction(
            "value(\"b\") = \"3\"\nmod('a b') > 1\nlease(k) != 1a\n\nput k \"hello \\\"you\\\"\\n\" --prev-kv\nget b --prefix\n\ndel z\n\n",
        )
        .expect("valid transaction");
        let expected = quorate::client::Txn::new()
            .when([
                Compare::value("b", Is::Equal, "3"),
                Compare::mod_revision("a b", Is::Greater, 1),
                Compare::lease("k", Is::NotEqual, 0x1a),
            ])
            .and_then([
                Op::put_with("k", "hello \"you\"\n", quorate::client::PutOptions::new().previous()),
                Op::get(quorate::client::Keys::prefix("b")),
            ])
            .or_else([Op::delete("z")]);
        assert_eq!(read, expected);
        let unconditional = quorate::client::Txn::new().and_then([Op::put("k", "")]);
        assert_eq!(
            transaction("\nput k ''").expect("valid transaction"),
            unconditional,
            "the input may end early"
        );
    }

    #[test]
    fn errors_name_the_line() {
        for (text, expected) in [
            ("", "the transaction has no operation"),
            ("frob(\"k\") = \"1\"\n", "line 1: frob(\"k\") = \"1\": \"frob\" is not one of version"),
            ("mod(\"k\") = \"x\"\n", "\"x\" is not a number"),
            ("mod(\"k\") => \"1\"\n", "\"=>\" is not one of"),
            ("mod(\"k\")\n", "a comparison has the form"),
            ("mod \"k\" > 1\n", "a comparison has the form"),
            ("mod(\"k) > 1\n", "is not closed"),
            ("\nput k\n", "line 2: put k: put \"k\" needs a value"),
            ("\n\nfly k\n", "line 3: fly k: unrecognized subcommand 'fly'"),
            ("\nput k \"\\q\"\n", "\\q is not a valid escape sequence"),
            ("\nget k --print-value-only\n", "not supported inside a transaction"),
        ] {
            let error = format!("{:#}", transaction(text).expect_err(text));
            assert!(error.contains(expected), "{text:?}: {error}");
        }
    }
}
