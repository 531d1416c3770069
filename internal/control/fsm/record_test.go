package fsm

import (
	"encoding/json"
	"reflect"
	"strings"
	"testing"

	"colloid.net/internal/control/ledger"
	"colloid.net/internal/control/protocol"
	"colloid.net/internal/trust"
	"colloid.net/internal/trust/trusttest"
)

func TestLedgerRecordsEachChangeOnceAcrossRestore(t *testing.T) {
	statements := func(epoch uint64, deployers ...string) []*trust.Statement {
		freeze := trusttest.Sign(&trust.Store{Epoch: epoch}, "admin", trust.SubjectFreeze, []byte("yes"))
		return append(trusttest.Roster("root", 0, epoch, deployers...), freeze)
	}

	apply := func(value string) *Command {
		body, _ := json.Marshal(protocol.Request{Changes: []protocol.Change{{Key: "spread.web", Value: []byte(value)}}})
		return &Command{Operator: "ci", Request: &protocol.Signed{Body: body}}
	}

	reports := map[trust.ID]ledger.Report{}
	for i := range byte(20) {
		reports[trust.ID(i)] = ledger.Report{Signer: trust.Key{i}, Observations: []ledger.Observation{{Sequence: 1}}}
	}

	run := func() (restored State) {
		var s, backup State
		for _, c := range []*Command{
			{Genesis: &Genesis{Operator: "admin", Index: 1}, Statements: statements(1, "ci")},
			apply("one"), apply("one"), apply("loses the race"), {}, {Reports: reports},
		} {
			s.Apply(c)
		}

		text, _ := json.Marshal(s)
		json.Unmarshal(text, &backup)
		s.Workloads["job.later"] = Workload{Value: []byte("two")}
		restored.Apply(&Command{Statements: statements(2), Reports: reports,
			Genesis: &Genesis{Operator: "admin", Index: 9, Backup: &backup, Workloads: s.Workloads}})
		return restored
	}

	l, got := run().Ledger, ""
	for _, e := range l.Select(ledger.Query{}) {
		got += strings.TrimSpace(e.Actor+" "+e.Action+" "+e.Subject) + "; "
	}

	const roster = "root key new-roster; root key certify admin; root key certify ci; "
	if got != "admin init control plane; "+roster+"admin freeze; ci apply spread.web; "+
		"admin restore control plane; admin adopt job.later; root key new-roster; root key remove-key ci; " ||
		l.Chains[ledger.Observations].Head().Number != 20 {
		t.Errorf("got %s and %+v", got, l.Chains[ledger.Observations].Head())
	}

	if !reflect.DeepEqual(l, run().Ledger) {
		t.Error("two members have different ledgers")
	}
}
