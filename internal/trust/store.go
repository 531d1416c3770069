package trust

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"colloid.net/internal/cmdline"
	"colloid.net/internal/workload"
)

// Roles of operators.
const (
	RoleAdmin   = "admin"   // signs everything but the roster
	RoleDeploy  = "deploy"  // applies and deletes the workloads whose names have one of its prefixes
	RoleControl = "control" // a member of the control plane; signs committed workloads and bundles
)

// Operator is an entry of the roster.
type Operator struct {
	Name     string       `json:"name"`
	Key      Key          `json:"key"`
	Role     string       `json:"role"`
	Prefixes []string     `json:"prefixes,omitempty"`
	Hosts    []string     `json:"hosts,omitempty"`   // ingress hosts that a deploy key may route, or PREFIX*.DOMAIN
	Ports    []uint16     `json:"ports,omitempty"`   // host ports that a deploy key may publish
	VIPs     []netip.Addr `json:"vips,omitempty"`    // virtual IP addresses that it may use
	Copies   []string     `json:"copies,omitempty"`  // projects whose data it may copy into its own
	Address  string       `json:"address,omitempty"` // of a control plane member

	// Rehearses lists those of a deploy key's own projects of which it may make and delete the copy for `colloid update`.
	Rehearses []string `json:"rehearses,omitempty"`

	// Proxy lets a deploy key publish those of the ports 80 and 443 that it has on all addresses. It then gets the visitors of
	// every host name without a route.
	Proxy bool `json:"proxy,omitempty"`

	// These are the largest memory limit and volume size of a deploy key's workloads, or 0 for any.
	MaxMemory     workload.Mebibytes `json:"max_memory_mib,omitempty"`
	MaxVolumeSize workload.Mebibytes `json:"max_volume_size_mib,omitempty"`
}

// Check returns an error unless o is a valid admin or deploy key.
func (o Operator) Check() error {
	validAdmin := o.Role == RoleAdmin && len(o.Prefixes)+len(o.Grants()) == 0
	validDeployer := o.Role == RoleDeploy && len(o.Prefixes) > 0
	switch {
	case !workload.ValidName(o.Name):
		return fmt.Errorf("invalid operator name %.80q: use a-z, 0-9 and -", o.Name)
	case !validAdmin && !validDeployer:
		return errors.New("use either the role admin, or the role deploy with a prefix")
	case slices.ContainsFunc(o.Prefixes, func(p string) bool { return !workload.ValidName(p + "x") }):
		return errors.New("invalid prefix: use the beginning of a workload name, such as shop-")
	case slices.ContainsFunc(o.Hosts, matchesNoRoute):
		return errors.New("invalid host: use a lowercase name such as shop.example.com, *.example.com or preview-*.example.com")
	case slices.ContainsFunc(o.Copies, func(project string) bool { return !workload.ValidName(project) }):
		return errors.New("invalid project to copy: use its name, such as shop")
	case slices.ContainsFunc(o.Rehearses, func(project string) bool { return !workload.ValidName(project) || !o.Owns(project) }):
		return errors.New("invalid project to rehearse: use the name of one that a prefix covers, such as shop for shop-")
	}
	return nil
}

// Extends reports whether o is an earlier entry with at most further prefixes, hosts, ports and addresses. Then every statement
// that was valid stays valid. That is not so for a further project to copy; see OwnsCopy.
func (o Operator) Extends(earlier Operator) bool {
	isSameKey := o.Name == earlier.Name && o.Key == earlier.Key && o.Role == earlier.Role
	hasSameLimits := o.MaxMemory == earlier.MaxMemory && o.MaxVolumeSize == earlier.MaxVolumeSize
	if !isSameKey || !hasSameLimits || !slices.Equal(o.Copies, earlier.Copies) {
		return false
	}

	hasNames := containsAll(o.Prefixes, earlier.Prefixes) && containsAll(o.Hosts, earlier.Hosts) && containsAll(o.Rehearses, earlier.Rehearses)
	hasPorts := containsAll(o.Ports, earlier.Ports) && (o.Proxy || !earlier.Proxy)
	return hasNames && hasPorts && containsAll(o.VIPs, earlier.VIPs)
}

func containsAll[E comparable](all, some []E) bool {
	return !slices.ContainsFunc(some, func(e E) bool { return !slices.Contains(all, e) })
}

