//! Finds the events in a ledger, and writes them as JSON.
//!
//! Ids and order are those of `db/event.go` in stellar-rpc 28. The fields are those of `EventInfo` in the Go SDK.

use std::collections::BTreeMap;
use std::fmt::{self, Write};
use std::str::FromStr;
use std::sync::Once;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use stellar_xdr::{
    ContractEvent, ContractEventBody, ContractEventType, ContractId, Hash, Limits, ScVal, TransactionEventStage,
    TransactionMeta, TransactionResultPair, TransactionResultResult, WriteXdr,
};

use super::EventError;
use crate::meta_stream::check_xdr::{self, XdrError};
use crate::meta_stream::emitted::{Emitted, without_classic_events};

/// The transaction of the events after all transactions, and the operation of the events after one (`toid` in the Go SDK).
const TRANSACTION_MAX: u32 = (1 << 20) - 1;
const OPERATION_MAX: u32 = (1 << OPERATION_BITS) - 1;
const OPERATION_BITS: u32 = 12;

/// The place of an event in its network's history. Its text is the `id` of `getEvents`, and also a `cursor` of it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct EventId {
    /// Ledger, transaction and operation in 32, 20 and 12 bits.
    place: u64,
    /// The number among the events of that place.
    number: u32,
}

impl EventId {
    /// The sequence of its ledger.
    pub fn ledger(&self) -> u32 {
        (self.place >> 32) as u32
    }

    /// The position of its transaction, from 1. Fees have 0, and refunds after all transactions have 1,048,575.
    pub fn transaction(&self) -> u32 {
        self.place as u32 >> OPERATION_BITS
    }

    /// The position of its operation, from 0. A refund after one transaction has 4,095.
    pub fn operation(&self) -> u32 {
        self.place as u32 & OPERATION_MAX
    }
}

impl fmt::Display for EventId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:019}-{:010}", self.place, self.number)
    }
}

impl FromStr for EventId {
    type Err = EventError;

    fn from_str(text: &str) -> Result<EventId, EventError> {
        let parts = text.trim().split_once('-');
        let id = parts
            .and_then(|(place, number)| Some(EventId { place: place.parse().ok()?, number: number.parse().ok()? }));
        id.filter(|id| id.ledger() > 0).ok_or_else(|| {
            EventError::Text(format!("\"{text}\" is not the id of an event, such as 0270982328656863232-0000000000"))
        })
    }
}

/// An event of a contract or of the network. Diagnostic events are left out, as in `getEvents`.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Event {
    /// Its place. Events come in the order of their ids.
    pub id: EventId,
    /// Its type is `system`, not `contract`.
    pub is_system: bool,
    /// When the network closed its ledger, in seconds since the Unix epoch.
    pub close_time: u64,
    /// The id of its contract, if it has one.
    pub contract: Option<[u8; 32]>,
    /// The hash of its transaction; for a fee bump the outer one.
    pub transaction_hash: [u8; 32],
    /// Whether its transaction succeeded. A failed one has events for its fee.
    pub is_successful: bool,
    /// Each topic as the XDR of an `ScVal`.
    pub topics: Vec<Vec<u8>>,
    /// The value as the XDR of an `ScVal`.
    pub value: Vec<u8>,
}

impl Event {
    /// All events of a `LedgerCloseMeta`, in the order of their ids.
    ///
    /// A process gets one warning if a node wrote its ledgers without `EMIT_CLASSIC_EVENTS`: in its log, or else on standard error.
    ///
    /// # Errors
    /// The bytes cannot be decoded, or are another ledger than `sequence`.
    pub fn of_ledger(sequence: u32, ledger: &[u8]) -> Result<Vec<Event>, EventError> {
        Ok(of_ledger(sequence, ledger)?)
    }

    /// Its object of `getEvents` in one line. Topics and value are base64.
    pub fn to_json(&self) -> String {
        let mut line = String::new();
        self.push_json(&mut line, false);
        line
    }

    /// The same with `xdrFormat: "json"`: it has `topicJson` and `valueJson`.
    pub fn to_readable_json(&self) -> String {
        let mut line = String::new();
        self.push_json(&mut line, true);
        line
    }

    #[doc(hidden)]
    pub fn push_json(&self, line: &mut String, is_readable: bool) {
        self.write_json(line, is_readable).expect("a string takes every text");
    }

