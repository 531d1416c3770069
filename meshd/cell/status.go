package cell

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"colloid.net/internal/cmdline"
	"colloid.net/internal/version"
	"colloid.net/ipc/api"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/transport"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// statusFlagMetrics requests metrics in the status reply.
const statusFlagMetrics = 1

// status returns one page of the status. The optional payload is a byte of flags, followed by the workload key after
// which the page begins.
func (c *Cell) status(payload []byte) api.Status {
	var flags byte
	var after string
	if len(payload) > 0 {
		flags, after = payload[0], string(payload[1:])
	}

	var status api.Status
	if after == "" {
		status = c.overview(flags)
	}

	for _, r := range c.controllers {
		if r.StatusPage != nil {
			r.StatusPage(&status, after)
		}
	}

	for _, alarm := range status.Alarms {
		status.NeedsHuman = status.NeedsHuman || alarm.Severity == api.Critical
	}

	return status
}

// statusFlagBrief leaves out the list of cells and the reachability, on which no alarm depends.
const statusFlagBrief = 0x80

// StatusPages returns a function with which a controller reads the page of the status that follows a workload key.
func StatusPages(c *Cell) func(after string) api.Status {
	return func(after string) api.Status { return c.status(append([]byte{statusFlagBrief}, after...)) }
}

// overview returns the part of the status that only the first page has.
func (c *Cell) overview(flags byte) api.Status {
	status := api.Status{
		Cell:      c.selfStatus(),
		Workloads: []api.WorkloadStatus{},
		Conflicts: c.conflictInfos(),
	}
	if flags&statusFlagBrief == 0 {
		status.Cells = c.cellInfos()
		status.Network = c.transport.NetworkInfo()
	}

	c.isolationAlarm(func(alarm api.Alarm) { // first, since the rest may be stale
		status.Raise(alarm)
		status.Cell.Isolated = alarm.Text
	})

	status.Alarms = append(status.Alarms, c.alarms.list()...)
	for _, conflict := range status.Conflicts {
		status.Raise(conflictAlarm(conflict.Key))
	}
	if flags&statusFlagMetrics != 0 {
		status.Metrics = c.metrics()
	}

	// The derived alarms need the list of helpers, but are shown before the alarms of helpers and controllers.
	own := len(status.Alarms)
	c.helpers.status(c.now, &status)
	c.controllers.each(func(k controller.Controller) { k.Status(&status) })
	status.Alarms = slices.Insert(status.Alarms, own, c.derivedAlarms(status.Cell.Helpers)...)
	return status
}

func conflictAlarm(key string) api.Alarm {
	alarm := api.AlarmStateConflict.Critical(key+": different versions were applied at the same time, and are in conflict",
		"Choose one of the versions with `"+cmdline.Format("colloid resolve %s --take NUMBER", key)+"`.")
	if schema.IsWorkload([]byte(key)) {
		return alarm.ForWorkload(key).Everywhere()
	}
	return alarm.ForItem(key).Everywhere()
}

func (c *Cell) selfStatus() api.CellSelf {
	address := ""
	if len(c.transport.Addresses()) > 0 {
		address = c.transport.Addresses()[0].Address.String()
	}

	return api.CellSelf{
		ID: c.config.Self.String(), State: api.CellPhase(c.lifecycle.Phase().String()), Version: c.config.Software,
		Format: version.Format, Cluster: hex64(c.lifecycle.ClusterID()), Address: address, Driver: c.config.Driver,
		Incarnation: c.incarnation, UptimeSeconds: int64(c.now.Sub(c.started) / time.Second),
		Authoritative: c.lifecycle.Boot().Authoritative, Keys: c.store.Len(), StateDirectory: c.config.Directory,
	}
}

