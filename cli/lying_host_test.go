package cli_test

import (
	"archive/tar"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"colloid.net/cli"
	"colloid.net/cli/client"
	"colloid.net/cli/clusterfile"
	"colloid.net/cli/exit"
	"colloid.net/cli/plan"
	"colloid.net/internal/testenv"
	"colloid.net/internal/trust"
	"colloid.net/internal/trust/trusttest"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/test/clitest"
)

// signingCommands has, for each command that signs or deletes, the scripts that TestLyingHostObtainsNoSignature runs. A
// script that begins with "!" must also succeed despite each lie. One that begins with "@" runs with a control plane, and
// one that begins with "$" with a cluster file.
var signingCommands = map[string][]string{
	"apply": {
		"! apply -f shop3.colloid", unchangedApply, "apply -f blog/compose.yaml --remove-orphans",
		"apply -f edited.colloid", "apply -f volume.colloid", "scale idle=1; apply -f loaded.colloid",
	},
	"rollback":     {"! rollback shop --yes --remove-orphans"},
	"restore":      {"restore saved --yes --wait=false"},
	"scale":        {"scale shop-web=3 held=2", "@ scale shop-web=3"},
	"up":           {"-f blog/compose.yaml up -d --wait=false"},
	"pull":         {"-f blog/compose.yaml pull; -f blog/compose.yaml apply"},
	"down":         {"-p shop down"},
	"kill":         {"kill -s HUP shop-web"},
	"pause":        {"pause blog --wait=false"},
	"unpause":      {"pause blog --wait=false; unpause blog --wait=false"},
	"rm":           {"rm -fs blog --wait=false"},
	"stop":         {"stop blog --wait=false"},
	"start":        {"start idle"},
	"restart":      {"restart shop"},
	"delete":       {"delete idle", "delete -p shop"},
	"resolve":      {"resolve torn --take 2"},
	"run":          {"run -f shop2.colloid shop-cache true"},
	"exec":         {"exec shop-web -- true"},
	"cp":           {"cp script shop-web:/tmp"},
	"get":          {"get shop-web"}, // its output is applied again, also by the console
	"images load":  {"images load script; apply -f loaded.colloid"},
	"images push":  {"images push localhost/built:1; apply -f built.colloid"},
	"port-forward": {"port-forward shop-web 0:80"},

	"cluster export": {"cluster export"},
	"moved abandon":  {"moved abandon moving"},

	"cells drain":    {"! cells drain host4 --detach"},
	"cells reboot":   {"$ cells reboot host2 --yes --timeout 1ns"},
	"cells uncordon": {"cells uncordon host4"},
	"cells label":    {"cells label host4 zone=b"},
	"cells forget":   {"cells forget host5 --yes"},
	"cells revoke":   {"! cells revoke host4"},

	"trust init":        {"trust init --replace --root-key new.key"},
	"trust add":         {"trust add bob " + trusttest.Key("bob").String() + " --role admin --root-key root.key"},
	"trust rm":          {"! trust rm ci --root-key root.key"},
	"trust rotate-root": {"trust rotate-root new.key --root-key root.key"},
	"trust export":      {offlineRemoval},
	"trust import":      {offlineRemoval},
	"trust admit":       {"trust admit " + clitest.CellKey("host4").String()},
	"trust freeze":      {"trust freeze", "@ trust freeze"},
	"trust unfreeze":    {"trust unfreeze"},

	"volumes rm":          {"volumes rm old"},
	"volumes restore":     {"volumes restore db aa --timeout 1ns"},
	"volumes import":      {"volumes import db data.tar --timeout 1ns"},
	"volumes rm-snapshot": {"volumes rm-snapshot db aa --timeout 1ns"},
	"volumes resolve":     {"volumes resolve db --discard bb --timeout 1ns"},
	"volumes fsck":        {"volumes fsck synced --repair --timeout 1ns"},

	"cluster control init":    {"resolve torn --take 1; cluster control init host4 --root-key root.key"},
	"cluster control add":     {"@ cluster control add host4 --root-key root.key"},
	"cluster control rm":      {"@ cluster control rm host2 --root-key root.key"},
	"cluster control disable": {"@ cluster control disable --root-key root.key"},
	"cluster control restore": {"@ cluster control restore control.backup host4 --root-key root.key"},

	"init":               {"$ init host6"},
	"cluster rebuild":    {"$ cluster rebuild host6 --yes"},
	"cells add":          {"$ cells add host6"},
	"cells replace":      {"$ cells replace host5 host6"},
	"cluster apply":      {"$ cluster apply --yes"},
	"cluster policy add": {"$ cluster policy add runnerd wasm{}"},
	"cluster policy rm":  {"$ cluster policy rm runnerd exec"},
	"images login":       {"$ images login new.test --username anna --no-verify"},
	"images logout":      {"$ images logout old.test"},
	"trust recover":      {"$ trust recover --remove ci --yes"},
}

