//! Parses a `/v2/keys` request into an operation, with each dialect's own validation order and error texts.
//!
//! This module is pure: it maps parameters to an operation or an error.

use bytes::Bytes;
use http::Method;
use quorate_ids::TreeIndex;
use quorate_models::tree::Conditions;

use super::Dialect;
use super::errors::{
    Error, ErrorCode, INDEX_NOT_A_NUMBER, INVALID_FIELD, PREV_VALUE_REQUIRED, REFRESH_WITH_VALUE,
    REFRESH_WITHOUT_TTL, TTL_NOT_A_NUMBER, VALUE_OR_TTL_REQUIRED,
};
use super::form::Form;

/// The operation that a client requests on a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeysRequest {
    Get(GetOptions),
    Watch(WatchOptions),
    Write(WriteRequest),
}

impl KeysRequest {
    /// Returns whether the operation covers the whole subtree under the key.
    #[must_use]
    pub fn is_recursive(&self) -> bool {
        match self {
            Self::Get(get) => get.recursive,
            Self::Watch(watch) => watch.recursive,
            Self::Write(write) => matches!(write.change, WriteOperation::Delete { recursive: true, .. }),
        }
    }
}

/// The options of a get request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GetOptions {
    pub recursive: bool,
    /// Whether the read must include every write that was acknowledged before it.
    pub quorum: bool,
    /// In the 0.4 dialect, whether the leader must handle the request.
    pub consistent: bool,
}

/// The options of a watch request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WatchOptions {
    pub recursive: bool,
    pub stream: bool,
    /// The first index to report. 0 means the next event.
    pub index: u64,
    /// In the 0.4 dialect, whether the leader must handle the request.
    pub consistent: bool,
}

/// A request that changes the tree.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WriteRequest {
    pub change: WriteOperation,
    /// In the 2.x dialect, whether the response omits the nodes.
    pub no_value: bool,
}

/// The kind of write, with its arguments.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WriteOperation {
    Set(NodeContents),
    Create(NodeContents),
    CreateInOrder(NodeContents),
    Update(NodeContents),
    CompareAndSwap(NodeContents, Conditions),
    Delete { dir: bool, recursive: bool },
    CompareAndDelete(Conditions),
}

/// The contents and TTL to write to a node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeContents {
    pub value: Vec<u8>,
    pub dir: bool,
    pub ttl_seconds: Option<u64>,
    pub refresh: bool,
}

/// Parses an unsigned integer as Go does.
#[must_use]
pub fn parse_unsigned(text: &str) -> Option<u64> {
    text.bytes().all(|byte| byte.is_ascii_digit()).then(|| text.parse().ok())?
}

/// Parses an integer with an optional sign as Go does.
#[must_use]
pub fn parse_signed(text: &str) -> Option<i64> {
    text.parse().ok()
}

/// Parses an etcd 0.4 boolean: `true` in any capitalization is true, and everything else is false.
#[must_use]
pub fn is_true(form: &Form, name: &str) -> bool {
    form.text(name).eq_ignore_ascii_case("true")
}

/// Parses an etcd 0.4 TTL in seconds. A negative TTL expires immediately, and an empty one means no TTL.
pub fn parse_ttl_04(form: &Form, cause: &'static str) -> Result<Option<u64>, Error> {
    let text = form.text("ttl");
    if text.is_empty() {
        return Ok(None);
    }
    let seconds = parse_signed(&text).ok_or_else(|| Error::new(TTL_NOT_A_NUMBER, cause))?;
    Ok(Some(u64::try_from(seconds).unwrap_or(0)))
}

/// Parses a request in the given dialect.
pub fn parse_request(dialect: Dialect, method: &Method, form: &Form) -> Result<KeysRequest, Error> {
    match dialect {
        Dialect::V04 => parse_request_04(method, form),
        Dialect::V2 => parse_request_2(method, form),
    }
}

