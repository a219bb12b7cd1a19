//! Answers as `--output fields` prints them: a line for each field with etcdctl's names, texts in quotes.

use std::fmt::{Display, Write as _};

use quorate::client::{
    Access, AlarmMember, DeleteRangeResponse, EventKind, HashKvResponse, KeyValue, LeaseLeasesResponse,
    LeaseTimeToLiveResponse, MemberListResponse, OpResponse, PutResponse, RangeResponse, ResponseHeader,
    RoleGetResponse, StatusResponse, TxnResponse, WatchResponse,
};

use super::maintenance::alarm_name;

/// Lines under construction.
pub struct Fields {
    text: String,
    /// Ids as hexadecimal digits.
    hex: bool,
}

impl Fields {
    pub fn new(hex: bool) -> Self {
        Self { text: String::new(), hex }
    }

    pub fn end(self) -> String {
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

    /// What comes after one of several answers.
    pub fn gap(&mut self) {
        self.text.push('\n');
    }

    pub fn header(&mut self, header: Option<&ResponseHeader>) {
        let header = header.copied().unwrap_or_default();
        self.id("ClusterID", header.cluster_id);
        self.id("MemberID", header.member_id);
        // Answers about members have none.
        if header.revision > 0 {
            self.field("Revision", header.revision);
        }
        self.field("RaftTerm", header.raft_term);
    }

    fn key_value(&mut self, before: &str, kv: &KeyValue) {
        self.quoted(&format!("{before}Key"), &kv.key);
        self.field(&format!("{before}CreateRevision"), kv.create_revision);
        self.field(&format!("{before}ModRevision"), kv.mod_revision);
        self.field(&format!("{before}Version"), kv.version);
        self.quoted(&format!("{before}Value"), &kv.value);
        self.lease(&format!("{before}Lease"), kv.lease);
    }

    pub fn range(&mut self, answer: &RangeResponse) {
        self.header(answer.header.as_ref());
        answer.kvs.iter().for_each(|kv| self.key_value("", kv));
        self.field("More", answer.more);
        self.field("Count", answer.count);
    }

    pub fn put(&mut self, answer: &PutResponse) {
        self.header(answer.header.as_ref());
        answer.prev_kv.iter().for_each(|kv| self.key_value("Prev", kv));
    }

    pub fn delete(&mut self, answer: &DeleteRangeResponse) {
        self.header(answer.header.as_ref());
        self.field("Deleted", answer.deleted);
        answer.prev_kvs.iter().for_each(|kv| self.key_value("Prev", kv));
    }

    pub fn txn(&mut self, answer: &TxnResponse) {
        self.header(answer.header.as_ref());
        self.field("Succeeded", answer.succeeded);
        for response in &answer.responses {
            match response {
                OpResponse::Get(answer) => self.range(answer),
                OpResponse::Put(answer) => self.put(answer),
                OpResponse::Delete(answer) => self.delete(answer),
                OpResponse::Txn(answer) => self.txn(answer),
            }
        }
    }

    pub fn watch(&mut self, answer: &WatchResponse) {
        self.header(answer.header.as_ref());
        for event in &answer.events {
            self.field("Type", if event.kind == EventKind::Put { "PUT" } else { "DELETE" });
            event.previous.iter().for_each(|kv| self.key_value("Prev", kv));
            self.key_value("", &event.kv);
        }
    }

    /// A lease that was granted, or kept alive.
    pub fn lease_with_ttl(&mut self, header: Option<&ResponseHeader>, id: i64, ttl_seconds: i64) {
        self.header(header);
        self.lease("ID", id);
        self.field("TTL", ttl_seconds);
    }

    pub fn time_to_live(&mut self, answer: &LeaseTimeToLiveResponse) {
        self.lease_with_ttl(answer.header.as_ref(), answer.id, answer.ttl);
        self.field("GrantedTTL", answer.granted_ttl);
        answer.keys.iter().for_each(|key| self.quoted("Key", key));
    }

    pub fn leases(&mut self, answer: &LeaseLeasesResponse) {
        self.header(answer.header.as_ref());
        answer.leases.iter().for_each(|lease| self.lease("ID", lease.id));
    }

    pub fn members(&mut self, answer: &MemberListResponse) {
        self.header(answer.header.as_ref());
        for member in &answer.members {
            self.id("ID", member.id);
            self.quoted("Name", &member.name);
            member.peer_ur_ls.iter().for_each(|url| self.quoted("PeerURL", url));
            member.client_ur_ls.iter().for_each(|url| self.quoted("ClientURL", url));
            self.field("IsLearner", member.is_learner);
            self.gap();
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
        self.gap();
    }

    pub fn hash(&mut self, endpoint: &str, answer: &HashKvResponse) {
        self.header(answer.header.as_ref());
        self.quoted("Endpoint", endpoint);
        self.field("Hash", answer.hash);
        self.field("HashRevision", answer.hash_revision);
        self.gap();
    }

    pub fn role(&mut self, answer: &RoleGetResponse) {
        self.header(answer.header.as_ref());
        for permission in &answer.permissions {
            let access = match permission.access {
                Access::Read => "READ",
                Access::Write => "WRITE",
                Access::ReadWrite => "READWRITE",
            };
            // The space is etcdctl's.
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
            self.gap();
        }
    }
}

/// Bytes in quotes, as Go writes them: what can be printed as it is, the rest escaped.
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
    // Behind a letter, a mark that goes onto it is printable, too.
    !char.is_whitespace() && ['a', char].iter().collect::<String>().escape_debug().count() == 2
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_are_quoted_as_go_quotes_them() {
        for (bytes, shown) in [
            (&b"a b"[..], r#""a b""#),
            (b"\"\\\n\x00\x7f", r#""\"\\\n\x00\x7f""#),
            ("gr\u{fc}n\u{a0}\u{e000}".as_bytes(), "\"gr\u{fc}n\\u00a0\\ue000\""),
            (b"\xff\xc3", r#""\xff\xc3""#),
            ("\u{1f600}".as_bytes(), "\"\u{1f600}\""),
        ] {
            assert_eq!(quoted(bytes), shown);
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
        let mut fields = Fields::new(true);
        fields.range(&RangeResponse { header, kvs: vec![kv], more: false, count: 1 });
        let expected = "\"ClusterID\" : a\n\"MemberID\" : b\n\"Revision\" : 3\n\"RaftTerm\" : 2\n\"Key\" : \"k\"\n\
                        \"CreateRevision\" : 2\n\"ModRevision\" : 3\n\"Version\" : 2\n\"Value\" : \"v\\n\"\n\
                        \"Lease\" : 000000000000001a\n\"More\" : false\n\"Count\" : 1\n";
        assert_eq!(fields.end(), expected);
    }
}