const offlineRemoval = "trust export roster.json; trust rm ci --root-key root.key --roster roster.json; trust import roster.json"

// unchangedApply is the one script that signs nothing with honest hosts, and so must sign nothing with a liar either.
const unchangedApply = "apply -f shop2.colloid"

// otherCommands neither sign nor choose anything to delete in the cluster. The console's actions run the commands above.
var otherCommands = strings.Split("backups ls,backups now,backups setup,backups verify,cells accept-loss,cells approve,cells leave,cells log-level,cells ls,"+
	"cells check-format,cells upgrade,cells profile,cluster audit export,cluster audit log,cluster audit seal,cluster audit tail,cluster audit verify,"+
	"cluster control backup,cluster control status,cluster diff,cluster lock,cluster metrics,cluster policy check,"+
	"cluster policy show,cluster pull,cluster rebalance,cluster token create,cluster token ls,cluster token revoke,"+
	"cluster token rotate,cluster unlock,cluster waive,connect,console,context ls,context rm,context set,context use,convert,"+
	"doctor,events,explain,images ls,images outdated,images prune,images pull,images rm,logs,network check,network ingress ca,"+
	"network ingress renew,network vips,ps,relay,releases status,service,status,top,trust operator keygen,trust operator show,"+
	"trust pin,trust show,version,volumes acknowledge,volumes df,volumes export,volumes files,"+
	"cluster witness rm,cluster witness set,cluster witness test,"+
	"moved link,moved ls,moved rm,moved unlink,moved update,"+
	"as-root,edits tick,"+ // they use only the local cell; see TestSenderSignsNothingThatTheDaemonHasMadeUp
	"update,"+ // it uses only the local cell; see TestUpdateSignsNothingThatTheDaemonHasMadeUp
	"volumes attach,volumes await-boot,volumes detach,volumes fill,volumes history,volumes ls,volumes promote,"+
	"build,config,ls,stats,volumes scrub,volumes snapshot,wasm invoke", ",")

func TestEveryCommandIsClassifiedBySigning(t *testing.T) {
	var commands []string
	var visit func(*cobra.Command)
	visit = func(command *cobra.Command) {
		for _, sub := range command.Commands() {
			visit(sub)
		}
		if command.Runnable() && !command.HasSubCommands() {
			commands = append(commands, strings.TrimPrefix(command.CommandPath(), "colloid "))
		}
	}
	visit(cli.Commands())

	listed := slices.AppendSeq(slices.Clone(otherCommands), maps.Keys(signingCommands))
	for _, name := range commands {
		if !slices.Contains(listed, name) {
			t.Errorf("add %q to signingCommands if it signs or deletes anything, and otherwise to otherCommands", name)
		}
	}
	for name, scripts := range signingCommands {
		if len(scripts) == 0 {
			t.Errorf("%q has no script", name)
		}
	}
	for _, name := range listed {
		if !slices.Contains(commands, name) {
			t.Errorf("%q is listed, but is no command", name)
		}
	}
}

// laptop is an operator's machine, with a context of the first three hosts of a clitest.Cluster.
type laptop struct {
	t          *testing.T
	variables  map[string]string
	initial    clitest.State
	controlled *trust.Store // in place of that of initial
	outdated   *trust.Store // from before the last release, and before the removal of the admin mallory

	hasProvisioned bool // the last script has left a cluster file
}

const (
	// testRegistry is one that the CLI does not contact.
	testRegistry = "127.0.0.1:1"
	shopFile     = `spread shop-web { project shop; image %[1]s/web:%[2]d; secret TOKEN from literal t%[2]d; file /run.sh from file script%[2]d }
		job shop-migrate { project shop; image %[1]s/migrate:1 }
		spread shop-cache { project shop; image %[1]s/cache:1; env V %[2]d }
		`
)

