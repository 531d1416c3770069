package snapshot

import (
	"encoding/hex"
	"fmt"
	"testing"

	"colloid.net/internal/workload"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/test/compat"
)

// The encoding follows the order of the fields, so adding or moving a field changes the format.
func TestCompatibilityOfRecords(t *testing.T) {
	cfg := config{
		Cluster: 1, UID: 2, Epoch: 3, Owner: 4, Version: 5, Policy: workload.FailoverQuorum, Factor: 6,
		Delay: 7, MaxLoss: 8, Replicas: [replicasMax]wire.CellID{4, 9}, Deposed: Ballot{Epoch: 10, Owner: 11}, Tenure: 12,
		Base: Position{Number: 13}, LostFrom: 14, LostTo: 15,
	}

	head := Snapshot{Number: 16, ID: [32]byte{17}, Time: 18, Bytes: 19}
	d := durable{Config: cfg, Vote: Ballot{Epoch: 20}, Promised: 21, LeaseLimit: 22}
	r := report{Config: cfg, Head: head, Branches: 23, Current: 24, LeaseEnd: 25, Committed: Position{Number: 26},
		CommittedTime: 27, MovingTo: 28}
	m := message{Kind: kindVote, Config: cfg, Head: head, Epoch: 29, Floor: 30, Sent: 31, Committed: Position{Number: 32},
		Captured: 33, LeaseEnd: 34}
	l := loss{UID: 35, From: 36, To: 37}

	rows := map[string]string{"kinds": fmt.Sprint(kindHeartbeat, kindAck, kindPoll, kindPollReply, kindVote, kindVoteReply,
		kindClaim, kindClaimReply, kindStop, kindForce)}

	// Each flag gets a row in which it alone is set.
	add := func(name string, record any, flags map[string]*bool) {
		for flagName, flag := range flags {
			*flag = true
			rows[name+", "+flagName] = hex.EncodeToString(encode(record, "text"))
			*flag = false
		}
	}

	add("durable", &d, map[string]*bool{
		"fresh": &d.Fresh, "sole": &d.Config.Sole, "extended": &d.Config.Extended,
		"unfenced": &d.Config.Unfenced, "returned": &d.Config.Returned,
	})

	add("report", &r, map[string]*bool{
		"head used": &r.Head.Used, "used": &r.Used, "offline": &r.Offline, "damaged": &r.Damaged, "serving": &r.Serving,
		"stable": &r.Stable, "behind": &r.Behind, "strained": &r.Strained, "resting": &r.Resting,
	})

	add("message", &m, map[string]*bool{
		"granted": &m.Granted, "staged": &m.Staged, "prepared": &m.Prepared, "keep": &m.Keep, "used": &m.Used,
		"failing": &m.Failing, "damaged": &m.Damaged, "empty": &m.Empty,
	})

	add("loss", &l, map[string]*bool{"unfenced": &l.Unfenced})
	compat.Table(t, "records", rows)
}
