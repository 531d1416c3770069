package sim

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/meshd/store/schema"
)

// Generate deterministically creates a scenario of random faults with the given verbs, mixed with operator commands.
func Generate(seed uint64, cells int, duration time.Duration, verbs []Verb) Scenario {
	g := generator{
		random: rand.New(rand.NewPCG(seed, 0x7363656e6172696f)), cells: cells, duration: duration, verbs: verbs,
	}
	s := Scenario{Seed: seed, Cells: cells, Duration: duration}
	s.Releases = seed%releasesOneIn == 0

	// Most clusters are as "colloid init" sets them up. Of the others, half are signed too.
	isDefault := seed%variantOneIn != 0
	s.Signed = isDefault || seed%(2*variantOneIn) != 0
	s.Synchronous = isDefault
	s.Witness = isDefault && cells == 2 && seed%2 == 1
	if g.has(NetworkFaults) && g.random.IntN(2) == 0 {
		s.Network = NetworkOptions{Loss: g.random.Float64() * 0.05, DelayMax: g.milliseconds(1, 40)}
	}

	// Only a minority may lose state, so that there is always data to preserve.
	g.fragile = g.random.Perm(cells)[:(cells-1)/2]
	g.keys = g.someKeys(s.Synchronous)
	g.shares = g.oneIn(2)
	g.routes = g.oneIn(3)
	s.Routing = g.routes
	if g.has(Equip) {
		s.Faults = g.machines()
	}

	if g.has(Write) && slices.Contains(g.keys, databaseKey) { // so that all faults meet a volume
		g.database = Fault{At: databaseDelay, Verb: Write, Key: databaseKey, Replicas: 1, Image: "/bin/database"}
		g.database.Shape = Shape{Volume: true, Shared: g.shares}
		s.Faults = append(s.Faults, g.database)
	}

	// One fault a minute on average, some seeds with many more.
	gap := time.Minute / time.Duration(1+g.random.IntN(6))
	for at := time.Duration(0); at < duration; at += time.Duration(g.random.ExpFloat64() * float64(gap)) {
		f := g.fault()
		f.At = at.Round(time.Millisecond)
		s.Faults = append(s.Faults, f)
	}

	if g.has(Crash) && cells > 2 && g.oneIn(2) { // a machine that stays down until progress has been checked
		at := time.Duration(g.random.Int64N(int64(duration))).Round(time.Millisecond)
		s.Faults = append(s.Faults, Fault{At: at, For: forGood, Verb: Crash, Node: g.random.IntN(cells)})
	}
	slices.SortStableFunc(s.Faults, func(a, b Fault) int { return cmp.Compare(a.At, b.At) })

	if g.has(Rebind) || g.has(Reboot) {
		s.addRouters(verbs)
	}
	if g.has(NetworkFaults) {
		s.addDistances()
	}
	s.addProjects()
	s.addShare()
	if g.has(Cut) {
		s.addLaggingFollowers()
	}
	if g.has(Edit) {
		s.addEdits(verbs)
	}

	return s
}

// addProjects puts the workloads of two in three scenarios into projects, where most of them have one replica. Like
// addRouters, it has its own random source.
func (s *Scenario) addProjects() {
	random := rand.New(rand.NewPCG(s.Seed, 0x70726f6a65637473))
	projects := []string{"p", "q"}[:random.IntN(3)]
	if len(projects) == 0 {
		return
	}

	// Workloads that may share volumes belong to one project.
	projectOf := map[string]string{}
	isSingle := map[string]bool{}
	for _, key := range keyPool {
		projectOf[key] = projects[0]
		if strings.HasPrefix(key, schema.PrefixSpread) {
			projectOf[key] = projects[random.IntN(len(projects))]
		}
		isSingle[key] = random.IntN(4) != 0
	}

	for i := range s.Faults {
		f := &s.Faults[i]
		if !verbForms[f.Verb].value {
			continue
		}

		f.Shape.Project = projectOf[f.Key]
		if isSingle[f.Key] {
			f.Replicas = min(f.Replicas, 1)
		}
	}
}