fn parse_request_04(method: &Method, form: &Form) -> Result<KeysRequest, Error> {
    let flag = |name| is_true(form, name);
    let write = |change| Ok(KeysRequest::Write(WriteRequest { change, no_value: false }));
    if method == Method::PUT {
        return write(parse_put_04(form)?);
    }
    if method == Method::POST {
        let ttl_seconds = parse_ttl_04(form, "Create")?;
        return write(WriteOperation::CreateInOrder(node_contents(form, flag("dir"), ttl_seconds)));
    }
    if method == Method::DELETE {
        if !form.has("prevValue") && !form.has("prevIndex") {
            return write(WriteOperation::Delete { dir: flag("dir"), recursive: flag("recursive") });
        }
        return write(WriteOperation::CompareAndDelete(parse_conditions_04(form, "CompareAndDelete")?));
    }
    let (recursive, consistent) = (flag("recursive"), flag("consistent"));
    if !flag("wait") {
        return Ok(KeysRequest::Get(GetOptions { recursive, quorum: flag("quorum"), consistent }));
    }
    let text = form.text("waitIndex");
    let index = match &*text {
        "" => 0,
        text => parse_unsigned(text).ok_or_else(|| Error::new(INDEX_NOT_A_NUMBER, "Watch From Index"))?,
    };
    Ok(KeysRequest::Watch(WatchOptions { recursive, stream: flag("stream"), index, consistent }))
}

fn node_contents(form: &Form, dir: bool, ttl_seconds: Option<u64>) -> NodeContents {
    let value = form.bytes("value").unwrap_or_default().to_vec();
    NodeContents { value, dir, ttl_seconds, refresh: false }
}

fn parse_put_04(form: &Form) -> Result<WriteOperation, Error> {
    let ttl_seconds = parse_ttl_04(form, "Update")?;
    let contents = node_contents(form, is_true(form, "dir"), ttl_seconds);
    let compares = form.has("prevValue") || form.has("prevIndex");
    if !compares && !form.has("prevExist") {
        return Ok(WriteOperation::Set(contents));
    }
    let exists = form.text("prevExist");
    if exists.eq_ignore_ascii_case("false") {
        // The other conditions are ignored.
        return Ok(WriteOperation::Create(contents));
    }
    if exists.eq_ignore_ascii_case("true") && !compares {
        if contents.value.is_empty() && contents.ttl_seconds.is_none() {
            return Err(Error::new(VALUE_OR_TTL_REQUIRED, "Update"));
        }
        return Ok(WriteOperation::Update(NodeContents { dir: false, ..contents }));
    }
    let conditions = parse_conditions_04(form, "CompareAndSwap")?;
    Ok(WriteOperation::CompareAndSwap(NodeContents { dir: false, ..contents }, conditions))
}

/// Parses etcd 0.4's compare conditions. The index is validated first, and an index of 0 always matches.
fn parse_conditions_04(form: &Form, cause: &'static str) -> Result<Conditions, Error> {
    let mut conditions = Conditions::default();
    if form.has("prevIndex") {
        let index = parse_unsigned(&form.text("prevIndex"));
        let index = index.ok_or_else(|| Error::new(INDEX_NOT_A_NUMBER, cause))?;
        conditions.index = (index > 0).then_some(TreeIndex(index));
    }
    if let Some(value) = form.bytes("prevValue") {
        if value.is_empty() {
            return Err(Error::new(PREV_VALUE_REQUIRED, cause));
        }
        conditions.value = Some(Bytes::copy_from_slice(value));
    }
    Ok(conditions)
}

/// A reader for the 2.x parameters, which must be parsed before it is known which of them apply.
struct ParamReader<'a>(&'a Form);

impl ParamReader<'_> {
    fn number(&self, name: &str, code: ErrorCode) -> Result<u64, Error> {
        if !self.0.has(name) {
            return Ok(0);
        }
        parse_unsigned(&self.0.text(name))
            .ok_or_else(|| Error::new(code, format!("invalid value for \"{name}\"")))
    }

    fn flag(&self, name: &str) -> Result<bool, Error> {
        self.flag_or(name, || format!("invalid value for \"{name}\"")).map(Option::unwrap_or_default)
    }

    fn flag_or(&self, name: &str, cause: impl FnOnce() -> String) -> Result<Option<bool>, Error> {
        if !self.0.has(name) {
            return Ok(None);
        }
        match &*self.0.text(name) {
            "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(Some(true)),
            "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(Some(false)),
            _ => Err(Error::new(INVALID_FIELD, cause())),
        }
    }
}

