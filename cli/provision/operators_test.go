package provision

import (
	"fmt"
	"strings"
	"testing"

	"colloid.net/cli/client"
	"colloid.net/cli/clusterfile"
	"colloid.net/internal/trust"
	"colloid.net/internal/trust/trusttest"
)

func TestAKeyLosesItsOperatorLinesWithItsPlaceInTheRoster(t *testing.T) {
	cron, other := trusttest.Key("cron"), trusttest.Key("other")
	for name, roster := range map[string]rosterChange{
		"removed, and never in the roster": {dismissed: trust.Operator{Name: "cron"}},
		"removed under another name":       {dismissed: trust.Operator{Name: "root-host1", Key: cron}},
		"replaced":                         {current: []trust.Operator{{Name: "cron", Key: cron}}},
	} {
		f, err := clusterfile.Parse("file", fmt.Sprintf(`cluster 5d0c2b7e91a4f368
host root@host1 { cell 3f9a6c01d2b47e58 }
policy runnerd { operator cron %v shop-*; operator other %v blog-* }`, cron, other))
		if err != nil {
			t.Fatal(err)
		}

		h, _ := recordingHost(t, f.Hosts[0].Destination)
		c := newChange(h.app, options{toleratesMissed: true}, new(client.Context), f, "")
		c.roster = roster
		if err := c.planLostKeys(); err != nil {
			t.Fatal(err)
		}
		if text := f.String(); strings.Contains(text, cron.String()) || !strings.Contains(text, other.String()) {
			t.Errorf("%s: the file is now\n%s", name, text)
		}

		c.missed = []string{"host1 does not answer"}
		if err := c.reportMissed(); !strings.Contains(fmt.Sprint(err), "can still run commands") {
			t.Errorf("%s: a host that keeps the line yields %v", name, err)
		}
	}
}

// After `cluster pull`, the context may know none of the file's hosts by the names that the file gives them.
func TestUnconfirmedHostsBringNoRemovedKeyBack(t *testing.T) {
	removed := trust.Operator{Name: "ci", Key: trusttest.Key("ci"), Role: trust.RoleAdmin}
	text := fmt.Sprintf(`cluster 5d0c2b7e91a4f368
root %v
host root@host1 { cell 3f9a6c01d2b47e58 }
operator ci %[2]v { role admin }
policy runnerd { operator ci %[2]v }`, trusttest.Key("root"), removed.Key)
	f, err := clusterfile.Parse("file", text)
	if err != nil {
		t.Fatal(err)
	}

	h, _ := recordingHost(t, f.Hosts[0].Destination)
	h.record.file, _ = clusterfile.Parse("copy", text)
	c := newChange(h.app, options{isExact: true}, new(client.Context), f, "")
	c.hosts[f.Hosts[0]] = h

	c.planOperator(removed, false)
	if err := c.planLostKeys(); err != nil {
		t.Fatal(err)
	}
	if len(c.roster.added) > 0 || strings.Contains(f.String(), removed.Key.String()) {
		t.Errorf("the plan adds %v, and the file is now\n%s", c.roster.added, f)
	}
}