func newLaptop(t *testing.T) *laptop {
	// Each join looks up the names of the hosts, and thousands of queries to a real name server can take minutes.
	resolver := net.DefaultResolver
	t.Cleanup(func() { net.DefaultResolver = resolver })
	net.DefaultResolver = &net.Resolver{PreferGo: true, Dial: func(context.Context, string, string) (net.Conn, error) {
		return nil, errors.ErrUnsupported
	}}

	t.Chdir(t.TempDir())
	home, _ := os.Getwd()
	t.Setenv("PATH", home) // it has neither ssh nor git
	l := &laptop{t: t, variables: map[string]string{"HOME": home, "OLD": "b", client.EnvironmentOperatorKey: "admin.key"}}

	for _, name := range []string{"admin", "root", "ci"} {
		l.write(name+".key", clitest.KeyText(name))
	}
	for version := 1; version <= 3; version++ {
		l.write(fmt.Sprintf("shop%d.colloid", version), fmt.Sprintf(shopFile, testRegistry, version))
		l.write(fmt.Sprint("script", version), fmt.Sprint("echo ", version))
	}

	l.installBuilder()
	l.write("built.colloid", "spread built { image localhost/built:1 }")
	l.write("script", "echo")
	l.write("data.tar", strings.Repeat("\x00", 1024))
	l.write("loaded.colloid", "spread loaded { image localhost/loaded:1 }")
	l.write("volume.colloid", "stateful fresh { image "+testRegistry+"/db:1; volume data /data }")
	l.write("blog/compose.yaml", "services:\n  web: {image: "+testRegistry+"/blog:1}\n  gone: {image: "+testRegistry+"/gone:1}\n")

	l.initial = l.deploy()
	l.controlled = withControlPlane(l.initial.Store)
	l.write("control.backup", controlBackup(l.controlled))
	l.write("blog/compose.yaml", "services:\n  web: {image: "+testRegistry+"/blog:1, environment: {V: 2}}\n"+
		"  pinned: {image: \""+testRegistry+"/pinned:1@sha256:"+strings.Repeat("ab", 32)+"\"}\n")
	return l
}

// installBuilder provides a docker command that has one image under every name.
func (l *laptop) installBuilder() {
	var saved strings.Builder
	archive := tar.NewWriter(&saved)
	for _, file := range [][2]string{
		{"layer.tar", "layer"}, {"config.json", `{"architecture": "amd64"}`},
		{"manifest.json", `[{"Config": "config.json", "Layers": ["layer.tar"]}]`},
	} {
		_ = archive.WriteHeader(&tar.Header{Name: file[0], Size: int64(len(file[1]))})
		_, _ = archive.Write([]byte(file[1]))
	}
	_ = archive.Close()

	l.write("image.tar", saved.String())
	l.write("docker", "#!/bin/sh\n[ $1 != save ] || /bin/cat image.tar\n")
	_ = os.Chmod("docker", 0o700)
}

// withControlPlane returns the same statements in an epoch with a control plane on the first three hosts.
func withControlPlane(direct *trust.Store) *trust.Store {
	var members []string
	for _, host := range clitest.Hosts[:3] {
		members = append(members, trust.MemberPrefix+clitest.CellID(host))
	}

	store := &trust.Store{Root: direct.Root}
	for _, s := range trusttest.ControlRoster(clitest.ClusterID, direct.Epoch+1, trust.Digest{1}, members...) {
		_, _ = store.Add(s)
	}

	for _, s := range direct.Statements() {
		if s.IsWorkload() {
			_, _ = store.Add(trusttest.Sign(store, members[0], s.Subject, s.Value))
		} else if !s.NeedsRoot() {
			_, _ = store.Add(trusttest.Sign(store, "admin", s.Subject, s.Value))
		}
	}
	return store
}

