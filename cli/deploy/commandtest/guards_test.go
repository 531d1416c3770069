package commandtest

import (
	"encoding/json"
	"regexp"
	"slices"
	"strings"
	"testing"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/plan"
	"colloid.net/internal/testenv"
	"colloid.net/internal/trust"
	"colloid.net/internal/trust/trusttest"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/ipc/volumepb"
	"colloid.net/test/clitest"
)

// The commands that can bring about a change. See scenario.stage for what each needs first.
const (
	apply    = "apply -f FILE"
	up       = "up -d -f FILE"
	dryRun   = "apply -f FILE --dry-run"
	fromFile = "resolve shop-db --from-file FILE"
	take     = "resolve shop-db --take 2"
	rollback = "rollback shop 1"
	withData = "rollback shop 1 --with-data"
	restore  = "restore shop"
	dataFrom = "apply -f FILE --data-from live"
	run      = "run -f FILE shop-db"
)

// A scenario is a change that one guard has to notice.
type scenario struct {
	code          plan.Code
	level         plan.Level
	says          string
	before, after string // files
	neighbours    string // a native file that is applied before those
	prepare       func(*laptop)

	through []string // the commands that must notice it
	spares  []string // those that must not
}

func db(settings string) string { return block("stateful shop-db", "volume data /data; "+settings) }

