//! LIST_META_CONTEXT and SET_META_CONTEXT. Every export has one metadata context,
//! `base:allocation`.
//!
//! Every length must match exactly. An unknown context is not an error, because clients also ask
//! for the contexts of other servers.

use zerocopy::byteorder::big_endian::U32;
use zerocopy::{FromBytes, IntoBytes};

use super::{BAD_NAME, Reply, TOO_SHORT, find, split_string, valid_name};
use crate::exports::{ExportIndex, ExportTable};
use crate::protocol::{ALLOCATION_CONTEXT, ALLOCATION_CONTEXT_ID, OptionCode, ReplyCode};
use crate::terms::Headers;

/// The query that lists all contexts of the `base` namespace.
const WILDCARD: &str = "base:";

/// Replies to either option. Returns the export if a query matched `base:allocation`.
pub(super) fn answer(
    data: &[u8],
    headers: Headers,
    exports: &ExportTable,
    reply: &mut Reply<'_>,
) -> Option<ExportIndex> {
    let is_list = reply.option == OptionCode::ListMetaContext;
    if !headers.has_chunks() {
        reply.error(
            ReplyCode::ErrInvalid,
            "send STRUCTURED_REPLY or EXTENDED_HEADERS first",
        );
        return None;
    }
    let query = match Query::parse(data) {
        Ok(query) => query,
        Err(text) => {
            reply.error(ReplyCode::ErrInvalid, text);
            return None;
        }
    };
    let (export, _) = find(query.name, exports, reply)?;
    let found = query.named || (is_list && (query.wildcard || query.is_empty));
    if found {
        // The context id has no meaning in a reply to LIST_META_CONTEXT.
        let id = U32::new(if is_list { 0 } else { ALLOCATION_CONTEXT_ID });
        let name = ALLOCATION_CONTEXT.as_bytes();
        reply.put(ReplyCode::MetaContext, &[id.as_bytes(), name]);
    }
    reply.put(ReplyCode::Ack, &[]);
    found.then_some(export)
}

/// The parsed data of either option.
struct Query<'a> {
    name: &'a str,
    is_empty: bool,
    named: bool,
    wildcard: bool,
}

impl<'a> Query<'a> {
    fn parse(data: &'a [u8]) -> Result<Self, &'static str> {
        let (name, rest) = split_string(data).ok_or(TOO_SHORT)?;
        let (count, mut rest) = U32::read_from_prefix(rest).map_err(|_| TOO_SHORT)?;
        let mut query = Self {
            name: valid_name(name).ok_or(BAD_NAME)?,
            is_empty: count == 0,
            named: false,
            wildcard: false,
        };
        for _ in 0..count.get() {
            let (text, tail) = split_string(rest).ok_or(TOO_SHORT)?;
            let text = valid_name(text).ok_or(
                "a query must be UTF-8, at most 4096 bytes, \
                 without NUL",
            )?;
            query.named |= text == ALLOCATION_CONTEXT;
            query.wildcard |= text == WILDCARD;
            rest = tail;
        }
        if !rest.is_empty() {
            return Err("the option's data is too long");
        }
        Ok(query)
    }
}

#[cfg(test)]
mod tests;