    fn write_json(&self, line: &mut String, is_readable: bool) -> fmt::Result {
        let (id, kind) = (self.id, if self.is_system { "system" } else { "contract" });
        let closed = i64::try_from(self.close_time).ok().and_then(|seconds| jiff::Timestamp::from_second(seconds).ok());
        let closed = closed.unwrap_or(jiff::Timestamp::MAX);
        write!(line, r#"{{"type":"{kind}","ledger":{},"ledgerClosedAt":"{closed:.0}","contractId":""#, id.ledger())?;
        if let Some(contract) = self.contract {
            write!(line, "{}", ContractId(Hash(contract)))?;
        }
        write!(
            line,
            r#"","id":"{id}","operationIndex":{},"transactionIndex":{},"txHash":""#,
            id.operation(),
            id.transaction()
        )?;
        let digits = self.transaction_hash.iter().flat_map(|byte| [byte >> 4, byte & 15]);
        line.extend(digits.filter_map(|digit| char::from_digit(digit.into(), 16)));
        let form = if is_readable { "Json" } else { "" };
        write!(line, r#"","inSuccessfulContractCall":{},"topic{form}":["#, self.is_successful)?;
        for (index, topic) in self.topics.iter().enumerate() {
            line.push_str(if index == 0 { "" } else { "," });
            push_value(line, topic, is_readable);
        }
        write!(line, r#"],"value{form}":"#)?;
        push_value(line, &self.value, is_readable);
        line.write_char('}')
    }
}

/// Bytes that are no `ScVal` stay base64. Only a caller that has changed an event has such bytes.
fn push_value(line: &mut String, xdr: &[u8], is_readable: bool) {
    if is_readable && let Ok(Ok(json)) = check_xdr::decoded(xdr, |value: &ScVal| serde_json::to_string(value)) {
        return line.push_str(&json);
    }
    line.push('"');
    STANDARD.encode_string(xdr, line);
    line.push('"');
}

pub(super) fn of_ledger(sequence: u32, ledger: &[u8]) -> Result<Vec<Event>, XdrError> {
    static WARNING: Once = Once::new();
    let (events, emitted) = check_xdr::read_meta(sequence, ledger, |meta| {
        let close_time = check_xdr::history_entry(meta).header.scp_value.close_time.0;
        let mut found = Found { sequence, close_time, ..Found::default() };
        for (position, (result, meta)) in (1..).zip(check_xdr::transactions(meta)) {
            found.add_transaction(position, result, meta);
        }
        found.events.sort_by_key(|event| event.id);
        (found.events, Emitted::of_meta(meta))
    })?;
    if emitted.lacks_classic {
        WARNING.call_once(|| warn(&without_classic_events(sequence)));
    }
    Ok(events)
}

/// A program without a log must learn of missing events too.
fn warn(text: &str) {
    #[cfg(feature = "ledger")]
    if sluice_base::log::has_subscriber() {
        sluice_base::log::warn!("{text}");
        return;
    }
    let _ = std::io::Write::write_all(&mut std::io::stderr(), format!("sluice: warning: {text}\n").as_bytes());
}

/// The events of a ledger so far.
#[derive(Default)]
struct Found {
    sequence: u32,
    close_time: u64,
    events: Vec<Event>,
    /// The number of events of each place.
    counts: BTreeMap<u64, u32>,
}

impl Found {
    fn add_transaction(&mut self, position: u32, result: &TransactionResultPair, meta: &TransactionMeta) {
        match meta {
            TransactionMeta::V0(_) | TransactionMeta::V1(_) | TransactionMeta::V2(_) => {}
            TransactionMeta::V3(meta) => {
                let events = meta.soroban_meta.iter().flat_map(|soroban| soroban.events.iter());
                events.for_each(|event| self.add((position, 0), result, event));
            }
            TransactionMeta::V4(meta) => {
                for staged in meta.events.iter() {
                    let place = match staged.stage {
                        TransactionEventStage::BeforeAllTxs => (0, 0),
                        TransactionEventStage::AfterTx => (position, OPERATION_MAX),
                        TransactionEventStage::AfterAllTxs => (TRANSACTION_MAX, 0),
                    };
                    self.add(place, result, &staged.event);
                }
                for (index, operation) in (0..).zip(meta.operations.iter()) {
                    operation.events.iter().for_each(|event| self.add((position, index), result, event));
                }
            }
        }
    }

    fn add(&mut self, (transaction, operation): (u32, u32), result: &TransactionResultPair, event: &ContractEvent) {
        let place = u64::from(self.sequence) << 32 | u64::from(transaction << OPERATION_BITS | operation);
        let count = self.counts.entry(place).or_default();
        let number = std::mem::replace(count, *count + 1);
        if event.type_ == ContractEventType::Diagnostic {
            return;
        }
        let ContractEventBody::V0(body) = &event.body;
        let xdr = |value: &ScVal| value.to_xdr(Limits::none()).expect("a vector takes every value");
        self.events.push(Event {
            id: EventId { place, number },
            is_system: event.type_ == ContractEventType::System,
            close_time: self.close_time,
            contract: event.contract_id.as_ref().map(|id| id.0.0),
            transaction_hash: result.transaction_hash.0,
            is_successful: matches!(
                result.result.result,
                TransactionResultResult::TxSuccess(_) | TransactionResultResult::TxFeeBumpInnerSuccess(_)
            ),
            topics: body.topics.iter().map(xdr).collect(),
            value: xdr(&body.data),
        });
    }
}
