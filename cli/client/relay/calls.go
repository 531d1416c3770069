package relay

import (
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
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
	case api.CodeBackupEnvironment: // the key could as well deploy a program that prints them
		isAllowed = len(payload) > sha256.Size && c.hasWorkload(string(payload[sha256.Size:]))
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
	case api.CodeRetryCertificates:
		isAllowed = c.Covers(string(payload))
	case api.CodeAttendRestore:
		isAllowed = c.Owns(string(payload))
	case api.CodeNotePull:
		isAllowed = len(payload) > 0 && c.hasWorkload(string(payload[1:]))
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
		SyncRefusals: all.SyncRefusals,
		Workloads:    keep(all.Workloads, func(w api.WorkloadStatus) bool { return c.hasWorkload(w.Key) }),
		Volumes:      keep(all.Volumes, func(v api.VolumeStatus) bool { return c.hasVolume(v.Name) || slices.Contains(originals, v.Name) }),
		Conflicts:    keep(all.Conflicts, func(conflict api.ConflictInfo) bool { return c.hasWorkload(conflict.Key) }),
		VIPs:         keep(all.VIPs, func(v api.VIPInfo) bool { return c.hasVIP(v.Address) }),
	}
	own.NeedsHuman = len(own.Conflicts) > 0

	own.Images, err = c.imagesOf(own.Workloads, all.Images)
	if err != nil {
		return nil, err
	}

	for _, alarm := range all.Alarms {
		if c.filterAlarm(&alarm) {
			own.Alarms = append(own.Alarms, alarm)
			own.NeedsHuman = own.NeedsHuman || alarm.Severity == api.Critical
		}
	}

	if ingress := all.Ingress; ingress != nil {
		isOwn := func(r api.Route) bool { return c.Covers(r.Workload) }
		routes, proxies := keep(ingress.Routes, isOwn), keep(ingress.Proxies, isOwn)
		own.Ingress = &api.Ingress{Edges: ingress.Edges, Routes: routes, Proxies: proxies, CA: ingress.CA}
		for i := range ingress.Edges {
			if e := &ingress.Edges[i]; e.Problem != "" { // it may name any site
				e.Problem = "it has a problem; " + askAnAdmin
			}
		}
	}
	if network := all.ClusterNetwork; network != nil {
		network.Services = keep(network.Services, func(s api.ServiceInfo) bool { return c.Covers(s.Name) })
		own.ClusterNetwork = network
	}

	for i := range own.Volumes {
		own.Volumes[i].Workloads = keep(own.Volumes[i].Workloads, c.hasWorkload)
	}
	for i := range own.VIPs {
		own.VIPs[i].Ports = keep(own.VIPs[i].Ports, func(p api.VIPPort) bool { return c.Covers(p.Workload) })
	}

	return encodeShown(&own)
}

// imagesOf returns those of the pushed images that some workloads name.
func (c *confined) imagesOf(workloads []api.WorkloadStatus, all []api.PushedImage) ([]api.PushedImage, error) {
	if len(all) == 0 {
		return nil, nil
	}

	isNamed := map[string]bool{}
	for _, w := range workloads {
		var stored api.Entries
		if err := c.daemon.DoJSON(api.CodeGet, []byte(w.Key), &stored); err != nil && !errors.Is(err, api.ErrNotFound) {
			return nil, err
		}

		for _, v := range stored.Entries {
			if spec, err := workload.Decode(v.Value); err == nil {
				isNamed[fmt.Sprintf("sha256:%x", spec.ImageDigest)] = true
			}
		}
	}

	isOwn := func(key string) bool {
		return slices.ContainsFunc(workloads, func(w api.WorkloadStatus) bool { return w.Key == key })
	}
	own := keep(all, func(i api.PushedImage) bool { return isNamed[i.Digest] })
	for i := range own {
		own[i].Workloads = keep(own[i].Workloads, isOwn) // another project may run the same image
	}
	return own, nil
}

// askAnAdmin replaces a text that may name other projects.
const askAnAdmin = "an admin sees the details in `colloid status`"

// filterAlarm removes the other projects from an alarm, and reports whether it concerns the operator.
func (c *confined) filterAlarm(alarm *api.Alarm) bool {
	affected := len(alarm.Affects)
	alarm.Affects = keep(alarm.Affects, c.hasWorkload)
	if alarm.Workload != "" {
		return c.hasWorkload(alarm.Workload)
	}

	if len(alarm.Affects) < affected {
		alarm.Text = fmt.Sprintf("the alarm %s affects %s", alarm.Code, strings.Join(alarm.Affects, ", "))
		alarm.Hint = "Ask an admin for the details, which may concern other projects."
		alarm.Volume, alarm.Route, alarm.Item = "", "", ""
	}
	return len(alarm.Affects) > 0
}

// filterAlarmEvent is like filterAlarm. An event repeats its alarm's text, and is filed under the first affected workload.
func (c *confined) filterAlarmEvent(e *api.Event) bool {
	original := e.Alarm.Text
	if !c.filterAlarm(e.Alarm) {
		return false
	}
	if e.Alarm.Text == original {
		return true
	}

	_, e.Workload, _ = workload.SplitKey(e.Alarm.Affects[0])
	e.Text = e.Alarm.Text
	if e.Cleared {
		e.Text = "cleared: " + e.Text
	}
	return true
}

func (c *confined) filterEvents(events *[]api.Event) {
	own := []api.Event{}
	for _, e := range *events {
		isOwn := c.Covers(e.Workload) || e.Unwatched != nil
		if e.Alarm != nil {
			isOwn = c.filterAlarmEvent(&e)
		}
		if isOwn {
			own = append(own, e)
		}
	}
	*events = own
}

// mayMeet reports whether an operator of the roster can sign any of this one's workloads, so that the CLI needs its entry.
func (c *confined) mayMeet(entry *trust.Statement) bool {
	var other trust.Operator
	if json.Unmarshal(entry.Value, &other) != nil || other.Role != trust.RoleDeploy {
		return true
	}
	return slices.ContainsFunc(other.Prefixes, c.Covers) || slices.ContainsFunc(c.Prefixes, other.Covers)
}

// filterTrust leaves the revocations, the operator's own workloads, and the roster without the deploy keys of other projects.
func (c *confined) filterTrust(view *trust.View) {
	ranges := keep(view.Heads[trust.SubjectDeleted], c.OwnsRange)
	delete(view.Heads, trust.SubjectDeleted)
	if len(ranges) > 0 {
		view.Heads[trust.SubjectDeleted] = ranges
	}

	maps.DeleteFunc(view.History, func(key string, _ []trust.Digest) bool { return !c.hasWorkload(key) })
	maps.DeleteFunc(view.Heads, func(subject string, heads []*trust.Statement) bool {
		if strings.HasPrefix(subject, trust.PrefixOperator) {
			return !slices.ContainsFunc(heads, c.mayMeet)
		}

		governs := (&trust.Statement{Subject: subject}).Governs()
		isOwn := c.hasKey(subject) || c.MayRemove(subject)
		return !governs && !isOwn && !strings.HasPrefix(subject, trust.PrefixRevoke)
	})
}
