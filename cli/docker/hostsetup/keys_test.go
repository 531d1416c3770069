package hostsetup

import (
	"strings"
	"testing"

	"colloid.net/cli/client"
	"colloid.net/internal/trust"
	"colloid.net/internal/workload"
)

func TestRootGetsTheNarrowestKey(t *testing.T) {
	key := trust.Key{1}
	admin := trust.Operator{Name: "anna", Key: trust.Key{2}, Role: trust.RoleAdmin}
	cron := trust.Operator{Name: "cron", Key: key, Role: trust.RoleDeploy, Prefixes: []string{"blog-"}, Ports: []uint16{81}}
	shop := trust.Operator{Name: "cron", Key: key, Role: trust.RoleDeploy, Prefixes: []string{"shop-"}}

	for _, row := range []struct {
		roster             []trust.Operator
		policy, keys, want string
	}{
		{[]trust.Operator{admin}, "", "port 8080:80; network proxy",
			"trust add root-host1 KEY --role=deploy --prefix=shop- --prefix=proxy- --port=8080; cluster policy add --replace runnerd operator root-host1 KEY shop-*"},
		{[]trust.Operator{admin}, "", "port 80:80",
			"trust add root-host1 KEY --role=deploy --prefix=shop- --port=80 --proxy; cluster policy add --replace runnerd operator root-host1 KEY shop-*"},
		{[]trust.Operator{admin}, "", "network_mode host web", "cluster policy add --replace runnerd operator root-host1 KEY shop-*"},
		{[]trust.Operator{admin, cron}, "operator cron KEY", "device /dev/dri/card0", ""},
		{[]trust.Operator{admin}, "", "}\nspread blog-web { project blog; image web:1; network_mode host web",
			"trust add root-host1 KEY --role=deploy --prefix=shop-; cluster policy add --replace runnerd operator root-host1 KEY blog-* shop-*"},
		{[]trust.Operator{admin, shop}, "exec *; operator \"night shift\" KEY \\\n\t\"blog-*\"", "",
			"cluster policy add --replace runnerd operator \"night shift\" KEY blog-* shop-*"},
		{nil, "operator root-host1 00ff blog-*", "", "cluster policy add --replace runnerd operator root-host1-01000000 KEY shop-*"},
		{[]trust.Operator{admin, cron}, "operator cron KEY blog-* # nightly", "",
			"trust add cron KEY --role=deploy --prefix=blog- --prefix=shop- --port=81; " +
				"cluster policy add --replace runnerd operator cron KEY blog-* shop-*"},
		{[]trust.Operator{admin, shop}, "operator cron KEY shop-*", "", ""},
		{[]trust.Operator{{Name: "root", Key: key, Role: trust.RoleAdmin}}, "", "port 80:80", ""},
		{nil, "", "port 80:80", "cluster policy add --replace runnerd operator root-host1 KEY shop-*"},
	} {
		blocks, err := workload.Parse("test", []byte("spread shop-web { project shop; image web:1; "+row.keys+" }"))
		if err != nil {
			t.Fatal(err)
		}

		var specs []*workload.Spec
		for _, block := range blocks {
			specs = append(specs, block.Spec)
		}

		var lines []string
		policy := operatorLinesIn([]byte(strings.ReplaceAll(row.policy, "KEY", key.String())))
		for _, command := range grants(row.roster, key, "root-host1", policy, specs) {
			lines = append(lines, strings.ReplaceAll(strings.Join(command, " "), key.String(), "KEY"))
		}
		if got := strings.Join(lines, "; "); got != row.want {
			t.Errorf("%s:\n got: %s\nwant: %s", row.keys, got, row.want)
		}
	}
}

func TestThePlanNamesAllThatAKeyGets(t *testing.T) {
	blocks, err := workload.Parse("test", []byte("spread shop-web { project shop; image web:1; network proxy }"))
	if err != nil {
		t.Fatal(err)
	}

	a := &client.App{Variable: func(string) string { return "" }}
	if plan := strings.Join(DescribeKeys(a, []*workload.Spec{blocks[0].Spec}), "\n"); !strings.Contains(plan, "the projects proxy, proxy-*") {
		t.Errorf("the plan is %q", plan)
	}
}
