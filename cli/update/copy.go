package update

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/deploy"
	"colloid.net/cli/exit"
	"colloid.net/cli/plan"
	"colloid.net/cli/restore"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// copyPlan describes the copy of a project, with the old images.
type copyPlan struct {
	original, project string
	hostname          string // the label of this host
	definitions       []restore.Definition
	// sources has the original of each volume of the copy.
	sources map[string]string
	// emptied has the host paths that the original writes to, and that the copy gets as empty directories.
	emptied []string
}

// withoutRehearsal is the remedy for a project that cannot be copied.
const withoutRehearsal = "  To update it without a rehearsal, add --no-rehearsal."

// rename returns the copy's name for a workload, a volume or a network.
func (p *copyPlan) rename(name string) string {
	return p.project + "-" + strings.TrimPrefix(name, p.original+"-")
}

// keyOf returns the key of a workload's copy.
func (p *copyPlan) keyOf(key string) string {
	kind, name, _ := workload.SplitKey(key)
	return workload.Key(kind, p.rename(name))
}

// planCopy works out the copy from production's stored specs. It writes nothing.
func (r *run) planCopy() (*copyPlan, error) {
	p := &copyPlan{original: r.Project, project: workload.RehearsalOf(r.Project), sources: map[string]string{}}
	if err := r.checkNamesAreFree(p.project); err != nil {
		return nil, err
	}

	cells := r.history.Status.Cells
	self := slices.IndexFunc(cells, func(c api.CellInfo) bool { return c.Self })
	if self < 0 {
		return nil, exit.Errorf(exit.Failed, "this host is missing from the cluster's status\n  See `colloid cells`.")
	}
	p.hostname = cmp.Or(cells[self].Labels["hostname"], cells[self].Hostname)

	for _, key := range r.keys() {
		if r.history.Stored[key].Schedule != "" {
			continue
		}

		d, err := r.copyOf(p, key)
		if err != nil {
			return nil, exit.Errorf(exit.Failed, "%s cannot be copied: %s\n%s", client.NameOf(key), exit.CauseOf(err), withoutRehearsal)
		}
		p.definitions = append(p.definitions, d)
	}

	if len(p.definitions) == 0 {
		return nil, exit.Errorf(exit.Failed, "%s has only scheduled jobs, which a rehearsal does not run\n%s", r.Project, withoutRehearsal)
	}
	return p, r.checkRoom(p)
}

// checkNamesAreFree refuses if the copy could be mistaken for anything else. What an earlier copy has left does not count.
func (r *run) checkNamesAreFree(project string) error {
	refuse := func(what, name string) error {
		return exit.Errorf(exit.Failed, "the %s %s is no part of a rehearsal, but the copy of %s needs all names that begin with %s\n"+
			"  Delete or rename it.", what, name, r.Project, project)
	}

	for key, spec := range r.registers.Specs() {
		hasName := spec.ProjectName(key) == project || strings.HasPrefix(client.NameOf(key), project+"-")
		if hasName && !spec.IsRehearsal {
			return refuse("workload", client.NameOf(key))
		}
	}
	for _, v := range r.history.Status.Volumes {
		if strings.HasPrefix(v.Name, project+"-") && !slices.Contains(r.record.Volumes, v.Name) {
			return refuse("volume", v.Name)
		}
	}
	return nil
}

// copyOf returns the copy of one workload, and adds its volumes to the plan.
func (r *run) copyOf(p *copyPlan, key string) (d restore.Definition, _ error) {
	head := r.history.Stored[key]
	if err := r.registers.Get(key).CheckSigned(); err != nil {
		return d, err
	}
	if head.Runtime != workload.RuntimeOCI {
		return d, errors.New("only a container can be isolated")
	}
	if paths := head.AnonymousVolumes(); len(paths) > 0 && head.KeepsFiles() && head.Replicas == 1 {
		return d, fmt.Errorf("it keeps %s in no volume, so the copy would start without that data", paths[0])
	}

	environment, err := deploy.ReadEnvironment(r.session, key, head.EnvironmentDigest)
	if err != nil {
		return d, err
	}
	original, err := workload.Join(head, environment.Launch)
	if err != nil {
		return d, err
	}

	if err := checkHostPaths(original); err != nil {
		return d, err
	}

	spec := new(*original)
	spec.State = workload.State{IsRehearsal: true, Edition: original.Edition, HasImplicitVolumes: original.HasImplicitVolumes}
	spec.Edit = workload.Edit{}
	spec.Project, spec.ProjectSpelling = p.project, ""

	r.confine(spec, p.hostname)
	p.isolate(spec, original, key, r.history.Stored)
	p.emptyHostPaths(spec)
	if err := p.copyVolumes(spec, original, key, r.history.Status); err != nil {
		return d, err
	}

	// RabbitMQ names its data after the host.
	spec.Container.Hostname = cmp.Or(spec.Container.Hostname, original.DefaultHostname(key, 0, 0))
	r.registers.Operator().ApplyLimits(spec)
	return restore.Definition{Key: p.keyOf(key), Spec: spec, Environment: *environment}, spec.Validate()
}

