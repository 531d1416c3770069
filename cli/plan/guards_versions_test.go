package plan

import (
	"testing"

	"colloid.net/internal/trust"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

func TestOnlyAnAdminSignsAProxyDuringAnUpgrade(t *testing.T) {
	blocks, err := workload.Parse("test", []byte("spread shop-web { image web:1; port 80:80 }"))
	if err != nil {
		t.Fatal(err)
	}

	proxy := &Step{Key: blocks[0].Key(), Spec: blocks[0].Spec}
	for _, row := range []struct {
		operator  trust.Operator
		other     string
		isRefused bool
	}{
		{trust.Operator{Role: trust.RoleDeploy, Proxy: true}, "1", true},
		{trust.Operator{Role: trust.RoleDeploy, Proxy: true}, "2", false},
		{trust.Operator{Role: trust.RoleAdmin}, "1", false},
	} {
		view := &View{Operator: row.operator, Status: &api.Status{Cells: []api.CellInfo{{Version: "2"}, {Version: row.other}}}}
		if got := checkHostsAcceptProxy(&judge{view: view}, proxy); (len(got) > 0) != row.isRefused {
			t.Errorf("%s beside version %s: got %q", row.operator.Role, row.other, got)
		}
	}
}
