//! Requests on items, indexes and bounded counters.

use bytes::Bytes;
use meridian_service::{
    CallContext, DataCall, DataReply, DataResponse, MergeFailure, RequestError, Transacting,
};
use meridian_telemetry::{Level, Operation};
use meridian_types::{ConflictPolicy, TableName};
use meridian_wire::client::{DataOperation, Defaults, batches};
use meridian_wire::v1::{self, batch_step, item_write::Action};

use crate::access::{Principal, permissions};
use crate::rounded_times::{self, Placed};
use crate::validate::{check_context, check_cursor, check_session, invalid};
use crate::write_ids::Content;
use crate::{Cost, DoorLimits, Front, LaterPage, weight};

/// A request message that [`Front::data`] serves.
pub trait DataRequest: DataOperation {
    /// Its label in metrics and traces.
    const OPERATION: Operation;
    /// Counts the keys or items that were read, if its response is a page.
    const READ_KEYS: Option<fn(&Self::Response) -> usize> = None;

    /// Checks the limits that all requests share. The service checks the rest.
    ///
    /// # Errors
    /// An argument exceeds a limit.
    fn check(&self, limits: &DoorLimits) -> Result<(), RequestError>;

    /// The number of elements that it writes, if that can be more than one.
    fn elements(&self) -> usize {
        1
    }

    /// A digest of what it writes, to which its write ID is bound.
    fn content(&self) -> Content {
        Content::default()
    }

    /// The number of keys or items that it names.
    fn named_keys(&self) -> usize {
        self.elements()
    }

    /// Its cursor, if it asks for a later page.
    fn later_page(&self) -> Option<&Bytes> {
        None
    }

    /// Sets the cursor of a response that is a page.
    fn set_next(_page: &mut Self::Response, _next: Bytes) {}

    /// Adds the conditions that puts with rounded times need, and returns their positions.
    ///
    /// # Errors
    /// Two of them name the same item.
    fn guard_rounded_times(&mut self) -> Result<Vec<u32>, RequestError> {
        Ok(Vec::new())
    }

    /// The positions of the writes whose conditions did not hold.
    fn failed(_response: &Self::Response) -> &[u32] {
        &[]
    }

    /// The tables that it uses besides that of its common fields.
    ///
    /// # Errors
    /// They are invalid.
    fn other_tables(&self) -> Result<Vec<TableName>, RequestError> {
        Ok(Vec::new())
    }
}

/// The result of [`Front::data`].
#[non_exhaustive]
pub struct DataOutcome {
    /// The response message.
    pub response: DataResponse,
    /// The updated session token, if the request was part of a session.
    pub session: Option<Bytes>,
    /// Set if the table's merge function failed.
    pub merge_failure: Option<MergeFailure>,
}

/// What a request needs of the memory and of its user's limits.
struct Size {
    elements: usize,
    cost: Cost,
}

impl Front {
    /// The values of the fields that a request message leaves unset.
    pub fn defaults(&self) -> Defaults {
        Defaults {
            consistency: self.options.default_consistency,
            page_rows: self.limits().default_page_rows,
            now: self.now(),
        }
    }

    /// Checks, serves and measures one request, in a task that outlives a client that disconnects.
    ///
    /// # Errors
    /// See [`RequestError`].
    pub async fn data<O: DataRequest>(
        &self,
        caller: &Principal,
        mut context: CallContext,
        session: Option<Vec<Bytes>>,
        request: O,
    ) -> Result<DataOutcome, RequestError> {
        let others = request.other_tables()?;
        let mut call = request.to_call(&self.defaults(), session)?;
        if call.write_id.is_some_and(|id| self.service.binds_write_id(id)) {
            request.content().bind(&mut call.write_id);
        }
        if let Some(cursor) = request.later_page()
            && let page =
                (LaterPage { caller, table: &call.table, cursor, session: call.session.as_deref() })
            && let Some(empty) = page.defer(self, &mut context).await
        {
            let mut response = O::Response::default();
            O::set_next(&mut response, empty.next);
            let response = DataResponse::of(response);
            return Ok(DataOutcome { response, session: empty.session, merge_failure: None });
        }
        let cost = Cost { keys: request.named_keys().max(1), bytes: request.encoded_len() };
        let size =
            request.check(self.limits()).map(|()| Size { elements: request.elements(), cost });
        let (front, caller) = (self.clone(), caller.clone());
        self.to_the_end(async move {
            front.serve_data(&caller, context, request, (call, others), size).await
        })
        .await
    }