// confine gives a copy one container on this host, which yields to all others.
func (r *run) confine(spec *workload.Spec, hostname string) {
	spec.ScaleTo(min(spec.Replicas, 1))
	if spec.Job {
		spec.ScaleTo(0) // the data already has its results
	}

	spec.Constraints = []workload.Constraint{{Label: "hostname", Value: hostname}}
	spec.Avoid, spec.Container.Devices = nil, nil

	// A limit could kill a migration that production would survive with the same limit and a warm cache. runnerd gives the copy
	// all memory that the other workloads do not need.
	spec.MemoryMiB, spec.Reserve, spec.Priority = 0, workload.Reservation{}, math.MinInt8
	if !spec.Job {
		spec.Update.AutoRollback, spec.Update.SkipsPorts = false, true
		spec.Update.DeadlineSeconds = seconds(r.Deadline)
	}
}

func seconds(d time.Duration) uint16 { return uint16(min(d, deadlineMax) / time.Second) }

// isolate moves a copy into networks of its own, in which all names of the original lead to the copy.
func (p *copyPlan) isolate(spec, original *workload.Spec, key string, project map[string]*workload.Spec) {
	spec.DependsOn = nil
	p.addDependencies(spec, original, project)

	spec.Ports = exposedPorts(original)
	spec.Ingress, spec.VIPs, spec.ProxyProtocol, spec.Container.DNS = nil, nil, false, nil
	if original.NetworkMode == workload.NetworkNone {
		return
	}

	spec.NetworkMode, spec.HostNetwork = workload.NetworkInternal, ""
	spec.Networks, spec.Aliases = nil, nil
	for _, network := range original.JoinedNetworks() {
		spec.Networks = append(spec.Networks, p.rename(network))
	}
	slices.Sort(spec.Networks)
	spec.Networks = slices.Compact(spec.Networks)

	for _, alias := range slices.Concat(original.Aliases, namesOf(original, key)) {
		if alias.Network != "" {
			alias.Network = p.rename(alias.Network)
		}
		if !slices.Contains(spec.Aliases, alias) {
			spec.Aliases = append(spec.Aliases, alias)
		}
	}
}

// addDependencies gives a copy the dependencies of a workload. A job does not run before the copy's update, so a service that follows
// it has to wait for the job's database itself.
func (p *copyPlan) addDependencies(spec, of *workload.Spec, project map[string]*workload.Spec) {
	var jobs []*workload.Spec
	for _, d := range of.DependsOn {
		other := project[deploy.KeyOf(project, d.Name)]
		d.Name, d.Outdated = p.rename(d.Name), 0
		isListed := slices.ContainsFunc(spec.DependsOn, func(listed workload.Dependency) bool { return listed.Name == d.Name })
		isCopied := other != nil && other.Schedule == ""
		if !isCopied || isListed || len(spec.DependsOn) == workload.DependenciesMax {
			continue
		}

		spec.DependsOn = append(spec.DependsOn, d)
		if other.Job {
			jobs = append(jobs, other)
		}
	}

	for _, job := range jobs {
		p.addDependencies(spec, job, project)
	}
}

// namesOf returns the names that a workload and its first container have without an alias.
func namesOf(spec *workload.Spec, key string) []workload.Alias {
	name := client.NameOf(key)
	names := []workload.Alias{{Name: name}, {Name: name + "-1"}, {Name: spec.DefaultHostname(key, 0, 0)}}
	if spec.ProjectSpelling != "" {
		names = append(names, workload.Alias{Name: strings.ToLower(spec.ProjectSpelling) + strings.TrimPrefix(name, spec.Project) + "-1"})
	}
	return names
}

// exposedPorts returns all ports of a workload, with none of them published.
func exposedPorts(spec *workload.Spec) (ports []workload.Port) {
	all := slices.Clone(spec.Ports)
	for _, number := range spec.RoutePorts() {
		all = append(all, workload.Port{Container: number})
	}

	for _, port := range all {
		overlaps := func(other workload.Port) bool {
			return other.Protocol == port.Protocol && other.Container <= port.Container+port.Following && port.Container <= other.Container+other.Following
		}
		if !slices.ContainsFunc(ports, overlaps) {
			ports = append(ports, workload.Port{Container: port.Container, Following: port.Following, Protocol: port.Protocol})
		}
	}
	return ports
}

// copyVolumes gives a copy volumes of its own, with one replica and as few snapshots as hosts allow.
func (p *copyPlan) copyVolumes(spec, original *workload.Spec, key string, status *api.Status) error {
	if len(spec.Volumes) == 0 {
		return nil
	}

	spec.Group = p.rename(original.GroupName(key))
	spec.ReplicationFactor, spec.NoFailover = 1, true
	spec.Failover, spec.FailoverAfterSeconds, spec.MaxLossSeconds = workload.FailoverDefault, 0, 0

	spec.Volumes = slices.Clone(spec.Volumes)
	for i := range spec.Volumes {
		v := &spec.Volumes[i]
		v.Alias, v.AwaitData, v.OnlyImport = "", 0, false
		v.EverySeconds, v.Keep, v.HistoryHours = 3600, 1, 1

		// Hosts rename a project's own directories for its copy. Any other keeps its name, which counts only within the group.
		if strings.HasPrefix(v.Name, p.original+"-") {
			v.Name = p.rename(v.Name)
		}
	}

	name, source := spec.VolumeGroup(p.keyOf(key), 0), original.VolumeGroup(key, 0)
	switch v := plan.FindVolume(status, source); {
	case v == nil:
		return fmt.Errorf("its volume %s does not exist", source)
	case p.sources[name] != "" && p.sources[name] != source:
		return fmt.Errorf("the volumes %s and %s would have the same name", source, p.sources[name])
	}

	p.sources[name] = source
	return nil
}
