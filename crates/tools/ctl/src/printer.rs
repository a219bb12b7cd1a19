//! Output formats, and the printer that writes them to standard output.

use anyhow::{anyhow, bail};
use clap::{Args, ValueEnum};
use quorate::client::{KeyValue, ResponseHeader};
use quorate_command::print::write;
use quorate_command::table::TextTable;
use serde_json::Value;

use super::fields::FieldsWriter;
use super::json;
use quorate_command::connection::{EnvLookup, variable};

/// An output format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum OutputFormat {
    /// Plain lines, as etcdctl prints them.
    Simple,
    /// One JSON value per response, with etcdctl's field names.
    Json,
    /// A table, for commands with tabular results.
    Table,
    /// One line per field, with etcdctl's field names.
    Fields,
}

/// The flags that control the output.
#[derive(Debug, Args)]
#[command(next_help_heading = "Output")]
pub struct OutputArgs {
    /// Output format [default: simple].
    #[arg(short = 'w', long, visible_alias = "write-out", global = true, value_enum, value_name = "FORMAT")]
    output: Option<OutputFormat>,
    /// The same as --output json.
    #[arg(long, global = true, conflicts_with = "output")]
    pub(crate) json: bool,
    /// Print keys and values as \xNN bytes (--output simple), or IDs in hexadecimal (--output fields).
    #[arg(long, global = true)]
    hex: bool,
}

impl OutputArgs {
    /// Creates a printer for the format selected by the flags, the environment, or `default`.
    pub fn printer(&self, lookup: EnvLookup<'_>, default: OutputFormat) -> anyhow::Result<Printer> {
        let output = match (
            self.output.or(self.json.then_some(OutputFormat::Json)),
            variable(lookup, "OUTPUT", "WRITE_OUT"),
        ) {
            (None, Some((name, text))) => OutputFormat::from_str(&text, false)
                .map_err(|_| anyhow!("{name}={text}: must be one of simple, json, table, fields"))?,
            (flag, _) => flag.unwrap_or(default),
        };
        if self.hex && !matches!(output, OutputFormat::Simple | OutputFormat::Fields) {
            bail!("--hex requires --output simple or --output fields");
        }
        Ok(Printer { output, hex: self.hex })
    }
}

/// Prints results in the selected format. Its methods fail only if writing to standard output fails.
#[derive(Debug)]
pub struct Printer {
    output: OutputFormat,
    hex: bool,
}

impl Printer {
    #[must_use]
    pub fn output(&self) -> OutputFormat {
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

    /// Writes rows as a table with `--output table`, and otherwise as lines of comma-separated cells.
    pub fn rows<const N: usize>(
        &mut self,
        headers: [&str; N],
        rows: impl IntoIterator<Item = [String; N]>,
    ) -> anyhow::Result<()> {
        if self.output != OutputFormat::Table {
            return rows.into_iter().try_for_each(|row| self.line(row.join(", ")));
        }
        let mut table = TextTable::new(&headers);
        rows.into_iter().for_each(|row| table.add_row(row));
        write(table.to_string().as_bytes())
    }

    /// Writes the fields of a response.
    pub fn fields(&mut self, fill: impl FnOnce(&mut FieldsWriter)) -> anyhow::Result<()> {
        let mut fields = FieldsWriter::new(self.hex);
        fill(&mut fields);
        write(fields.finish().as_bytes())
    }

    /// Reports the success of a request whose response contains only a header.
    pub fn acknowledge(
        &mut self,
        line: impl AsRef<str>,
        header: Option<&ResponseHeader>,
    ) -> anyhow::Result<()> {
        match self.output {
            OutputFormat::Fields => self.fields(|fields| fields.header(header)),
            OutputFormat::Json => self.json(&json::with_header(header).finish()),
            OutputFormat::Simple | OutputFormat::Table => self.line(line),
        }
    }

    /// Writes `json` with `--output json`, and `line` otherwise.
    pub fn line_or_json(&mut self, line: impl AsRef<str>, json: &Value) -> anyhow::Result<()> {
        if self.output == OutputFormat::Json { self.json(json) } else { self.line(line) }
    }

    /// Appends a key or value to `into`, hex-escaped if requested, followed by a newline.
    fn append_bytes(&self, bytes: &[u8], into: &mut Vec<u8>) {
        if self.hex {
            into.extend(bytes.iter().flat_map(|byte| format!("\\x{byte:02x}").into_bytes()));
        } else {
            into.extend_from_slice(bytes);
        }
        into.push(b'\n');
    }

    /// Writes a key and its value on separate lines.
    pub fn key_and_value(&mut self, kv: &KeyValue) -> anyhow::Result<()> {
        let mut text = Vec::with_capacity(kv.key.len() + kv.value.len() + 2);
        self.append_bytes(&kv.key, &mut text);
        self.append_bytes(&kv.value, &mut text);
        write(&text)
    }

    /// Writes only the value.
    pub fn value(&mut self, kv: &KeyValue) -> anyhow::Result<()> {
        let mut text = Vec::with_capacity(kv.value.len() + 1);
        self.append_bytes(&kv.value, &mut text);
        write(&text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn format_flag_overrides_the_environment() {
        let lookup = |name: &str| (name == "ETCDCTL_WRITE_OUT").then(|| "json".to_owned());
        let args = OutputArgs { output: None, json: false, hex: false };
        assert_eq!(
            args.printer(&lookup, OutputFormat::Simple).expect("valid options").output(),
            OutputFormat::Json
        );
        let args = OutputArgs { output: Some(OutputFormat::Table), json: false, hex: false };
        assert_eq!(
            args.printer(&lookup, OutputFormat::Simple).expect("valid options").output(),
            OutputFormat::Table
        );
        let args = OutputArgs { output: None, json: false, hex: true };
        assert!(args.printer(&lookup, OutputFormat::Simple).is_err(), "--hex is rejected with JSON output");
        assert_eq!(
            args.printer(&|_| None, OutputFormat::Simple).expect("valid options").output(),
            OutputFormat::Simple
        );
    }

    #[test]
    fn bytes_are_printed_raw_or_in_hex() {
        let formatted = |hex| {
            let mut text = Vec::new();
            Printer { output: OutputFormat::Simple, hex }.append_bytes(b"a\xff", &mut text);
            text
        };
        assert_eq!(formatted(false), b"a\xff\n");
        assert_eq!(formatted(true), b"\\x61\\xff\n");
    }
}
