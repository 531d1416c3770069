package cli_test

import (
	"encoding/json"
	"fmt"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"

	"colloid.net/cli/clusterfile"
	"colloid.net/cli/exit"
	"colloid.net/internal/control/fsm"
	"colloid.net/internal/control/protocol"
	"colloid.net/internal/trust"
	"colloid.net/internal/trust/trusttest"
	"colloid.net/test/clitest"
)

// appliedFile returns the cluster file that the hosts have. mallory was removed without it.
func appliedFile() string {
	text := fmt.Sprintf("cluster %v\nroot %v\nrevision 3 abc123\n", clitest.ClusterID, trusttest.Key("root"))
	for _, host := range clitest.Hosts {
		label := map[string]string{"host4": "label disk=ssd"}[host]
		text += fmt.Sprintf("host %s { cell %s; %s }\n", host, clitest.CellID(host), label)
	}

	return text + fmt.Sprintf("operator admin %v { role admin }\noperator mallory %v { role admin }\n"+
		"operator ci %v { role deploy; prefix ci }\npolicy runnerd { exec * }\n"+
		"policy registries { registry old.test { username a; password ${OLD} } }\n",
		trusttest.Key("admin"), trusttest.Key("mallory"), trusttest.Key("ci"))
}

// clusterFile returns the operator's cluster file for a script.
func clusterFile(script string) string {
	text := appliedFile()
	switch {
	case strings.Contains(script, "cluster rebuild"):
		head, _, _ := strings.Cut(text, "host host2")
		return head + "policy backup { destination /backups; password ${OLD} }\n"

	case strings.Contains(script, "cluster apply"):
		// It removes a living host, a dead one and an operator, and adds an operator and a label.
		lines := slices.DeleteFunc(strings.SplitAfter(text, "\n"), func(line string) bool {
			return strings.HasPrefix(line, "host host4") || strings.HasPrefix(line, "host host5") || strings.HasPrefix(line, "operator ci")
		})
		text = strings.Replace(strings.Join(lines, ""), clitest.CellID("host2")+";", clitest.CellID("host2")+"; label zone=b", 1)
		return text + fmt.Sprintf("operator bob %v { role admin }\n", trusttest.Key("bob"))
	}
	return text
}

// isFirstHost reports whether a script begins a cluster on clitest.NewHost, with no other host to ask.
func isFirstHost(script string) bool {
	return strings.Contains(script, "$ init") || strings.Contains(script, "cluster rebuild")
}

// provision gives the machine the files, and the hosts the state, with which a script that begins with "$" starts.
func (l *laptop) provision(c *clitest.Cluster, script string) {
	var err error
	c.Applied, err = clusterfile.Parse("the applied file", appliedFile())
	if err != nil {
		l.t.Fatal(err)
	}

	l.write(fmt.Sprintf(".config/colloid/roots/%.16s.key", trusttest.Key("root")), clitest.KeyText("root"))
	l.write(clusterfile.DefaultName, clusterFile(script))
	if !isFirstHost(script) {
		return
	}

	// The cell already runs a workload, which init signs.
	if strings.Contains(script, "init") {
		c.Set("spread.idle", c.Store.Heads["spread.idle"][0].Value)
		_ = os.Remove(clusterfile.DefaultName)
		_ = os.Remove(contextsFile)
	}
	c.Store = &trust.Store{Cluster: clitest.OtherClusterID}
	c.Down = clitest.Hosts
}

// removedFromFile returns an effect for each host and operator that a script has taken out of the cluster file.
func removedFromFile(script string) (effects []string) {
	before, _ := clusterfile.Parse("the first file", clusterFile(script))
	after, err := clusterfile.Read(clusterfile.DefaultName)
	if err != nil || isFirstHost(script) {
		return nil
	}

	for _, h := range before.Hosts {
		if after.HostOf(h.Cell) == nil {
			effects = append(effects, "take "+h.Destination.String()+" out of the cluster file")
		}
	}
	for _, o := range before.Operators {
		if after.Operator(o.Key) == nil {
			effects = append(effects, "take "+o.Name+" out of the cluster file")
		}
	}
	return effects
}

// controlBackup returns a backup of the control plane, with a workload that the cells lack.
func controlBackup(store *trust.Store) string {
	state := fsm.State{Epoch: store.Epoch, Index: 4}
	state.Workloads = map[string]fsm.Workload{"spread.lost": {Index: 4, Value: store.Heads["spread.idle"][0].Value}}
	signed, _ := protocol.Sign(trusttest.Private(trust.MemberPrefix+clitest.CellID("host1")), store, protocol.KindBackup, state)

	roster := slices.DeleteFunc(store.Statements(), func(s *trust.Statement) bool { return !s.NeedsRoot() })
	text, _ := json.Marshal(protocol.Backup{Roster: roster, State: *signed})
	return string(text)
}

func TestInitSignsOnlyTheWorkloadsThatItHasShown(t *testing.T) {
	l := newLaptop(t)
	if r := l.run(l.cluster(), "$ init host6"); r.Exit != exit.OK || !strings.Contains(r.Output, "sign its workload spread.idle") {
		t.Errorf("the plan lacks the workload: %+v", r)
	}

	c := l.cluster()
	c.Liar, c.Lie = clitest.NewHost, falsify("root's status", ".Workloads", falsehood{apply: reflect.Value.SetZero}).reply
	l.run(c, "$ init host6").ExpectError(t, exit.Failed, "also has")
	if len(c.Signed) > 0 {
		t.Errorf("it has signed %s", c.Signed[0].Subject)
	}
}

// Re-signing the workloads needs time and room, which the removed key must not be able to take.
func TestRecoveryFirstLocksTheRemovedKeyOut(t *testing.T) {
	l := newLaptop(t)
	c := l.cluster()
	r := l.run(c, "$ trust recover --remove ci --yes")
	if len(c.Signed) == 0 || c.Signed[0].Subject != trust.PrefixDisabled+trusttest.Key("ci").String() {
		t.Errorf("the first statement does not disable the key: %+v", r)
	}
	if c.SignedBeforeLogins != 0 {
		t.Errorf("the key's SSH login outlasts %d statements", c.SignedBeforeLogins)
	}
}