// Covers reports whether a name has one of the operator's prefixes.
func (o Operator) Covers(name string) bool {
	return slices.ContainsFunc(o.Prefixes, func(prefix string) bool { return strings.HasPrefix(name, prefix) })
}

// deployRevisionMax is the highest revision that a deploy key may sign. It is half of what a statement can hold, so an
// admin can always supersede it.
const deployRevisionMax = 1 << 52

// mayOrder checks the role for a statement that must come from the control plane. Not even an admin may bypass the
// control plane, which must order every change of a workload.
func (o Operator) mayOrder() error {
	if o.Role != RoleControl {
		return errors.New("it was not committed by the control plane")
	}
	return nil
}

// maySign checks the role for any other statement.
func (o Operator) maySign(s *Statement) error {
	_, name, isWorkload := workload.SplitKey(s.Subject)
	switch {
	case o.Role == RoleAdmin:
		return nil
	case o.Role == RoleDeploy && s.Revision > deployRevisionMax:
		// A leaked key could otherwise sign the highest revision, and no admin could then stop its workload.
		return fmt.Errorf("operator %s may not sign revision %d: an admin must change this workload", o.Name, s.Revision)
	case o.OwnsRange(s), o.MayRemove(s.Subject) && s.Freeze == 0:
		return nil
	case o.Role != RoleDeploy || !isWorkload || s.Freeze != 0:
		// A statement that names a freeze is exempt from it, so a deploy key could use one to deploy while frozen.
		return fmt.Errorf("operator %s is not an admin", o.Name)
	case !o.Covers(name):
		return fmt.Errorf("operator %s may only deploy names that begin with %s", o.Name, strings.Join(o.Prefixes, " or "))
	}

	spec, err := workload.Decode(s.Value)
	if err != nil {
		return nil // a deletion, or a spec that no cell runs
	}

	return cmp.Or(o.mayName(spec), o.mayExpose(spec), o.mayConsume(spec))
}

// MayDeploy returns the reason why the operator may not sign an encoded spec, or a deletion, for a key.
func (o Operator) MayDeploy(key string, spec []byte) error {
	if _, _, isWorkload := workload.SplitKey(key); !isWorkload {
		return fmt.Errorf("%.100q is not a workload", key)
	}
	return o.maySign(&Statement{Subject: key, Value: spec})
}

// MayCopy reports whether a deploy key may read a project's data into its own.
func (o Operator) MayCopy(project string) bool {
	return slices.Contains(o.Copies, project) || slices.Contains(o.Rehearses, project)
}

// OwnsCopy reports whether a deploy key may delete a volume, with its snapshots. That is only for getting rid of copies, so
// the key needs the right to make some, and a prefix does not count if it also covers an original.
func (o Operator) OwnsCopy(volume string) bool {
	group, _ := workload.SplitVolumeGroup(volume)
	if slices.ContainsFunc(o.Rehearses, func(project string) bool { return strings.HasPrefix(group, workload.RehearsalOf(project)+"-") }) {
		return true
	}

	return len(o.Copies) > 0 && slices.ContainsFunc(o.Prefixes, func(prefix string) bool {
		coversOriginal := slices.ContainsFunc(o.Copies, func(project string) bool { return strings.HasPrefix(project+"-", prefix) })
		return strings.HasPrefix(group, prefix) && !coversOriginal
	})
}

// MayRemove reports whether a subject is the removal of a volume that OwnsCopy accepts.
func (o Operator) MayRemove(subject string) bool {
	parts := strings.Split(subject, ".")
	return len(parts) == 4 && parts[0] == "volume" && parts[2] == "rm" && o.OwnsCopy(parts[1])
}

// Owns reports whether a network or a project belongs to the operator. The prefix "shop-" covers the name "shop".
func (o Operator) Owns(name string) bool {
	return name != workload.DefaultNetwork && o.Covers(name+"-")
}

func (o Operator) refuseName(what, name string) error {
	return fmt.Errorf("operator %s may not use the %s %s: its names must begin with %s", o.Name, what, name,
		strings.Join(o.Prefixes, " or "))
}