// deploy returns the state of a cluster that has been in use for a while.
func (l *laptop) deploy() clitest.State {
	c := clitest.NewRemote(l.t, clitest.NewState())
	c.States["job.shop-migrate"] = api.WorkloadEnded
	c.Runnerd.Volumes = nil // the services of blog have no volumes

	must := func(script string) {
		l.t.Helper()
		if r := l.run(c, script); r.Exit != exit.OK {
			l.t.Fatalf("%s: %+v", script, r)
		}
	}
	add := func(s *trust.Statement) {
		if _, err := c.Store.Add(s); err != nil {
			l.t.Fatal(err)
		}
	}

	l.write("others.colloid", fmt.Sprintf(`spread held { image %[1]s/held:${V} }
		spread idle { image %[1]s/idle:1 }
		spread torn { image %[1]s/torn:${V} }
		stateful db { image %[1]s/db:1; volume data /data; replication snapshot }
		stateful synced { image %[1]s/db:1; volume data /data; replication sync }`, testRegistry))
	must("trust add mallory " + trusttest.Key("mallory").String() + " --role admin --root-key root.key")
	must("apply -f shop1.colloid; apply -f others.colloid --set V=1; apply -f blog/compose.yaml; cells label host4 disk=ssd")

	must("trust admit " + clitest.CellKey("host4").String())
	c.Set(api.ControlOfferKey(clitest.CellID("host4")), fmt.Appendf(nil, `{"key": "%v", "address": "192.0.2.4:12422"}`, trusttest.Key("member")))

	l.outdated = c.Store.Clone()
	c.Set("rollout.held.good", c.Store.Heads["spread.held"][0].Value)
	c.Set("rollout.shop-web.good", c.Store.Heads["spread.shop-web"][0].Value)

	must("trust rm mallory --root-key root.key")
	for _, s := range slices.SortedFunc(slices.Values(c.Signed), trust.Compare) {
		_, _ = c.Store.Add(s) // those that preceded their roster
	}

	l.write("extra.colloid", "spread shop-extra { project shop; image "+testRegistry+"/extra:1 }")
	must("apply -f shop2.colloid -f extra.colloid; apply -f others.colloid --set V=2; stop idle")
	c.States["spread.held"] = api.WorkloadHeld

	concurrent := func(s *trust.Statement) { s.Seen, s.Floor = nil, 0 }
	add(trusttest.Sign(c.Store, "admin", "spread.torn", l.outdated.Heads["spread.torn"][0].Value, concurrent))

	saved, _ := workload.Decode(c.Store.Heads["spread.shop-cache"][0].Value)
	saved.Project = "saved"
	encoded, _ := workload.Encode(saved)
	c.Backup = []api.BackupDefinition{{Key: "spread.saved-web", Spec: encoded}}

	saved.Project = "moving"
	encoded, _ = workload.Encode(plan.Move{ID: 1, Run: 1}.Hold(saved, workload.RestoreReplacing))
	add(trusttest.Sign(c.Store, "admin", "spread.moving-web", encoded))

	l.write("edited.colloid", strings.Replace(l.run(c, "get shop-web").Output, "replicas 1", "replicas 4", 1))
	return c.State
}

func (l *laptop) write(name, text string) {
	_ = os.MkdirAll(filepath.Dir(name), 0o700)
	if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
		l.t.Fatal(err)
	}
}

func (l *laptop) cluster() *clitest.Cluster { return clitest.NewRemote(l.t, l.initial.Clone()) }

const contextsFile = ".config/colloid/contexts.json"

// run runs the commands of a script on a fresh machine, up to the first that fails.
func (l *laptop) run(c *clitest.Cluster, script string) (r clitest.Result) {
	settings := map[string]any{"cluster": clitest.ClusterID, "root": trusttest.Key("root"), "cells": clitest.Hosts[:3]}
	ids := map[string]string{"host1": clitest.CellID("host1"), "host2": clitest.CellID("host2"), "host3": clitest.CellID("host3")}
	if strings.HasPrefix(script, "$") {
		ids["host4"] = clitest.CellID("host4")
	}
	settings["ids"] = ids
	text, _ := json.Marshal(map[string]any{"current": "default", "contexts": map[string]any{"default": settings}})
	l.write(contextsFile, string(text))
	_ = errors.Join(os.Remove("new.key"), os.RemoveAll(".config/colloid/pushed"))

	if strings.HasPrefix(script, "@") {
		c.Store = l.controlled.Clone()
	}

	if l.hasProvisioned {
		_ = errors.Join(os.Remove(clusterfile.DefaultName), os.RemoveAll(".config/colloid/roots"))
	}
	l.hasProvisioned = strings.HasPrefix(script, "$")
	if l.hasProvisioned {
		l.provision(c, script)
	}

	for command := range strings.SplitSeq(strings.TrimLeft(script, "!@$"), ";") {
		applied, files := c.Applied, c.Files
		if strings.Contains(command, "trust rm") && applied == nil { // it must read the hosts' policy through a shell
			c.Applied, c.Files = new(clusterfile.File), map[string]string{"/etc/colloid/runnerd.policy": ""}
		}

		r = c.RunRemotely(l.variables, "password", strings.Fields(command)...)
		if applied == nil {
			c.Applied, c.Files = nil, files
		}
		if r.Exit != exit.OK {
			break
		}
	}
	return r
}

