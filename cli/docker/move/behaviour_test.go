package move

import (
	"net/netip"
	"slices"
	"strings"
	"testing"

	"colloid.net/cli/docker/engine"
)

func TestContainersAreComparedWithTheirServices(t *testing.T) {
	const file = "services: {db: {image: db, environment: {MODE: dev, UNSET: null}, ports: [8080:80]}}"
	image := &engine.Image{}
	image.Config.Env, image.Config.Cmd = []string{"LANG=C"}, []string{"serve"}

	for name, test := range map[string]struct {
		change           func(*engine.Container)
		refusal, warning string
	}{
		"the same":            {func(*engine.Container) {}, "", ""},
		"another value":       {func(c *engine.Container) { c.Config.Env = []string{"MODE=secret"} }, "under Docker: MODE\n", ""},
		"a lost variable":     {func(c *engine.Container) { c.Config.Env = []string{"KEY=secret", "LANG=de"} }, ": KEY, LANG\n", ""},
		"another command":     {func(c *engine.Container) { c.Config.Cmd = []string{"serve", "--prod"} }, "its command", ""},
		"a crash loop":        {func(c *engine.Container) { c.State.Restarting = true }, "keeps exiting", ""},
		"an unhealthy server": {func(c *engine.Container) { c.State.Health.Status = "unhealthy" }, "is unhealthy", ""},
		"a forgotten file": {
			func(c *engine.Container) {
				c.Config.Labels[engine.LabelFiles], c.Config.Env = "/etc/passwd", []string{"KEY=secret"}
			},
			"Docker Compose had -f /etc/passwd", "the settings in /etc/passwd",
		},
		"a lost port": {func(c *engine.Container) { c.HostConfig.PortBindings["8080/tcp"][0].HostPort = "8002" }, "", "no longer publishes port 8002"},
	} {
		t.Run(name, func(t *testing.T) {
			s := surveyOf(t, file, `{"Name": "db", $OWN(db), "State": {"Running": true}, `+bindsPort80+`}`, "")
			c := s.own[0]
			c.HostConfig.PortBindings["8080/tcp"][0].HostPort = "8080"
			c.Config.Env, c.Config.Cmd = []string{"MODE=dev", "UNSET", "LANG=C", "PATH=/bin"}, []string{"serve"}
			test.change(&c)

			s.checkSettings(c, image)
			s.checkHealth(c)
			for _, check := range [][2]string{{messagesOf(s.refusals), test.refusal}, {strings.Join(s.warnings, ""), test.warning}} {
				if got, want := check[0], check[1]; !strings.Contains(got, want) || (got == "") != (want == "") || strings.Contains(got, "secret") {
					t.Errorf("got %q, want %q", got, want)
				}
			}
		})
	}
}

func TestOnlyConnectionsToTheHostsServersNeedPolicy(t *testing.T) {
	address := netip.MustParseAddr("172.18.0.2")
	host := sockets{all: []socket{
		{isTCP: true, isListening: true, port: 5432}, {isTCP: true, isListening: true, port: 22},
		{isTCP: true, port: 5432, peer: address}, {isTCP: true, port: 40000, peer: address}, {isTCP: true, port: 22, peer: netip.MustParseAddr("192.0.2.1")},
	}}
	if got := host.portsUsedFrom(address.String(), ""); !slices.Equal(got, []uint64{5432}) {
		t.Errorf("got %v", got)
	}
}