// cellInfos describes every cell that has a contact or a status, in the order of IDs.
func (c *Cell) cellInfos() []api.CellInfo {
	infos := []api.CellInfo{}
	for _, id := range c.cellIDs() {
		view := c.views.cells[id]
		if !view.hasContact && !view.hasStatus {
			continue
		}

		info := api.CellInfo{
			Labels: labelMap(view.contact.Labels),
			ID:     id.String(), Hostname: view.contact.Hostname, State: "unknown", Self: id == c.config.Self,
			InPlacement: c.healthOf(view) == healthFull, Drained: c.isDrained(id), Reach: view.contact.Reach.String(), HeardSeconds: -1,
			Version: view.contact.Software, Arch: view.contact.Arch,
			Runtimes:      runtimesOf(view.contact.Flags, schema.FlagOCI, schema.FlagProcess, schema.FlagWasm),
			Forbidden:     runtimesOf(view.contact.Flags, schema.FlagForbidsOCI, schema.FlagForbidsProcess, schema.FlagForbidsWasm),
			CPUMillicores: view.capacity.CPUMillicores, MemoryMiB: view.capacity.MemoryMiB,
			LimitsEnforced: view.capacity.LimitsEnforced, Devices: strings.Fields(view.capacity.Devices),
		}
		if view.hasStatus {
			info.State = api.MemberState(view.status.MemberState.String())
		}

		if view.dampedUntil > c.now {
			info.HeldSeconds = int((view.dampedUntil.Sub(c.now) + time.Second - 1) / time.Second)
		}

		c.describeContact(&info, view)
		m := c.members.Get(id)
		reachable := info.Self || (m != nil && !c.unreached(m))
		if reachable { // otherwise the values are stale
			info.CPUPercent = c.loadOf(id, schema.LoadCPU)
			info.MemoryPercent = c.loadOf(id, schema.LoadMemory)
			info.DiskPercent = c.loadOf(id, schema.LoadDisk)
		}

		infos = append(infos, info)
	}

	return infos
}

// describeContact adds how this cell reaches another. The address in use takes precedence over the advertised one.
func (c *Cell) describeContact(info *api.CellInfo, view *cellView) {
	if len(view.contact.Candidates) > 0 {
		info.Address = view.contact.Candidates[0].Address.String()
	}
	if info.Self {
		info.HeardSeconds = 0
		return
	}

	m := c.members.Get(view.id)
	if m == nil {
		return
	}
	if m.Address.IsValid() {
		info.Address = m.Address.String()
	}

	c.transport.DescribePath(info, m)
	info.Unreached = info.State != api.MemberDead && c.unreached(m)
	info.RTTMicrosecond = int64(m.RTT / time.Microsecond)

	// A lost probe does not end a path. An isolated cell declares no peer dead, so there the silence has to do.
	isCutOff := info.Unreached && c.isolation.since != 0
	if !m.InService() || isCutOff {
		info.Path, info.Relay = "none", ""
		info.PathSeconds, info.RTTMicrosecond = 0, 0
	}

	if m.Heard != 0 {
		info.HeardSeconds = float64(c.now.Sub(m.Heard)/time.Millisecond) / 1000
	}
}

// loadOf returns a cell's load metric, or nil if it has not published one.
func (c *Cell) loadOf(id wire.CellID, field string) *int {
	value, ok := c.newest([]byte(schema.LoadKey(id, field)))
	if !ok {
		return nil
	}

	percent, err := schema.ParseLoad(value)
	if err != nil {
		return nil
	}

	metric := int(percent)
	return &metric
}

// runtimesOf returns the names of the runtimes whose flags are among those of a cell.
func runtimesOf(flags, oci, process, wasm uint32) []string {
	names := []string{}
	if flags&oci != 0 {
		names = append(names, "oci")
	}
	if flags&process != 0 {
		names = append(names, "process")
	}
	if flags&wasm != 0 {
		names = append(names, "wasm")
	}

	return names
}

// conflictsShownMax bounds the conflicts listed in one status; an alarm counts the rest.
const conflictsShownMax = 100

// conflictInfos describes the first conflictsShownMax keys in conflict, in the order of names.
func (c *Cell) conflictInfos() []api.ConflictInfo {
	keys := make([]string, 0, len(c.views.conflicts))
	for key := range c.views.conflicts {
		keys = append(keys, key)
	}

	slices.Sort(keys)
	infos := []api.ConflictInfo{}
	for _, key := range keys[:min(len(keys), conflictsShownMax)] {
		r, found := reader{c}.Get([]byte(key))
		if !found {
			continue
		}
		infos = append(infos, api.ConflictInfo{Key: key, Digest: hex64(r.DotDigest()), Values: c.entryValues(key, r)})
	}

	return infos
}

