package workloads

import (
	"bytes"
	"fmt"
	"maps"
	"slices"

	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/reconcile"
	"colloid.net/workload"
)

// reasonFetching replaces pull progress in instance records, because the progress changes too often to replicate.
const reasonFetching = "fetching the image"

// publishEndpoints publishes the records of all local instances and deletes stale ones.
func (o *Orchestrator) publishEndpoints() {
	names := maps.Clone(o.runner.published)
	for _, actual := range o.runner.actual {
		names[schema.WorkloadName(actual.Key)] = struct{}{}
	}
	for id := range o.views.endpoints {
		if id.cell == o.self {
			names[id.workload] = struct{}{}
		}
	}
	for _, name := range slices.Sorted(maps.Keys(names)) {
		o.publishEndpoint(name)
	}
}

// publishEndpoint publishes the record of a workload's local instances.
func (o *Orchestrator) publishEndpoint(name string) {
	id, key := endpointID{o.self, name}, schema.EndpointKey(o.self, name)
	if !o.runner.listed {
		// runnerd may have disconnected while this cell could not write. Its instances keep running.
		if _, local := o.runner.published[name]; local {
			o.host.Publish(key, encodeEndpoint(o.views.endpoints[id]))
		}
		return
	}
	endpoint := o.localEndpoint(name)
	before := o.views.endpoints[id]
	var value []byte
	o.runner.published[name] = struct{}{}
	if len(endpoint.Instances) > 0 {
		value = schema.AppendCellEndpoint(nil, endpoint)
		endpoint, _ = schema.ParseCellEndpoint(value) // as peers see it, which may be truncated
		o.views.endpoints[id] = &endpoint
	} else {
		delete(o.views.endpoints, id)
	}
	if !bytes.Equal(value, encodeEndpoint(before)) {
		o.planChanged()
	}
	o.host.Publish(key, value)
	if _, stored := o.host.Value(key); !stored && value == nil {
		delete(o.runner.published, name)
	}
}

// encodeEndpoint returns the stored form of a record, or nil if there is none.
func encodeEndpoint(e *schema.CellEndpoint) []byte {
	if e == nil {
		return nil
	}
	return schema.AppendCellEndpoint(nil, *e)
}

// LocalEndpoint returns the latest record of a workload's local instances. A booting cell has not published it yet.
func (o *Orchestrator) LocalEndpoint(name string) schema.CellEndpoint {
	if e := o.views.endpoints[endpointID{o.self, name}]; e != nil {
		return *e
	}
	return schema.CellEndpoint{}
}

// localEndpoint builds the record of a workload's local instances.
func (o *Orchestrator) localEndpoint(name string) schema.CellEndpoint {
	e := schema.CellEndpoint{Address: o.host.Self().Address}
	add := func(instance schema.EndpointInstance, holds schema.Resources) {
		e.Instances = append(e.Instances, instance)
		if !slices.ContainsFunc(e.Revisions, func(r schema.Revision) bool { return r.Digest == instance.Digest }) {
			e.Revisions = append(e.Revisions, schema.Revision{Digest: instance.Digest, Resources: holds})
		}
	}
	view := o.views.named(name)
	for _, actual := range o.actualSorted() {
		instance, ok := endpointInstance(actual)
		if !ok || schema.WorkloadName(actual.Key) != name || view != nil && view.key != actual.Key {
			continue
		}
		if instance.State == schema.EndpointReady && o.reconciler.Draining(actual.ID) {
			instance.State = schema.EndpointDraining
		}
		var holds schema.Resources
		if spec, err := workload.Decode(actual.Spec); err == nil {
			holds = schema.ResourcesOf(spec)
		}
		e.KeyHash = o.host.Store().Hash([]byte(actual.Key))
		add(instance, holds)
	}
	before := o.views.endpoints[endpointID{o.self, name}]
	if before == nil {
		e.Since = uint64(max(1, o.host.Wall().Unix()))
		for id, other := range o.views.endpoints {
			if id.workload == name {
				e.Since = max(e.Since, other.Since+1)
			}
		}
		return e
	}
	// An emptied slot stays reserved until a plan releases it, so that it survives a reboot or a stop-first update.
	e.Since = before.Since
	for _, old := range before.Instances {
		if view != nil && view.hash == before.KeyHash && (o.views.planDirty || o.plan.Runs(view.hash, o.self, old.Slot)) &&
			!slices.ContainsFunc(e.Instances, func(i schema.EndpointInstance) bool { return i.Slot == old.Slot }) &&
			old.State != schema.EndpointExited {
			e.KeyHash = view.hash
			add(schema.EndpointInstance{Slot: old.Slot, Digest: old.Digest, State: schema.EndpointPending}, before.Holds(old.Digest))
		}
	}
	return e
}

// releaseSlots drops the reservations that the plan no longer needs.
func (o *Orchestrator) releaseSlots() {
	for _, name := range slices.Sorted(maps.Keys(o.runner.published)) {
		e := o.views.endpoints[endpointID{o.self, name}]
		if e != nil && slices.ContainsFunc(e.Instances, func(i schema.EndpointInstance) bool {
			return i.State == schema.EndpointPending
		}) {
			o.publishEndpoint(name)
		}
	}
}

func endpointInstance(actual reconcile.Actual) (schema.EndpointInstance, bool) {
	instance := schema.EndpointInstance{
		Slot: actual.ID.Slot, Digest: actual.ID.Digest, Ports: actual.Ports,
		Restarts: uint16(min(actual.Restarts, 65535)), Pod: actual.Address,
	}
	if len(actual.Ports) > 0 && slices.Max(actual.Ports) == 0 {
		instance.Ports = nil // none is published, and the record needs the space for addresses
	}
	switch actual.State {
	case reconcile.Starting:
		instance.State = schema.EndpointStarting
		if instance.Reason = actual.Reason; actual.PID == 0 && actual.Reason != "" {
			instance.Reason = reasonFetching
		}
	case reconcile.Ready:
		instance.State = schema.EndpointReady
	case reconcile.Unready:
		instance.State, instance.Reason = schema.EndpointUnready, actual.Reason
	case reconcile.Stopping:
		instance.State = schema.EndpointDraining
	case reconcile.Backoff:
		instance.State, instance.Reason = schema.EndpointBackoff, exitReason(&actual)
	case reconcile.Exited:
		instance.State, instance.ExitCode, instance.Reason = schema.EndpointExited, actual.ExitCode, actual.Reason
	default:
		return instance, false
	}
	return instance, true
}

// exitReason returns the exit reason of an instance that will be restarted.
func exitReason(actual *reconcile.Actual) string {
	if actual.Reason == "" {
		return fmt.Sprintf("exited with exit code %d", actual.ExitCode)
	}
	return actual.Reason
}

// truncated reports whether the local instances of a workload exceed the size of a record.
func (o *Orchestrator) truncated(name string) bool {
	all := o.localEndpoint(name)
	listed, _ := schema.ParseCellEndpoint(schema.AppendCellEndpoint(nil, all))
	return len(listed.Instances) < len(all.Instances)
}