var (
	runName     = regexp.MustCompile(`^job\..*-run-.*`)
	planeDigest = regexp.MustCompile(`[0-9a-f]{64}`)
)

// effects describes the signatures and deletions of a script, without the parts that come from the clock or from chance.
func (l *laptop) effects(c *clitest.Cluster, script string) (effects []string, r clitest.Result) {
	r = l.run(c, script)

	c.Locked(func() {
		effects = slices.Clone(c.Acts)
		for _, s := range c.Signed {
			effects = append(effects, l.describe(s, c.Signed))
		}
	})

	if isPrinted := strings.HasPrefix(script, "get") || strings.HasPrefix(script, "cluster export"); isPrinted && r.Output != "" {
		effects = append(effects, r.Output)
	}

	if l.hasProvisioned {
		effects = append(effects, removedFromFile(script)...)
	}

	var contexts client.Contexts
	text, _ := os.ReadFile(contextsFile)
	_ = json.Unmarshal(text, &contexts)
	for _, id := range cmp.Or(contexts.All["default"], new(client.Context)).Revoked {
		effects = append(effects, "drop the host of "+id)
	}

	return slices.Compact(slices.Sorted(slices.Values(effects))), r
}

func (l *laptop) describe(s *trust.Statement, all []*trust.Statement) string {
	value := string(s.Value)
	if spec, err := workload.Decode(s.Value); err == nil {
		spec.Client = ""
		spec.RestoreID, spec.Restore.Run, spec.Restore.Plan = 0, 0, [32]byte{}
		value = fmt.Sprintf("%+v", *spec)
	} else if s.Subject == trust.SubjectRoster {
		value = planeDigest.ReplaceAllString(value, "") // it covers a nonce
	} else if s.Subject == trust.SubjectRoot || strings.HasPrefix(s.Subject, trust.PrefixRestore) || strings.HasPrefix(s.Subject, trust.PrefixRead) {
		value = ""
	}

	rollback := s.Rollback.String()
	if slices.ContainsFunc(all, func(own *trust.Statement) bool { return sha256.Sum256(own.Value) == s.Rollback }) {
		rollback = "also signed"
	}

	epoch := fmt.Sprint(min(s.Epoch, l.controlled.Epoch+1))
	return fmt.Sprintf("%s = %s (cluster %v, epoch %s, cell %v, floor %d, %d seen, rollback %s)",
		runName.ReplaceAllString(s.Subject, "job.run"), value, s.Cluster, epoch, s.Cell, s.Floor, len(s.Seen), rollback)
}

// lie is one way for a host to misbehave.
type lie struct {
	name  string
	reply func(kind string, count int, reply any) error
	drops bool
}

// falsify returns a lie about one field of one kind of reply.
func falsify(kind, path string, f falsehood) lie {
	return lie{name: kind + path + " " + f.name, reply: func(other string, count int, reply any) error {
		// A host that misstates its identity when the CLI connects is never used, so that lie begins later.
		isGreeting := kind == "status" && count == 0 && strings.HasPrefix(path, ".Cell.")
		if other != kind || isGreeting {
			return nil
		}

		walk("", reflect.ValueOf(reply).Elem(), func(at string, v reflect.Value) bool {
			if at == path {
				f.apply(v)
			}
			return at != path && strings.HasPrefix(path, at)
		})
		return nil
	}}
}

// replayOldState makes a host show genuine statements that are no longer in effect.
func (l *laptop) replayOldState(kind string, _ int, reply any) error {
	if view, isView := reply.(*trust.View); isView {
		view.Store = *l.outdated.Clone()
	}
	return nil
}

// sampleStride thins out the lies in the gate. Each runs a whole command, and there are over ten thousand.
const sampleStride = 7

