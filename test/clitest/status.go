package clitest

import (
	"cmp"
	"fmt"
	"slices"

	"colloid.net/ipc/api"
)

func (c *Cluster) statusOf(host string) api.Status {
	if c.Status != nil {
		return *c.Status
	}

	status := api.Status{Cell: api.CellSelf{ID: CellID(host), Cluster: c.clusterOf(host).String(), State: api.PhaseActive}}
	status.SyncRoundTrips = map[string]map[string]int{}
	for _, name := range c.members(host) {
		cell := api.CellInfo{ID: CellID(name), Hostname: name, State: api.MemberAlive, Self: name == host, Arch: "amd64", Runtimes: []string{"oci"}}
		cell.Labels = c.labelsOf(name)
		cell.InPlacement = name == NewHost
		if name == "host5" {
			cell.State = api.MemberDead
		}
		status.Cells = append(status.Cells, cell)
	}

	if slices.Contains(c.members(host), NewHost) {
		status.SyncCells = []string{CellID(NewHost)}
	}
	if len(status.Cells) == 1 {
		status.Backups = []api.BackupHost{{Cell: CellID(host), Destination: "/backups"}}
		if c.Keys["spread.idle"] != nil {
			status.Workloads = []api.WorkloadStatus{{Key: "spread.idle"}}
		}
		return status
	}

	if !c.HasNoEdge {
		status.Ingress = &api.Ingress{Edges: []api.Edge{{Cell: CellID("host1"), Up: true, HTTP: []string{":80"}, HTTPS: []string{":443"}}}}
	}

	var replicas []api.VolumeReplica
	for _, name := range Hosts[:3] {
		status.SyncCells = append(status.SyncCells, CellID(name))
		status.SyncRoundTrips[CellID(name)] = map[string]int{CellID("host1"): 1, CellID("host2"): 1, CellID("host3"): 1}
		status.Backups = append(status.Backups, api.BackupHost{Cell: CellID(name), Destination: "/backups"})
		replicas = append(replicas, api.VolumeReplica{Cell: CellID(name), Member: true, Reachable: true, Current: true})
	}

	volume := api.VolumeStatus{Name: "old-0", State: "ok", Owner: CellID("host2"), Serving: true, Factor: 3, Replicas: replicas}
	status.Volumes = append(status.Volumes, volume)

	for _, key := range c.WorkloadKeys() {
		spec := DecodeOnce(c.Store.Heads[key][0].Value)
		if spec.Client != "" {
			continue // so that `colloid run` gives up at once
		}

		w := api.WorkloadStatus{Key: key, Project: spec.Project, Replicas: int(spec.Replicas), State: cmp.Or(c.States[key], api.WorkloadOK)}
		w.Digest = fmt.Sprintf("%016x", spec.InstanceDigest())
		w.Good = w.State == api.WorkloadOK
		if w.State == api.WorkloadHeld {
			w.Desired = w.Digest
		}
		if spec.Replicas > 0 {
			w.Instances = []api.InstanceInfo{{Cell: CellID("host2"), State: api.InstanceReady, Digest: w.Digest, Placed: true}}
		}
		status.Workloads = append(status.Workloads, w)

		if len(spec.Volumes) > 0 {
			volume.Name = spec.VolumeGroup(key, 0)
			volume.Workloads = []string{key}
			if spec.IsSync() {
				volume.Replication = api.ReplicationSync
			}
			status.Volumes = append(status.Volumes, volume)
		}
	}

	return status
}