// addShare lets the containers of projects mount a share, in a third of the scenarios that configure their machines. Most
// machines have the share, and each new configuration can mount or unmount it.
func (s *Scenario) addShare() {
	random := rand.New(rand.NewPCG(s.Seed, 0x7368617265))
	if len(s.Faults) == 0 || s.Faults[0].Verb != Equip || random.IntN(3) != 0 {
		return
	}

	for i := range s.Faults {
		f := &s.Faults[i]
		if f.Verb == Equip {
			f.Machine.Share = random.IntN(4) != 0
		}
		if f.Shape.Project == "" {
			continue
		}

		if f.Image == "/bin/database" { // so that a writer meets all faults
			f.Image = "registry.example/database"
		}
		f.Shape.Share = f.spec().Runtime == workload.RuntimeOCI
	}
}

// followerLag is long enough for a follower to miss a write, and too short for a failover.
const followerLag = 3100 * time.Millisecond

// addLaggingFollowers cuts a link of some machines just before they crash. The follower at its other end then cannot win
// the elections of their volumes, whatever its rank.
func (s *Scenario) addLaggingFollowers() {
	random := rand.New(rand.NewPCG(s.Seed, 0x6c616767696e67))
	for _, f := range s.Faults {
		follower := random.IntN(s.Cells)
		canLag := f.Verb == Crash && f.At > followerLag && follower != f.Node
		if canLag && random.IntN(2) == 0 {
			s.Faults = append(s.Faults, Fault{At: f.At - followerLag, For: followerLag, Verb: Cut, Node: f.Node, Other: follower})
		}
	}

	slices.SortStableFunc(s.Faults, func(a, b Fault) int { return cmp.Compare(a.At, b.At) })
}

// One in distancesOneIn clusters is not on one LAN.
const distancesOneIn = 3

// addDistances moves about half of the machines to other cities, and sometimes one overseas. Like addRouters, it has its
// own random source.
func (s *Scenario) addDistances() {
	random := rand.New(rand.NewPCG(s.Seed, 0x64697374616e6365))
	if random.IntN(distancesOneIn) != 0 {
		return
	}

	choices := []time.Duration{0, 0, 6 * time.Millisecond, 15 * time.Millisecond}
	for range s.Cells {
		s.Distances = append(s.Distances, choices[random.IntN(len(choices))])
	}
	if random.IntN(2) == 0 {
		s.Distances[random.IntN(s.Cells)] = 50 * time.Millisecond
	}
}

// One in variantOneIn scenarios has snapshot volumes, although it may have cells enough for synchronous ones.
const variantOneIn = 5

// forGood is the duration of a fault that only the final repair ends.
const forGood = 1000 * time.Hour

// One in routersOneIn clusters has NATs.
const routersOneIn = 8

// addRouters adds NATs and NAT faults to some scenarios. It has its own random source so that it does not alter the
// others.
func (s *Scenario) addRouters(verbs []Verb) {
	random := rand.New(rand.NewPCG(s.Seed, 0x726f7574657273))
	const public = 2                     // so that at least one is usually up
	asked := len(verbs) < len(verbForms) // the verbs were listed explicitly
	chosen := random.IntN(routersOneIn) == 0 || asked
	if !chosen || s.Cells <= public {
		return
	}

	s.NAT = make([]NATKind, s.Cells)
	for i := public; i < s.Cells; i++ {
		s.NAT[i] = NATKind(random.IntN(int(NATKinds)))
	}

	s.keepReachable(public)
	for at := time.Duration(0); at < s.Duration; at += time.Duration(random.ExpFloat64() * float64(2*time.Minute)) {
		f := Fault{At: at.Round(time.Millisecond), Verb: Rebind, Node: random.IntN(s.Cells)}
		reboots := random.IntN(2) == 0 && slices.Contains(verbs, Reboot)
		if reboots || !slices.Contains(verbs, Rebind) {
			f.Verb, f.For = Reboot, time.Duration(1+random.IntN(60))*time.Second
		}
		s.Faults = append(s.Faults, f)
	}

	slices.SortStableFunc(s.Faults, func(a, b Fault) int { return cmp.Compare(a.At, b.At) })
}

