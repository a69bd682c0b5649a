//! Allocates the clocks of a topology that tracks event time.

use crate::runtime::event_time::EventTimeClocks;
use crate::runtime::graph::{Invalid, OperatorGraph, StoreKind};

/// Allocates the event-time clocks if the topology tracks event time.
pub(super) fn allocate_clocks(
    graph: &mut OperatorGraph,
) -> Result<Option<EventTimeClocks>, Invalid> {
    // `track_event_time` always sets the lookup topics, even if there are none.
    if graph.lookup_topics.is_none() {
        if !graph.reorder_buffers.is_empty() {
            let reason = "`repartition_in_order` needs event time; call `track_event_time`";
            return Err(Invalid(reason.to_owned()));
        }
        return Ok(None);
    }

    let unsupported = graph.stores.iter().find(|store| {
        matches!(
            store.kind,
            StoreKind::Suppressed | StoreKind::Versioned { .. }
        )
    });
    if let Some(store) = unsupported {
        return Err(Invalid(format!(
            "store {} belongs to a suppression or a versioned table, which cannot follow a watermark; remove it or \
             do not call `track_event_time`",
            store.name
        )));
    }

    let clocks = EventTimeClocks {
        first: graph.clock_count,
    };
    // The clocks of the sources come last, one per topic, so this index is just past all clocks.
    graph.clock_count = clocks.source(graph.topics.len());
    Ok(Some(clocks))
}
