package commandtest

import (
	"testing"

	"colloid.net/cli/exit"
	"colloid.net/test/clitest"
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
			d := clitest.New(t)
			apply := func(lines string, flags ...string) clitest.Result {
				return d.Run("stateful db {\n image example.org/db:1\n"+lines+"\n}\n", append([]string{"apply", "-f", "-"}, flags...)...)
			}
			apply(test.before).Expect(t, 0, "db created\n")
			if test.refusal == "" {
				apply(test.after).Expect(t, 0, "db updated\n")
				return
			}
			if apply(test.after).ExpectError(t, exit.Usage, test.refusal); d.Writes != 1 {
				t.Fatalf("%d writes, want 1", d.Writes)
			}

			apply(test.after, "--force").Expect(t, 0, "db updated\n")
		})
	}
}

func TestServicesThatShareAVolumeCannotShareAHostPort(t *testing.T) {
	const port, shared = "port 8080:80 mode=host", "group db; "
	block := func(name, lines string) string {
		return name + " { image example.org/db:1; volume data /data; " + lines + " }\n"
	}

	for name, test := range map[string]struct {
		first, second string
		isRefused     bool
	}{
		"same port":            {port, shared + port, true},
		"port of every host":   {"port 8080:80", shared + "port 8080:81", true},
		"inside a range":       {port, shared + "port 8079-8081:79-81 mode=host", true},
		"two host addresses":   {"port 127.0.0.1:8080:80 mode=host", shared + "port 127.0.0.2:8080:80 mode=host", true},
		"same grant":           {"network_mode host lan", shared + "network_mode host lan", true},
		"another grant":        {"network_mode host lan", shared + "network_mode host wan", false},
		"two shared addresses": {"port 127.0.0.1:8080:80", shared + "port 127.0.0.2:8080:80", false},
		"another protocol":     {port, shared + "port 8080:80/udp mode=host", false},
		"same container port":  {"port 90; " + port, shared + "port 90; port 8081:80 mode=host", false},
		"another group":        {port, port, false},
	} {
		t.Run(name, func(t *testing.T) {
			first, second := block("stateful db", test.first), block("stateful web", test.second)
			together, inTurn := clitest.New(t), clitest.New(t)
			inTurn.Run(first, "apply", "-f", "-").Expect(t, 0, "db created\n")
			if !test.isRefused {
				inTurn.Run(second, "apply", "-f", "-").Expect(t, 0, "web created\n")
				return
			}

			together.Run(first+second, "apply", "-f", "-").ExpectError(t, exit.Usage, "web and db share volumes")
			inTurn.Run(second, "apply", "-f", "-").ExpectError(t, exit.Usage, "web and db share volumes")
			if together.Writes != 0 || inTurn.Writes != 1 {
				t.Errorf("%d and %d writes, want 0 and 1", together.Writes, inTurn.Writes)
			}
		})
	}

	t.Run("swap and job", func(t *testing.T) {
		const otherPort = "port 8081:80 mode=host"
		d := clitest.New(t)
		apply := func(text string) clitest.Result { return d.Run(text, "apply", "-f", "-") }

		apply(block("stateful db", port)+block("stateful web", shared+otherPort)).Expect(t, 0, "db created\nweb created\n")
		apply(block("stateful db", otherPort)+block("stateful web", shared+port)).Expect(t, 0, "db updated\nweb updated\n")
		apply(block("job setup", shared+port)).Expect(t, 0, "setup created\n")
	})
}