// mayJoin checks the networks and the aliases of a deploy key's spec.
func (o Operator) mayJoin(spec *workload.Spec) error {
	for _, network := range spec.Networks {
		if network != workload.DefaultNetwork && !o.Owns(network) {
			return o.refuseName("network", network)
		}
	}

	for _, alias := range spec.Aliases {
		networks := spec.JoinedNetworks()
		if alias.Network != "" {
			networks = []string{alias.Network}
		}

		// In the operator's own networks, any alias is harmless. Elsewhere, one with a dot could be an Internet name.
		shared := slices.ContainsFunc(networks, func(network string) bool { return !o.Owns(network) })
		if shared && (!o.Covers(alias.Name) || strings.Contains(alias.Name, ".")) {
			return o.refuseName("alias", alias.Name)
		}
	}

	return nil
}

// mayName checks every name that a deploy key's spec claims.
func (o Operator) mayName(spec *workload.Spec) error {
	if err := o.mayJoin(spec); err != nil {
		return err
	}

	// Placement keeps the two workloads apart in both directions, so this could leave another's workload no cell.
	for _, name := range spec.Avoid {
		if !o.Covers(name) {
			return o.refuseName("avoided workload", name)
		}
	}

	// Visitors get that workload's answers, so this could expose any page of another project.
	for _, auth := range spec.AuthServices() {
		if !o.Covers(auth.Workload) {
			return o.refuseName("forward_auth service", auth.Workload)
		}
	}

	if spec.Group != "" && !o.Covers(spec.Group) {
		return o.refuseName("volumes of group", spec.Group)
	}
	if spec.Project != "" && !o.Owns(spec.Project) {
		return o.refuseName("project", spec.Project)
	}

	// Compose projects find the volumes of each other by these names. Without a project, a name counts only within its group.
	for _, v := range spec.Volumes {
		if spec.Project != "" && !o.Covers(v.Name) {
			return o.refuseName("volume", v.Name)
		}
	}

	// An admin who continues or abandons a move deletes the volumes of the held workloads.
	if spec.IsBeingMoved() {
		return fmt.Errorf("operator %s may not move a project from Docker", o.Name)
	}

	if from := spec.Restore.From; from != "" && !o.MayCopy(from) {
		return fmt.Errorf("operator %s may not copy the data of %s\n"+
			"  Add the operator again, with its other flags and as in `%s`.",
			o.Name, from, cmdline.Format("colloid trust add %s KEY --copy %s", o.Name, from))
	}

	// The mark hides a workload's alarms, and lets it read the host paths of its original.
	if project := spec.OriginalProject(); spec.IsRehearsal && !slices.Contains(o.Rehearses, project) {
		return fmt.Errorf("operator %s may not rehearse the updates of %s\n  To grant that, run `%s`.",
			o.Name, project, cmdline.Format("sudo colloid update --nightly %s", project))
	}

	// A module without a project can call all others that have none.
	if spec.Project == "" && spec.Capabilities&workload.CapabilityStreams != 0 {
		return fmt.Errorf("operator %s may use the capability streams only within a project\n  Add a `project` line.", o.Name)
	}

	return nil
}

// mayExpose checks the hosts, ports and addresses that a deploy key's spec claims. The roster lists them.
func (o Operator) mayExpose(spec *workload.Spec) error {
	for _, route := range spec.Ingress {
		if !o.mayRoute(route.Host) {
			return fmt.Errorf("operator %s may not route the host %s\n"+
				"  Allow it with `colloid trust add --host`.", o.Name, route.Host)
		}
	}

	if spec.NetworkMode == workload.NetworkHost {
		return fmt.Errorf("operator %s may not use the host's network: an admin must apply this workload", o.Name)
	}

	if spec.IsProxy() && !o.Proxy {
		return fmt.Errorf("operator %s may not publish port 80 or 443, which would get the visitors of all host names without a route\n"+
			"  Use an ingress route, have an admin apply this workload, or allow it with `colloid trust add --proxy`.", o.Name)
	}

	for _, port := range spec.EachPort() {
		if port.Host != 0 && !slices.Contains(o.Ports, port.Host) {
			return fmt.Errorf("operator %s may not publish port %d\n"+
				"  Allow it with `colloid trust add --port`.", o.Name, port.Host)
		}
	}

	if devices := spec.Container.Devices; len(devices) > 0 {
		return fmt.Errorf("operator %s may not use the device %s: an admin must apply this workload", o.Name, devices[0].Path)
	}

	for _, vip := range spec.VIPs {
		if address := netip.AddrFrom16(vip.Address).Unmap(); !slices.Contains(o.VIPs, address) {
			return fmt.Errorf("operator %s may not use the address %v\n"+
				"  Allow it with `colloid trust add --vip`.", o.Name, address)
		}
	}

	return nil
}

