//! Log lines as OTLP protobuf and as RFC 5424 syslog messages. Pure.

use prost::encoding::{WireType, encode_key, encode_varint, fixed64};

use super::reader::{Chunk, Record};
use skiff_cri::logs::line::Stream;

/// What syslog servers accept by default. Beyond their limit, rsyslog garbles a message and syslog-ng disconnects.
const SYSLOG_BYTES_MAX: usize = 8_000;

/// Field numbers of OTLP's messages.
mod number {
    pub const REQUEST_RESOURCE_LOGS: u32 = 1;
    pub const RESOURCE_LOGS_RESOURCE: u32 = 1;
    pub const RESOURCE_LOGS_SCOPE_LOGS: u32 = 2;
    pub const RESOURCE_ATTRIBUTES: u32 = 1;
    pub const SCOPE_LOGS_RECORDS: u32 = 2;
    pub const RECORD_TIME: u32 = 1;
    pub const RECORD_BODY: u32 = 5;
    pub const RECORD_ATTRIBUTES: u32 = 6;
    pub const ATTRIBUTE_KEY: u32 = 1;
    pub const ATTRIBUTE_VALUE: u32 = 2;
    pub const VALUE_STRING: u32 = 1;
}

/// A record, and the chunk that knows its container.
#[derive(Clone, Copy)]
pub struct Line<'a> {
    pub chunk: &'a Chunk,
    pub record: &'a Record,
}

pub fn lines(batch: &[Chunk]) -> Vec<Line<'_>> {
    batch.iter().flat_map(|chunk| chunk.records.iter().map(move |record| Line { chunk, record })).collect()
}

/// An `ExportLogsServiceRequest`.
pub fn otlp(node: &str, lines: &[Line<'_>]) -> Vec<u8> {
    let mut request = Vec::new();
    for lines in lines.chunk_by(|a, b| std::ptr::eq(a.chunk, b.chunk)) {
        let records = lines.iter().flat_map(|line| field(number::SCOPE_LOGS_RECORDS, &log_record(line.record)));
        let mut logs = field(number::RESOURCE_LOGS_RESOURCE, &resource(node, lines[0].chunk));
        logs.extend(field(number::RESOURCE_LOGS_SCOPE_LOGS, &records.collect::<Vec<_>>()));
        request.extend(field(number::REQUEST_RESOURCE_LOGS, &logs));
    }
    request
}

/// Messages without framing: one, or several with the same header if the line is too long for one.
///
/// Facility `user`; severity `info` for stdout and `err` for stderr.
pub fn syslog(node: &str, Line { chunk, record }: Line<'_>) -> Vec<String> {
    let priority = if record.stream == Stream::Stdout { 14 } else { 11 };
    let time = record.time.micros();
    let container = &chunk.file.container;
    let process = format!("{}/{}", chunk.file.pod.namespace, chunk.file.pod.name);
    // The widths are those of the RFC. They also leave room for text in every message.
    let header = format!("<{priority}>1 {time} {node:.255} {container:.48} {process:.128} - - ");

    let text = String::from_utf8_lossy(&record.text);
    let mut rest = text.as_ref();
    let mut messages = Vec::new();
    while messages.is_empty() || !rest.is_empty() {
        let (part, after) = rest.split_at(rest.floor_char_boundary(SYSLOG_BYTES_MAX - header.len()));
        messages.push(format!("{header}{part}"));
        rest = after;
    }
    messages
}

/// The attributes of OpenTelemetry's semantic conventions.
fn resource(node: &str, Chunk { file, labels, .. }: &Chunk) -> Vec<u8> {
    let service = labels.get("app.kubernetes.io/name").or(labels.get("app")).unwrap_or(&file.container);
    let fixed = [
        ("service.name", service),
        ("k8s.node.name", node),
        ("k8s.namespace.name", &file.pod.namespace),
        ("k8s.pod.name", &file.pod.name),
        ("k8s.pod.uid", &file.pod.uid),
        ("k8s.container.name", &file.container),
    ];
    let labels = labels.iter().map(|(key, value)| attribute(&format!("k8s.pod.label.{key}"), value));
    let attributes = fixed.into_iter().map(|(key, value)| attribute(key, value)).chain(labels);
    attributes.flat_map(|attribute| field(number::RESOURCE_ATTRIBUTES, &attribute)).collect()
}

fn log_record(record: &Record) -> Vec<u8> {
    let mut out = Vec::new();
    fixed64::encode(number::RECORD_TIME, &u64::try_from(record.time.as_nanos()).unwrap_or_default(), &mut out);
    out.extend(field(number::RECORD_BODY, &string_value(&String::from_utf8_lossy(&record.text))));
    out.extend(field(number::RECORD_ATTRIBUTES, &attribute("log.iostream", record.stream.as_str())));
    out
}

fn attribute(key: &str, value: &str) -> Vec<u8> {
    [field(number::ATTRIBUTE_KEY, key.as_bytes()), field(number::ATTRIBUTE_VALUE, &string_value(value))].concat()
}

fn string_value(text: &str) -> Vec<u8> {
    field(number::VALUE_STRING, text.as_bytes())
}

fn field(number: u32, content: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(content.len() + 6);
    encode_key(number, WireType::LengthDelimited, &mut out);
    encode_varint(content.len() as u64, &mut out);
    out.extend_from_slice(content);
    out
}
