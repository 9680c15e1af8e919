//! Requests about keyspaces, tables and the cluster, both ways.

use meridian_service::{
    AcceptLoss, ChangeTable, CreateKeyspace, CreateTable, Request, RequestError, TableChange,
};
use meridian_types::{
    Compaction, Compression, ConflictPolicy, OnMergeFault, TableEdit, TableMerge, TableOptions,
    VnodeId,
};

use super::request::{Defaults, IntoRequest, invalid, table};
use crate::v1;
use crate::v1::change_table_request::Change;
use crate::v1::table_edit::Edit;

impl IntoRequest for v1::CreateKeyspaceRequest {
    fn into_request(self, _: &Defaults) -> Result<Request, RequestError> {
        let replicas = |(dc, n): (String, u32)| {
            let why = |_| {
                invalid(
                    "replication",
                    format!("replication factor {n} in {dc} exceeds the limit of 255"),
                )
            };
            u8::try_from(n).map(|n| (dc.clone(), n)).map_err(why)
        };
        Ok(Request::CreateKeyspace(CreateKeyspace {
            name: self.name,
            replication: self.replication.into_iter().map(replicas).collect::<Result<_, _>>()?,
            if_not_exists: self.if_not_exists,
        }))
    }
}

impl IntoRequest for v1::AcceptLossRequest {
    fn into_request(self, _: &Defaults) -> Result<Request, RequestError> {
        let vnodes = self.vnodes.into_iter().map(VnodeId).collect();
        Ok(Request::AcceptLoss(AcceptLoss { node: self.node, keyspace: self.keyspace, vnodes }))
    }
}

impl From<AcceptLoss> for v1::AcceptLossRequest {
    fn from(accept: AcceptLoss) -> Self {
        let AcceptLoss { node, keyspace, vnodes } = accept;
        Self { node, keyspace, vnodes: vnodes.into_iter().map(|vnode| vnode.0).collect() }
    }
}

impl From<CreateKeyspace> for v1::CreateKeyspaceRequest {
    fn from(create: CreateKeyspace) -> Self {
        Self {
            name: create.name,
            replication: create.replication.into_iter().map(|(dc, n)| (dc, n.into())).collect(),
            if_not_exists: create.if_not_exists,
        }
    }
}

pub(super) fn options(options: v1::TableOptions) -> Result<TableOptions, RequestError> {
    let policy = match v1::ConflictPolicy::try_from(options.policy) {
        Ok(v1::ConflictPolicy::Unspecified) => ConflictPolicy::default(),
        Ok(v1::ConflictPolicy::Siblings) => ConflictPolicy::Siblings,
        Ok(v1::ConflictPolicy::Lww) => ConflictPolicy::Lww,
        Ok(v1::ConflictPolicy::Typed) => ConflictPolicy::Typed,
        Err(unknown) => return Err(invalid("options.policy", unknown.to_string())),
    };
    let compression = compression(options.compression)?;
    let compaction = compaction(options.compaction)?;
    let merge = options.merge.map(merge).transpose()?;
    let default_ttl_ms = options.default_ttl_ms;
    Ok(TableOptions { policy, default_ttl_ms, compression, compaction, merge })
}

fn compression(number: i32) -> Result<Compression, RequestError> {
    Ok(match v1::Compression::try_from(number) {
        Ok(v1::Compression::Unspecified) => Compression::default(),
        Ok(v1::Compression::None) => Compression::None,
        Ok(v1::Compression::Lz4) => Compression::Lz4,
        Ok(v1::Compression::Snappy) => Compression::Snappy,
        Ok(v1::Compression::Zstd) => Compression::Zstd,
        Err(unknown) => return Err(invalid("options.compression", unknown.to_string())),
    })
}

fn compaction(number: i32) -> Result<Compaction, RequestError> {
    Ok(match v1::Compaction::try_from(number) {
        Ok(v1::Compaction::Unspecified) => Compaction::default(),
        Ok(v1::Compaction::Leveled) => Compaction::Leveled,
        Ok(v1::Compaction::SizeTiered) => Compaction::SizeTiered,
        Ok(v1::Compaction::TimeWindow) => Compaction::TimeWindow,
        Ok(v1::Compaction::Hybrid) => Compaction::Hybrid,
        Err(unknown) => return Err(invalid("options.compaction", unknown.to_string())),
    })
}

fn merge(merge: v1::TableMerge) -> Result<TableMerge, RequestError> {
    let on_fault = match v1::OnMergeFault::try_from(merge.on_fault) {
        Ok(v1::OnMergeFault::Unspecified) => OnMergeFault::default(),
        Ok(v1::OnMergeFault::Siblings) => OnMergeFault::Siblings,
        Ok(v1::OnMergeFault::Lww) => OnMergeFault::Lww,
        Ok(v1::OnMergeFault::Error) => OnMergeFault::Error,
        Err(unknown) => return Err(invalid("options.merge.on_fault", unknown.to_string())),
    };
    Ok(TableMerge { function: merge.function, on_fault })
}

impl From<TableMerge> for v1::TableMerge {
    fn from(merge: TableMerge) -> Self {
        let on_fault = match merge.on_fault {
            OnMergeFault::Siblings => v1::OnMergeFault::Siblings,
            OnMergeFault::Lww => v1::OnMergeFault::Lww,
            OnMergeFault::Error => v1::OnMergeFault::Error,
        };
        Self { function: merge.function, on_fault: on_fault.into() }
    }
}