// deployPidsMax is the highest process limit that a deploy key may set. It equals the default limit, because all workloads of
// a host draw on one supply of process IDs.
const deployPidsMax = 4096

// mayConsume keeps a deploy key's spec from taking the resources of other projects. A spec without a limit exceeds any
// maximum, so the CLI fills those in with ApplyLimits.
func (o Operator) mayConsume(spec *workload.Spec) error {
	exceeds := func(limit uint32, most workload.Mebibytes) bool {
		return most != 0 && (limit == 0 || limit > uint32(most))
	}
	switch {
	case spec.Runtime == workload.RuntimeProcess:
		return fmt.Errorf("operator %s may not run a host process\n"+
			"  Use a container, or have an admin apply this workload.", o.Name)
	case spec.Priority > 0:
		return fmt.Errorf("operator %s may not set a priority above 0\n"+
			"  Remove it, or have an admin apply this workload.", o.Name)
	case spec.PidsMax > deployPidsMax:
		return fmt.Errorf("operator %s may not allow a workload more than %d processes\n"+
			"  Remove pids (pids_limit in a Compose file), or have an admin apply this workload.", o.Name, deployPidsMax)
	case exceeds(spec.MemoryMiB, o.MaxMemory), exceeds(max(spec.MemoryMiB, spec.Reserve.MemoryMiB), o.MaxMemory):
		return fmt.Errorf("operator %s must limit a workload's memory to %v or less\n"+
			"  Lower the limit and apply again, or have an admin raise the key's --max-memory.", o.Name, o.MaxMemory)
	}

	for _, v := range spec.Volumes {
		switch {
		case o.MaxVolumeSize == 0:
		case !spec.IsSync():
			return fmt.Errorf("operator %s may use only synchronous volumes, because hosts cannot limit the size of others, "+
				"and %s is not synchronous\n"+
				"  Set `replication sync`, or have an admin add the key without --max-volume-size.", o.Name, v.Name)
		case exceeds(v.SizeMiB, o.MaxVolumeSize):
			return fmt.Errorf("operator %s must limit volume %s to %v or less\n"+
				"  Lower its size and apply again, or have an admin raise the key's --max-volume-size.", o.Name, v.Name, o.MaxVolumeSize)
		}
	}

	return nil
}

// ApplyLimits gives a spec the operator's largest memory limit and volume size where it has none, and describes each change.
func (o Operator) ApplyLimits(spec *workload.Spec) (changes []string) {
	if spec.MemoryMiB == 0 && o.MaxMemory != 0 {
		reserved := spec.Reserved().MemoryMiB
		spec.MemoryMiB = uint32(o.MaxMemory)
		if spec.Runtime == workload.RuntimeWasm {
			spec.MemoryMiB = min(spec.MemoryMiB, workload.WasmMemoryDefault)
		}

		// In a workload file a limit is also a reservation, which this one must not become. 0 would mean the limit.
		if spec.Reserved().MemoryMiB != reserved {
			spec.Reserve.MemoryMiB = 1
		}
		changes = append(changes, fmt.Sprint("its memory to ", workload.Mebibytes(spec.MemoryMiB)))
	}

	for i := range spec.Volumes {
		if v := &spec.Volumes[i]; v.SizeMiB == 0 && o.MaxVolumeSize != 0 {
			v.SizeMiB = uint32(o.MaxVolumeSize)
			changes = append(changes, fmt.Sprintf("volume %s to %v", v.Name, o.MaxVolumeSize))
		}
	}

	return changes
}

// mayRoute reports whether the roster lists a host, or a pattern such as "preview-*.example.com" that matches it.
//
// "*.example.com" allows only the route of that name. If it allowed the names below it, the key could add a path to
// another project's host, or take a name such as www before that project does.
func (o Operator) mayRoute(host string) bool {
	label, domain, _ := strings.Cut(host, ".")
	return slices.ContainsFunc(o.Hosts, func(granted string) bool {
		prefix, parent, isPattern := cutHostPattern(granted)
		if !isPattern {
			return granted == host
		}
		return parent == domain && strings.HasPrefix(label, prefix)
	})
}

