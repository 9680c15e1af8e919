//! `conditional.proto` from and to the types of `meridian-service`.

use meridian_service::{Outcome, Precondition, Put, Request, RequestError, Versions};

use super::request::invalid;
use super::{Defaults, IntoRequest, Malformed};
use crate::v1;

impl From<(Put, &Precondition)> for v1::PutIfRequest {
    fn from((put, precondition): (Put, &Precondition)) -> Self {
        let list = |versions: &Versions| match versions {
            Versions::Listed(listed) => v1::VersionList {
                any: false,
                versions: listed.iter().map(ToString::to_string).collect(),
            },
            _ => v1::VersionList { any: true, versions: Vec::new() },
        };
        Self {
            put: Some(put.into()),
            if_match: precondition.if_match.as_ref().map(list),
            if_none_match: precondition.if_none_match.as_ref().map(list),
        }
    }
}

impl v1::PutIfRequest {
    /// The put and its precondition.
    ///
    /// # Errors
    /// A field is missing or invalid.
    pub fn into_parts(self, defaults: &Defaults) -> Result<(Put, Precondition), RequestError> {
        let versions = |list: v1::VersionList| match list.any {
            true => Ok(Versions::Any),
            false => {
                let listed = list.versions.iter().map(|text| text.parse());
                listed.collect::<Result<_, RequestError>>().map(Versions::Listed)
            }
        };
        let put = self.put.map(|put| put.into_request(defaults)).transpose()?;
        let Some(Request::Put(put)) = put else {
            return Err(invalid("put", "the field is required"));
        };
        let if_match = self.if_match.map(versions).transpose()?;
        Ok((put, Precondition::new(if_match, self.if_none_match.map(versions).transpose()?)))
    }
}

impl TryFrom<Outcome> for v1::VersionsResponse {
    type Error = Malformed;

    fn try_from(outcome: Outcome) -> Result<Self, Malformed> {
        let Outcome::Got(got) = &outcome else { return Err(Malformed { what: "values" }) };
        let versions = got.values.iter().map(|value| value.version().to_string()).collect();
        Ok(Self { result: Some(outcome.try_into()?), versions })
    }
}
