package cli

import (
	"testing"

	"colloid.net/cli/exit"
)

func TestApplyRejectsLikelyTypos(t *testing.T) {
	const volumes, vip = "volume config /etc/app; volume data /data", "vip 10.0.0.100:80 target="
	for name, test := range map[string]struct{ before, after, refusal string }{
		"mount path":        {volumes, "volume config /etc/app; volume data /dat", "no longer be mounted at /data"},
		"volume name":       {volumes, "volume config /etc/app; volume dta /data", "volume data would"},
		"removed volumes":   {volumes, "", "volume config would"},
		"added volume":      {volumes, volumes + "; volume logs /logs", ""},
		"snapshot interval": {volumes, volumes + " every=5s", ""},
		"new vip":           {"port 8080", "port 8080; " + vip + "8081", "targets port 8081"},
		"changed target":    {vip + "8080", vip + "8081", "targets port 8081"},
		"declared target":   {vip + "8080", "port 8081; " + vip + "8081", ""},
		"probed target":     {vip + "8080", "health tcp 8081; " + vip + "8081", ""},
		"unchanged target":  {vip + "8080", "port 9090; " + vip + "8080", ""},
	} {
		t.Run(name, func(t *testing.T) {
			d := newFake(t)
			apply := func(lines string, flags ...string) result {
				return d.run("stateful db {\n image example.org/db:1\n"+lines+"\n}\n", append([]string{"apply", "-f", "-"}, flags...)...)
			}
			apply(test.before).expect(t, 0, "db created\n")
			if test.refusal == "" {
				apply(test.after).expect(t, 0, "db updated\n")
				return
			}
			if apply(test.after).expectError(t, exit.Usage, test.refusal); d.writes != 1 {
				t.Fatalf("%d writes, want 1", d.writes)
			}

			apply(test.after, "--force").expect(t, 0, "db updated\n")
		})
	}
}
