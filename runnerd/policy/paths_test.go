package policy

import (
	"fmt"
	"strings"
	"testing"

	"colloid.net/internal/workload"
)

func mounting(project string, m workload.HostMount) *workload.Spec {
	return &workload.Spec{Runtime: workload.RuntimeOCI, Image: "box", Project: project, HostMounts: []workload.HostMount{m}}
}

func TestPrefixIsOnlyForItsProjects(t *testing.T) {
	p := parse(t, "path /srv/tv project=tv,films\npath /srv/music project=tv read_only")
	for _, c := range []struct {
		project, path       string
		readOnly, isAllowed bool
	}{
		{"tv", "/srv/tv", false, true}, {"films", "/srv/tv/new", false, true}, {"tv", "/srv/music", true, true},
		{"shop", "/srv/tv", true, false}, {"tv", "/srv/tv2", true, false}, {"tv", "/srv", true, false}, {"tv", "/srv/music", false, false},
	} {
		_, err := p.Check(mounting(c.project, workload.HostMount{Path: c.path, ReadOnly: c.readOnly}))
		if (err == nil) != c.isAllowed {
			t.Errorf("%+v: %v", c, err)
		}
	}
}

func TestSystemDirectoriesCannotBeGranted(t *testing.T) {
	for path := range strings.FieldsSeq("/ /etc /etc/cron.d /usr/local /run/user /var /var/lib /var/lib/colloid/meshd /root /srv/../etc srv") {
		if _, err := Parse("policy", []byte("path "+path+" project=tv")); err == nil {
			t.Errorf("%s was granted", path)
		}
	}
}

func TestAdviceGrantsEverythingAtOnceAndNoMore(t *testing.T) {
	for _, path := range []string{"/mnt/nas/tv", "/mnt/nas/a; exec *", "/mnt/nas/a root", `/mnt/nas/${HOME}"#`} {
		spec := mounting("tv", workload.HostMount{Path: path, Share: "/mnt/nas", ReadOnly: true})
		spec.Ports = []workload.Port{{Host: 53, Container: 53}}
		spec.Container = workload.Container{
			CapAdd: []string{"CHOWN", "SYS_NICE"}, Sysctls: []string{"net.ipv4.tcp_ecn=1"}, Devices: []workload.Device{{Path: "/dev/dri"}},
		}

		var text string
		for _, need := range Empty().Missing(spec) {
			text += need.Statement() + "\n"
		}

		p := parse(t, text)
		grant := p.Containers.Paths[0]
		if _, err := p.Check(spec); err != nil || grant.Prefix != path || !grant.ReadOnly || grant.Root || len(p.Exec) > 0 {
			t.Errorf("%v with the policy:\n%s", err, text)
		}
	}
}

func TestHostOffersHundredsOfDirectories(t *testing.T) {
	var text strings.Builder
	for i := range 300 {
		fmt.Fprintf(&text, "share /mnt/media-host-appdata-application-%d\npath /opt/%[1]d project=media\n", i)
	}
	parse(t, text.String())
}