    async fn serve_data<O: DataRequest>(
        &self,
        caller: &Principal,
        context: CallContext,
        mut request: O,
        (call, other_tables): (DataCall, Vec<TableName>),
        size: Result<Size, RequestError>,
    ) -> Result<DataOutcome, RequestError> {
        let (level, writes) = (Level::from_number(call.consistency as u8), call.writes);
        let run = async {
            let permission = if writes { permissions::write } else { permissions::read };
            for table in [&call.table].into_iter().chain(&other_tables) {
                self.authorize(caller, permission(table))?;
            }
            let Size { elements, cost } = size?;
            let (weight, guarded) =
                (weight::of(cost.bytes, elements), request.guard_rounded_times()?);
            check_session(call.session.as_deref().unwrap_or_default())?;
            self.limiter().admit(caller, cost)?;
            let (_running, mut context) =
                (self.memory().run(|| caller.holder(), weight, writes).await, context);
            let is_large = !writes && self.reads.expected_bytes() > 0;
            let _room = if is_large {
                Some(self.reads.reserve(caller.holder(), &mut context).await?)
            } else {
                None
            };
            let served: Transacting<'_, (Cost, DataResponse, Option<Bytes>)> = Box::pin(async {
                let DataReply { mut response, session } =
                    self.service.data(context, call, Box::new(request)).await?;
                if !guarded.is_empty() {
                    let message = O::response_of(response)?;
                    rounded_times::check(&guarded, O::failed(&message))?;
                    response = DataResponse::of(message);
                }
                let (cost, response) = with_cost::<O>(response, self.limiter().has_users())?;
                self.reads.note(cost.bytes);
                Ok((cost, response, session))
            });
            let mut result = Ok((Cost::default(), DataResponse::Encoded(Bytes::new()), None));
            let serving =
                async { result = self.limiter().metered(caller, cost, served, |it| it.0).await };
            let merge_failure = self.report_merges(Box::pin(serving)).await;
            result.map(|(_, response, session)| DataOutcome { response, session, merge_failure })
        };
        self.measured(&context, (O::OPERATION, level), run).await
    }

    /// The policy of the items, if the table has sort keys.
    pub fn item_policy_of(&self, table: &TableName) -> Option<ConflictPolicy> {
        self.service.item_policy_of(table)
    }
}

/// Decodes a response only to count the keys of a page that a user is charged for.
fn with_cost<O: DataRequest>(
    response: DataResponse,
    is_charged: bool,
) -> Result<(Cost, DataResponse), RequestError> {
    match response {
        DataResponse::Encoded(bytes) if !(O::READ_KEYS.is_some() && is_charged) => {
            Ok((Cost { keys: 0, bytes: bytes.len() }, DataResponse::Encoded(bytes)))
        }
        response => {
            let message = O::response_of(response)?;
            let keys = O::READ_KEYS.map_or(0, |count| count(&message));
            let cost = Cost { keys, bytes: O::response_len(&message) };
            Ok((cost, DataResponse::of(message)))
        }
    }
}

fn check_page(limits: &DoorLimits, limit: u32, cursor: Option<&Bytes>) -> Result<(), RequestError> {
    let most = limits.data.page_rows;
    if limit as usize > most {
        return Err(invalid("limit", format!("the page size is too large; use 1 to {most}")));
    }
    check_cursor(cursor)
}

impl DataRequest for v1::ReadItemsRequest {
    const OPERATION: Operation = Operation::Get;
    const READ_KEYS: Option<fn(&Self::Response) -> usize> =
        Some(|page| page.items.len().max(usize::try_from(page.count).unwrap_or(usize::MAX)));

    fn named_keys(&self) -> usize {
        // Each page repeats the sort keys of the first.
        if self.cursor.is_none() { self.sort_keys.len() } else { 0 }
    }

    fn later_page(&self) -> Option<&Bytes> {
        self.cursor.as_ref()
    }

    fn set_next(page: &mut Self::Response, next: Bytes) {
        page.next = Some(next);
    }

    fn check(&self, limits: &DoorLimits) -> Result<(), RequestError> {
        limits.data.check_key(&self.partition)?;
        check_page(limits, self.limit, self.cursor.as_ref())
    }
}

impl DataRequest for v1::WriteItemsRequest {
    const OPERATION: Operation = Operation::Put;

    fn elements(&self) -> usize {
        self.writes.len()
    }

    fn content(&self) -> Content {
        self.writes.iter().fold(Content::default(), Content::item_write)
    }

    fn guard_rounded_times(&mut self) -> Result<Vec<u32>, RequestError> {
        let place = |(position, write)| Placed { position, partition: ("", b""), write };
        rounded_times::guard((0..).zip(&mut self.writes).map(place))
    }

    fn failed(response: &Self::Response) -> &[u32] {
        &response.failed
    }

    fn check(&self, limits: &DoorLimits) -> Result<(), RequestError> {
        limits.data.check_key(&self.partition)?;
        check_count(limits, "writes", self.writes.len())?;
        self.writes.iter().try_for_each(|write| check_item(limits, write))
    }
}

fn check_count(limits: &DoorLimits, what: &'static str, count: usize) -> Result<(), RequestError> {
    let most = limits.data.batch_keys;
    if !(1..=most).contains(&count) {
        return Err(invalid(what, format!("{count} in one request; 1 to {most} are allowed")));
    }
    Ok(())
}