impl From<TableOptions> for v1::TableOptions {
    fn from(options: TableOptions) -> Self {
        let policy = match options.policy {
            ConflictPolicy::Siblings => v1::ConflictPolicy::Siblings,
            ConflictPolicy::Lww => v1::ConflictPolicy::Lww,
            ConflictPolicy::Typed => v1::ConflictPolicy::Typed,
        };
        Self {
            policy: policy.into(),
            default_ttl_ms: options.default_ttl_ms,
            compression: v1::Compression::from(options.compression).into(),
            compaction: v1::Compaction::from(options.compaction).into(),
            merge: options.merge.map(Into::into),
        }
    }
}

impl From<Compression> for v1::Compression {
    fn from(compression: Compression) -> Self {
        match compression {
            Compression::None => Self::None,
            Compression::Lz4 => Self::Lz4,
            Compression::Snappy => Self::Snappy,
            Compression::Zstd => Self::Zstd,
        }
    }
}

impl From<Compaction> for v1::Compaction {
    fn from(compaction: Compaction) -> Self {
        match compaction {
            Compaction::Leveled => Self::Leveled,
            Compaction::SizeTiered => Self::SizeTiered,
            Compaction::TimeWindow => Self::TimeWindow,
            Compaction::Hybrid => Self::Hybrid,
        }
    }
}

impl IntoRequest for v1::ChangeTableRequest {
    fn into_request(self, _: &Defaults) -> Result<Request, RequestError> {
        let change = match self.change {
            Some(Change::Alter(v1::TableEdits { edits })) => {
                TableChange::Alter(edits.into_iter().map(edit).collect::<Result<_, _>>()?)
            }
            Some(Change::Truncate(_)) => TableChange::Truncate,
            Some(Change::Drop(_)) => TableChange::Drop,
            None => return Err(invalid("change", "the field is required".to_owned())),
        };
        let (name, if_exists, force) = (table(&self.name)?, self.if_exists, self.force);
        Ok(Request::ChangeTable(ChangeTable { name, change, if_exists, force }))
    }
}

fn edit(edit: v1::TableEdit) -> Result<TableEdit, RequestError> {
    Ok(match edit.edit {
        Some(Edit::DefaultTtlMs(ttl)) => TableEdit::DefaultTtl((ttl > 0).then_some(ttl)),
        Some(Edit::Compression(number)) => TableEdit::Compression(compression(number)?),
        Some(Edit::Compaction(number)) => TableEdit::Compaction(compaction(number)?),
        Some(Edit::Merge(v1::MergeEdit { merge: to })) => {
            TableEdit::Merge(to.map(merge).transpose()?)
        }
        None => return Err(invalid("change.alter", "an edit is empty".to_owned())),
    })
}

impl From<ChangeTable> for v1::ChangeTableRequest {
    fn from(ChangeTable { name, change, if_exists, force }: ChangeTable) -> Self {
        let change = match change {
            TableChange::Alter(edits) => {
                Change::Alter(v1::TableEdits { edits: edits.into_iter().map(Into::into).collect() })
            }
            TableChange::Truncate => Change::Truncate(v1::Emptied {}),
            TableChange::Drop => Change::Drop(v1::Emptied {}),
        };
        Self { name: name.into(), change: Some(change), if_exists, force }
    }
}

impl From<TableEdit> for v1::TableEdit {
    fn from(edit: TableEdit) -> Self {
        let edit = match edit {
            TableEdit::DefaultTtl(ttl) => Edit::DefaultTtlMs(ttl.unwrap_or(0)),
            TableEdit::Compression(to) => Edit::Compression(v1::Compression::from(to).into()),
            TableEdit::Compaction(to) => Edit::Compaction(v1::Compaction::from(to).into()),
            TableEdit::Merge(to) => Edit::Merge(v1::MergeEdit { merge: to.map(Into::into) }),
        };
        Self { edit: Some(edit) }
    }
}

impl IntoRequest for v1::CreateTableRequest {
    fn into_request(self, _: &Defaults) -> Result<Request, RequestError> {
        let given = self.options.unwrap_or_default();
        let names_policy = given.policy() != v1::ConflictPolicy::Unspecified;
        let (name, if_not_exists) = (table(&self.name)?, self.if_not_exists);
        let create = CreateTable { name, options: options(given)?, if_not_exists };
        Ok(create.into_request(names_policy))
    }
}

impl v1::CreateTableRequest {
    /// The message of [`Request::EnsureTable`].
    #[must_use]
    pub fn without_policy(create: CreateTable) -> Self {
        let mut message = Self::from(create);
        if let Some(options) = &mut message.options {
            options.set_policy(v1::ConflictPolicy::Unspecified);
        }
        message
    }
}

impl From<CreateTable> for v1::CreateTableRequest {
    fn from(create: CreateTable) -> Self {
        Self {
            name: create.name.into(),
            options: Some(create.options.into()),
            if_not_exists: create.if_not_exists,
        }
    }
}

impl IntoRequest for v1::DescribeTableRequest {
    fn into_request(self, _: &Defaults) -> Result<Request, RequestError> {
        Ok(Request::DescribeTable(table(&self.name)?))
    }
}

impl IntoRequest for v1::ListTablesRequest {
    fn into_request(self, _: &Defaults) -> Result<Request, RequestError> {
        Ok(Request::ListTables)
    }
}

impl IntoRequest for v1::ClusterRequest {
    fn into_request(self, _: &Defaults) -> Result<Request, RequestError> {
        Ok(Request::Cluster)
    }
}
