//! What this node does when it has learned newer layouts.

use std::sync::Arc;

use meridian_types::DcId;

use crate::control::ControlEvent;
use crate::node::Inner;

impl Inner {
    /// Called for each newer decree of a datacenter, one at a time and in the order of versions, on a
    /// thread that may wait for the disk. The decree is durable, and `self.layouts` shows it. Versions
    /// may have been skipped. It is not called for what the node knew when it started.
    ///
    /// Nobody is told the decree by this node before this returns. Others may have it from elsewhere, so
    /// their requests may be ahead of it all the same. It must not learn or decide layouts itself.
    pub(super) fn layouts_changed(self: &Arc<Self>, dc: DcId) {
        let version = self.layouts.load().version(dc);
        let name = self.topology().dc_name(dc).unwrap_or("?");
        tracing::info!(dc = name, version, "learned a new layout version");
        self.show_topology();
        self.show_catalog();
        self.sealed.clear();
        if dc == self.dc {
            self.begin_moves();
        }
        self.control.tell(ControlEvent::CatalogChanged);
        self.tend_registers();
    }
}
