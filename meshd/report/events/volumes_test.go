package events

import (
	"testing"

	"google.golang.org/protobuf/proto"

	"colloid.net/ipc/blockpb"
)

const reportKey = "volume.shop-db-0.sync.0000000000000007"

func reportWith(pause *blockpb.Pause) []byte {
	value, _ := proto.Marshal(&blockpb.Report{Status: &blockpb.Status{Pause: pause}})
	return value
}

func TestAPauseIsAnEventWithItsCause(t *testing.T) {
	name, cell, facts := describePause(reportKey, reportWith(&blockpb.Pause{Milliseconds: 2500, Cause: blockpb.PauseCause_PAUSE_CAUSE_DISK}))
	const want = "volume shop-db-0 resumed after a pause of 2.5s: the owner's disk hung or failed"
	if name != "shop-db" || cell != 7 || len(facts) != 1 || facts[0].subject+facts[0].text != want {
		t.Fatalf("got %q, %v and %+v", name, cell, facts)
	}
}

func FuzzDescribePause(f *testing.F) {
	f.Add(reportKey, reportWith(&blockpb.Pause{Cause: 99}))
	f.Add("volume.host.sync.7", []byte("junk"))
	f.Fuzz(func(t *testing.T, key string, value []byte) {
		if _, _, facts := describePause(key, value); len(facts) > 1 {
			t.Fatalf("one report states %+v", facts)
		}
	})
}