func scenarios() []scenario {
	updates := []string{apply, dryRun, fromFile, take, rollback}
	allUpdates := append(slices.Clone(updates), withData)
	creations := []string{apply, dryRun, rollback, restore, dataFrom}
	forced := []string{apply + " --force", fromFile + " --force", take + " --force", rollback + " --force", withData}

	const route, vip, port = "ingress a.example port=80", "vip 10.0.0.1:80", "port 8080:80 mode=host"
	const guarded, lost = route + " forward_auth=sso:80/", "mount /srv/a /a host=lost read_only=true"
	const mounted = "volumes: ['data:/data']"
	web := func(settings string) string { return block("spread shop-web", settings) }
	neighbour := block("stateful shop-web", "group shop-db; volume data /data; "+port)
	publisher := block("spread blog-web", "port 8080:80")

	hasCache := func(l *laptop) { l.Runnerd.Volumes = []string{"/cache"} }
	adjust := func(change func(*api.Status)) func(*laptop) { return func(l *laptop) { l.Adjust = change } }
	hasNetwork := adjust(func(s *api.Status) { s.ClusterNetwork = new(api.ClusterNetwork) })

	const refuse, ask, note = plan.LevelRefuse, plan.LevelAsk, plan.LevelNote
	return []scenario{
		{
			code: plan.CodeMountChanged, level: refuse, says: "no longer be mounted at /data",
			before: db(""), after: block("stateful shop-db", "volume data /dat"), through: updates, spares: forced,
		},
		{
			code: plan.CodeResourceTaken, level: refuse, says: "network shop-x-net now belongs to project shop-x",
			neighbours: "spread shop-x-web { project shop-x; image " + registry + "/a:1; network shop-x-net }\n",
			before:     db(""), after: db("network shop-x-net"), through: []string{rollback, withData},
		},
		{
			code: plan.CodeDataHidden, level: refuse, says: "would not have the data",
			before: service("db", mounted), after: service("db", "volumes: ['data:/data', /cache]"), through: []string{apply, fromFile, take, rollback},
		},
		{
			code: plan.CodeHostChanged, level: refuse, says: "would stay behind on host1",
			before: db("mount /srv/a /a host=host1"), after: db("mount /srv/a /a host=host2"), through: updates, spares: forced,
		},
		{
			code: plan.CodeHostReplaced, level: refuse, says: "from an earlier installation of host1",
			before: block("spread blog-web", "mount /srv /srv host=host1") + db(""), after: db("mount /srv/a /a host=host1"),
			through: []string{apply, fromFile, rollback, run + " true"}, spares: forced[:1],
		},
		{
			code: plan.CodeFileReplaced, level: refuse, says: "would become a directory",
			before: db("file /conf from literal a"), after: db("volume conf /conf from=conf"), through: []string{apply, fromFile},
		},
		{
			code: plan.CodeEditDiscarded, level: refuse, says: "would discard the changes",
			before: db("file /conf from literal a"), after: db("file /conf from literal b"),
			through: []string{apply, dryRun, apply + " --force"}, spares: []string{apply + " --accept discard-edits"},
		},
		{
			code: plan.CodeVIPTarget, level: refuse, says: "targets port 81",
			before: db("port 80"), after: db("port 80; " + vip + " target=81"), through: updates, spares: forced,
		},
		{
			code: plan.CodeAuthService, level: refuse, says: "forward_auth names sso",
			before: db(""), after: db(guarded), through: updates, spares: forced,
		},
		{
			code: plan.CodeAuthService, level: refuse, says: "forward_auth names sso",
			after: db(guarded), through: []string{dataFrom + " --dry-run", dataFrom}, spares: []string{restore},
		},
		{
			code: plan.CodeDataLeft, level: refuse, says: "may move the service to another host",
			before: service("db", ""), after: service("db", mounted), through: []string{apply, fromFile, rollback}, spares: forced[:2],
		},
		{
			code: plan.CodeUnreadGroup, level: refuse, says: "may be in an unused group",
			prepare: adjust(func(s *api.Status) {
				s.Volumes = []api.VolumeStatus{{Name: "shop-old-0", Replication: api.ReplicationSync, Replicas: []api.VolumeReplica{{}}}}
			}),
			after: service("db", mounted), through: []string{apply, run}, spares: forced[:1],
		},
		{
			code: plan.CodeVolumeDropped, level: refuse, says: "would start without its data in /cache", prepare: hasCache,
			before: service("db", ""), after: service("db", "tmpfs: [/cache]"), through: []string{apply, apply + " --force", fromFile},
			spares: []string{apply + " --accept drop-volume=shop-db-cache"},
		},
		{
			code: plan.CodeVolumeScaled, level: refuse, says: "can have only one container", prepare: hasCache,
			before: service("db", ""), after: service("db", "scale: 2"), through: []string{apply, apply + " --force", fromFile, "scale shop-db=2"},
		},
		{
			code: plan.CodeSameName, level: refuse, says: `"a_b" of project blog`,
			neighbours: strings.Replace(service("db", "networks: [a]"), "shop", "blog", 1) + "networks: {a: {name: a_b}}",
			before:     service("db", ""), after: service("db", "networks: [a]") + "networks: {a: {name: a-b}}",
			through: []string{apply, apply + " --force", fromFile}, spares: []string{apply + " --accept same-name=a-b"},
		},
		{
			code: plan.CodeVolumeMissing, level: refuse, says: "external volume data does not exist",
			before: service("db", ""), after: strings.Replace(service("db", mounted), "{}", "{external: true}", 1),
			through: []string{apply, apply + " --force", fromFile, run + " true"}, spares: []string{apply + " --accept new-volume"},
		},
		{
			code: plan.CodeOldFiles, level: refuse, says: "has other files in /libs",
			prepare: func(l *laptop) { l.publish("", map[string]string{"/libs": "new"}) },
			before:  strings.Replace(service("db", "volumes: [/libs]"), ":1'", ":0'", 1), after: service("db", "volumes: [/libs]"),
			through: []string{dryRun, apply}, spares: []string{apply + " --accept old-files"},
		},
		{
			code: plan.CodeSecondWriter, level: refuse, says: "a second copy",
			before: db(""), after: db(""), through: []string{run}, spares: []string{run + " true"},
		},
		{
			code: plan.CodeOrphanWrites, level: refuse, says: "writes to a volume that a new service mounts",
			before:  service("old", mounted),
			after:   service("db", mounted) + "  tool: {image: '" + registry + "/a:1', depends_on: [db]}",
			through: []string{apply, apply + " --force", rollback, "run -f FILE tool"}, spares: []string{apply + " --remove-orphans", withData},
		},
		{
			code: plan.CodeImportInUse, level: refuse, says: "still writes to /srv/a",
			before: db("mount /srv/a /a host=host1"), after: db("volume a /a import=/srv/a"), through: []string{apply, fromFile},
		},
		{
			code: plan.CodeUnknownHost, level: refuse, says: "0 hosts are named lost",
			before: db(""), after: db(lost), through: updates, spares: []string{withData},
		},
		{
			code: plan.CodeUnknownHost, level: refuse, says: "0 hosts are named lost",
			after: db(lost), through: []string{dataFrom}, spares: []string{restore},
		},
		{code: plan.CodeRouteTaken, level: refuse, says: "is also claimed by", after: web(route) + db(route), through: creations},
		{code: plan.CodeVIPTaken, level: refuse, says: "is already claimed by", after: web(vip) + db(vip), through: creations},
		{
			code: plan.CodeDirectProxy, level: refuse, says: "--accept behind-edge",
			before: block("spread gate-web", "port 80:80"), after: db(route), through: []string{apply, dryRun},
		},
		{code: plan.CodeGroupPort, level: refuse, says: "share volumes", after: neighbour + db(port), through: creations},
		{
			code: plan.CodeGroupPort, level: refuse, says: "share volumes",
			before: neighbour + db(""), after: neighbour + db(port), through: slices.Concat(updates, forced),
		},
		{
			code: plan.CodePortTaken, level: refuse, says: "claimed by blog-web", prepare: hasNetwork,
			before: publisher, after: db(port), through: creations,
		},
		{
			code: plan.CodePortTaken, level: refuse, says: "claimed by blog-web", prepare: hasNetwork,
			before: publisher + db(""), after: db(port), through: allUpdates,
		},
		{
			code: plan.CodeMixedVersions, level: refuse, says: "different versions",
			before: db(""), after: db("journal db"), through: []string{apply, dryRun, fromFile, rollback},
			prepare: adjust(addOlderHost),
		},
		{
			code: plan.CodeOtherProject, level: refuse, says: "exists outside this project",
			before: "spread shop-db { image " + registry + "/a:1 }", after: service("db", ""), through: []string{apply, fromFile, rollback},
		},
		{
			code: plan.CodeWouldWait, level: refuse, says: "would wait for shop-web",
			prepare: adjust(func(s *api.Status) {
				for i := range s.Workloads {
					s.Workloads[i].Stopped = true
					s.Workloads[i].Instances = nil
				}
			}),
			before: web("") + block("spread shop-db", "depends_on shop-web"), after: block("spread shop-db", "depends_on shop-web; replicas 2"),
			through: []string{apply, "scale shop-db=2", "restart shop-db"}, spares: []string{"stop shop-db", "restart shop"},
		},
		{
			code: plan.CodeUnsigned, level: refuse, says: "no valid signature for its current version",
			before: db(""), after: db("env V 2"), spares: []string{apply + " --pull", "delete shop-db"},
			through: []string{rollback, withData, "scale shop-db=0", "stop shop", "restart shop"},
		},
		{
			code: plan.CodeRestoring, level: refuse, says: "shop is being restored",
			before: db(""), after: db("env V 2"), spares: []string{"delete shop-db --force"},
			through: []string{apply, fromFile, rollback, withData, "scale shop-db=1", "stop shop", "start shop", "restart shop", "delete shop-db"},
		},
		{
			code: plan.CodeFailoverLost, level: ask, says: "no longer fail over",
			before: db("replication sync"), after: db("replication sync; replication_factor 1"), through: allUpdates,
		},
		{
			code: plan.CodeSourceNetwork, level: ask, says: "shares the network live",
			after: db("network live"), through: []string{dataFrom}, spares: []string{apply},
		},
		{
			code: plan.CodeVolumeRemoved, level: note, says: "no longer mounts the volume",
			before: service("db", mounted), after: service("db", ""), through: []string{apply, fromFile, rollback},
		},
		{
			code: plan.CodeUnfinishedUpdate, level: note, says: "is unfinished",
			prepare: adjust(func(s *api.Status) {
				for i := range s.Workloads {
					s.Workloads[i].Good = false
					s.Workloads[i].Digest = "new"
				}
			}),
			before: db(""), after: db("replicas 0"), through: []string{apply, "stop shop", "scale shop-db=0"},
		},
		{
			code: plan.CodeRenameGap, level: note, says: "removed services stop at once",
			before: service("old", ""), after: service("db", ""), through: []string{apply + " --remove-orphans", rollback + " --remove-orphans"},
		},
		{
			code: plan.CodeSharedName, level: note, says: "both answer to sql",
			before: block("spread blog-db", "alias sql") + db(""), after: db("alias sql"), through: allUpdates,
		},
		{
			code: plan.CodeRouteOpened, level: note, says: "no longer be restricted by allow=",
			before: db(route + " allow=192.0.2.0/24"), after: db(route),
			through: []string{apply, dryRun, fromFile, take, withData, rollback + " --accept open-ports"},
		},
		{
			code: plan.CodeGuardLost, level: refuse, says: "would open a.example", before: db(route + " allow=192.0.2.0/24"), after: db(route),
			through: []string{rollback, rollback + " --force"}, spares: []string{apply, take, withData, rollback + " --accept open-ports"},
		},
		{code: plan.CodePublicPort, level: note, says: "opens 8080:80", before: db(""), after: db(port), through: allUpdates},
		{code: plan.CodePublicPort, level: note, says: "opens 8080:80", after: db(port), through: []string{restore, dataFrom + " --dry-run"}},
		{
			code: plan.CodeDatabase, level: note, says: "pg_isready",
			after: web(route) + db("docker_compatible true"), through: []string{apply, rollback},
		},
	}
}