// cutHostPattern splits "PREFIX*.DOMAIN". The prefix may not be empty.
func cutHostPattern(granted string) (prefix, domain string, isPattern bool) {
	prefix, domain, hasWildcard := strings.Cut(granted, "*.")
	return prefix, domain, hasWildcard && workload.ValidName(prefix)
}

// matchesNoRoute reports whether an entry of Operator.Hosts is malformed.
func matchesNoRoute(granted string) bool {
	if prefix, domain, isPattern := cutHostPattern(granted); isPattern {
		return !workload.ValidIngressHost(prefix + "x." + domain)
	}
	return !workload.ValidIngressHost(granted)
}

// Grants lists the hosts, ports and addresses that a deploy key may claim, the projects that it may copy, and its limits.
func (o Operator) Grants() []string {
	grants := slices.Clone(o.Hosts)
	for _, port := range o.Ports {
		grants = append(grants, fmt.Sprint(":", port))
	}
	if o.Proxy {
		grants = append(grants, "proxy")
	}
	for _, address := range o.VIPs {
		grants = append(grants, address.String())
	}
	for _, project := range o.Copies {
		grants = append(grants, "copy:"+project)
	}
	for _, project := range o.Rehearses {
		grants = append(grants, "rehearse:"+project)
	}

	if o.MaxMemory != 0 {
		grants = append(grants, fmt.Sprint("memory:", o.MaxMemory))
	}
	if o.MaxVolumeSize != 0 {
		grants = append(grants, fmt.Sprint("volume-size:", o.MaxVolumeSize))
	}
	return grants
}

// historyMax bounds Store.History per workload. It exceeds the revisions that "colloid rollback" offers.
const historyMax = 32

// Store holds the statements in effect on one host. A statement is authorized once, when it is added, and stays
// until another supersedes it. A host that cannot authorize anything therefore keeps its verified revisions.
//
// The zero Store trusts nothing. Statements must not be modified once added.
type Store struct {
	Pinned  Key    `json:"pinned"` // by host policy, or zero
	Root    Key    `json:"root"`   // the pinned key or its latest successor
	Cluster ID     `json:"cluster"`
	Epoch   uint64 `json:"epoch"` // of Root's newest roster; 0 until one arrives
	// Heads maps subjects to the statements that none supersedes. Several are a conflict.
	Heads map[string][]*Statement `json:"heads"`
	// History lists the specs of each workload that were once in effect, newest first.
	History map[string][]Digest `json:"history,omitempty"`
	// Claims lists the rollback revisions of each workload that must fit the role of the deploy key that named them.
	Claims map[string][]Claim `json:"claims,omitempty"`
}

// View is meshd's answer to api.CodeTrust.
type View struct {
	Store
	Cell     ID   `json:"cell"`               // the local one
	CellKey  Key  `json:"cell_key,omitzero"`  // its identity
	Isolated bool `json:"isolated,omitempty"` // it is revoked or cannot reach most cells
	Skewed   bool `json:"skewed,omitempty"`   // most cells report clock skew against the control plane
	// Settled is set if all members have been connected for SettleTime.
	Settled bool `json:"settled,omitempty"`
	// Keys holds the identities of the members. Only a view of all subjects has them.
	Keys map[ID]Key `json:"keys,omitempty"`
}

// Verified returns a store with those statements of untrusted views whose signatures lead to root. Only the newest
// roster among them counts. A view may be nil.
func Verified(root Key, views ...*View) *Store {
	return VerifiedWith((*Statement).Verify, root, views...)
}

// VerifiedWith is like Verified, with a replacement for Statement.Verify that may remember its results.
func VerifiedWith(verify func(*Statement) error, root Key, views ...*View) *Store {
	var all []*Statement
	for _, view := range views {
		if view != nil {
			all = append(all, slices.Concat(slices.Collect(maps.Values(view.Heads))...)...)
		}
	}

	all = slices.DeleteFunc(all, func(s *Statement) bool { return s == nil })
	slices.SortFunc(all, Compare)

	verified := &Store{Root: root}
	for _, s := range all {
		// Views mostly repeat each other, and a signature is slow to check.
		if !verified.Obsolete(s) && verify(s) == nil {
			_, _ = verified.Add(s) // a refused statement is left out
		}
	}
	return verified
}