// derivedAlarms returns the alarms computed from the current state.
func (c *Cell) derivedAlarms(helpers []api.HelperInfo) []api.Alarm {
	var alarms []api.Alarm
	add := func(alarm api.Alarm) { alarms = append(alarms, alarm) }
	if n := len(c.views.conflicts); n > conflictsShownMax {
		add(api.AlarmStateConflict.Critical(fmt.Sprintf("%d keys are in conflict, and only %d are shown", n, conflictsShownMax),
			"Resolve the conflicts that are shown, and the others appear.").Everywhere())
	}
	if c.store.Degraded() {
		add(api.AlarmStateFull.Critical("this host's store is full: the cluster's state has too many keys, so the host runs nothing",
			"Delete unused workloads, or raise --keys-max on this host."))
	}

	c.lifecycle.BootAlarm(add)
	c.outdatedAlarm(add)
	c.exitAlarms(helpers, add)
	if c.transport.NAT().Restricted() && len(c.transport.NAT().HomeRelays()) == 0 && c.members.Len() > 0 {
		add(api.AlarmNetworkNoRelay.Warning("this host is behind a NAT or firewall, and no other host can relay its traffic",
			"Open Colloid's UDP port on one host that all other hosts can reach. "+
				"Then test the connections with `colloid network check`."))
	}

	c.versionAlarms(add)
	for _, id := range c.cellIDs() {
		if view := c.views.cells[id]; view.hasStatus && view.status.MemberState == schema.Dead {
			add(api.AlarmCellDead.Warning(id.String()+" is dead: it has stopped answering",
				"Start the host. If it is running, check its network and `systemctl status colloid-meshd`. "+
					"If the host is lost for good, replace it with `colloid cells replace`, or remove it with `"+
					cmdline.Format("colloid cells forget %s", id.String())+"`.").ForCell(id).Everywhere())
		}
	}

	for _, id := range c.cellIDs() {
		if view := c.views.cells[id]; view.restarting(c.now) && c.members.Len() > 0 {
			add(api.AlarmCellRestarting.Warning(
				fmt.Sprintf("%v is restarting a daemon, so a failover is delayed for up to %v", id,
					view.restartUntil.Sub(c.now).Round(time.Second)),
				"Wait for this alarm to clear before you restart or upgrade the next host.").ForCell(id).Everywhere())
		}
		if t := &c.views.cells[id].duplicated; t.duplicated(c.now) {
			text, hint := t.alarm(id)
			add(api.AlarmCellDuplicateID.Critical(text, hint).ForCell(id))
		}
		if view := c.views.cells[id]; id != c.config.Self && view.hasContact && view.contact.Flags&schema.FlagLowMTU != 0 {
			add(api.AlarmMTUPath.Critical(id.String()+" cannot send large packets, because the MTU of a network path is too small",
				"Raise the MTU of that host's links and tunnels.").
				ForCell(id).Everywhere())
		}
	}

	return alarms
}

// versionAlarms adds an alarm for each incompatible cell.
func (c *Cell) versionAlarms(add func(api.Alarm)) {
	for _, id := range c.cellIDs() {
		view := c.views.cells[id]
		if id == c.config.Self || view.gone() {
			continue
		}

		if view.contactNewer {
			add(api.AlarmCellIncompatible.Critical(
				id.String()+" requires features that this host's version of Colloid lacks, so the two hosts cannot communicate",
				"Upgrade Colloid on this host.").ForCell(id))
			continue
		}

		if !view.hasContact {
			continue
		}

		theirs := transport.VersionsOf(&view.contact)
		if _, ok := c.config.Versions.Common(theirs); ok {
			continue
		}

		older := "Upgrade Colloid on this host."
		if theirs.Max < c.config.Versions.Min {
			older = "Upgrade Colloid on the other host."
		}

		add(api.AlarmCellIncompatible.Critical(
			fmt.Sprintf("%s supports protocol versions %d to %d and this host %d to %d, "+
				"so the two hosts cannot communicate", id, theirs.Min, theirs.Max, c.config.Versions.Min, c.config.Versions.Max),
			older).ForCell(id))
	}
}

func labelMap(labels [][2]string) map[string]string {
	if len(labels) == 0 {
		return nil
	}
	byName := make(map[string]string, len(labels))
	for _, label := range labels {
		byName[label[0]] = label[1]
	}
	return byName
}