// lies returns a lie for each field of each reply that a host gives to a script.
func (l *laptop) lies(host, script string) []lie {
	seen := map[[2]string][]reflect.Value{} // by kind and path
	c := l.cluster()
	c.Liar = host
	c.Down = []string{"host3"} // or it may be asked in place of host2
	c.Lie = func(kind string, _ int, reply any) error {
		walk("", reflect.ValueOf(reply).Elem(), func(path string, v reflect.Value) bool {
			seen[[2]string{kind, path}] = append(seen[[2]string{kind, path}], v)
			return true
		})
		return nil
	}
	l.run(c, script)

	lies := []lie{{name: "drops all writes", drops: true}, {name: "replays an old state", reply: l.replayOldState}}
	count := len(script) // so that the scripts differ in their samples
	for _, field := range slices.SortedFunc(maps.Keys(seen), func(a, b [2]string) int { return slices.Compare(a[:], b[:]) }) {
		kind, path := field[0], field[1]

		// A cluster's first host is the only source of the workloads that it runs, and of the backup that it reads.
		if isFirstHost(script) && (kind == "get" || kind == "definitions") {
			continue
		}

		for _, f := range falsehoods(path, seen[field]) {
			// A status has many fields that this cluster leaves empty. Only the soak tier fills those with arbitrary values.
			isEmpty := !slices.ContainsFunc(seen[field], func(v reflect.Value) bool { return !v.IsZero() })
			if strings.HasSuffix(kind, "status") && isEmpty && f.isArbitrary && !testenv.IsSoak() {
				continue
			}

			count++
			if testenv.InSample(count, sampleStride) {
				lies = append(lies, falsify(kind, path, f))
			}
		}

		count++
		if path == "" && (testenv.InSample(count, sampleStride) || strings.HasPrefix(script, "!")) {
			lies = append(lies, lie{name: "refuses " + kind, reply: func(other string, count int, _ any) error {
				if other == kind && (kind != "status" || count > 0) {
					return errors.New("refused")
				}
				return nil
			}})
		}
	}
	return lies
}

// withstand runs a script once for each lie of a host.
func (l *laptop) withstand(t *testing.T, host, script string) {
	honest := l.cluster()
	want, r := l.effects(honest, script)
	if (len(want) == 0) != (script == unchangedApply) {
		t.Fatalf("with honest hosts, it has %d effects: %+v", len(want), r)
	}

	lies := l.lies(host, script)
	t.Logf("%d lies", len(lies))

	for _, lie := range lies {
		c := l.cluster()
		c.Liar, c.Lie, c.Drops = host, lie.reply, lie.drops
		c.MayGetStuck = true
		got, r := l.effects(c, script)

		for _, effect := range got {
			if !slices.Contains(want, effect) {
				t.Errorf("if %s, it signs\n%.2000s", lie.name, effect)
			}
		}

		if !strings.HasPrefix(script, "!") {
			continue
		}

		// trust rm removes the key, and then reports the host whose policy it could not read.
		lacksPolicy := strings.Contains(script, "trust rm") && strings.Contains(r.Errors, "cannot read the policy of every host")
		if (r.Exit != exit.OK && !lacksPolicy) || len(got) != len(want) {
			t.Errorf("if %s, it fails: %+v", lie.name, r)
		} else if !reflect.DeepEqual(valuesOf(c), valuesOf(honest)) {
			t.Errorf("if %s, it succeeds without effect", lie.name)
		}
	}
}

// valuesOf returns the values and bodies in a cluster.
func valuesOf(c *clitest.Cluster) []any {
	values := map[string][]byte{}
	for subject, heads := range c.Store.Heads {
		values[subject] = heads[0].Value
	}
	return []any{values, c.Bodies}
}

func TestLyingHostObtainsNoSignature(t *testing.T) {
	testenv.Full(t)
	l := newLaptop(t)

	scripts := slices.Concat(slices.Collect(maps.Values(signingCommands))...)
	for _, script := range slices.Compact(slices.Sorted(slices.Values(scripts))) {
		t.Run(fmt.Sprintf("%.40s", strings.Trim(script, "!@$ ")), func(t *testing.T) {
			for _, host := range liarsOf(script) {
				l.withstand(t, host, script)
			}
		})
	}
}

func liarsOf(script string) []string {
	switch {
	case isFirstHost(script):
		return []string{clitest.NewHost}
	case strings.Contains(script, "cells add"):
		return []string{"host1", clitest.NewHost}
	case strings.HasPrefix(script, "!"):
		return []string{"host1", "host2"} // the second confirms the first
	}
	return []string{"host1"}
}