// Clone returns a copy that later calls of Add do not affect.
func (l *Store) Clone() *Store {
	c := *l
	c.Heads, c.History, c.Claims = maps.Clone(l.Heads), maps.Clone(l.History), maps.Clone(l.Claims)
	return &c
}

// Pin applies the root in host policy.
func (l *Store) Pin(root Key) {
	isNew := root != l.Pinned && root != l.Root
	// Removing the pin does not discard a roster that is in force.
	unpinsRoster := root.IsZero() && l.Epoch != 0
	if isNew && !unpinsRoster {
		delete(l.Heads, SubjectRoot)
		l.begin(root, 0)
	}
	l.Pinned = root
}

func (l *Store) begin(root Key, epoch uint64) {
	l.Root, l.Epoch = root, epoch
	maps.DeleteFunc(l.Heads, func(subject string, _ []*Statement) bool {
		return subject == SubjectRoster || strings.HasPrefix(subject, PrefixOperator)
	})
	l.dropDisablings()
}

// Statements returns all heads in the order of Compare.
func (l *Store) Statements() []*Statement {
	all := slices.Concat(slices.Collect(maps.Values(l.Heads))...)
	slices.SortFunc(all, Compare)
	return all
}

// Operators returns the roster without the disabled keys, sorted by name.
func (l *Store) Operators() []Operator {
	return slices.DeleteFunc(l.entries(), func(o Operator) bool { return l.IsDisabled(o.Key) })
}

func (l *Store) entries() (roster []Operator) {
	for subject, heads := range l.Heads {
		if !strings.HasPrefix(subject, PrefixOperator) || len(heads) == 0 { // a host's view may be malformed
			continue
		}
		var o Operator
		if json.Unmarshal(heads[0].Value, &o) == nil {
			roster = append(roster, o)
		}
	}

	slices.SortFunc(roster, func(a, b Operator) int { return strings.Compare(a.Name, b.Name) })
	return roster
}

// Operator looks a key up in the roster. It does not find a disabled one.
func (l *Store) Operator(key Key) (Operator, bool) {
	if l.IsDisabled(key) {
		return Operator{}, false
	}
	return l.Entry(key)
}

// Entry is like Operator, but also finds a disabled key. It is for judging what a key has signed earlier.
func (l *Store) Entry(key Key) (Operator, bool) {
	for _, o := range l.entries() {
		if o.Key == key {
			return o, true
		}
	}
	return Operator{}, false
}

// SignerOf returns the name of the key that has signed a statement, for people.
func (l *Store) SignerOf(s *Statement) string {
	if o, isListed := l.Entry(s.Signer); isListed {
		return o.Name
	}

	// The root key's last statement names its successor.
	if s.Signer == l.Root || (s.Subject == SubjectRoot && bytes.Equal(s.Value, l.Root[:])) {
		return "the root key"
	}
	return "an unknown key"
}

// Frozen reports whether "colloid trust freeze" is in effect. It wins over a concurrent unfreeze.
func (l *Store) Frozen() bool {
	return slices.ContainsFunc(l.Heads[SubjectFreeze], func(s *Statement) bool { return len(s.Value) > 0 })
}

// Check is the result of one admission check.
type Check struct {
	Name   string
	Passed bool
	Detail string
}

// Checks runs the admission checks on a statement whose signature is valid. Their order is fixed, and they end with
// the first failure.
func (l *Store) Checks(s *Statement) []Check {
	ordered := s.Subject == SubjectBundle || (s.IsWorkload() && l.Controlled())
	return l.checks(s, ordered)
}

func firstFailure(checks []Check) error {
	if last := checks[len(checks)-1]; !last.Passed {
		return errors.New(last.Detail)
	}
	return nil
}

