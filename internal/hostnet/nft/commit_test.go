package nft

import (
	"fmt"
	"slices"
	"testing"

	"github.com/google/nftables"

	"colloid.net/internal/testenv"
)

// portTable maps ports to other ports. With extra, it has one more set, counter and branch.
func portTable(ports map[uint16]uint16, extra bool) *Batch {
	b := NewBatch()
	t := b.Table(nftables.TableFamilyINet, "test")
	var elements []nftables.SetElement
	for from, to := range ports {
		elements = append(elements, nftables.SetElement{Key: Port(from), Val: Port(to)})
	}

	port := slices.Concat(TCP, Load(Transport, 1, 2, 2))
	input := b.Chain(t, "input", nftables.ChainTypeFilter, nftables.ChainHookInput, 0)
	b.Rule(input, port, In(b.Set(t, "ports", elements, &nftables.TypeInetService, nftables.TypeInetService)), Accept)
	output := b.Chain(t, "output", nftables.ChainTypeFilter, nftables.ChainHookOutput, 0)
	if extra {
		inner := b.Branch(b.Branch(output, "outer", TCP), "inner", TCP)
		b.Rule(inner, port, In(b.Set(t, "extra", nil, nil, nftables.TypeInetService)), b.Counter(t, "extra"))
	}

	return b
}

// kernelState returns the content of the table, and the handle of the rule that uses the ports.
func kernelState(t *testing.T) (content []string, handle uint64) {
	t.Helper()
	conn, table := new(nftables.Conn), &nftables.Table{Name: "test", Family: nftables.TableFamilyINet}
	sets, _ := conn.GetSets(table)
	for _, s := range sets {
		content = append(content, "set "+s.Name)
		elements, _ := conn.GetSetElements(s)
		for _, e := range elements {
			content = append(content, fmt.Sprint(e.Key[1], ">", e.Val[1]))
		}
	}

	chains, _ := conn.ListChains()
	objects, _ := conn.GetObjects(table)
	content = append(content, fmt.Sprint(len(chains), " chains, ", len(objects), " counters"))
	rules, err := conn.GetRules(table, &nftables.Chain{Name: "input", Table: table})
	if err != nil || len(rules) != 1 {
		t.Fatalf("%d rules: %v", len(rules), err)
	}

	slices.Sort(content)
	return content, rules[0].Handle
}

func TestCommitChangesOnlyWhatDiffers(t *testing.T) {
	testenv.EnterNamespace(t)

	var installed Installed
	commit := func(b *Batch, want string) (handle uint64) {
		t.Helper()
		var err error
		if installed, err = b.Commit(installed); err != nil {
			t.Fatal(err)
		}

		content, handle := kernelState(t)
		if fmt.Sprint(content) != want {
			t.Fatalf("got %v, want %s", content, want)
		}

		return handle
	}

	first := commit(portTable(map[uint16]uint16{1: 1, 2: 2, 3: 3}, false), "[1>1 2 chains, 0 counters 2>2 3>3 set ports]")

	// An element that no batch knows survives only if neither the table nor the set is replaced.
	conn := new(nftables.Conn)
	_ = conn.SetAddElements(installed[0].sets["ports"].Set, []nftables.SetElement{{Key: Port(9), Val: Port(9)}})
	if err := conn.Flush(); err != nil {
		t.Fatal(err)
	}

	ports := map[uint16]uint16{1: 1, 2: 7, 4: 4}
	grown := commit(portTable(ports, true), "[1>1 2>7 4 chains, 1 counters 4>4 9>9 set extra set ports]")
	shrunk := commit(portTable(ports, false), "[1>1 2 chains, 0 counters 2>7 4>4 9>9 set ports]")
	commit(portTable(ports, false), "[1>1 2 chains, 0 counters 2>7 4>4 9>9 set ports]")
	if grown != first || shrunk != first {
		t.Errorf("an unchanged rule had the handles %d, %d and %d", first, grown, shrunk)
	}

	if err := RemoveTable(nftables.TableFamilyINet, "test"); err != nil {
		t.Fatal(err)
	}

	commit(portTable(map[uint16]uint16{1: 1}, false), "[1>1 2 chains, 0 counters set ports]")
}

func TestLostNoticesAFlushAfterACleanCheck(t *testing.T) {
	testenv.EnterNamespace(t)

	b := NewBatch()
	table := b.Table(nftables.TableFamilyINet, "test")
	b.Rule(b.Chain(table, "input", nftables.ChainTypeFilter, nftables.ChainHookInput, 0), Accept)
	installed, err := b.Commit(nil)
	if err != nil {
		t.Fatal(err)
	}

	if lost, err := installed.Lost(); lost || err != nil || installed[0].verified.Load() == 0 {
		t.Fatalf("intact rules: lost %v, generation %d, %v", lost, installed[0].verified.Load(), err)
	}

	if err := RemoveTable(nftables.TableFamilyINet, "test"); err != nil {
		t.Fatal(err)
	}
	for range 2 {
		if lost, err := installed.Lost(); !lost {
			t.Fatalf("the removed table was not noticed: %v", err)
		}
	}
}
