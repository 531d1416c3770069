package workload

import (
	"strings"
	"testing"
)

func TestFailoverSettingsThatCannotWorkAreRejected(t *testing.T) {
	for lines, want := range map[string]string{
		"volume d /d; max_loss 150s":                                                 "",
		"volume d /d; max_loss 149s":                                                 "at least 150s",
		"volume d /d every=5s; failover_after 8s; max_loss 14s":                      "",
		"volume d /d every=5s; failover_after 8s; max_loss 13s":                      "at least 14s",
		"volume d /d; failover_after 4s":                                             "from 5s",
		"volume d /d; failover ap; max_loss 1h":                                      "both sides",
		"volume d /d; no_failover true; failover_after 1m":                           "turned off",
		"volume d /d; replication snapshot; replication_factor 2; failover_after 1m": "two replicas",
		"volume d /d; project p; mount /a /a host=h; failover quorum":                "host directory",
		"max_loss 1h": "no volume",
	} {
		_, err := Parse("db", []byte("stateful db { image db; "+lines+" }"))
		if (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", lines, err, want)
		}
	}
}