fn is_set(expiry: Option<v1::Expiry>) -> bool {
    expiry.is_some_and(|it| it != v1::Expiry::default())
}

fn check_item(limits: &DoorLimits, write: &v1::ItemWrite) -> Result<(), RequestError> {
    match &write.action {
        Some(Action::Put(value)) => limits.data.check_value(value.len())?,
        Some(Action::Touch(_)) => {}
        _ if is_set(write.expiry) => {
            return Err(invalid("writes", "only a put or a touch takes an expiry".to_owned()));
        }
        _ => {}
    }
    check_context(write.context.as_deref())
}

impl DataRequest for v1::CommitBatchRequest {
    const OPERATION: Operation = Operation::Put;

    fn elements(&self) -> usize {
        self.steps.len()
    }

    fn content(&self) -> Content {
        self.steps.iter().fold(Content::default(), Content::step)
    }

    fn guard_rounded_times(&mut self) -> Result<Vec<u32>, RequestError> {
        rounded_times::guard((0..).zip(&mut self.steps).filter_map(|(position, step)| {
            let Some(batch_step::Action::Item(write)) = &mut step.action else { return None };
            Some(Placed { position, partition: (&step.table, &step.key), write })
        }))
    }

    fn failed(response: &Self::Response) -> &[u32] {
        &response.failed
    }

    fn other_tables(&self) -> Result<Vec<TableName>, RequestError> {
        if self.steps.is_empty() {
            return Err(invalid("steps", "a batch needs at least one".to_owned()));
        }
        self.steps
            .chunk_by(|a, b| a.table == b.table)
            .map(|run| batches::table_of(&run[0]))
            .collect()
    }

    fn check(&self, limits: &DoorLimits) -> Result<(), RequestError> {
        check_count(limits, "steps", self.steps.len())?;
        for step in &self.steps {
            limits.data.check_key(&step.key)?;
            check_context(step.context.as_deref())?;
            match &step.action {
                Some(batch_step::Action::Put(value)) => limits.data.check_value(value.len())?,
                Some(batch_step::Action::Delete(_)) => {}
                _ if is_set(step.expiry) || step.context.is_some() => {
                    let why =
                        "only `put` and `delete` take an expiry or a context; `item` has its own";
                    return Err(invalid("steps", why.to_owned()));
                }
                Some(batch_step::Action::Item(write)) => check_item(limits, write)?,
                _ => {}
            }
        }
        Ok(())
    }
}

impl DataRequest for v1::QueryIndexRequest {
    const OPERATION: Operation = Operation::Scan;
    const READ_KEYS: Option<fn(&Self::Response) -> usize> = Some(|page| page.matches.len());

    fn later_page(&self) -> Option<&Bytes> {
        self.cursor.as_ref()
    }

    fn set_next(page: &mut Self::Response, next: Bytes) {
        page.next = Some(next);
    }

    fn check(&self, limits: &DoorLimits) -> Result<(), RequestError> {
        for bound in [&self.eq, &self.gt, &self.gte, &self.lt, &self.lte].into_iter().flatten() {
            limits.data.check_value(bound.len())?;
        }
        check_page(limits, self.limit, self.cursor.as_ref())
    }
}

impl DataRequest for v1::GetBoundedRequest {
    const OPERATION: Operation = Operation::Get;

    fn check(&self, limits: &DoorLimits) -> Result<(), RequestError> {
        Ok(limits.data.check_key(&self.key)?)
    }
}

impl DataRequest for v1::AddBoundedRequest {
    const OPERATION: Operation = Operation::Put;

    fn content(&self) -> Content {
        Content::default().and(self.amount.to_be_bytes())
    }

    fn check(&self, limits: &DoorLimits) -> Result<(), RequestError> {
        Ok(limits.data.check_key(&self.key)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Read = v1::ReadItemsRequest;

    #[test]
    fn a_page_is_decoded_only_to_be_charged_and_costs_the_same_in_both_forms() {
        let mut page = v1::ReadItemsResponse::default();
        page.items.resize(3, v1::Item::default());
        let bytes = Read::encode_response(DataResponse::of(page.clone())).unwrap();
        let encoded = || DataResponse::Encoded(bytes.clone());

        let (cost, response) = with_cost::<Read>(encoded(), false).unwrap();
        assert_eq!(cost.bytes, bytes.len());
        assert_eq!(Read::encode_response(response).unwrap().as_ptr(), bytes.as_ptr());

        for form in [encoded(), DataResponse::of(page.clone())] {
            let (cost, response) = with_cost::<Read>(form, true).unwrap();
            assert_eq!((cost.keys, cost.bytes), (3, bytes.len()));
            assert_eq!(Read::response_of(response).unwrap(), page);
        }
    }
}