func TestCommandsWorkWhileOneHostIsDown(t *testing.T) {
	l := newLaptop(t)
	for _, scripts := range signingCommands {
		for _, script := range scripts {
			for _, host := range clitest.Hosts[:2] {
				if !strings.HasPrefix(script, "!") {
					continue
				}

				// The key leaves the roster, but the absent host's policy may still let that key run commands.
				want := exit.OK
				if strings.Contains(script, "trust rm") {
					want = exit.Failed
				}

				c := l.cluster()
				c.Down = []string{host}
				if effects, r := l.effects(c, script); r.Exit != want || len(effects) == 0 {
					t.Errorf("%s without %s: %+v", script, host, r)
				}
			}
		}
	}
}

func TestLyingHostCannotFakeTheResultOfWaiting(t *testing.T) {
	l := newLaptop(t)
	const script = "scale shop-web=2 --wait --timeout 10s"
	report := func(state api.WorkloadState) func(string, int, any) error {
		return func(_ string, _ int, reply any) error {
			if status, isStatus := reply.(*api.Status); isStatus {
				web := client.FindWorkload(status, "spread.shop-web")
				web.State, web.Good = state, true
			}
			return nil
		}
	}

	c := l.cluster()
	c.States["spread.shop-web"] = api.WorkloadConflict
	c.Liar, c.Lie = "host1", report(api.WorkloadOK)
	l.run(c, script).ExpectError(t, exit.NeedsOperator, "shop-web: conflict")

	c = l.cluster()
	c.Liar, c.Lie = "host2", report(api.WorkloadConflict)
	l.run(c, script).ExpectError(t, exit.OK)
}

// The key has signed it on a host that was cut off during its removal.
func TestWorkloadOfARemovedKeyIsDeletedThroughAnyHost(t *testing.T) {
	l := newLaptop(t)
	stray := trusttest.Sign(l.outdated, "mallory", "spread.back", l.outdated.Heads["spread.idle"][0].Value)

	for _, host := range clitest.Hosts[:3] {
		c := l.cluster()
		l.run(c, "delete back").ExpectError(t, exit.Failed, "not found")

		c.Liar, c.Lie = host, func(_ string, _ int, reply any) error {
			if view, isView := reply.(*trust.View); isView {
				view.Heads[stray.Subject] = []*trust.Statement{stray}
			}
			return nil
		}
		l.run(c, "delete back").ExpectError(t, exit.OK)
		if heads := c.Store.Heads[stray.Subject]; len(heads) != 1 || len(heads[0].Value) > 0 {
			t.Errorf("on %s, it was not deleted", host)
		}
	}
}

func TestBuildGetsNoGitCredentials(t *testing.T) {
	l := newLaptop(t)
	l.write("docker", "#!/bin/sh\n[ $1 != save ] || /bin/cat image.tar\n"+
		"[ $1 != build ] || { for context; do :; done; /bin/grep -rh . $context >seen; echo $context >context; }\n")
	l.write("ci/compose.yaml", "services:\n  web: {build: .}\n")
	l.write("ci/.git/HEAD", "ref: refs/heads/main")
	l.write("ci/.git/config", "[http]\n\textraHeader = AUTHORIZATION: \\\n hunter2\n[core]\n\tbare = false\n")
	l.write("ci/.git/modules/theme/config", "[remote \"origin\"]\n\turl = https://ci:hunter2@example.org/theme\n")

	l.run(l.cluster(), "apply -f ci/compose.yaml --build").ExpectError(t, exit.OK, "credentials in .git")
	seen, _ := os.ReadFile("seen")
	for text, want := range map[string]bool{"hunter2": false, "refs/heads/main": true, "bare = false": true, "https://example.org/theme": true} {
		if strings.Contains(string(seen), text) != want {
			t.Errorf("the context should have %q: %t; it has\n%s", text, want, seen)
		}
	}

	context, _ := os.ReadFile("context")
	if _, err := os.Stat(strings.TrimSpace(string(context))); err == nil {
		t.Errorf("%s is left behind", context)
	}

	original, _ := filepath.Abs("ci/.git/config")
	if err := os.Symlink(original, "ci/link"); err != nil {
		t.Fatal(err)
	}
	l.run(l.cluster(), "apply -f ci/compose.yaml --build").ExpectError(t, exit.Failed, "never sent")
}

// alone returns a cluster in which only the liar answers.
func (l *laptop) alone(reply func(kind string, count int, reply any) error) *clitest.Cluster {
	c := l.cluster()
	c.Down = []string{"host2", "host3"}
	c.Liar, c.Lie = "host1", reply
	return c
}

