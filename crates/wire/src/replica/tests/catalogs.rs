//! Catalogs, what nodes say of them, and modules of merge functions.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_service::TableChange;
use meridian_types::catalog::{DropHorizon, Version};
use meridian_types::{
    Catalog, Compaction, Compression, ConflictPolicy, FunctionDef, Hlc, KeyspaceId, ModuleDef,
    ModuleId, NodeId, OnMergeFault, Strength, TableEdit, TableMerge, TableName, TableOptions,
};
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;

use super::strategies::{bytes, text};
use crate::replica::{CatalogMessage, CatalogReply};

/// A catalog with so many tables.
pub(super) fn a_catalog(tables: usize) -> Catalog {
    let version = |stamp| Version { stamp: Hlc(stamp), node: NodeId(2) };
    let mut catalog = Catalog::default();
    let replication = BTreeMap::from([("eu".to_owned(), 3), ("us".to_owned(), 2)]);
    catalog.create_keyspace("geo", replication, version(7)).unwrap();
    for n in 0..tables {
        let name = TableName::new("geo", &format!("t{n}")).unwrap();
        let options = TableOptions { policy: ConflictPolicy::Lww, ..TableOptions::default() };
        catalog.create_table(&name, options, version(8 + n as u64)).unwrap();
    }
    catalog
}

pub(super) fn table_change() -> impl Strategy<Value = TableChange> {
    let merge = text().prop_map(|function| TableMerge { function, on_fault: OnMergeFault::Lww });
    let edit = prop_oneof![
        option::of(1_u64..).prop_map(TableEdit::DefaultTtl),
        Just(TableEdit::Compression(Compression::Snappy)),
        Just(TableEdit::Compaction(Compaction::Hybrid)),
        option::of(merge).prop_map(TableEdit::Merge),
    ];
    prop_oneof![
        vec(edit, 0..4).prop_map(TableChange::Alter),
        Just(TableChange::Truncate),
        Just(TableChange::Drop),
    ]
}

pub(super) fn catalog_message() -> impl Strategy<Value = CatalogMessage> {
    prop_oneof![
        (0usize..4).prop_map(|tables| CatalogMessage::Publish(a_catalog(tables))),
        any::<u128>().prop_map(CatalogMessage::Digest),
        Just(CatalogMessage::Ask),
        (0usize..4, any::<u32>()).prop_map(|(tables, keyspace)| CatalogMessage::Created {
            catalog: a_catalog(tables),
            keyspace: KeyspaceId(keyspace),
        }),
        function().prop_map(|function| {
            let mut catalog = a_catalog(1);
            catalog.restore_function(function).unwrap();
            CatalogMessage::Publish(catalog)
        }),
        (1usize..4, 1u32..9).prop_map(|(tables, times)| {
            let mut catalog = a_catalog(tables);
            let first = catalog.tables().next().unwrap().name.clone();
            for stamp in 0..times {
                let version = Version { stamp: Hlc(stamp.into()), node: NodeId(2) };
                catalog.truncate_table(&first, version).unwrap();
            }
            catalog.drop_table(&TableName::new("geo", "t1").unwrap());
            CatalogMessage::Publish(catalog)
        }),
        (1u32..9, any::<u32>()).prop_map(|(floor, id)| {
            let horizon = DropHorizon { floor, start: floor + 1, ids: [(id, floor)].into() };
            let mut forgetful = Catalog::default();
            forgetful.restore_table_horizon(horizon.clone());
            forgetful.restore_keyspace_horizon(horizon);
            let (replication, version) = ([("eu".to_owned(), 3)].into(), Version::default());
            forgetful.create_keyspace("geo", replication, version).unwrap();
            CatalogMessage::Publish(forgetful)
        }),
        bytes().prop_map(CatalogMessage::Prove),
        module_id().prop_map(CatalogMessage::Module),
        vec(module_id(), 0..4).prop_map(CatalogMessage::Check),
    ]
}

pub(super) fn catalog_reply() -> impl Strategy<Value = CatalogReply> {
    prop_oneof![
        Just(CatalogReply::Joined),
        Just(CatalogReply::Same),
        (0usize..4).prop_map(|tables| CatalogReply::Catalog(a_catalog(tables))),
        text().prop_map(CatalogReply::Refused),
        Just(CatalogReply::Proven),
        option::of(vec(any::<u8>(), 1..20).prop_map(Bytes::from)).prop_map(CatalogReply::Module),
        vec((module_id(), text()), 0..4).prop_map(CatalogReply::Unusable),
    ]
}

fn module_id() -> impl Strategy<Value = ModuleId> {
    any::<[u8; 32]>().prop_map(ModuleId)
}

fn function() -> impl Strategy<Value = FunctionDef> {
    let strength = prop_oneof![Just(Strength::Lattice), Just(Strength::Resolver)];
    let module = (module_id(), strength, any::<u32>()).prop_map(|(id, strength, stamp)| {
        let registered = Version { stamp: Hlc(stamp.into()), node: NodeId(2) };
        ModuleDef { id, bytes: stamp, strength, registered }
    });
    vec(module, 1..5).prop_map(|modules| {
        let mut function = FunctionDef::first("cart", modules[0].clone());
        modules.iter().for_each(|module| function.add(module.clone()));
        let version = Version { stamp: Hlc(u64::MAX), node: NodeId(2) };
        modules.into_iter().skip(1).for_each(|module| function.promote(module, version));
        function
    })
}