func TestEveryGuardHoldsInEveryCommand(t *testing.T) {
	testenv.Full(t)
	for _, code := range plan.Guards() {
		if !slices.ContainsFunc(scenarios(), func(s scenario) bool { return s.code == code }) {
			t.Errorf("the guard %s has no scenario", code)
		}
	}

	for _, s := range scenarios() {
		t.Run(string(s.code), func(t *testing.T) {
			revisions, before := s.revisions(t), s.deployBefore(t)
			for _, command := range slices.Concat(s.through, s.spares) {
				l := s.newLaptop(t)
				l.State = before.Clone()
				s.stage(l, command, revisions)
				s.check(l, command)
			}
		})
	}
}

// yieldToForce lists the refusals that an operator may know better about.
var yieldToForce = []plan.Code{
	plan.CodeWouldWait, plan.CodeMountChanged, plan.CodeDataHidden, plan.CodeHostChanged, plan.CodeHostReplaced, plan.CodeFileReplaced,
	plan.CodeVIPTarget, plan.CodeAuthService, plan.CodeDataLeft, plan.CodeUnreadGroup,
}

func TestEveryGuardHoldsInUp(t *testing.T) {
	testenv.Full(t)
	for _, s := range scenarios() {
		at := slices.IndexFunc(s.through, func(command string) bool { return strings.HasPrefix(command, apply) })
		if at < 0 {
			continue
		}

		command := up + strings.TrimPrefix(s.through[at], apply)
		if slices.Contains(yieldToForce, s.code) {
			s.spares = []string{command + " --force"}
		}
		var others string
		s.before, others = asCompose(s.before)
		s.neighbours += others
		s.after, _ = asCompose(s.after)

		t.Run(string(s.code), func(t *testing.T) {
			before := s.deployBefore(t)
			for _, flag := range []string{"", " --force"} {
				l := s.newLaptop(t)
				l.State = before.Clone()
				s.stage(l, s.through[at], nil)
				s.check(l, command+flag)
			}
		})
	}
}

