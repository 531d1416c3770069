package workload

import (
	"cmp"
	"strings"
	"testing"
)

// Each statement must survive parsing, encoding, decoding and formatting.
func TestDockerStyleStatementsRoundTrip(t *testing.T) {
	for _, c := range [][2]string{
		{"mem 512M", "mem 512mb"}, {"mem 256Mi", "mem 256mb"}, {"mem 1.5gb", "mem 1536mb"},
		{"health tcp 1 interval=1m30s start_period=1.5s", "health tcp 1 interval=90s start_period=1500ms"},
		{"env A=b=c", "env A b=c"}, {"env A ${X:-y z}", `env A "y z"`}, {"env discovery.type single-node"},
		{"env A " + strings.Repeat("x", 300)}, {`command sh -c 'echo "${A}"; b'`, `command sh -c "echo \"\${A}\"; b"`},
		{"port 127.0.0.1:81:80"}, {"port [::1]:53:53/udp"}, {"port [::]:81:80"}, {"port 0.0.0.0:81:80"}, {"port *:81:80"},
		{"shm_size 1gb"}, {"tmpfs /run"}, {"tmpfs /run size=8mb mode=755"}, {"workdir /srv"}, {"hostname a.b"},
		{"ulimit nofile 10:20"}, {"ulimit memlock=-1", "ulimit memlock unlimited:unlimited"}, {"init true"},
		{"stop_signal quit", "stop_signal SIGQUIT"}, {"stop_signal SIGRTMIN+3", "stop_signal 37"},
		{"sysctl net.core.somaxconn 99"}, {"cap_add cap_net_raw,KILL", "cap_add KILL NET_RAW"}, {"cap_drop ALL"},
		{"device /dev/dri"}, {"device /dev/sda /dev/disk read_only=true"}, {"device /dev/kvm /dev/kvm", "device /dev/kvm"},
		{"replicas all"}, {`schedule "*/5 * * * *"`}, {"depends_on db healthy"}, {"volume d /d"},
	} {
		blocks, err := Parse("f", []byte("job j { image a; "+c[0]+" }"))
		if err != nil {
			t.Errorf("%s: %v", c[0], err)
			continue
		}

		s, err := Decode(mustEncode(t, blocks[0].Spec))
		if err != nil {
			t.Fatalf("%s: %v", c[0], err)
		}
		if got, want := Format("job.j", s), cmp.Or(c[1], c[0]); !strings.Contains(got, " "+want+"\n") {
			t.Errorf("want %s in\n%s", want, got)
		}
	}
}

func TestInvalidSettingsAreRejected(t *testing.T) {
	for body, want := range map[string]string{
		"process /a; shm_size 1gb":                  "only to containers",
		"image a; sysctl vm.swappiness 1":           "not namespaced",
		"image a; sysctl net./../vm 1":              "not namespaced",
		"image a; tmpfs /proc/x":                    "cannot mount",
		"image a; ulimit nofile 2:1":                "exceeds",
		"image a; device /etc/shadow":               "below /dev",
		"image a; device /dev/a /dev/null":          "below /dev",
		"image a; device /dev/../etc":               "below /dev",
		"image a; cap_add ALL":                      "unknown capability",
		"image a; restart always":                   "completion",
		"image a; schedule 0 0 31 2 *":              "never fires",
		"image a; time_zone UTC":                    "only to a schedule",
		"image a; schedule @daily; time_zone Local": "unknown zone",
		"image a; schedule TZ=x":                    "invalid",
		"image a; args --a='b c'":                   "quote",
		"image a; env A=b C=d":                      "one NAME=VALUE",
		"process /a; port [::1]:80:80":              "cannot bind",
	} {
		if _, err := Parse("f", []byte("job j { "+body+" }")); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", body, err, want)
		}
	}
}

func TestNextRunIsInUTC(t *testing.T) {
	s := Spec{Schedule: "30 2 * * *"}
	if first := s.NextRun(0); first != 9000 || s.NextRun(first) != 9000+86400 {
		t.Errorf("runs at %d and %d", first, s.NextRun(first))
	}
}
