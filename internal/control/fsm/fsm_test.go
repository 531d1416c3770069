package fsm

import (
	"bytes"
	"encoding/json"
	"testing"

	"colloid.net/internal/control/protocol"
	"colloid.net/internal/trust"
)

// A refused request changes nothing, a repeated one commits once, and a member that starts from a snapshot agrees.
func FuzzRequest(f *testing.F) {
	f.Add([]byte(`{"changes":[{"key":"spread.b","value":"AA=="},{"key":"spread.a","expect":"7"}]}`))
	f.Add([]byte(`{"changes":[{"key":"spread.b","value":"AA=="},{"key":"spread.a","expect":"6"}]}`))
	f.Fuzz(func(t *testing.T, body []byte) {
		encode := func(s *State) []byte { text, _ := json.Marshal(s); return text }
		var state, restored State
		state.Apply(&Command{Genesis: &Genesis{Index: 1, Workloads: map[string]Workload{"spread.a": {Index: 1, Stamp: 7}}}})
		before := encode(&state)
		if err := json.Unmarshal(before, &restored); err != nil {
			t.Fatal(err)
		}

		command := &Command{Time: 5, Request: &protocol.Signed{Body: body, Seal: new(trust.Statement)}}
		result := state.Apply(command)
		restored.Apply(command)
		if again := restored.Apply(command); again.Index != result.Index || !bytes.Equal(encode(&state), encode(&restored)) ||
			(result.Err != nil) != bytes.Equal(before, encode(&state)) {
			t.Fatalf("%+v, then %+v:\n%s\n%s", result, again, encode(&state), encode(&restored))
		}
	})
}

func TestRestoreTakesTheHigherEpochAndIndex(t *testing.T) {
	for _, c := range []struct {
		epoch, index uint64 // of the cell; the backup is at 5 and 5
		want         string
	}{{5, 6, "cell"}, {6, 1, "cell"}, {5, 4, "backup"}, {4, 9, "backup"}} {
		head := &trust.Statement{Subject: "spread.a", Value: []byte("cell"), Epoch: c.epoch, Revision: c.index}
		g, err := NewGenesis(&trust.Store{Heads: map[string][]*trust.Statement{head.Subject: {head}}},
			&State{Epoch: 5, Index: 5, Workloads: map[string]Workload{head.Subject: {Index: 5, Value: []byte("backup")}}})
		if err != nil || string(g.Workloads[head.Subject].Value) != c.want || g.Index <= 5 {
			t.Errorf("%+v: %+v, %v", c, g, err)
		}
	}
}
