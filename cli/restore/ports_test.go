package restore

import (
	"testing"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

func TestAnotherClustersBackupOpensNoPortUnasked(t *testing.T) {
	cases := []struct {
		port, cluster string
		refusals      int
	}{
		{"8081:80", "lost", 1},
		{"0.0.0.0:5432:5432", "lost", 1},
		{"8081:80", "present", 0},
		{"443:443", "lost", 0},
		{"127.0.0.1:8081:80", "lost", 0},
	}

	for _, c := range cases {
		blocks, err := workload.Parse("test", []byte("spread web { image example.org/web:1; port "+c.port+" }"))
		if err != nil {
			t.Fatal(err)
		}

		p := new(selection)
		p.State.Backup = &api.Backup{Cluster: c.cluster}
		p.Create = []Definition{{Key: blocks[0].Key(), Spec: blocks[0].Spec}}
		if got := openPortRefusals([]*selection{p}, "present"); len(got) != c.refusals {
			t.Errorf("port %s of the %s cluster: got %v, want %d refusals", c.port, c.cluster, got, c.refusals)
		}
	}
}
