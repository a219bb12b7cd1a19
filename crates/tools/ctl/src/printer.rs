//! What commands print, and where to.

use anyhow::{anyhow, bail};
use clap::{Args, ValueEnum};
use quorate::client::{KeyValue, ResponseHeader};
use quorate_command::print::write;
use quorate_command::table::TextTable;
use serde_json::Value;

use super::connection::{Lookup, variable};
use super::fields::Fields;
use super::json;

/// The form of what is printed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Output {
    /// Lines, as etcdctl prints them.
    Simple,
    /// One JSON value for each answer, with etcdctl's names.
    Json,
    /// A table, where there is something to put in rows.
    Table,
    /// A line for each field, with etcdctl's names.
    Fields,
}

/// The options for it.
#[derive(Debug, Args)]
#[command(next_help_heading = "Output")]
pub struct Form {
    /// How to print what comes back [default: simple].
    #[arg(short = 'w', long, visible_alias = "write-out", global = true, value_enum, value_name = "FORM")]
    output: Option<Output>,
    /// Print the bytes of keys and values as \xNN (--output simple), or ids in hexadecimal digits (--output fields).
    #[arg(long, global = true)]
    hex: bool,
}

impl Form {
    /// A printer on standard output, for the options and the environment.
    pub fn printer(&self, lookup: Lookup<'_>, default: Output) -> anyhow::Result<Printer> {
        let output = match (self.output, variable(lookup, "OUTPUT", "WRITE_OUT")) {
            (None, Some((name, text))) => Output::from_str(&text, false)
                .map_err(|_| anyhow!("{name}={text}: must be one of simple, json, table, fields"))?,
            (given, _) => given.unwrap_or(default),
        };
        if self.hex && !matches!(output, Output::Simple | Output::Fields) {
            bail!("--hex is for --output simple and --output fields");
        }
        Ok(Printer { output, hex: self.hex })
    }
}

/// Prints to standard output. Its errors are those of writing there.
#[derive(Debug)]
pub struct Printer {
    output: Output,
    hex: bool,
}

impl Printer {
    #[must_use]
    pub fn output(&self) -> Output {
        self.output
    }

    /// Writes a line.
    pub fn line(&mut self, line: impl AsRef<str>) -> anyhow::Result<()> {
        write(format!("{}\n", line.as_ref()).as_bytes())
    }

    /// Writes a JSON value on a line of its own.
    pub fn json(&mut self, value: &Value) -> anyhow::Result<()> {
        self.line(value.to_string())
    }

    /// Rows as a table where that is asked for; else a line for each, with commas between its cells.
    pub fn rows<const N: usize>(
        &mut self,
        heads: [&str; N],
        rows: impl IntoIterator<Item = [String; N]>,
    ) -> anyhow::Result<()> {
        if self.output != Output::Table {
            return rows.into_iter().try_for_each(|row| self.line(row.join(", ")));
        }
        let mut table = TextTable::new(&heads);
        rows.into_iter().for_each(|row| table.row(row));
        write(table.to_string().as_bytes())
    }

    /// Writes the fields of an answer.
    pub fn fields(&mut self, fill: impl FnOnce(&mut Fields)) -> anyhow::Result<()> {
        let mut fields = Fields::new(self.hex);
        fill(&mut fields);
        write(fields.end().as_bytes())
    }

    /// Writes what was done, where the answer has nothing but its header.
    pub fn done(&mut self, line: impl AsRef<str>, header: Option<&ResponseHeader>) -> anyhow::Result<()> {
        match self.output {
            Output::Fields => self.fields(|fields| fields.header(header)),
            Output::Json => self.json(&json::with_header(header).end()),
            Output::Simple | Output::Table => self.line(line),
        }
    }

    /// Writes a line for people, or its JSON.
    pub fn either(&mut self, line: impl AsRef<str>, json: &Value) -> anyhow::Result<()> {
        if self.output == Output::Json { self.json(json) } else { self.line(line) }
    }

    /// A key or a value as it is shown, and the end of its line.
    fn field(&self, bytes: &[u8], into: &mut Vec<u8>) {
        if self.hex {
            into.extend(bytes.iter().flat_map(|byte| format!("\\x{byte:02x}").into_bytes()));
        } else {
            into.extend_from_slice(bytes);
        }
        into.push(b'\n');
    }

    /// Writes a key's line and its value's.
    pub fn key_and_value(&mut self, kv: &KeyValue) -> anyhow::Result<()> {
        let mut text = Vec::with_capacity(kv.key.len() + kv.value.len() + 2);
        self.field(&kv.key, &mut text);
        self.field(&kv.value, &mut text);
        write(&text)
    }

    /// Writes the line of a value.
    pub fn value(&mut self, kv: &KeyValue) -> anyhow::Result<()> {
        let mut text = Vec::with_capacity(kv.value.len() + 1);
        self.field(&kv.value, &mut text);
        write(&text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_form_comes_from_the_option_then_from_the_environment() {
        let lookup = |name: &str| (name == "ETCDCTL_WRITE_OUT").then(|| "json".to_owned());
        let form = Form { output: None, hex: false };
        assert_eq!(form.printer(&lookup, Output::Simple).expect("fine").output(), Output::Json);
        let form = Form { output: Some(Output::Table), hex: false };
        assert_eq!(form.printer(&lookup, Output::Simple).expect("fine").output(), Output::Table);
        let form = Form { output: None, hex: true };
        assert!(form.printer(&lookup, Output::Simple).is_err(), "hex and JSON");
        assert_eq!(form.printer(&|_| None, Output::Simple).expect("fine").output(), Output::Simple);
    }

    #[test]
    fn bytes_are_shown_as_they_are_or_in_hex() {
        let shown = |hex| {
            let mut text = Vec::new();
            Printer { output: Output::Simple, hex }.field(b"a\xff", &mut text);
            text
        };
        assert_eq!(shown(false), b"a\xff\n");
        assert_eq!(shown(true), b"\\x61\\xff\n");
    }
}
