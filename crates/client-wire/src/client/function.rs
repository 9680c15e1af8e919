//! Merge functions that users bring, both ways.

use bytes::Bytes;
use meridian_service::{
    FunctionView, GoldenMerge, MergeFunctions, ModuleState, ModuleView, RegisterModule, Request,
    RequestError,
};
use meridian_types::{Millis, ModuleId, Strength};

use super::Malformed;
use super::request::{Defaults, IntoRequest};
use crate::v1;
use crate::v1::merge_functions_request::Step;

/// The identity that these bytes are.
#[must_use]
pub fn module_id(bytes: &[u8]) -> Option<ModuleId> {
    bytes.try_into().map(ModuleId).ok()
}

/// Encodes a module's id.
#[must_use]
pub fn module_id_bytes(id: ModuleId) -> Bytes {
    Bytes::copy_from_slice(&id.0)
}

impl From<Strength> for v1::Strength {
    fn from(strength: Strength) -> Self {
        match strength {
            Strength::Resolver => Self::Resolver,
            Strength::Lattice => Self::Lattice,
        }
    }
}

impl From<v1::Strength> for Strength {
    fn from(strength: v1::Strength) -> Self {
        match strength {
            v1::Strength::Resolver => Self::Resolver,
            v1::Strength::Lattice | v1::Strength::Unspecified => Self::Lattice,
        }
    }
}

impl IntoRequest for v1::MergeFunctionsRequest {
    fn into_request(self, _: &Defaults) -> Result<Request, RequestError> {
        Ok(Request::MergeFunctions(match self.step {
            None => MergeFunctions::List,
            Some(Step::Register(register)) => MergeFunctions::Register(register.into()),
            Some(Step::Promote(v1::PromoteModule { name, module })) => {
                MergeFunctions::Promote { name, module, force: self.force }
            }
            Some(Step::Rollback(name)) => MergeFunctions::Rollback { name, force: self.force },
        }))
    }
}

impl From<MergeFunctions> for v1::MergeFunctionsRequest {
    fn from(functions: MergeFunctions) -> Self {
        let (step, force) = match functions {
            MergeFunctions::List => (None, false),
            MergeFunctions::Register(register) => (Some(Step::Register(register.into())), false),
            MergeFunctions::Promote { name, module, force } => {
                (Some(Step::Promote(v1::PromoteModule { name, module })), force)
            }
            MergeFunctions::Rollback { name, force } => (Some(Step::Rollback(name)), force),
        };
        Self { step, force }
    }
}

impl From<v1::RegisterModule> for RegisterModule {
    fn from(register: v1::RegisterModule) -> Self {
        let strength = register.strength().into();
        let v1::RegisterModule { name, module, values, golden, only_samples, .. } = register;
        let golden = golden.into_iter().map(|golden| {
            let v1::GoldenMerge { name, siblings, merged } = golden;
            GoldenMerge { name, siblings, merged }
        });
        Self { name, module, strength, values, golden: golden.collect(), only_samples }
    }
}

impl From<RegisterModule> for v1::RegisterModule {
    fn from(register: RegisterModule) -> Self {
        let RegisterModule { name, module, strength, values, golden, only_samples } = register;
        let golden = golden.into_iter().map(|golden| {
            let GoldenMerge { name, siblings, merged } = golden;
            v1::GoldenMerge { name, siblings, merged }
        });
        let strength = v1::Strength::from(strength).into();
        Self { name, module, strength, values, golden: golden.collect(), only_samples }
    }
}

impl From<Vec<FunctionView>> for v1::MergeFunctionsResponse {
    fn from(functions: Vec<FunctionView>) -> Self {
        let function = |FunctionView { name, modules }| v1::FunctionView {
            name,
            modules: modules.into_iter().map(Into::into).collect(),
        };
        Self { functions: functions.into_iter().map(function).collect() }
    }
}

impl TryFrom<v1::MergeFunctionsResponse> for Vec<FunctionView> {
    type Error = Malformed;

    fn try_from(response: v1::MergeFunctionsResponse) -> Result<Self, Malformed> {
        let function = |v1::FunctionView { name, modules }| {
            let modules = modules.into_iter().map(TryInto::try_into).collect::<Result<_, _>>()?;
            Ok(FunctionView { name, modules })
        };
        response.functions.into_iter().map(function).collect()
    }
}

impl From<ModuleView> for v1::ModuleView {
    fn from(module: ModuleView) -> Self {
        let state = match module.state {
            ModuleState::Registered => v1::ModuleState::Registered,
            ModuleState::Active => v1::ModuleState::Active,
            ModuleState::Before => v1::ModuleState::Before,
        };
        Self {
            id: module_id_bytes(module.id),
            bytes: module.bytes,
            strength: v1::Strength::from(module.strength).into(),
            registered_ms: module.registered.0,
            state: state.into(),
            missing: module.missing,
        }
    }
}

impl TryFrom<v1::ModuleView> for ModuleView {
    type Error = Malformed;

    fn try_from(module: v1::ModuleView) -> Result<Self, Malformed> {
        let state = match module.state() {
            v1::ModuleState::Registered | v1::ModuleState::Unspecified => ModuleState::Registered,
            v1::ModuleState::Active => ModuleState::Active,
            v1::ModuleState::Before => ModuleState::Before,
        };
        Ok(Self {
            id: module_id(&module.id).ok_or(Malformed { what: "module's identity" })?,
            bytes: module.bytes,
            strength: module.strength().into(),
            registered: Millis(module.registered_ms),
            state,
            missing: module.missing,
        })
    }
}
