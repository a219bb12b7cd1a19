//! Formats responses for `--output fields`: one line per field, with etcdctl's names and quoted strings.

use std::fmt::{Display, Write as _};

use quorate::client::{
    Access, AlarmMember, DeleteRangeResponse, EventKind, HashKvResponse, KeyValue, LeaseLeasesResponse,
    LeaseTimeToLiveResponse, MemberListResponse, OpResponse, PutResponse, RangeResponse, ResponseHeader,
    RoleGetResponse, StatusResponse, TxnResponse, WatchResponse,
};

use super::maintenance::alarm_name;

/// A builder for `--output fields` text.
pub struct FieldsWriter {
    text: String,
    /// Whether IDs are printed in hexadecimal.
    hex: bool,
}

impl FieldsWriter {
    pub fn new(hex: bool) -> Self {
        Self { text: String::new(), hex }
    }

    pub fn finish(self) -> String {
        self.text
    }

    pub fn field(&mut self, name: &str, value: impl Display) {
        let _ = writeln!(self.text, "\"{name}\" : {value}");
    }

    pub fn quoted(&mut self, name: &str, value: impl AsRef<[u8]>) {
        self.field(name, quoted(value.as_ref()));
    }

    fn id(&mut self, name: &str, id: u64) {
        if self.hex { self.field(name, format_args!("{id:x}")) } else { self.field(name, id) }
    }

    pub fn lease(&mut self, name: &str, id: i64) {
        if self.hex { self.field(name, format_args!("{id:016x}")) } else { self.field(name, id) }
    }

    /// Writes the blank line that separates responses.
    pub fn blank_line(&mut self) {
        self.text.push('\n');
    }

    pub fn header(&mut self, header: Option<&ResponseHeader>) {
        let header = header.copied().unwrap_or_default();
        self.id("ClusterID", header.cluster_id);
        self.id("MemberID", header.member_id);
        // Membership responses have no revision.
        if header.revision > 0 {
            self.field("Revision", header.revision);
        }
        self.field("RaftTerm", header.raft_term);
    }

    fn key_value(&mut self, prefix: &str, kv: &KeyValue) {
        self.quoted(&format!("{prefix}Key"), &kv.key);
        self.field(&format!("{prefix}CreateRevision"), kv.create_revision);
        self.field(&format!("{prefix}ModRevision"), kv.mod_revision);
        self.field(&format!("{prefix}Version"), kv.version);
        self.quoted(&format!("{prefix}Value"), &kv.value);
        self.lease(&format!("{prefix}Lease"), kv.lease);
    }

    pub fn range(&mut self, response: &RangeResponse) {
        self.header(response.header.as_ref());
        response.kvs.iter().for_each(|kv| self.key_value("", kv));
        self.field("More", response.more);
        self.field("Count", response.count);
    }

    pub fn put(&mut self, response: &PutResponse) {
        self.header(response.header.as_ref());
        response.prev_kv.iter().for_each(|kv| self.key_value("Prev", kv));
    }

    pub fn delete(&mut self, response: &DeleteRangeResponse) {
        self.header(response.header.as_ref());
        self.field("Deleted", response.deleted);
        response.prev_kvs.iter().for_each(|kv| self.key_value("Prev", kv));
    }

    pub fn txn(&mut self, response: &TxnResponse) {
        self.header(response.header.as_ref());
        self.field("Succeeded", response.succeeded);
        for op_response in &response.responses {
            match op_response {
                OpResponse::Get(response) => self.range(response),
                OpResponse::Put(response) => self.put(response),
                OpResponse::Delete(response) => self.delete(response),
                OpResponse::Txn(response) => self.txn(response),
            }
        }
    }

    pub fn watch(&mut self, response: &WatchResponse) {
        self.header(response.header.as_ref());
        for event in &response.events {
            self.field("Type", if event.kind == EventKind::Put { "PUT" } else { "DELETE" });
            event.previous.iter().for_each(|kv| self.key_value("Prev", kv));
            self.key_value("", &event.kv);
        }
    }

    /// Writes the fields of a lease grant or renewal.
    pub fn lease_with_ttl(&mut self, header: Option<&ResponseHeader>, id: i64, ttl_seconds: i64) {
        self.header(header);
        self.lease("ID", id);
        self.field("TTL", ttl_seconds);
    }

    pub fn time_to_live(&mut self, response: &LeaseTimeToLiveResponse) {
        self.lease_with_ttl(response.header.as_ref(), response.id, response.ttl);
        self.field("GrantedTTL", response.granted_ttl);
        response.keys.iter().for_each(|key| self.quoted("Key", key));
    }

    pub fn leases(&mut self, response: &LeaseLeasesResponse) {
        self.header(response.header.as_ref());
        response.leases.iter().for_each(|lease| self.lease("ID", lease.id));
    }

    pub fn members(&mut self, response: &MemberListResponse) {
        self.header(response.header.as_ref());
        for member in &response.members {
            self.id("ID", member.id);
            self.quoted("Name", &member.name);
            member.peer_urls.iter().for_each(|url| self.quoted("PeerURL", url));
            member.client_urls.iter().for_each(|url| self.quoted("ClientURL", url));
            self.field("IsLearner", member.is_learner);
            self.blank_line();
        }
    }

