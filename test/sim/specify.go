package sim

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/meshd/store/schema"
)

// Value pools for random scenarios. They are small so that values collide.
var (
	keyPool   = []string{"spread.a", "spread.b", "spread.c", "stateful.d", "stateful.e", "wasm.f", "job.g"}
	zones     = []string{"a", "b", "c"}
	portPool  = []uint16{80, 443, 8080}
	memories  = []uint32{0, 256, 512, 1024, 2048}
	cpus      = []uint32{0, 250, 500, 1000}
	lastNames = []string{"a", "b", "c", "d"}
)

// databaseKey is a workload that has a volume from the start. Most of its writes are small edits, as in real life.
const databaseKey = "stateful.d"

// databaseDelay lets the cells learn which of them allow synchronous volumes.
const databaseDelay = 2 * time.Second

// someKeys picks a scenario's workloads.
func (g *generator) someKeys(needsVolume bool) []string {
	keys := slices.Clone(keyPool)
	g.random.Shuffle(len(keys), func(i, j int) { keys[i], keys[j] = keys[j], keys[i] })
	keys = keys[:1+g.random.IntN(5)]
	if needsVolume && !slices.Contains(keys, databaseKey) {
		keys[0] = databaseKey
	}

	return keys
}

// machines generates the machine configurations. A third of the scenarios have ample capacity.
func (g *generator) machines() (faults []Fault) {
	g.arches = make([]string, g.cells)
	if g.random.IntN(3) == 0 {
		return nil
	}

	g.narrow = g.random.IntN(2) == 0
	mixed := g.random.IntN(4) == 0
	for i := range g.cells {
		if mixed {
			g.arches[i] = pick(g, []string{"amd64", "arm64"})
		}
		faults = append(faults, Fault{Verb: Equip, Node: i, Machine: g.machine(i)})
	}

	return faults
}

func pick[T any](g *generator, list []T) T { return list[g.random.IntN(len(list))] }

// oneIn returns true with probability 1/n.
func (g *generator) oneIn(n int) bool { return g.random.IntN(n) == 0 }

// machine generates a configuration, keeping the CPU architecture.
func (g *generator) machine(node int) Machine {
	m := Machine{Arch: g.arches[node]}
	if g.narrow {
		m.Memory, m.CPU, m.Disk = pick(g, memories[2:]), pick(g, cpus), pick(g, memories)
		if g.oneIn(3) {
			m.Instances = uint32(1 + g.random.IntN(4))
		}
	}

	if g.oneIn(2) {
		m.Labels = append(m.Labels, [2]string{"zone", pick(g, zones)})
	}
	if g.oneIn(4) {
		m.Labels = append(m.Labels, [2]string{"disk", "ssd"})
	}
	if g.oneIn(3) {
		m.Runtimes = pick(g, []uint32{schema.FlagProcess, schema.FlagProcess | schema.FlagOCI | schema.FlagWasm,
			schema.FlagProcess | schema.FlagWasm})
	}

	if g.oneIn(2) {
		m.Deny = "/bin/" + pick(g, lastNames)
	}

	return m
}

// specify generates the spec of a write.
func (g *generator) specify(f *Fault) {
	if f.Key != databaseKey {
		g.specifyAnew(f)
		return
	}

	if g.database.Shape.Volume && !g.oneIn(4) {
		g.edit(f)
	} else {
		g.specifyAnew(f)
		f.Shape.Volume = f.Shape.Volume || !g.oneIn(4)
		f.Shape.Shared = f.Shape.Volume && g.shares
	}
	g.database = *f
}

// edit repeats the last write of the database with one change, which updates, scales or moves it.
func (g *generator) edit(f *Fault) {
	f.Replicas, f.Image, f.Rollback, f.Shape = g.database.Replicas, g.database.Image, g.database.Rollback, g.database.Shape
	switch choice := g.random.IntN(6); {
	case choice == 0 && f.Image != imageSlow:
		f.Replicas = g.random.IntN(4)
	case choice == 1:
		f.Shape.Where = []workload.Constraint{{Label: "hostname", Value: fmt.Sprint("n", g.random.IntN(g.cells)), Negate: !g.oneIn(4)}}
	case choice == 2 || !strings.HasPrefix(f.Image, "/"):
		f.Shape.Variable++
	default:
		f.Image = "/bin/" + pick(g, lastNames)
	}
}

// specifyAnew generates a workload spec. A third have only replicas and a program.
func (g *generator) specifyAnew(f *Fault) {
	f.Replicas, f.Image = 1+g.random.IntN(4), "/bin/"+pick(g, lastNames)
	if strings.HasPrefix(f.Key, schema.PrefixStateful) && g.oneIn(2) {
		f.Replicas = 1
	}
	if g.oneIn(30) {
		f.Replicas = 0
	}
	if g.oneIn(3) {
		return
	}

	s := &f.Shape
	g.specifyProgram(f)
	g.specifyNeeds(f)
	f.Rollback = g.oneIn(3)
	if f.Rollback || !works(f.Image) || f.Image == imageWarms {
		s.Deadline = uint16(g.random.IntN(2) * 20)
	}
	if g.oneIn(4) {
		s.Unavailable = uint8(1 + g.random.IntN(3))
	}
	if g.oneIn(6) {
		s.MinReady = uint16(1 + g.random.IntN(10))
	}

	s.StopFirst = g.oneIn(4)
	if g.oneIn(4) {
		s.Restart = workload.RestartPolicy(1 + g.random.IntN(2))
	}
	if g.oneIn(6) {
		s.Variable = 1 + g.random.IntN(3)
	}
	if g.oneIn(4) {
		s.Secret = 1 + g.random.IntN(7)
	}

	s.Volume = strings.HasPrefix(f.Key, schema.PrefixStateful) && g.oneIn(2)
	if strings.HasPrefix(f.Key, schema.PrefixJob) {
		g.specifyJob(f)
	}

	s.Shared = s.Volume && g.shares
	g.specifyRelations(f)
}

