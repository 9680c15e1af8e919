//! Type-checks the example programs of the releases against today's libraries. Nothing calls them, so
//! no code is generated or linked.
#![allow(warnings, clippy::all, clippy::restriction, reason = "released programs are never edited")]

#[rustfmt::skip]
#[path = "0bb8e917/examples"]
mod release_0bb8e917 {
    #[path = "sdk/carts.rs"] mod sdk_carts;
    #[path = "sdk/crdt_types.rs"] mod sdk_crdt_types;
    #[path = "sdk/two_continents.rs"] mod sdk_two_continents;
    #[path = "lsm/give_way.rs"] mod lsm_give_way;
    #[path = "lsm/readme.rs"] mod lsm_readme;
    #[path = "lsm/throughput.rs"] mod lsm_throughput;
    #[path = "merge/cart.rs"] mod merge_cart;
    #[path = "merge/readme.rs"] mod merge_readme;
    #[path = "merge/template.rs"] mod merge_template;
}

#[rustfmt::skip]
#[path = "8f4189db/examples"]
mod release_8f4189db {
    #[path = "sdk/carts.rs"] mod sdk_carts;
    #[path = "sdk/crdt_types.rs"] mod sdk_crdt_types;
    #[path = "sdk/manual.rs"] mod sdk_manual;
    #[path = "sdk/market.rs"] mod sdk_market;
    #[path = "sdk/two_continents.rs"] mod sdk_two_continents;
    #[path = "embedded/node.rs"] mod embedded_node;
    #[path = "merge/cart.rs"] mod merge_cart;
    #[path = "merge/manual.rs"] mod merge_manual;
    #[path = "merge/template.rs"] mod merge_template;
}