// keepReachable ensures that one public machine keeps its state; otherwise the cells behind NAT would be unreachable
// for good. With a Blocked machine, that must be the first one.
func (s *Scenario) keepReachable(public int) {
	loses := func(f *Fault) int {
		switch f.Verb {
		case Wipe, Leave:
			return f.Node
		case Clone:
			return f.Other
		}
		return -1
	}

	keeper := 0
	if !slices.Contains(s.NAT, Blocked) {
		for i := range s.Faults {
			if loses(&s.Faults[i]) == keeper {
				keeper = public - 1
				break
			}
		}
	}

	// At first, a cell's disk names only the cell that it has joined through, so a copy of that disk cannot find the keeper.
	const peersSaved = 3 * time.Second
	for i := range s.Faults {
		f := &s.Faults[i]
		isEarlyClone := f.Verb == Clone && f.Other == 0 && f.At < peersSaved
		if loses(f) == keeper || isEarlyClone {
			*f = Fault{At: f.At, Verb: Backup, Node: f.Node}
		}
	}
}

// needs lists the prerequisite verbs of each verb that has no effect by itself.
var needs = map[Verb][]Verb{Restore: {Backup}, Uncordon: {Drain}, Revert: {Edit}, Scale: {Edit}}

// ParseVerbs reads the argument of -faults: "all", "none", or names separated by commas.
func ParseVerbs(text string) ([]Verb, error) {
	switch text {
	case "all":
		return Verbs(), nil
	case "none":
		return []Verb{Write, Delete, Resolve}, nil
	}

	verbs := []Verb{Write, Delete, Resolve}
	for name := range strings.SplitSeq(text, ",") {
		if _, known := verbForms[Verb(name)]; !known {
			return nil, fmt.Errorf("unknown fault %q: want all, none, or some of %v", name, Verbs())
		}
		for _, verb := range append(needs[Verb(name)], Verb(name)) {
			if !slices.Contains(verbs, verb) {
				verbs = append(verbs, verb)
			}
		}
	}

	return verbs, nil
}

type generator struct {
	random   *rand.Rand
	cells    int
	joined   int
	duration time.Duration
	verbs    []Verb
	fragile  []int // machines that may lose their disk or leave
	drained  []int
	keys     []string
	database Fault // the last write of databaseKey
	narrow   bool  // machines have little capacity
	shares   bool  // all workloads with a volume use the same one
	routes   bool  // without gateways, a spec with a VIP would be refused
	arches   []string
}

func (g *generator) has(verb Verb) bool { return slices.Contains(g.verbs, verb) }

func (g *generator) milliseconds(least, most int) time.Duration {
	return time.Duration(least+g.random.IntN(most-least+1)) * time.Millisecond
}

// span returns a roughly log-uniform random duration.
func (g *generator) span(least, most time.Duration) time.Duration {
	d := least
	for d < most && g.random.IntN(3) != 0 {
		d *= 2
	}
	return min(d+time.Duration(g.random.Int64N(int64(d))), most).Round(time.Millisecond)
}

// weights holds the relative frequency of each verb. Operator commands are about as frequent as all faults together.
var weights = []struct {
	verb   Verb
	weight int
}{
	{NetworkFaults, 3}, {Partition, 4}, {Cut, 3}, {Deaf, 2}, {Crash, 4}, {Kill, 4}, {Wipe, 2}, {Backup, 2}, {Restore, 2},
	{Clone, 1}, {Pause, 3}, {Starve, 2}, {Jump, 1}, {Full, 2}, {Runnerd, 2}, {Exit, 2}, {Join, 1}, {Leave, 1},
	{Forget, 2}, {Spoof, 1}, {Upgrade, 3}, {Equip, 2}, {Drain, 3}, {Uncordon, 2}, {Write, 28}, {Delete, 6}, {Resolve, 8},
}

func (g *generator) verb() Verb {
	total := 0
	for _, w := range weights {
		if g.has(w.verb) {
			total += w.weight
		}
	}

	pick := g.random.IntN(total)
	for _, w := range weights {
		if g.has(w.verb) {
			pick -= w.weight
			if pick < 0 {
				return w.verb
			}
		}
	}

	panic("sim: weights do not add up")
}

