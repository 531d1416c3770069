package relay

import (
	"encoding/json"
	"maps"
	"net/netip"
	"reflect"
	"slices"
	"strings"

	"colloid.net/internal/trust"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// call answers one request of a deploy key. A call that is not listed here is denied. To allow one, check that its request
// names only the key's own workloads, and remove all others from its reply. A reply in JSON must go through filtered.
func (c *confined) call(code api.Code, payload []byte) ([]byte, error) {
	isAllowed := false
	switch code {
	case api.CodeHello:
		return filtered[api.HelloReply](c, code, payload, nil)
	case api.CodeCatchUp:
		return filtered[api.CatchUp](c, code, payload, nil)
	case api.CodeWatch, api.CodeAccess, api.CodeAwaitRunner:
		isAllowed = true
	case api.CodeGet, api.CodeExplain:
		if !c.hasKey(string(payload)) {
			return nil, api.ErrNotFound // the CLI tries a name as a workload before it tries it as a project
		}
		if code == api.CodeGet {
			return filtered[api.Entries](c, code, payload, nil)
		}
		return filtered[api.Explanation](c, code, payload, nil)
	case api.CodeSet, api.CodeDelete, api.CodeResolve, api.CodeValidate, api.CodeSignedWrite:
		request, err := api.ParseWriteRequest(payload)
		isAllowed = err == nil && c.hasWorkload(request.Key)
	case api.CodeStatement:
		s, err := trust.Decode(payload)
		isOwn := err == nil && s.Signer == c.Key
		isAllowed = isOwn && (c.OwnsRange(s) || c.MayRemove(s.Subject))
	case api.CodeEnvironment:
		request, err := api.ParseEnvironmentRequest(payload)
		isAllowed = err == nil && c.hasWorkload(request.Key)
	case api.CodeDigestKey:
		isAllowed = c.hasWorkload(string(payload))
	case api.CodeVIPs:
		addresses := strings.Fields(string(payload))
		isAllowed = len(addresses) > 0 && len(keep(addresses, c.hasVIP)) == len(addresses)
	case api.CodeVolume:
		var request api.VolumeRequest
		err := json.Unmarshal(payload, &request)
		isRemoval := reflect.DeepEqual(request, api.VolumeRequest{Name: request.Name, Remove: true, Replication: request.Replication})
		isAllowed = err == nil && isRemoval && c.OwnsCopy(request.Name)
	case api.CodeKeepSecrets:
		var request api.KeepSecrets
		if json.Unmarshal(payload, &request) == nil && c.hasWorkload(request.Key) {
			return filtered[api.KeptSecrets](c, code, payload, nil)
		}
	case api.CodeRecordRelease:
		var request api.Release
		if json.Unmarshal(payload, &request) == nil && c.hasRelease(request) {
			return filtered[api.Release](c, code, payload, nil)
		}
	case api.CodeAttendRestore:
		isAllowed = c.Owns(string(payload))
	case api.CodeRestorePlan:
		if project, _, _ := strings.Cut(string(payload), "."); c.Owns(project) {
			return filtered(c, code, payload, func(plan *api.Release) {
				if !c.hasRelease(*plan) {
					*plan = api.Release{}
				}
			})
		}
	case api.CodeReleases:
		return filtered(c, code, payload, func(list *[]api.Release) { *list = keep(*list, c.hasRelease) })
	case api.CodeStatus:
		return c.status()
	case api.CodeList:
		return filtered(c, code, payload, func(list *api.KeyList) { list.Keys = keep(list.Keys, c.hasKey) })
	case api.CodeEvents:
		return filtered(c, code, payload, c.filterEvents)
	case api.CodeTrust:
		return filtered(c, code, payload, c.filterTrust)
	}

	if !isAllowed {
		return nil, errDenied
	}
	return c.daemon.Do(code, payload)
}

// filtered makes a call whose reply is a JSON document or empty. filter removes other projects from it, and may be nil.
func filtered[T any](c *confined, code api.Code, payload []byte, filter func(*T)) ([]byte, error) {
	reply, err := c.daemon.Do(code, payload)
	if err != nil || len(reply) == 0 {
		return nil, err
	}

	var document *T
	if err := json.Unmarshal(reply, &document); err != nil {
		return nil, err
	}
	if document != nil && filter != nil {
		filter(document)
	}
	return encodeShown(document)
}

// encodeShown returns the JSON of those fields of a document that a deploy key may see.
func encodeShown[T any](document *T) ([]byte, error) {
	hideUnlisted(reflect.ValueOf(document))
	return json.Marshal(document)
}

// keep returns the elements that are selected.
func keep[T any](all []T, isSelected func(T) bool) []T {
	return slices.DeleteFunc(slices.Clone(all), func(element T) bool { return !isSelected(element) })
}

func (c *confined) hasWorkload(key string) bool {
	_, name, isWorkload := workload.SplitKey(key)
	return isWorkload && c.Covers(name)
}

// hasKey reports whether a key of the store is one of the operator's workloads, or records its rollouts.
func (c *confined) hasKey(key string) bool {
	rest, isRollout := strings.CutPrefix(key, "rollout.")
	return c.hasWorkload(key) || (isRollout && c.Covers(rest))
}

// hasRelease also checks the revisions, because an admin's rollback of the project would apply them all.
func (c *confined) hasRelease(release api.Release) bool {
	isForeign := func(r api.Revision) bool { return !c.hasWorkload(r.Key) }
	return c.Owns(release.Project) && !slices.ContainsFunc(release.Revisions, isForeign)
}

func (c *confined) hasVIP(text string) bool {
	address, err := netip.ParseAddr(text)
	return err == nil && slices.Contains(c.VIPs, address.Unmap())
}

// status returns the cells, and the parts that concern the operator's workloads.
func (c *confined) status() ([]byte, error) {
	all, err := api.ReadStatus(c.daemon.DoJSON, 0)
	if err != nil {
		return nil, err
	}

	originals := c.originalsIn(all)
	own := api.Status{
		Cell: all.Cell, Cells: all.Cells, Network: all.Network, SyncCells: all.SyncCells, SyncRoundTrips: all.SyncRoundTrips,
		Images:    all.Images,
		Workloads: keep(all.Workloads, func(w api.WorkloadStatus) bool { return c.hasWorkload(w.Key) }),
		Volumes:   keep(all.Volumes, func(v api.VolumeStatus) bool { return c.Covers(v.Name) || slices.Contains(originals, v.Name) }),
		Conflicts: keep(all.Conflicts, func(conflict api.ConflictInfo) bool { return c.hasWorkload(conflict.Key) }),
		VIPs:      keep(all.VIPs, func(v api.VIPInfo) bool { return c.hasVIP(v.Address) }),
	}
	own.NeedsHuman = len(own.Conflicts) > 0

	for _, alarm := range all.Alarms {
		if c.filterAlarm(&alarm) {
			own.Alarms = append(own.Alarms, alarm)
			own.NeedsHuman = own.NeedsHuman || alarm.Severity == api.Critical
		}
	}

	if ingress := all.Ingress; ingress != nil {
		routes := keep(ingress.Routes, func(r api.Route) bool { return c.Covers(r.Workload) })
		own.Ingress = &api.Ingress{Edges: ingress.Edges, Routes: routes, CA: ingress.CA}
	}
	if network := all.ClusterNetwork; network != nil {
		network.Services = keep(network.Services, func(s api.ServiceInfo) bool { return c.Covers(s.Name) })
		own.ClusterNetwork = network
	}

	for i := range own.Cells {
		own.Cells[i].HostDirectories = keep(own.Cells[i].HostDirectories, c.Covers)
	}
	for i := range own.VIPs {
		own.VIPs[i].Ports = keep(own.VIPs[i].Ports, func(p api.VIPPort) bool { return c.Covers(p.Workload) })
	}

	return encodeShown(&own)
}

// filterAlarm removes the other workloads that an alarm affects, and reports whether it concerns the operator.
func (c *confined) filterAlarm(alarm *api.Alarm) bool {
	alarm.Affects = keep(alarm.Affects, c.hasWorkload)
	if alarm.Workload != "" {
		return c.hasWorkload(alarm.Workload)
	}
	return len(alarm.Affects) > 0
}

func (c *confined) filterEvents(events *[]api.Event) {
	*events = keep(*events, func(e api.Event) bool {
		if e.Alarm != nil {
			return c.filterAlarm(e.Alarm)
		}
		return c.Covers(e.Workload) || e.Unwatched != nil
	})
}

// filterTrust leaves the roster, the revocations and the operator's own workloads.
func (c *confined) filterTrust(view *trust.View) {
	ranges := keep(view.Heads[trust.SubjectDeleted], c.OwnsRange)
	delete(view.Heads, trust.SubjectDeleted)
	if len(ranges) > 0 {
		view.Heads[trust.SubjectDeleted] = ranges
	}

	maps.DeleteFunc(view.History, func(key string, _ []trust.Digest) bool { return !c.hasWorkload(key) })
	maps.DeleteFunc(view.Heads, func(subject string, _ []*trust.Statement) bool {
		governs := (&trust.Statement{Subject: subject}).Governs()
		isOwn := c.hasKey(subject) || c.MayRemove(subject)
		return !governs && !isOwn && !strings.HasPrefix(subject, trust.PrefixRevoke)
	})
}