func (l *Store) checks(s *Statement, ordered bool) (checks []Check) {
	check := func(name string, passed bool, yes, no string) bool {
		if !passed {
			yes = no
		}
		checks = append(checks, Check{name, passed, yes})
		return passed
	}

	o, listed := l.Entry(s.Signer)
	unfrozen := "not frozen"
	refusal := o.maySign(s)
	if ordered {
		refusal = o.mayOrder()
	}

	// The revisions from before a freeze must keep running and failing over, also on a host that first sees them during
	// it. Such a revision names the freeze, or has an index up to the one at which the control plane was frozen.
	exempt := slices.ContainsFunc(l.Heads[SubjectFreeze], func(f *Statement) bool {
		if ordered {
			return s.Revision <= f.frozenAt()
		}
		return f.Stamp == s.Freeze
	})
	if l.Frozen() {
		unfrozen = "frozen at this revision"
	}

	if !check("root", l.Epoch != 0, fmt.Sprintf("%.16s", l.Root),
		fmt.Sprintf("no roster signed by root %.16s has arrived", l.Root)) {
		return checks
	}

	// Removing a key begins a new epoch. Accepting earlier epochs would let that key keep signing for them.
	currentRoster := s.Cluster == l.Cluster && s.Epoch == l.Epoch
	if !check("roster", currentRoster, fmt.Sprint("epoch ", l.Epoch), "it was not signed under the current roster") {
		return checks
	}
	if !check("signature", listed, "by "+o.Name, fmt.Sprintf("key %.16s is not in the roster", s.Signer)) {
		return checks
	}
	if !check("role", refusal == nil, o.Role, fmt.Sprint(refusal)) {
		return checks
	}

	blocked := l.Frozen() && s.IsWorkload() && !exempt
	check("freeze", !blocked, unfrozen, "the cluster is frozen until `colloid trust unfreeze`")
	return checks
}

// Authorize returns the reason why Add would refuse s, or nil.
func (l *Store) Authorize(s *Statement) error {
	if s.Subject == SubjectBundle {
		// Any member can replay an old bundle, and it must not pass for the state of the control plane.
		newest, epoch := l.Bundle()
		regresses := s.Epoch == epoch && s.bundle().Index < newest.Index
		if s.bundle().Index == 0 || regresses {
			return errors.New("its index is lower than that of an earlier bundle")
		}
	}

	if s.Subject == SubjectDeleted && l.Controlled() {
		return errors.New("the control plane keeps its deletions")
	}

	if !s.NeedsRoot() {
		return firstFailure(l.Checks(s))
	}

	// Cells keep the statements of past rotations. If a key could become the root again, the statement by which it
	// named its successor would be valid again too.
	retired := func(old *Statement) bool { return bytes.Equal(old.Signer[:], s.Value) }
	switch {
	case s.Signer != l.Root || l.Root.IsZero():
		return errors.New("it is not signed by the cluster's root key")
	case l.Epoch != 0 && s.Cluster != l.Cluster:
		return errors.New("it belongs to another cluster")
	case s.level() == levelRoot:
		malformed := len(s.Value) != len(l.Root) || Key(s.Value).IsZero()
		if malformed || retired(s) || slices.ContainsFunc(l.Heads[SubjectRoot], retired) {
			return errors.New("the next root key is malformed or was used before")
		}
	case s.Disables():
		// A disabling lasts only until the epoch that it announces. A replay after that would lock out a key that has
		// been added again.
		if s.Epoch <= l.Epoch {
			return errors.New("a later roster has replaced it")
		}
	case s.Epoch < max(l.Epoch, 1), s.level() == levelOperator && s.Epoch != l.Epoch:
		// An earlier roster would bring removed operators back. An operator of a later one waits for that roster, whose
		// arrival discards all entries.
		return errors.New("it does not belong to the current roster")
	}

	return nil
}

// Obsolete reports whether s or a successor has been added.
func (l *Store) Obsolete(s *Statement) bool {
	if s.Disables() {
		return l.isSpent(s)
	}
	if l.Retired(s) {
		return true
	}

	return slices.ContainsFunc(l.Heads[s.Subject], func(head *Statement) bool {
		if bytes.Equal(head.Signature, s.Signature) {
			return true
		}
		return head.Epoch == s.Epoch && head.supersedes(s)
	})
}

