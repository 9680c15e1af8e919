# Chooses the next step of a rollout. The input holds the list of a release's StatefulSets and that
# of its pods; $evicted names the pod that was evicted last.

def ready_for($seconds):
  any(.status.conditions[]?;
    .type == "Ready" and .status == "True" and now - (.lastTransitionTime | fromdate) >= $seconds);

# The node is not running, because it keeps exiting or its container cannot be created.
def broken:
  any(.status.containerStatuses[]? | select(.name == "meridian");
    (.state.waiting.reason // "" | test("BackOff|Err|Invalid")) or (.state.terminated and .restartCount > 0));

.[0].items as $sets
| INDEX(.[1].items[] | select(.metadata.deletionTimestamp | not); .metadata.name) as $running
| [ $sets[] as $set
    | "\($set.metadata.name)-\(range($set.spec.replicas))" as $name
    | $running[$name]
    | { $name,
        uid: .metadata.uid,
        version: .metadata.resourceVersion,
        broken: broken,
        available: ready_for($set.spec.minReadySeconds),
        outdated: (. != null and .metadata.labels["controller-revision-hash"] != $set.status.updateRevision) } ]
| map(select(.available | not).name) as $unavailable
| map(select(.outdated))
# The pod itself may be unavailable, so that a rollback can replace a broken one.
| (map(select($unavailable - [.name] == [])) | last) as $next
# A broken pod waits for no other: they may be unready only because they need it for a quorum.
| (map(select(.broken)) | last) as $broken
| if any($sets[]; .status.observedGeneration != .metadata.generation) then "waiting for the StatefulSet controller"
  elif $broken then "deleting \($broken.name) \($broken.version)"
  elif $next then "evicting \($next.name) \($next.uid)"
  elif . != [] or any($unavailable[]; . == $evicted) then "waiting for \($unavailable | join(", "))"
  else "finished"
  end