var blockOfShop = regexp.MustCompile(`^\w+ shop-(\w+) { project shop; image (\S+); (.*) }\n`)

// asCompose returns the project shop of a file as a Compose file, and the file's other lines.
func asCompose(text string) (project, others string) {
	if isCompose(text) {
		return text, ""
	}

	services := map[string]any{}
	for line := range strings.Lines(text) {
		parts := blockOfShop.FindStringSubmatch(line)
		if parts == nil {
			others += line
			continue
		}

		native := map[string][]string{}
		for statement := range strings.SplitSeq(parts[3], "; ") {
			if key, arguments, ok := strings.Cut(statement, " "); ok {
				native[key] = append(native[key], arguments)
			}
		}
		services[parts[1]] = map[string]any{"image": parts[2], "x-colloid": native}
	}

	encoded, _ := json.Marshal(services)
	return "name: shop\nnetworks: {default: {name: default}}\nservices: " + string(encoded), others
}

func snapshotOfFirstRelease(string, *volumepb.Request) []*volumepb.Summary {
	return []*volumepb.Summary{{Id: []byte{1}, Time: 1, Used: true, Label: &volumepb.Label{Release: 1}}}
}

func (s scenario) check(l *laptop, command string) {
	r := l.run(command, s.after)
	isNoticed := strings.Contains(r.Output+r.Errors, s.says)
	asks := strings.Contains(r.Errors, "Continue?")
	goesOn := l.Writes > 0 || asks || r.Exit == exit.OK

	switch {
	case slices.Contains(s.spares, command) && strings.HasSuffix(command, "--force"):
		if !isNoticed || !goesOn || !strings.Contains(r.Errors, "--force overrides") {
			l.t.Errorf("%s does not go on with a warning: %+v", command, r)
		}
	case slices.Contains(s.spares, command):
		if isNoticed || !goesOn {
			l.t.Errorf("%s is not spared: %+v", command, r)
		}
	case !isNoticed:
		l.t.Errorf("%s does not say %q: %+v", command, s.says, r)
	case goesOn == (s.level == plan.LevelRefuse):
		l.t.Errorf("%s goes on: %t; %+v", command, goesOn, r)
	case s.level == plan.LevelAsk && command != dryRun && (!asks || l.Writes > 0):
		l.t.Errorf("%s does not ask: %+v", command, r)
	}
}