/// Parses a 2.x request. All parameters are validated first, regardless of the method.
fn parse_request_2(method: &Method, form: &Form) -> Result<KeysRequest, Error> {
    let reader = ParamReader(form);
    let prev_index = reader.number("prevIndex", INDEX_NOT_A_NUMBER)?;
    let wait_index = reader.number("waitIndex", INDEX_NOT_A_NUMBER)?;
    let recursive = reader.flag("recursive")?;
    // Listings are always sorted, so the value is only validated.
    reader.flag("sorted")?;
    let wait = reader.flag("wait")?;
    let dir = reader.flag("dir")?;
    let quorum = reader.flag("quorum")?;
    let stream = reader.flag("stream")?;
    if wait && method != Method::GET {
        return Err(Error::new(INVALID_FIELD, "\"wait\" can only be used with GET requests"));
    }
    let prev_value = form.bytes("prevValue").map(Bytes::copy_from_slice);
    if prev_value.as_ref().is_some_and(Bytes::is_empty) {
        return Err(Error::new(PREV_VALUE_REQUIRED, "\"prevValue\" cannot be empty"));
    }
    let no_value = reader.flag("noValueOnSuccess")?;
    let has_ttl = !form.text("ttl").is_empty();
    let ttl_seconds = if has_ttl { Some(reader.number("ttl", TTL_NOT_A_NUMBER)?) } else { None };
    let exists = reader.flag_or("prevExist", || "invalid value for prevExist".to_owned())?;
    let refresh = reader.flag_or("refresh", || "invalid value for refresh".to_owned())?.unwrap_or_default();
    if refresh && form.bytes("value").is_some_and(|value| !value.is_empty()) {
        return Err(Error::new(REFRESH_WITH_VALUE, "A value was provided on a refresh"));
    }
    if refresh && ttl_seconds.is_none() {
        return Err(Error::new(REFRESH_WITHOUT_TTL, "No TTL value set"));
    }
    let contents = NodeContents { refresh, ..node_contents(form, dir, ttl_seconds) };
    let conditions =
        Conditions { value: prev_value, index: (prev_index > 0).then_some(TreeIndex(prev_index)) };
    let compares = conditions != Conditions::default();
    let change = match *method {
        Method::PUT => match (exists, compares) {
            (Some(false), _) => WriteOperation::Create(NodeContents { refresh: false, ..contents }),
            (_, true) => WriteOperation::CompareAndSwap(NodeContents { dir: false, ..contents }, conditions),
            (Some(true), false) => WriteOperation::Update(NodeContents { dir: false, ..contents }),
            (None, false) => WriteOperation::Set(contents),
        },
        Method::POST => WriteOperation::CreateInOrder(NodeContents { refresh: false, ..contents }),
        Method::DELETE if compares => WriteOperation::CompareAndDelete(conditions),
        Method::DELETE => WriteOperation::Delete { dir, recursive },
        _ if wait => {
            return Ok(KeysRequest::Watch(WatchOptions {
                recursive,
                stream,
                index: wait_index,
                consistent: false,
            }));
        }
        _ => return Ok(KeysRequest::Get(GetOptions { recursive, quorum, consistent: false })),
    };
    Ok(KeysRequest::Write(WriteRequest { change, no_value }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(dialect: Dialect, method: Method, text: &str) -> Result<KeysRequest, Error> {
        let mut form = Form::default();
        form.read(text.as_bytes()).expect("the form is valid");
        parse_request(dialect, &method, &form)
    }

    fn change(dialect: Dialect, method: Method, text: &str) -> WriteOperation {
        match parse(dialect, method, text).expect(text) {
            KeysRequest::Write(write) => write.change,
            other => panic!("{text}: {other:?}"),
        }
    }

    fn value(text: &str) -> NodeContents {
        NodeContents { value: text.as_bytes().to_vec(), ..NodeContents::default() }
    }

    fn conditions(value: Option<&str>, index: Option<u64>) -> Conditions {
        Conditions { value: value.map(|text| text.as_bytes().to_vec().into()), index: index.map(TreeIndex) }
    }

    #[test]
    fn put_selects_the_operation_from_its_conditions() {
        use Dialect::{V2, V04};
        for dialect in [V04, V2] {
            let put = |text| change(dialect, Method::PUT, text);
            assert_eq!(put("value=1"), WriteOperation::Set(value("1")));
            assert_eq!(
                put("value=1&prevExist=false&prevIndex=9&prevValue=z"),
                WriteOperation::Create(value("1"))
            );
            assert_eq!(put("value=1&prevExist=true"), WriteOperation::Update(value("1")));
            assert_eq!(
                put("value=1&prevExist=true&prevIndex=9"),
                WriteOperation::CompareAndSwap(value("1"), conditions(None, Some(9)))
            );
            assert_eq!(
                put("value=1&prevValue=z&prevIndex=9"),
                WriteOperation::CompareAndSwap(value("1"), conditions(Some("z"), Some(9)))
            );
            assert_eq!(
                put("ttl=5&dir=true"),
                WriteOperation::Set(NodeContents { dir: true, ttl_seconds: Some(5), ..value("") })
            );
            assert_eq!(put("value=1&ttl="), WriteOperation::Set(value("1")));
        }
        let always = WriteOperation::CompareAndSwap(value("1"), Conditions::default());
        assert_eq!(change(V04, Method::PUT, "value=1&prevIndex=0"), always);
        assert_eq!(change(V04, Method::PUT, "value=1&prevExist=maybe"), always);
        assert_eq!(change(V2, Method::PUT, "value=1&prevIndex=0"), WriteOperation::Set(value("1")));
        assert_eq!(change(V2, Method::PUT, "prevExist=true"), WriteOperation::Update(value("")));
        assert_eq!(change(V2, Method::PUT, "prevExist=0&value=1"), WriteOperation::Create(value("1")));
    }

    #[test]
    fn booleans_are_parsed_per_dialect() {
        let get = |dialect, text| parse(dialect, Method::GET, text);
        let recursive = KeysRequest::Get(GetOptions { recursive: true, ..GetOptions::default() });
        assert_eq!(get(Dialect::V04, "recursive=TRUE"), Ok(recursive.clone()));
        assert_eq!(get(Dialect::V04, "recursive=1"), Ok(KeysRequest::Get(GetOptions::default())));
        assert_eq!(get(Dialect::V2, "recursive=1"), Ok(recursive));
        assert_eq!(
            get(Dialect::V2, "recursive=yes"),
            Err(Error::new(INVALID_FIELD, "invalid value for \"recursive\""))
        );
        assert_eq!(
            get(Dialect::V2, "recursive"),
            Err(Error::new(INVALID_FIELD, "invalid value for \"recursive\""))
        );
        let leader = GetOptions { consistent: true, quorum: true, ..GetOptions::default() };
        assert_eq!(get(Dialect::V04, "consistent=true&quorum=true"), Ok(KeysRequest::Get(leader)));
    }

    #[test]
    fn watch_parameters_are_parsed() {
        for dialect in [Dialect::V04, Dialect::V2] {
            let watch = WatchOptions { recursive: true, stream: true, index: 7, consistent: false };
            let parsed = parse(dialect, Method::GET, "wait=true&waitIndex=7&recursive=true&stream=true");
            assert_eq!(parsed, Ok(KeysRequest::Watch(watch)));
        }
        let wait = |dialect, text: &str| parse(dialect, Method::GET, &format!("wait=true&waitIndex={text}"));
        for invalid in ["x", "-1", "+1", "1.5", "18446744073709551616"] {
            let error = wait(Dialect::V04, invalid).expect_err(invalid);
            assert_eq!(error, Error::new(INDEX_NOT_A_NUMBER, "Watch From Index"));
            let error = wait(Dialect::V2, invalid).expect_err(invalid);
            assert_eq!(error, Error::new(INDEX_NOT_A_NUMBER, "invalid value for \"waitIndex\""));
        }
        assert_eq!(wait(Dialect::V04, ""), Ok(KeysRequest::Watch(WatchOptions::default())));
        let put = parse(Dialect::V2, Method::PUT, "wait=true");
        assert_eq!(put, Err(Error::new(INVALID_FIELD, "\"wait\" can only be used with GET requests")));
    }

    #[test]
    fn malformed_numbers_name_their_parameter() {
        for invalid in ["abc", "5s", "1.5", " 5", "99999999999999999999"] {
            let text = format!("value=1&ttl={}", invalid.replace(' ', "+"));
            assert_eq!(parse(Dialect::V04, Method::PUT, &text), Err(Error::new(TTL_NOT_A_NUMBER, "Update")));
            assert_eq!(parse(Dialect::V04, Method::POST, &text), Err(Error::new(TTL_NOT_A_NUMBER, "Create")));
            let error = parse(Dialect::V2, Method::PUT, &text).expect_err(invalid);
            assert_eq!(error, Error::new(TTL_NOT_A_NUMBER, "invalid value for \"ttl\""));
        }
        let expired = NodeContents { ttl_seconds: Some(0), ..value("1") };
        assert_eq!(change(Dialect::V04, Method::PUT, "value=1&ttl=-5"), WriteOperation::Set(expired));
        assert!(parse(Dialect::V2, Method::PUT, "value=1&ttl=-5").is_err());
        for (method, cause) in [(Method::PUT, "CompareAndSwap"), (Method::DELETE, "CompareAndDelete")] {
            let index = parse(Dialect::V04, method.clone(), "prevIndex=x");
            assert_eq!(index, Err(Error::new(INDEX_NOT_A_NUMBER, cause)));
            let empty = parse(Dialect::V04, method.clone(), "prevValue=");
            assert_eq!(empty, Err(Error::new(PREV_VALUE_REQUIRED, cause)));
            let empty = parse(Dialect::V2, method, "prevValue=");
            assert_eq!(empty, Err(Error::new(PREV_VALUE_REQUIRED, "\"prevValue\" cannot be empty")));
        }
        assert_eq!(
            parse(Dialect::V04, Method::PUT, "prevExist=true"),
            Err(Error::new(VALUE_OR_TTL_REQUIRED, "Update"))
        );
    }

    #[test]
    fn a_refresh_has_a_ttl_and_no_value() {
        let put = |text| parse(Dialect::V2, Method::PUT, text);
        assert_eq!(
            put("refresh=true&value=1&ttl=5").expect_err("a refresh must not have a value").code,
            REFRESH_WITH_VALUE
        );
        assert_eq!(put("refresh=true").expect_err("a refresh requires a TTL").code, REFRESH_WITHOUT_TTL);
        assert_eq!(
            put("refresh=maybe").expect_err("the value is not a boolean").cause,
            "invalid value for refresh"
        );
        let refresh = NodeContents { refresh: true, ttl_seconds: Some(5), ..value("") };
        assert_eq!(change(Dialect::V2, Method::PUT, "refresh=true&ttl=5"), WriteOperation::Set(refresh));
    }

    #[test]
    fn delete_with_conditions_becomes_compare_and_delete() {
        for dialect in [Dialect::V04, Dialect::V2] {
            let delete = |text| change(dialect, Method::DELETE, text);
            assert_eq!(delete(""), WriteOperation::Delete { dir: false, recursive: false });
            assert_eq!(delete("recursive=true"), WriteOperation::Delete { dir: false, recursive: true });
            assert_eq!(delete("prevValue=z"), WriteOperation::CompareAndDelete(conditions(Some("z"), None)));
            assert_eq!(delete("prevIndex=4"), WriteOperation::CompareAndDelete(conditions(None, Some(4))));
        }
        let unconditional = WriteOperation::Delete { dir: false, recursive: false };
        assert_eq!(change(Dialect::V2, Method::DELETE, "prevIndex=0"), unconditional);
    }
}