// Add puts a statement into effect, unless it is obsolete. The caller must have verified the signature. A refused
// statement may become acceptable after one that Governs.
func (l *Store) Add(s *Statement) (changed bool, err error) {
	if l.Obsolete(s) {
		return false, nil
	}
	if err := l.Authorize(s); err != nil {
		return false, err
	}
	if l.Heads == nil {
		l.Heads = map[string][]*Statement{}
	}

	switch {
	case s.level() == levelRoot:
		l.begin(Key(s.Value), 0)
	case s.level() == levelRoster && s.Epoch > l.Epoch:
		l.begin(l.Root, s.Epoch)
		l.Cluster = s.Cluster
	case s.Subject == SubjectDeleted:
		l.dropRetired(s)
	case s.IsWorkload():
		l.noteClaim(s)
		l.remember(s)
	}

	// A head that s does not supersede stays beside it as a conflict. The slice is copied because Clone shares it, and
	// sorted so that the order of arrival does not show.
	heads := append(slices.DeleteFunc(slices.Clone(l.Heads[s.Subject]), func(old *Statement) bool {
		return old.Epoch != s.Epoch || s.supersedes(old)
	}), s)
	slices.SortFunc(heads, Compare)
	l.Heads[s.Subject] = heads
	return true, nil
}

// remember adds s to the history by which Permits tells a retired revision from an unsigned one.
func (l *Store) remember(s *Statement) {
	if l.History == nil {
		l.History = map[string][]Digest{}
	}

	// A rollback revision for which only a deploy key vouches does not count as signed; see Claim.
	earlier := l.History[s.Subject]
	if _, isClaimed := l.claim(s.Subject, s.Rollback); !isClaimed {
		earlier = append([]Digest{s.Rollback}, earlier...)
	}

	// An edit takes the place of the one before it, or a day of edits would push out all releases.
	spec, _ := workload.Decode(s.Value) // nil matches no spec
	for _, head := range l.Heads[s.Subject] {
		if old, err := workload.Decode(head.Value); err == nil && old.HasEdit() && workload.DiffersOnlyInEdit(old, spec) {
			replaced := Digest(sha256.Sum256(head.Value))
			earlier = slices.DeleteFunc(slices.Clone(earlier), func(d Digest) bool { return d == replaced })
		}
	}

	history := []Digest{sha256.Sum256(s.Value)}
	for _, digest := range earlier {
		if len(history) < historyMax && !digest.IsZero() && !slices.Contains(history, digest) {
			history = append(history, digest)
		}
	}

	l.History[s.Subject] = history
	if len(s.Value) == 0 {
		delete(l.History, s.Subject)
	}
}

// Admits reports whether an admin has admitted the cell with a key, and has not revoked it. The subjects of those statements
// have only the cell's ID, which is the first 64 bits of the key.
func (l *Store) Admits(cell Key) bool {
	id := fmt.Sprintf("%x", cell[:8])
	hasKey := func(s *Statement) bool { return bytes.Equal(s.Value, cell[:]) }
	return slices.ContainsFunc(l.Heads[PrefixAdmit+id], hasKey) && l.Heads[PrefixRevoke+id] == nil
}

// Permits returns nil if an encoded spec may start: it is a head, its rollback revision or a scheduled run of it.
func (l *Store) Permits(key string, raw []byte) error {
	heads := l.Heads[key]
	for _, head := range heads {
		if bytes.Equal(head.Value, raw) {
			return nil
		}

		// Cells start scheduled runs while no operator is present to sign them.
		if strings.HasPrefix(key, "job.") && isRun(head.Value, raw) {
			return nil
		}
	}

	// Cells also roll a failed update back by themselves, so the signer names that revision in advance.
	digest := Digest(sha256.Sum256(raw))
	if slices.ContainsFunc(heads, func(head *Statement) bool { return head.Rollback == digest }) {
		return l.checkClaim(key, raw)
	}

	// The history only chooses the message. A revision that was once signed is refused like any other, or a compromised
	// meshd could start an old release.
	historyUnknown := len(heads) > 0 && len(l.History[key]) == 0
	if slices.Contains(l.History[key], digest) || historyUnknown {
		return errors.New("a newer signed revision has retired this one")
	}

	return errors.New("this revision has no signature that chains to the pinned root")
}

func isRun(signed, raw []byte) bool {
	job, err := workload.Decode(signed)
	if err != nil || job.Schedule == "" {
		return false
	}
	run, err := workload.Decode(raw)
	if err != nil {
		return false
	}

	job.Schedule, job.TimeZone, job.Run = "", "", run.Run
	expected, _ := workload.Encode(job)
	return bytes.Equal(expected, raw)
}
