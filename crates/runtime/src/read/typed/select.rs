//! Selects members by position from all rows of a key.

use meridian_crdt::typed::{Element, Kind, Selected, Selection, Span};
use meridian_service::{KeyElement, KeyOutcome, Mistyped, RequestError};
use meridian_store::Members;
use meridian_types::{Hlc, Millis};

use super::read::KeyReader;
use crate::command::MAX_ANSWER_BYTES;

impl KeyReader<'_> {
    pub(super) async fn selected(
        &self,
        kind: Kind,
        selection: Selection,
    ) -> Result<KeyOutcome, RequestError> {
        let (is, expires, found) = self.selected_of_rows(kind, &selection).await?;
        if is.is_some_and(|is| is != kind) {
            return Err(Mistyped::OtherKind.into());
        }
        let element = |element| KeyElement { field: None, element, stamp: Hlc::ZERO };
        let elements = found.members.into_iter().map(element).collect();
        Ok(KeyOutcome { kind: is, expires, elements, count: found.count, next: None })
    }

    async fn selected_of_rows(
        &self,
        kind: Kind,
        selection: &Selection,
    ) -> Result<(Option<Kind>, Option<Millis>, Selected), RequestError> {
        let most = self.reads.env.options().limits.page_rows;
        let (mut members, mut named, mut bytes) = (Members::default(), None, 0);
        let mut page = self.page(None, most).await?;
        loop {
            if page.kind.is_some_and(|is| is != kind) {
                break;
            }
            for element in std::mem::take(&mut page.elements) {
                bytes += element.bytes();
                let KeyElement { element, .. } = element;
                members.add(&element);
                if let (Span::Member(wanted), Element::Member(name) | Element::Scored(name, _)) =
                    (&selection.span, &element)
                    && name == wanted
                {
                    named = Some(element);
                }
            }
            if bytes > MAX_ANSWER_BYTES {
                return Err(RequestError::AnswerFull { limit: MAX_ANSWER_BYTES });
            }
            let Some(next) = page.next.take() else { break };
            page = self.page(Some(next), most).await?;
        }
        Ok((page.kind, page.expires, members.select(selection, named.as_ref())))
    }
}