func (s scenario) newLaptop(t *testing.T) *laptop {
	l := newLaptop(t)
	if s.prepare != nil {
		s.prepare(l)
	}
	return l
}

// revisions returns the specs of the second file, although apply may refuse them.
func (s scenario) revisions(t *testing.T) (revisions []api.Revision) {
	l := s.newLaptop(t)
	if isCompose(s.after) {
		l.must(apply+" --force --accept new-volume", s.after)
		return l.Releases[0].Revisions
	}

	for line := range strings.Lines(s.after) {
		key, value := l.Encode(line)
		revisions = append(revisions, api.Revision{Key: key, Spec: value, Statement: trusttest.Sign(l.Store, "admin", key, value).Encode()})
	}
	return revisions
}

func (s scenario) deployBefore(t *testing.T) clitest.State {
	l := s.newLaptop(t)
	l.must(apply, s.neighbours)
	l.must(apply, s.before)

	const key = "stateful.shop-db"
	switch s.code {
	case plan.CodeUnsigned:
		l.Store.Heads[key] = []*trust.Statement{trusttest.Sign(l.Store, "stranger", key, l.Store.Heads[key][0].Value)}
	case plan.CodeDataHidden, plan.CodeDataLeft: // a later image has declared it
		l.change(l.WorkloadKeys()[0], func(spec *workload.Spec) { spec.ImageVolumes = []string{"/cache"} })
	case plan.CodeEditDiscarded:
		l.Edit(key, "/conf", "edited")
	case plan.CodeOldFiles:
		l.must(down, s.before)
	case plan.CodeHostReplaced:
		spec := l.Held("spread.blog-web")
		l.Drop("spread.blog-web")
		l.holdChanged("spread.blog-web", spec, func(spec *workload.Spec) { spec.HostMounts[0].Cell = 1 })
	case plan.CodeRestoring:
		spec := l.Held(key)
		l.Drop(key)
		l.holdChanged(key, spec, func(spec *workload.Spec) {
			spec.RestoreID = 1
			spec.Restore.Phase = workload.RestoreReplacing
		})
	}
	return l.State
}

// stage arranges for a command to lead to the revisions.
func (s scenario) stage(l *laptop, command string, revisions []api.Revision) {
	is := func(base string) bool { return strings.HasPrefix(command, base) }
	switch {
	case is(fromFile):
		keys := l.WorkloadKeys()
		l.tear(keys[slices.IndexFunc(keys, func(key string) bool { return client.NameOf(key) == "shop-db" })])

	case is(take):
		chosen := revisions[len(revisions)-1]
		first := l.Entries(chosen.Key).Entries[0].Value
		l.Drop(chosen.Key)
		l.HoldValue(chosen.Key, first)
		l.HoldValue(chosen.Key, chosen.Spec)

	case is(rollback):
		l.Hold(block("spread shop-extra", "")) // so that the project exists
		l.Releases = []api.Release{{Project: "shop", Number: 1, ID: "1", Revisions: revisions}}
		l.Volumed = snapshotOfFirstRelease

	case is(restore):
		for _, r := range revisions {
			l.Backup = append(l.Backup, api.BackupDefinition{Key: r.Key, Spec: r.Spec})
		}

	case is(dataFrom):
		l.Hold(block("stateful live-db", "volume data /data; network live"))
	}
}
