package mountd

import (
	"testing"
	"time"
)

func TestTheHostSeesOnlyCurrentData(t *testing.T) {
	const leased, brief, long = -time.Second, time.Second, 4 * time.Second
	for name, test := range map[string]struct {
		situation
		want bool
	}{
		"serving":                      {situation{isServing: true, sinceLease: leased}, true},
		"still serving":                {situation{isServing: true, isShown: true, sinceLease: leased}, true},
		"unmounting":                   {situation{isShown: true, sinceLease: leased}, false},
		"a restore":                    {situation{isServing: true, isShown: true, isGuarded: true, sinceLease: leased}, false},
		"a restore of a lone volume":   {situation{isServing: true, isShown: true, isGuarded: true, isAlone: true, sinceLease: leased}, false},
		"a hiccup":                     {situation{isServing: true, isShown: true, sinceLease: brief}, true},
		"cut off":                      {situation{isServing: true, isShown: true, sinceLease: long}, false},
		"the lease has not returned":   {situation{isServing: true, sinceLease: brief}, false},
		"a lone volume without blockd": {situation{isServing: true, isShown: true, isAlone: true, sinceLease: long}, true},
	} {
		if got := test.showsVolume(); got != test.want {
			t.Errorf("%s: the host sees the volume: %v", name, got)
		}
	}
}

func TestARequestWaitsUntilTheHostIsDismissed(t *testing.T) {
	u := newUsers(1)
	if !u.admitHost() || u.neverUsed() {
		t.Fatal("the host does not count as a user")
	}

	u.exclude()
	if u.admitHost() || !u.exist() {
		t.Fatal("the host is admitted during a request, or is gone before its directory is guarded")
	}

	u.dismissHost()
	if u.exist() {
		t.Error("the request still waits")
	}
}