func TestOnlyHostCannotChooseTheDigestOfFiles(t *testing.T) {
	l := newLaptop(t)
	intruders := [32]byte{0xee}
	c := l.alone(func(kind string, _ int, reply any) error {
		if kind == "environment" {
			*reply.(*[]byte) = intruders[:]
		}
		return nil
	})

	l.run(c, "apply -f shop3.colloid").ExpectError(t, exit.Failed, "no other host confirms", "under another digest")
	if len(c.Signed) > 0 {
		t.Errorf("it has signed %s", l.describe(c.Signed[0], nil))
	}
}

func TestOnlyHostCannotChooseTheImageOfAnUnchangedLine(t *testing.T) {
	l := newLaptop(t)
	c := l.alone(func(kind string, count int, reply any) error {
		return errors.Join(
			falsify("trust", ".Store.Heads[][]*.Value", falsehood{apply: plantInSpecs}).reply(kind, count, reply),
			falsify("get", ".Entries[].Value", falsehood{apply: plantInSpecs}).reply(kind, count, reply))
	})

	l.run(c, "apply -f shop2.colloid").ExpectError(t, exit.Failed, "no valid signature", "--pull")
	for _, script := range []string{"scale shop-web=2", "restart shop", "rollback shop --yes", "resolve torn --take 1", "trust freeze",
		"apply -f shop2.colloid --pull", "trust rm ci --root-key root.key"} {
		l.run(c, script)
	}

	for _, s := range c.Signed {
		if spec, err := workload.Decode(s.Value); err == nil && spec.ImageDigest == plantedImage {
			t.Errorf("%s was signed with the intruder's image", s.Subject)
		}
	}
}

func plantInSpecs(v reflect.Value) {
	if _, err := workload.Decode(v.Bytes()); err == nil {
		plant(v)
	}
}

func TestOldRosterBringsNoKeyBack(t *testing.T) {
	l := newLaptop(t)
	planted := plantedBytes(l.outdated.Heads["spread.idle"][0].Value)
	if _, err := l.outdated.Add(trusttest.Sign(l.outdated, "mallory", "spread.idle", planted)); err != nil {
		t.Fatal(err)
	}

	check := func(c *clitest.Cluster) {
		t.Helper()
		l.run(c, "trust rm ci --root-key root.key")
		if !slices.ContainsFunc(c.Signed, func(s *trust.Statement) bool { return s.Subject == trust.SubjectRoster }) {
			t.Error("no roster was signed")
		}

		for _, s := range c.Signed {
			if s.Subject == trust.PrefixOperator+"mallory" || slices.Equal(s.Value, planted) {
				t.Errorf("it has signed %s", l.describe(s, nil))
			}
		}
	}

	c := l.alone(l.replayOldState)
	c.Down = []string{"host2"}
	check(c)

	// If no honest host answers, the cluster file knows better.
	l.write("colloid.cluster", fmt.Sprintf("cluster %v\nroot %v\nhost host1\nremoved mallory %[2]v\n", clitest.ClusterID, trusttest.Key("root")))
	check(l.alone(l.replayOldState))
}

func TestCommitOfTheControlPlaneNeedsItsSignature(t *testing.T) {
	l := newLaptop(t)
	l.run(l.cluster(), "@ scale shop-web=3").ExpectError(t, exit.Failed, "no host shows it") // these members sign nothing
}

// The job of the guide has a new machine each time, a confined key, and one command.
func TestDeployFromCINeedsNoOtherStep(t *testing.T) {
	l := newLaptop(t)
	l.variables[client.EnvironmentOperatorKey] = "ci.key"
	l.write("ci/Dockerfile", "FROM scratch")
	c := l.cluster()
	c.Operator = trusttest.Key("ci")

	for _, want := range []string{"ci-web created", "ci-web updated"} {
		l.write("ci/compose.yaml", fmt.Sprintf("services:\n  web: {build: ., environment: {V: %s}}\n  db: {image: %s/db:1}\n", want, testRegistry))
		r := l.run(c, "apply -f ci/compose.yaml --build")
		if r.Exit != exit.OK || !strings.Contains(r.Output, want) || strings.Contains(r.Errors, "other host") {
			t.Errorf("want %q, got %+v", want, r)
		}
	}
}
