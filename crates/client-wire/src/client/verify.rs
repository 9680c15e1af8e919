//! Comparisons of what replicas store, both ways.

use meridian_service::{DifferingRow, Request, RequestError, Verified, Verify};
use meridian_types::VnodeId;

use super::Malformed;
use super::request::{Defaults, IntoRequest};
use crate::v1;

impl IntoRequest for v1::VerifyRequest {
    fn into_request(self, _: &Defaults) -> Result<Request, RequestError> {
        let Self { keyspace, table, vnodes, cursor, mend } = self;
        let vnodes = vnodes.into_iter().map(VnodeId).collect();
        Ok(Request::Verify(Verify { keyspace, table, vnodes, cursor, mend }))
    }
}

impl From<Verify> for v1::VerifyRequest {
    fn from(verify: Verify) -> Self {
        let Verify { keyspace, table, vnodes, cursor, mend } = verify;
        let vnodes = vnodes.into_iter().map(|vnode| vnode.0).collect();
        Self { keyspace, table, vnodes, cursor, mend }
    }
}

impl From<Verified> for v1::VerifyResponse {
    fn from(verified: Verified) -> Self {
        let Verified { rows, done, vnodes, differing, open, absent, next } = verified;
        let one = |row: DifferingRow| v1::DifferingRow {
            table: row.table,
            key: row.key,
            mended: row.mended,
            replicas: Some(row.replicas.into()),
        };
        let differing = differing.into_iter().map(one).collect();
        Self { rows, done, vnodes, differing, open, absent, next }
    }
}

impl TryFrom<v1::VerifyResponse> for Verified {
    type Error = Malformed;

    fn try_from(response: v1::VerifyResponse) -> Result<Self, Malformed> {
        let v1::VerifyResponse { rows, done, vnodes, differing, open, absent, next } = response;
        let one = |row: v1::DifferingRow| {
            Ok(DifferingRow {
                table: row.table,
                key: row.key,
                mended: row.mended,
                replicas: row.replicas.unwrap_or_default().try_into()?,
            })
        };
        let differing = differing.into_iter().map(one).collect::<Result<_, Malformed>>()?;
        Ok(Self { rows, done, vnodes, differing, open, absent, next })
    }
}