    pub fn status(&mut self, endpoint: &str, status: &StatusResponse) {
        self.header(status.header.as_ref());
        self.quoted("Version", &status.version);
        self.quoted("StorageVersion", &status.storage_version);
        self.field("DBSize", status.db_size);
        self.field("DBSizeInUse", status.db_size_in_use);
        self.field("DBSizeQuota", status.db_size_quota);
        self.field("Leader", status.leader);
        self.field("IsLearner", status.is_learner);
        self.field("RaftIndex", status.raft_index);
        self.field("RaftTerm", status.raft_term);
        self.field("RaftAppliedIndex", status.raft_applied_index);
        self.field("Errors", format_args!("[{}]", status.errors.join(" ")));
        self.quoted("Endpoint", endpoint);
        let downgrade = status.downgrade_info.clone().unwrap_or_default();
        self.quoted("DowngradeTargetVersion", &downgrade.target_version);
        self.field("DowngradeEnabled", downgrade.enabled);
        self.blank_line();
    }

    pub fn hash(&mut self, endpoint: &str, response: &HashKvResponse) {
        self.header(response.header.as_ref());
        self.quoted("Endpoint", endpoint);
        self.field("Hash", response.hash);
        self.field("HashRevision", response.hash_revision);
        self.blank_line();
    }

    pub fn role(&mut self, response: &RoleGetResponse) {
        self.header(response.header.as_ref());
        for permission in &response.permissions {
            let access = match permission.access {
                Access::Read => "READ",
                Access::Write => "WRITE",
                Access::ReadWrite => "READWRITE",
            };
            // etcdctl prints this extra space too.
            self.field("PermType", format_args!(" {access}"));
            self.quoted("Key", &permission.key);
            self.quoted("RangeEnd", &permission.range_end);
        }
    }

    pub fn roles(&mut self, header: Option<&ResponseHeader>, names: &[String]) {
        self.header(header);
        let names: String = names.iter().map(|name| format!(" {}", quoted(name.as_bytes()))).collect();
        let _ = writeln!(self.text, "\"Roles\" :{names}");
    }

    pub fn alarms(&mut self, header: Option<&ResponseHeader>, alarms: &[AlarmMember]) {
        self.header(header);
        for alarm in alarms {
            self.id("MemberID", alarm.member_id);
            self.field("AlarmType", alarm_name(alarm));
            self.blank_line();
        }
    }
}

/// Quotes bytes as Go's `%q` does: printable characters unchanged, everything else escaped.
fn quoted(bytes: &[u8]) -> String {
    let mut out = String::from('"');
    for chunk in bytes.utf8_chunks() {
        for char in chunk.valid().chars() {
            match char {
                '"' | '\\' => out.extend(['\\', char]),
                '\x07' => out += "\\a",
                '\x08' => out += "\\b",
                '\x0c' => out += "\\f",
                '\n' => out += "\\n",
                '\r' => out += "\\r",
                '\t' => out += "\\t",
                '\x0b' => out += "\\v",
                ' '..='~' => out.push(char),
                char if char.is_ascii() => out += &format!("\\x{:02x}", char as u32),
                char if is_printable(char) => out.push(char),
                char if (char as u32) < 0x1_0000 => out += &format!("\\u{:04x}", char as u32),
                char => out += &format!("\\U{:08x}", char as u32),
            }
        }
        for byte in chunk.invalid() {
            let _ = write!(out, "\\x{byte:02x}");
        }
    }
    out.push('"');
    out
}

fn is_printable(char: char) -> bool {
    // Prefix a letter, so that `escape_debug` treats combining marks as printable too.
    !char.is_whitespace() && ['a', char].iter().collect::<String>().escape_debug().count() == 2
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strings_are_quoted_as_in_go() {
        for (bytes, expected) in [
            (&b"a b"[..], r#""a b""#),
            (b"\"\\\n\x00\x7f", r#""\"\\\n\x00\x7f""#),
            ("gr\u{fc}n\u{a0}\u{e000}".as_bytes(), "\"gr\u{fc}n\\u00a0\\ue000\""),
            (b"\xff\xc3", r#""\xff\xc3""#),
            ("\u{1f600}".as_bytes(), "\"\u{1f600}\""),
        ] {
            assert_eq!(quoted(bytes), expected);
        }
    }

    #[test]
    fn a_key_has_a_line_for_each_field() {
        let kv = KeyValue {
            key: "k".into(),
            create_revision: 2,
            mod_revision: 3,
            version: 2,
            value: "v\n".into(),
            lease: 0x1a,
        };
        let header = Some(ResponseHeader { cluster_id: 10, member_id: 11, revision: 3, raft_term: 2 });
        let mut fields = FieldsWriter::new(true);
        fields.range(&RangeResponse { header, kvs: vec![kv], more: false, count: 1 });
        let expected = "\"ClusterID\" : a\n\"MemberID\" : b\n\"Revision\" : 3\n\"RaftTerm\" : 2\n\"Key\" : \"k\"\n\
                        \"CreateRevision\" : 2\n\"ModRevision\" : 3\n\"Version\" : 2\n\"Value\" : \"v\\n\"\n\
                        \"Lease\" : 000000000000001a\n\"More\" : false\n\"Count\" : 1\n";
        assert_eq!(fields.finish(), expected);
    }
}