// specifyProgram replaces most programs with one that is slow, ends by itself or has to be fetched.
func (g *generator) specifyProgram(f *Fault) {
	switch g.random.IntN(16) {
	case 0, 1, 2, 3:
		f.Image = pick(g, []string{imageCrashes, imageHangs, imageFades, imageQuits})
	case 4, 5:
		f.Image = imageLingers
		f.Shape.Grace = pick(g, []uint16{1, 5, 15, 45, 100})
	case 6:
		f.Image = imageWarms
	case 7:
		f.Image = imageSlow
		f.Replicas = min(f.Replicas, 1) // more would not be updated in workloadsWithin
	case 8, 9, 10, 11:
		if !strings.HasPrefix(f.Key, schema.PrefixWasm) {
			f.Image = "registry.example/" + pick(g, lastNames)
		}
	}
}

// specifyJob lets most jobs succeed or fail by themselves, and gives some a volume or a schedule.
func (g *generator) specifyJob(f *Fault) {
	s := &f.Shape
	if strings.HasPrefix(f.Image, "/") {
		f.Image = pick(g, []string{f.Image, imageQuits, imageBatch, imageBatch, imageFades})
	}

	s.Restart = pick(g, []workload.RestartPolicy{workload.RestartOnFailure, workload.RestartNever})
	s.Volume = g.oneIn(3)
	s.Pinned = g.oneIn(4)
	if g.oneIn(2) {
		s.Every = uint8(1 + g.random.IntN(everyMax))
		f.Replicas = min(f.Replicas, 1)
	}
}

// specifyRelations generates the settings that tie a workload to cells, other workloads and clients.
func (g *generator) specifyRelations(f *Fault) {
	s := &f.Shape
	if other := pick(g, g.keys); other != f.Key && g.oneIn(6) {
		s.Avoid = schema.WorkloadName(other)
	}
	if other := pick(g, g.keys); other != f.Key && g.oneIn(8) {
		s.After = schema.WorkloadName(other)
	}

	switch spread := strings.HasPrefix(f.Key, schema.PrefixSpread); {
	case spread && !s.Pile && g.oneIn(8):
		s.Everywhere, f.Replicas = true, 1
	case g.oneIn(12):
		s.Pinned = true
	}

	listens := len(s.Ports) > 0 && s.Ports[0].Protocol == workload.TCP
	if g.routes && listens && !strings.HasPrefix(f.Key, schema.PrefixJob) {
		s.Route = s.Ports[0].Container
	}
}

// specifyNeeds generates resource requests and constraints.
func (g *generator) specifyNeeds(f *Fault) {
	s := &f.Shape
	if g.oneIn(3) {
		s.Memory = pick(g, memories)
	}
	if g.oneIn(4) {
		s.CPU = pick(g, cpus)
	}
	if g.oneIn(8) {
		s.Disk = pick(g, memories)
	}

	if g.oneIn(3) {
		host := pick(g, portPool)
		port := workload.Port{Host: host, Container: host}
		if !strings.HasPrefix(f.Image, "/") && g.oneIn(2) {
			port.Container = pick(g, []uint16{8000, 9000})
			if g.oneIn(2) && !strings.HasPrefix(f.Key, schema.PrefixWasm) {
				port.Host = 0
			}
		}

		if g.oneIn(4) {
			port.Protocol = workload.UDP
		}

		port.HostMode = port.Host == portPool[0]
		s.Ports = append(s.Ports, port)
	}

	switch g.random.IntN(8) {
	case 0, 1:
		s.Where = []workload.Constraint{{Label: "zone", Value: pick(g, zones), Negate: g.oneIn(2)}}
	case 2:
		s.Where = []workload.Constraint{{Label: "disk", Value: "ssd"}}
	}

	if g.oneIn(10) {
		s.Arch = pick(g, []string{"amd64", "arm64"})
	}
	if g.oneIn(3) {
		s.Priority = int8(g.random.IntN(5) - 2)
	}

	s.Pile = g.oneIn(8)
}

// check panics if the generator produced an invalid spec.
func (f *Fault) check() {
	if !verbForms[f.Verb].value {
		return
	}

	spec := f.spec()
	err := workload.CheckKey(f.Key, spec)
	if err == nil {
		err = spec.Validate()
	}
	if err != nil {
		panic(fmt.Sprintf("sim: %v: %v", f, err))
	}
}