func (g *generator) fault() Fault {
	f := Fault{Verb: g.verb(), Node: g.random.IntN(g.cells)}
	f.Other = (f.Node + 1 + g.random.IntN(max(1, g.cells-1))) % g.cells
	form := verbForms[f.Verb]
	if form.end {
		f.For = g.span(500*time.Millisecond, 4*time.Minute)
	}
	if form.key {
		f.Key = pick(g, g.keys)
		if slices.Contains(g.keys, databaseKey) && g.oneIn(3) {
			f.Key = databaseKey
		}
	}
	if form.value {
		g.specify(&f)
	}

	switch f.Verb {
	case NetworkFaults:
		f.NetworkFaults = NetworkOptions{Loss: g.random.Float64() * 0.25, Duplicate: g.random.Float64() * 0.1,
			Reorder: g.random.Float64() * 0.2, DelayMin: time.Millisecond, DelayMax: g.milliseconds(2, 300)}
		f.NetworkFaults.Loss, f.NetworkFaults.Duplicate = round(f.NetworkFaults.Loss), round(f.NetworkFaults.Duplicate)
		f.NetworkFaults.Reorder = round(f.NetworkFaults.Reorder)
	case Partition:
		f.Groups = make([]int, g.cells)
		parts := 2 + g.random.IntN(2)
		for i := range f.Groups {
			f.Groups[i] = g.random.IntN(parts)
		}
		f.Groups = compact(f.Groups)
	case Wipe, Leave, Clone:
		if len(g.fragile) == 0 {
			return Fault{Verb: Backup, Node: f.Node}
		}
		victim := g.fragile[g.random.IntN(len(g.fragile))]
		f.Abandon = f.Verb == Leave && g.random.IntN(2) == 0
		f.Node = victim
		if f.Verb == Clone {
			f.Node, f.Other = f.Other, victim
		}
	case Equip:
		f.Machine = g.machine(f.Node)
	case Uncordon:
		if drained := g.drained; len(drained) > 0 { // pick a drained machine
			f.Other = drained[g.random.IntN(len(drained))]
			f.Node = (f.Other + 1 + g.random.IntN(max(1, g.cells-1))) % g.cells
		}
	case Drain:
		f.Abandon = g.random.IntN(2) == 0
		g.drained = append(g.drained, f.Other)
	case Join:
		g.joined++
		if g.joined > 2 {
			return Fault{Verb: Backup, Node: f.Node}
		}
	}

	return f
}

// compact renumbers groups so that none is empty, which the scenario syntax requires.
func compact(groups []int) []int {
	numbers := make(map[int]int)
	for i, group := range groups {
		if _, known := numbers[group]; !known {
			numbers[group] = len(numbers)
		}
		groups[i] = numbers[group]
	}
	return groups
}

// round truncates a probability to three decimals.
func round(p float64) float64 { return float64(int(p*1000)) / 1000 }

// Small returns the CI scenario for a seed: 1 to 9 cells with all fault types.
func Small(seed uint64) Scenario {
	random := rand.New(rand.NewPCG(seed, 0x736d616c6c))
	cells := 2 + random.IntN(8)
	duration := time.Duration(4+random.IntN(9)) * time.Minute
	if seed%growingOneIn == 0 {
		return Growing(seed, duration)
	}
	return Generate(seed, cells, duration, Verbs())
}

// One in growingOneIn clusters begins with one cell.
const growingOneIn = 11

// Growing returns a scenario that begins with one cell. Up to two more join it, and may leave again. Faults that name a machine
// before it exists have no effect.
func Growing(seed uint64, duration time.Duration) Scenario {
	random := rand.New(rand.NewPCG(seed, 0x67726f77696e67))
	machines := []int{1, 2, 2, 3, 3}[random.IntN(5)]

	// No machine loses its disk, because it may have the only copy. Routers and partitions are laid out for a fixed number of machines.
	excluded := []Verb{Wipe, Clone, Restore, Leave, Join, Forget, Rebind, Reboot, Partition}
	s := Generate(seed, machines, duration, slices.DeleteFunc(Verbs(), func(v Verb) bool { return slices.Contains(excluded, v) }))
	s.Cells = 1
	s.Distances = nil
	s.Faults = slices.DeleteFunc(s.Faults, func(f Fault) bool { return f.For == forGood })

	within := func(d time.Duration) time.Duration {
		return time.Duration(1+random.Int64N(d.Milliseconds())) * time.Millisecond
	}
	for _, leaver := range random.Perm(machines)[1:] {
		s.Faults = append(s.Faults, Fault{At: within(duration / 2), Verb: Join})
		if random.IntN(3) != 0 {
			s.Faults = append(s.Faults, Fault{At: duration/2 + within(duration/2), For: within(3 * time.Minute), Verb: Leave, Node: leaver})
		}
	}

	slices.SortStableFunc(s.Faults, func(a, b Fault) int { return cmp.Compare(a.At, b.At) })
	return s
}
